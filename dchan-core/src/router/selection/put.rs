//! Puts a message into a lane, and encodes it if that leads to another process.

use std::any::TypeId;

use super::Outgoing;
use crate::{
    codec::schema::SentSchema,
    lane::{Encodable, EncodeFault, Meta, Outbound, PassedObjects},
    peers::OutLaneState,
    router::{
        Route, Router,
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
        let put = match route {
            Route::Remote(lane) => {
                lane.send_with_credit(|out| self.put_with_credit(out, message, claim))
            }
            Route::Local(lane) => match message.measure(self.max_message) {
                Some(bytes) => lane.put(message, bytes, CreditSource::Lane(claim), None),
                None => Some(()),
            },
        };
        if put.is_some() && message.fault.is_none() {
            self.on_used(route.receiver());
        }
        put
    }

    /// As [`put`](Self::put), for a message whose key has this `slot`. Also returns `None` if the slot has another lane.
    pub(in crate::router) fn put_in_slot(
        &self,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
        slot: KeySlot<'_>,
    ) -> Option<()> {
        let put = match route {
            Route::Remote(lane) => lane.send_with_credit(|out| {
                let is_here = slot.is_in(route.address());
                let put = is_here.then(|| self.put_with_credit(out, message, claim)).flatten();
                if put.is_some() && message.fault.is_none() {
                    out.lane.hold_key(slot.key());
                    slot.on_accepted(out.lane.accepted().messages);
                }
                put
            }),
            Route::Local(lane) => match message.measure(self.max_message) {
                Some(bytes) => lane.put(message, bytes, CreditSource::Lane(claim), Some(slot)),
                None => Some(()),
            },
        };
        if put.is_some() && message.fault.is_none() {
            self.on_used(route.receiver());
        }
        put
    }

    /// Puts a message into a lane to another process, as [`put`](Self::put). Always inlined, as it is called for each
    /// message.
    #[inline(always)]
    fn put_with_credit(
        &self,
        out: &mut OutLaneState,
        message: &mut Outgoing,
        claim: Claim,
    ) -> Option<()> {
        if !self.may_claim_or_ask(out, claim) {
            return None;
        }
        let Outgoing { value, flags, meta, .. } = message;
        match self.accept(out, value.get()?, *flags, meta.as_mut()) {
            Ok(()) => out.on_credit_used(),
            Err(fault) => message.fail(fault),
        }
        Some(())
    }

    /// Encodes a message into a lane that has credit for it. Announces its type if the last message had another one.
    #[inline]
    pub(in crate::router) fn accept(
        &self,
        out: &mut OutLaneState,
        value: &dyn Encodable,
        flags: Flags,
        mut meta: Option<&mut Meta>,
    ) -> Result<(), EncodeFault> {
        let of = value.sent_type();
        let is_new = !out.lane.is_of_last_type(of);
        if is_new {
            if out.lane.lacks_number_for(of) || (out.lane.takes_schemas() && is_named(of)) {
                return self.accept_described(out, value, flags, meta);
            }
            out.lane.begin_type(of, || trace(value));
        }
        let mut passed = None;
        let accepted = out.lane.accept_shaped(
            flags,
            meta.as_deref_mut(),
            self.max_message,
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
#[inline]
fn on_accepted(out: &mut OutLaneState, passed: Option<Box<PassedObjects>>) {
    if let Some(passed) = passed {
        out.lane.hold_passed(*passed);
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
fn is_named(of: TypeId) -> bool {
    SentSchema::find(of).is_some_and(|schema| schema.is_named())
}

#[cold]
fn needs_names(fault: &EncodeFault) -> bool {
    matches!(fault, EncodeFault::Encode(why) if why.needs_names())
}
