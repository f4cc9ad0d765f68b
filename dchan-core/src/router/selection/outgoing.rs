//! A new message on its way from a sender into a lane.

use super::Unassigned;
use crate::{
    Headers, Namespace,
    codec::EncodeError,
    lane::{Content, EncodeFault, Key, Message, Meta},
    router::{
        encode::{is_encoding, size},
        values::Payload,
    },
    spans::{OpenSpan, begin_sending},
    trace_context,
    wire::Flags,
};

/// A message that has not been accepted by a lane yet.
///
/// A sender owns an `Outgoing<Option<T>>`, and lends it to the router without its type.
pub(crate) struct Outgoing<V: ?Sized = dyn Payload> {
    /// The encoded size, if it was measured for a lane within this process.
    bytes: Option<u32>,
    pub(in crate::router) flags: Flags,
    pub(crate) meta: Option<Meta>,
    /// Messages with equal keys go to the same receiver, in order.
    pub(crate) key: Option<Key>,
    /// Why no lane can accept the message.
    pub(crate) fault: Option<EncodeFault>,
    /// Empty once the message is in a lane of this process.
    pub(crate) value: V,
}

impl<T> Outgoing<Option<T>> {
    /// A message that needs a lane.
    #[inline]
    pub(crate) fn new(value: T, flags: Flags, meta: Option<Meta>) -> Self {
        Self { value: Some(value), bytes: None, flags, meta, key: None, fault: None }
    }
}

impl<V: Payload + ?Sized> Outgoing<V> {
    /// Adds the trace that this task works for to the headers of the message, and returns the span for sending it, if
    /// there is one. Without traces, this is a single comparison. `operation` names what the application does, in a
    /// word.
    #[inline]
    pub(crate) fn begin_span(&mut self, operation: &'static str, channel: &Namespace) -> OpenSpan {
        if trace_context::is_used() {
            return begin_span(&mut self.meta, operation, channel);
        }
        OpenSpan::default()
    }

    /// Returns an error if this thread is in a user's `Serialize`, which must not send: the thread holds the lock of a
    /// lane. The message has a fault then.
    #[inline]
    pub(in crate::router) fn check_not_encoding(&mut self) -> Result<(), Unassigned> {
        if is_encoding() {
            self.fail(EncodeFault::Encode(EncodeError::WithinAnother));
            return Err(Unassigned::Faulty);
        }
        Ok(())
    }

    /// Records why no lane can accept the message.
    #[cold]
    pub(in crate::router) fn fail(&mut self, fault: EncodeFault) {
        self.fault = Some(fault);
    }

    /// Returns the encoded size, for a lane within this process. `None` if no lane can accept the message: it has a
    /// [fault](Self::fault) then.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn measure(&mut self, max: u64) -> Option<u32> {
        if self.bytes.is_none() {
            let headers = self.meta.as_ref().map_or(0, Meta::headers_size);
            match size(self.value.get()?).map(|len| len + headers) {
                // A size beyond `u32` is counted as the largest one that fits.
                Ok(len) if len <= max => self.bytes = Some(len.try_into().unwrap_or(u32::MAX)),
                Ok(len) => self.fail(EncodeFault::TooLarge { len, max }),
                Err(error) => self.fail(EncodeFault::Encode(error)),
            }
        }
        self.bytes
    }

    /// Moves the message out, for the backlog. `bytes` is its [size](Self::measure). Returns `None` if it is in a lane
    /// already.
    pub(in crate::router) fn take_message(&mut self, bytes: u32) -> Option<Message> {
        let content = Content::Value(self.value.take_erased(bytes)?);
        let meta = Meta { key: self.key, ..self.meta.take().unwrap_or_default() };
        Some(Message { flags: self.flags, content, meta })
    }

    /// Turns what a lane has returned into a result. Without a fault, `None` means that no lane has credit.
    #[inline]
    pub(in crate::router) fn result<R>(&self, found: Option<R>) -> Result<R, Unassigned> {
        self.check_no_fault()?;
        found.ok_or(Unassigned::Full)
    }

    /// As [`result`](Self::result), for a sender that needs nothing back from the lane.
    #[inline]
    pub(in crate::router) fn result_of_put(&self, put: Option<Put>) -> Result<(), Unassigned> {
        self.result(put)?;
        Ok(())
    }

    /// Fails if the message has turned out to be too large, or impossible to encode.
    #[inline]
    pub(in crate::router) fn check_no_fault(&self) -> Result<(), Unassigned> {
        if self.fault.is_some() {
            return Err(Unassigned::Faulty);
        }
        Ok(())
    }
}

/// Why the search for a lane has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::router) enum Put {
    /// The lane has the message.
    Accepted,
    /// No lane can accept the message. [`Outgoing::fault`] says why.
    Faulty,
}

/// See [`Outgoing::begin_span`].
#[cold]
fn begin_span(meta: &mut Option<Meta>, operation: &'static str, channel: &Namespace) -> OpenSpan {
    if let Some(meta) = meta {
        return begin_sending(operation, channel, &mut meta.headers);
    }

    let mut headers = Headers::default();
    let span = begin_sending(operation, channel, &mut headers);
    *meta = Meta::with_headers(headers);
    span
}
