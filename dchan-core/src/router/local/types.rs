//! Type checks for messages that were encoded for another process and then rerouted to a local receiver. The receiver
//! compares their types with its own, as a remote one would.
//!
//! A message *describes* its type either by a schema in front of its bytes, or by a *trace*: the serde calls that
//! encoded it. Only the first message of a type in its old lane has the trace, so this lane remembers the type for the
//! others.

use std::{any::TypeId, collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use super::LocalLane;
use crate::{
    inbox::{AnnouncedType, Core},
    lane::{Content, Encoding},
    wire::MessageType,
};

/// The types that were compared in a lane within a process, or soon will be. The newest comes first.
#[derive(Default)]
pub(super) struct LocalTypes(Mutex<VecDeque<LocalType>>);

struct LocalType {
    /// `None` stands for all messages that begin with their schema.
    rust_type: Option<TypeId>,
    announced: Arc<AnnouncedType>,
}

impl LocalLane {
    /// Whether the type of a message can be compared with that of the receiver. A value needs no description.
    pub(in crate::router) fn can_describe(&self, content: &Content) -> bool {
        if content.describes_itself() {
            return true;
        }
        let Some(rust_type) = content.rust_type() else {
            return false;
        };
        // An earlier message of this type may have described it.
        self.types.0.lock().iter().any(|known| known.rust_type == Some(rust_type))
    }

    /// The type of an encoded message, for the receiver. `None` if it is not known.
    pub(super) fn describe(&self, core: &Core, content: &Content) -> Option<Arc<AnnouncedType>> {
        let (rust_type, trace) = match content {
            Content::Encoded { encoding: Encoding::SelfDescribing, .. } => (None, None),
            Content::Encoded { encoding: Encoding::Typed { of, trace }, .. } => {
                (Some(*of), trace.as_ref())
            }
            Content::Encoded { .. } | Content::Value(_) => return None,
        };

        let mut types = self.types.0.lock();
        if let Some(known) = types.iter().find(|known| known.rust_type == rust_type) {
            return Some(known.announced.clone());
        }

        let announced = if rust_type.is_none() {
            // The upgrade succeeds, because the router is the caller.
            let this_node = self.router.upgrade()?.peers.shared.me.id;
            Arc::new(AnnouncedType::with_schema(&self.inbox.namespace, this_node, false))
        } else {
            core.describe_local(self.id, trace?)?
        };

        // The lane remembers as many types as a lane to another process can announce, and forgets the oldest.
        types.truncate(usize::from(MessageType::MAX_TYPES) - 1);
        types.push_front(LocalType { rust_type, announced: announced.clone() });
        Some(announced)
    }
}
