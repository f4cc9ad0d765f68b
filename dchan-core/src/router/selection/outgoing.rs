//! A new message on its way from a sender into a lane, where it is encoded if the lane leads to another process.
//!
//! This is the hot path of `send`. Optimised builds inline the functions named `…_inlined` into the caller, where the
//! type of the value is known. Their namesakes without the suffix are compiled once, for all other callers.
//!
//! The functions named `put…` return `None` if the lane has not taken the message, so that another lane may be tried.
//! `Some` ends the search, and its [`Put`] says why.
//!
//! A `Claim` says which credit the sender may use. A *hash slot* is a group of keys that have the same receiver.
//!
//! A lane to another process announces the *schema* of a type once, under a number, and extends it when a value has a
//! new *shape*, which is a fingerprint of its serde calls. A *described* message begins with its own schema instead.
//! That is so if the lane has used up its numbers, or if postcard cannot represent the type, which is then written
//! *with names*.

use std::{any::TypeId, sync::Arc};

use super::Unassigned;
use crate::{
    Headers, Namespace,
    codec::{EncodeError, schema::SentSchema},
    lane::{Content, Encodable, EncodeFault, Key, Message, Meta, Outbound, PassedObjects},
    peers::{OutLane, OutLaneState},
    router::{
        LocalLane, Route, Router,
        admission::{Claim, may_claim_or_ask, on_filled_frame},
        encode::{encode, encode_described, is_encoding, log_len_for, size},
        keys::KeySlot,
        local::CreditSource,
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
    pub(super) bytes: Option<u32>,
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
    pub(in crate::router) fn measure(&mut self, max: u64) -> Option<u32> {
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

impl Router {
    /// The fast path of a sender: [`assign`](Self::assign) or [`assign_by_key`](Self::assign_by_key), with the most
    /// common case inlined, where the compiler knows the type of the value. That is a single lane, which has credit.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn assign_inlined(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        if !is_encoding() && self.gate.check().is_ok() {
            let put = self.put_in_only_lane(message);
            if put.is_some() {
                return message.result_of_put(put);
            }
        }

        match message.key {
            Some(key) => self.assign_by_key(key, message),
            None => self.assign(message),
        }
    }

    /// As [`put`](Self::put), for the only lane. Also returns `None` if there are others, or if a keyed message needs
    /// the lock of the router's state: its lane is not known yet, leads to a worker, or other messages must go first.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put_in_only_lane(&self, message: &mut Outgoing) -> Option<Put> {
        let key_slot = match message.key {
            Some(key) => Some(self.keys.known(key)?.key_slot),
            None => None,
        };
        let claim = Claim::Beyond(self.demand.total());

        if let Some(Route::Remote(lane)) = self.routes.only() {
            return self.put_remote_inlined(lane, message, claim, key_slot);
        }
        self.routes.with_only_local(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |lane| self.put_local_inlined(lane, message, claim, key_slot),
        )
    }

    /// Puts a message without a key into the lane `route`, if the lane has the credit that `claim` allows.
    #[inline]
    pub(in crate::router) fn put(
        &self,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
    ) -> Option<Put> {
        self.put_in_slot(route, message, claim, None)
    }

    /// As [`put`](Self::put), for a message whose key has this hash slot. Also returns `None` if the hash slot has
    /// moved to another lane.
    #[inline]
    pub(in crate::router) fn put_in_slot(
        &self,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        match route {
            Route::Remote(lane) => self.put_remote(lane, message, claim, key_slot),
            Route::Local(lane) => self.put_local(lane, message, claim, key_slot),
        }
    }

    #[inline(never)]
    fn put_local(
        &self,
        lane: &LocalLane,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        self.put_local_inlined(lane, message, claim, key_slot)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put_local_inlined(
        &self,
        lane: &LocalLane,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        let Some(bytes) = message.measure(self.max_message) else {
            return Some(Put::Faulty);
        };

        lane.put(message, bytes, CreditSource::Lane(claim), key_slot)?;
        self.begin_trial_if_due(lane.receiver());
        Some(Put::Accepted)
    }

    #[inline(never)]
    fn put_remote(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        self.put_remote_inlined(lane, message, claim, key_slot)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put_remote_inlined(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        // The closure runs under the lock of the lane. It returns `None` if another lane may be tried.
        let put = lane.send_with_credit(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |out| {
                // The hash slot is checked under the lock of the lane, because the router moves it under that lock.
                let is_here =
                    key_slot.is_none_or(|key_slot| key_slot.is_in(Arc::as_ptr(lane).addr()));
                let has_credit = is_here && may_claim_or_ask(out, claim);
                // This keeps the lane's cached load, which the balancer reads, up to date.
                lane.on_offered(has_credit);
                if !has_credit {
                    return None;
                }

                let Outgoing { value, flags, meta, .. } = message;
                let accepted = self.accept_inlined(out, value.get()?, *flags, meta.as_mut());
                if let Err(fault) = accepted {
                    message.fail(fault);
                    // The load of the lane was raised above, for a message that it does not have.
                    lane.on_offered(false);
                    return Some(Put::Faulty);
                }

                out.on_credit_used();
                if let Some(key_slot) = key_slot {
                    // The key is needed if the message is returned. The hash slot stays here until the message is
                    // settled.
                    out.lane.hold_key(key_slot.key());
                    key_slot.on_accepted(out.lane.accepted().messages);
                }
                Some(Put::Accepted)
            },
        )?;

        if put == Put::Accepted {
            self.begin_trial_if_due(lane.receiver);
        }
        Some(put)
    }

    /// Encodes a message into a lane that has credit for it. Announces its type if the last message had another one.
    pub(in crate::router) fn accept(
        &self,
        out: &mut OutLaneState,
        value: &dyn Encodable,
        flags: Flags,
        meta: Option<&mut Meta>,
    ) -> Result<(), EncodeFault> {
        self.accept_inlined(out, value, flags, meta)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn accept_inlined(
        &self,
        out: &mut OutLaneState,
        value: &dyn Encodable,
        flags: Flags,
        mut meta: Option<&mut Meta>,
    ) -> Result<(), EncodeFault> {
        let sent_type = value.sent_type();
        let is_new = !out.lane.is_of_last_type(sent_type);
        if is_new && !try_begin_type(out, value) {
            return self.accept_described(out, value, flags, meta);
        }

        let mut passed = None;
        let accepted = out.lane.accept_shaped(
            flags,
            meta.as_deref_mut(),
            self.max_message,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |writer| {
                let encoded = encode(value, writer)?;
                passed = encoded.passed;
                Ok(encoded.shape)
            },
            |shape| log_len_for(value, shape),
        );
        if let Err(why) = accepted {
            if !needs_names(&why) {
                return Err(why);
            }
            // postcard cannot represent this value, so its type is written with names from here on.
            SentSchema::of(sent_type).switch_to_names();
            return self.accept_described(out, value, flags, meta);
        }

        if is_new {
            out.lane.on_type_begun(sent_type);
        }
        on_accepted(out, passed);
        Ok(())
    }

    /// As [`accept`](Self::accept), for a message that brings its schema: its type needs names, or the lane has no
    /// number left for it.
    #[cold]
    fn accept_described(
        &self,
        out: &mut OutLaneState,
        value: &dyn Encodable,
        flags: Flags,
        meta: Option<&mut Meta>,
    ) -> Result<(), EncodeFault> {
        let sent_type = Outbound::described_type();
        let is_new = !out.lane.is_of_last_type(sent_type);
        if is_new {
            out.lane.begin_type(sent_type);
        }

        let mut passed = None;
        out.lane.accept(flags, meta, self.max_message, |writer| {
            passed = encode_described(value, writer)?;
            Ok(())
        })?;

        if is_new {
            out.lane.on_type_begun(sent_type);
        }
        on_accepted(out, passed);
        Ok(())
    }
}

/// Does what is due after a lane has accepted a message. `passed` has the objects in the message that learn its
/// outcome.
#[cfg_attr(not(debug_assertions), inline(always))]
fn on_accepted(out: &mut OutLaneState, passed: Option<Box<PassedObjects>>) {
    if let Some(passed) = passed {
        hold_passed(out, passed);
    }
    if out.lane.has_schema_update() {
        // The value has shown a part of its schema that the receiver may lack.
        out.lane.announce_schema_update();
    }

    // Reserves the message's memory in the node's budget.
    out.grow_allowance();
    if out.lane.has_filled_frame() {
        // After a few frames, the sending task must yield.
        on_filled_frame();
    }
}

#[cold]
#[expect(clippy::boxed_local, reason = "the caller must not contain the code that frees the box")]
fn hold_passed(out: &mut OutLaneState, passed: Box<PassedObjects>) {
    out.lane.hold_passed(*passed);
}

/// Announces the type of a value. Returns `false` if the message must bring its schema instead.
#[inline(never)]
pub(in crate::router) fn try_begin_type(out: &mut OutLaneState, value: &dyn Encodable) -> bool {
    let sent_type = value.sent_type();
    if out.lane.lacks_number_for(sent_type) || is_named(sent_type) {
        return false;
    }

    out.lane.begin_type(sent_type);
    true
}

/// Whether this process writes the values of a type with names.
#[cold]
pub(in crate::router) fn is_named(sent_type: TypeId) -> bool {
    SentSchema::find(sent_type).is_some_and(|schema| schema.is_named())
}

#[cold]
fn needs_names(fault: &EncodeFault) -> bool {
    matches!(fault, EncodeFault::Encode(why) if why.needs_names())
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
