//! Publish and subscribe by subject, for transient events such as chat messages and cache invalidations.
//!
//! Open a name once in each process with [`Node::subjects`](crate::Node::subjects). Subscribing and unsubscribing then
//! wait for nothing and need no quorum, so a process can have a subscription for each room, user or request.
//!
//! ```
//! # use dchan_core::{Node, RecvError};
//! # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
//! let events = node.subjects::<String>("events").await?;
//! let mut rooms = events.subscribe("room.*")?;
//! events.publish("room.42", "hello".into()).await?;
//!
//! loop {
//!     match rooms.recv().await {
//!         Ok(message) => println!("{}: {}", message.subject(), message.value()),
//!         Err(RecvError::NodeStopped) => break,
//!         Err(RecvError::Gap) => println!("some messages may be missing"),
//!         Err(error) => println!("{error}"),
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! A *subject* has 1 to 255 bytes without control characters, and consists of *parts* between dots. In a *pattern*, `*`
//! stands for any one part, and a final `>` for one or more. No wildcard matches an [inbox](Subjects::inbox). Pass a
//! user's text through [`literal_part`] before you put it into a subject or a pattern.
//!
//! The name is that of a channel. Each message is a [broadcast](crate::Sender::broadcast) with its subject in the header
//! [`dchan-subject`](HEADER), so its type can evolve, and taps, traces and plain receivers work. A publisher sends
//! it only to the processes that may have a subscription for it.

mod buffer;
mod dispatcher;
mod error;
mod handle;
mod index;
mod literal;
mod message;
mod open_name;
mod roster;
mod subscription;
mod table;

pub(crate) use self::{
    dispatcher::{Dispatcher, Source},
    open_name::OpenName,
    roster::Roster,
    table::Table,
};
pub use self::{
    error::{PublishError, SubscribeError},
    handle::Subjects,
    literal::literal_part,
    message::Message,
    subscription::Subscription,
};

/// The header that has the subject of a message. A message without it matches no subscription.
pub const HEADER: &str = crate::pattern::SUBJECT_HEADER;
