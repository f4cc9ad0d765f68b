//! Puts a new message into a given lane, and encodes it if the lane leads to another process. It touches only that
//! lane, the message and its hash slot.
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
//! new *shape*, which says what it needs of the schema. A *described* message begins with its own schema instead.
//! That is so if the lane has used up its numbers, or if postcard cannot represent the type, which is then written
//! *with names*.

use std::{any::TypeId, sync::Arc};

use super::{Outgoing, Put};
use crate::{
    codec::schema::SentSchema,
    id::ConnectionNumber,
    lane::{Encodable, EncodeFault, Meta, Outbound, PassedObjects},
    peers::{OutLane, OutLaneState},
    router::{
        LocalLane,
        admission::{Claim, may_claim_or_ask, on_filled_frame},
        encode::{encode, encode_described, log_len_for},
        keys::KeySlot,
        local::CreditSource,
    },
    wire::Flags,
};

/// Writes messages into lanes, and refuses those that are too large.
pub(in crate::router) struct LaneWriter {
    max_message: u64,
}

impl LaneWriter {
    pub(in crate::router) fn new(max_message: u64) -> Self {
        Self { max_message }
    }

    /// The size limit of a message, in bytes.
    #[inline]
    pub(in crate::router) fn max_message(&self) -> u64 {
        self.max_message
    }

    /// Puts a message into a lane within this process, if the lane has the credit that `claim` allows, and the hash
    /// slot of the message's key is in it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::router) fn put_local_inlined(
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
        Some(Put::Accepted)
    }

    /// As [`put_local_inlined`](Self::put_local_inlined), for a lane to another process.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::router) fn put_remote_inlined(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        self.put_remote_counted(lane, message, claim, key_slot, None)
    }

    /// As [`put_remote_inlined`](Self::put_remote_inlined), and stores the size of an accepted message in `len`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::router) fn put_remote_counted(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
        len: Option<&mut u64>,
    ) -> Option<Put> {
        // The closure runs under the lock of the lane. It returns `None` if another lane may be tried.
        lane.send_with_credit(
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

                let bytes_before = out.lane.accepted().bytes;
                let Outgoing { value, flags, meta, .. } = message;
                let accepted = self.accept_inlined(out, value.get()?, *flags, meta.as_mut());
                if let Err(fault) = accepted {
                    message.fail(fault);
                    // The load of the lane was raised above, for a message that it does not have.
                    lane.on_offered(false);
                    return Some(Put::Faulty);
                }

                if let Some(len) = len {
                    *len = out.lane.accepted().bytes - bytes_before;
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
        )
    }

    /// Puts a message into a lane with the credit that a permit has reserved in `connection`. If that connection has
    /// ended, the message waits in the lane for new credit. Returns `None` if the lane accepts no more messages. If the
    /// message cannot be encoded or is too large, this sets its `fault`.
    pub(in crate::router) fn put_with_permit(
        &self,
        lane: &Arc<OutLane>,
        connection: ConnectionNumber,
        message: &mut Outgoing,
    ) -> Option<Put> {
        lane.send_with_permit(|out| {
            out.lane.unreserve(connection);
            if !out.lane.is_open() {
                return None;
            }

            let Outgoing { value, flags, meta, .. } = message;
            if let Err(fault) = self.accept(out, value.get()?, *flags, meta.as_mut()) {
                message.fail(fault);
                return Some(Put::Faulty);
            }
            Some(Put::Accepted)
        })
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
            |writer, schema| {
                let encoded = encode(value, writer, schema)?;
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
fn is_named(sent_type: TypeId) -> bool {
    SentSchema::find(sent_type).is_some_and(|schema| schema.is_named())
}

#[cold]
fn needs_names(fault: &EncodeFault) -> bool {
    matches!(fault, EncodeFault::Encode(why) if why.needs_names())
}
