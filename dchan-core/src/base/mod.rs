//! The ground floor of all dchan crates: tasks, files and the wall clock, which a simulation can replace, and small types
//! that need nothing of a node. The other crates reach it through [`internal`](crate::internal).

pub mod environment;
mod erased;
pub mod files;
pub mod fs;
pub mod retry;
pub mod secrets;

pub use erased::Erased;

/// The name of the newtype by which a receiver that accepts any value asks for uuids and addresses as strings.
pub const WITH_TEXT_FORMS: &str = "$dchan::WithTextForms";

/// The node id of an *address claim*, which tells a node of another cluster that its address belongs to a founder.
///
/// Nodes of different clusters refuse each other, so a claim is a handshake that asks for this id. A membership sends
/// one as a request to this id, which has no reply. The other membership gets a question from this id, whose body is
/// the sender's address.
pub const ADDRESS_CLAIM: crate::NodeId = crate::NodeId(u64::MAX - 0xc1a1);
