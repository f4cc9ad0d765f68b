//! Puts a message into a lane, and encodes it if that leads to another process.

use std::{any::TypeId, sync::Arc};

use super::Outgoing;
use crate::{
    codec::schema::SentSchema,
    lane::{Encodable, EncodeFault, Meta, Outbound, PassedObjects},
    peers::{OutLane, OutLaneState},
    router::{
        LocalLane, Route, Router,
        admission::{Claim, on_filled_frame},
        encode::{encode, encode_described, needs, trace},
        keys::KeySlot,
        local::CreditSource,
    },
    wire::Flags,
};

impl Router {
    /// Puts a message without a key into the lane `route`. Returns `None` if the lane has no credit for it. If no lane can
    /// accept the message, returns `Some`, and the message has a [fault](Outgoing::fault).
    #[inline]
    pub(in crate::router) fn put(
        &self,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
    ) -> Option<()> {
        self.put_in_slot(route, message, claim, None)
    }

    /// As [`put`](Self::put), for a message whose key has this `slot`. Also returns `None` if the slot has another lane.
    #[inline]
    pub(in crate::router) fn put_in_slot(
        &self,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
        slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        match route {
            Route::Remote(lane) => self.put_remote(lane, message, claim, slot),
            Route::Local(lane) => self.put_local(lane, message, claim, slot),
        }
    }

    #[inline(never)]
    fn put_local(
        &self,
        lane: &LocalLane,
        message: &mut Outgoing,
        claim: Claim,
        slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        self.put_local_inlined(lane, message, claim, slot)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn put_local_inlined(
        &self,
        lane: &LocalLane,
        message: &mut Outgoing,
        claim: Claim,
        slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        let Some(bytes) = message.measure(self.max_message) else { return Some(()) };
        lane.put(message, bytes, CreditSource::Lane(claim), slot)?;
        self.on_used(lane.receiver());
        Some(())
    }

    #[inline(never)]
    fn put_remote(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        self.put_remote_inlined(lane, message, claim, slot)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn put_remote_inlined(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        slot: Option<KeySlot<'_>>,
    ) -> Option<()> {
        let is_accepted = lane.send_with_credit(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |out| {
                let is_here = slot.is_none_or(|slot| slot.is_in(Arc::as_ptr(lane).addr()));
                let has_credit = is_here && self.may_claim_or_ask(out, claim);
                lane.on_offered(has_credit);
                let Outgoing { value, flags, meta, .. } = message;
                let value = value.get().filter(|_| has_credit)?;
                if let Err(fault) = self.accept_inlined(out, value, *flags, meta.as_mut()) {
                    message.fail(fault);
                    lane.on_offered(false);
                    return Some(false);
                }
                out.on_credit_used();
                if let Some(slot) = slot {
                    out.lane.hold_key(slot.key());
                    slot.on_accepted(out.lane.accepted().messages);
                }
                Some(true)
            },
        )?;
        if is_accepted {
            self.on_used(lane.receiver);
        }
        Some(())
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
        let of = value.sent_type();
        let is_new = !out.lane.is_of_last_type(of);
        if is_new && !begin_type(out, value) {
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
            |shape| needs(value, shape),
        );
        if let Err(why) = accepted {
            if !needs_names(&why) || !out.lane.takes_schemas() {
                return Err(why);
            }
            SentSchema::of(of).begin_names();
            return self.accept_described(out, value, flags, meta);
        }
        if is_new {
            out.lane.on_type_begun(of);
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
        let of = Outbound::described_type();
        let is_new = !out.lane.is_of_last_type(of);
        if is_new {
            out.lane.begin_type(of, Vec::new);
        }
        let mut passed = None;
        out.lane.accept(flags, meta, self.max_message, |writer| {
            passed = encode_described(value, writer)?;
            Ok(())
        })?;
        if is_new {
            out.lane.on_type_begun(of);
        }
        on_accepted(out, passed);
        Ok(())
    }
}

/// Completes a message that a lane has accepted. `passed`: objects that learn its outcome.
#[cfg_attr(not(debug_assertions), inline(always))]
fn on_accepted(out: &mut OutLaneState, passed: Option<Box<PassedObjects>>) {
    if let Some(passed) = passed {
        hold_passed(out, passed);
    }
    if out.lane.has_news() {
        out.lane.announce_news();
    }
    out.on_more();
    if out.lane.has_filled_frame() {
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
fn begin_type(out: &mut OutLaneState, value: &dyn Encodable) -> bool {
    let of = value.sent_type();
    if out.lane.lacks_number_for(of) || (out.lane.takes_schemas() && is_named(of)) {
        return false;
    }
    out.lane.begin_type(of, || trace(value));
    true
}

#[cold]
fn is_named(of: TypeId) -> bool {
    SentSchema::find(of).is_some_and(|schema| schema.is_named())
}

#[cold]
fn needs_names(fault: &EncodeFault) -> bool {
    matches!(fault, EncodeFault::Encode(why) if why.needs_names())
}
