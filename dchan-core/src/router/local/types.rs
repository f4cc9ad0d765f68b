//! Type checks for messages that were encoded for another process and then rerouted to a local receiver. The receiver
//! compares their types with its own, as a remote one would.

use std::{any::TypeId, collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use super::LocalLane;
use crate::{
    inbox::{AnnouncedType, Core},
    lane::{Content, Encoding},
    wire::MessageType,
};

/// The types that were compared in a lane within a process, or soon will be. `None` stands for all messages that begin
/// with their schema.
#[derive(Default)]
pub(super) struct LocalTypes(Mutex<VecDeque<(Option<TypeId>, Arc<AnnouncedType>)>>);

impl LocalLane {
    /// Whether the type of a message can be compared with that of the receiver. A value needs no description.
    pub(in crate::router) fn can_describe(&self, content: &Content) -> bool {
        let is_known = |of| self.types.0.lock().iter().any(|(known, _)| *known == Some(of));
        content.describes_itself() || content.rust_type().is_some_and(is_known)
    }

    /// The type of an encoded message, for the receiver. `None` if it is not known.
    pub(super) fn describe(&self, core: &Core, content: &Content) -> Option<Arc<AnnouncedType>> {
        let (of, trace) = match content {
            Content::Encoded { encoding: Encoding::SelfDescribing, .. } => (None, None),
            Content::Encoded { encoding: Encoding::Typed { of, trace }, .. } => {
                (Some(*of), trace.as_ref())
            }
            Content::Encoded { .. } | Content::Value(_) => return None,
        };
        let mut types = self.types.0.lock();
        if let Some((_, known)) = types.iter().find(|(known, _)| *known == of) {
            return Some(known.clone());
        }
        let described = if of.is_none() {
            // The router is putting the message.
            let here = self.router.upgrade()?.peers.shared.me.id;
            Arc::new(AnnouncedType::with_schema(&self.inbox.namespace, here, false))
        } else {
            core.describe_local(self.slot, trace?)?
        };
        types.truncate(usize::from(MessageType::MAX_TYPES) - 1);
        types.push_front((of, described.clone()));
        Some(described)
    }
}
