//! What a server has responded, on its way to the caller that knows its type.

use std::{
    any::{Any, TypeId},
    sync::Arc,
};

use serde::{Serialize, de::DeserializeOwned};

use super::envelope::{EncodedResponse, Response, Status};
use crate::{
    Namespace,
    channel::{self, HostNode},
    inbox::{AnnouncedType, log_difference},
    lane::Encodable,
};

/// The answer to a call, or an item or the end of a stream.
pub(super) enum Answer {
    Remote(EncodedResponse),
    /// The answer of a server in this process, which is not encoded.
    Local(Status, Option<Box<dyn AnswerValue>>),
}

/// A type-erased answer. The client may expect a different type.
pub(super) trait AnswerValue: Encodable + Send {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send>;
    /// Returns whether the answer has the type `other`.
    fn is(&self, other: TypeId) -> bool;
}

impl<T: Serialize + Send + 'static> AnswerValue for T {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send> {
        self
    }

    fn is(&self, other: TypeId) -> bool {
        other == TypeId::of::<T>()
    }
}

impl Answer {
    pub(super) fn status(&self) -> Status {
        match self {
            Self::Remote(response) => response.status,
            Self::Local(status, _) => *status,
        }
    }

    /// Decodes the value. Returns `None` if the response has only a status, or if its type is incompatible with the
    /// client's. `service` is the channel to name in the log in that case. `host` opens the senders in the answer.
    pub(super) fn read<T: DeserializeOwned + 'static>(
        self,
        service: &Namespace,
        host: &Arc<dyn HostNode>,
    ) -> Option<T> {
        match self {
            Self::Remote(EncodedResponse { message, announced_type, .. }) => {
                decode_response(&message, announced_type.as_deref(), service, host)
            }
            Self::Local(_, None) => None,
            Self::Local(_, Some(value)) if value.is(TypeId::of::<T>()) => {
                value.into_any().downcast().ok().map(|value| *value)
            }
            // The handler returns another Rust type than the client expects, which may still be compatible.
            Self::Local(_, Some(value)) => channel::convert_answer(&*value, service, host),
        }
    }
}

/// Decodes the body of a whole response, as [`Answer::read`] does. Without `announced_type`, its type needs no check.
pub(super) fn decode_response<T: DeserializeOwned + 'static>(
    message: &[u8],
    announced_type: Option<&AnnouncedType>,
    service: &Namespace,
    host: &Arc<dyn HostNode>,
) -> Option<T> {
    let Some(announced_type) = announced_type else {
        let mut response = None::<Response<T>>;
        channel::decode(&mut response, message, host);
        return response?.body;
    };

    match channel::decode_by(host, || announced_type.decode_answer::<Response<T>>(message)) {
        Ok(response) => response.body,
        Err(why) => {
            log_difference(service, announced_type.sending_node(), &why);
            None
        }
    }
}
