//! Moves messages from the backlog into the lanes that accept them. Of the router, it touches only [`Parts`].
//!
//! The backlog decides the order of its messages, and *offers* them one by one. This module finds a lane for each.
//!
//! A lane *adopts* a message from the backlog: it accepts the message without counting it as new. The *line* is the
//! FIFO queue of senders that wait for credit. Keyed messages may enter their lane ahead of its credit, and alternate
//! with the line so that neither starves.

use std::slice;

use super::{
    Choice, LocalLane, Route,
    admission::Line,
    backlog::{Backlog, Offered, Waiting},
    breaker::Breaker,
    gate::Gate,
    keys::Keys,
    lanes::Lanes,
    receivers::Routes,
    timer::Timer,
};
use crate::{
    lane::{Destination, EncodeFault, Message},
    peers::{Missing, OutLaneState, Shared},
};

/// One pass that moves messages from the backlog into the lanes that accept them. The caller holds the lock of the
/// router's state.
pub(super) struct Placement<'a> {
    parts: Parts<'a>,
    /// A flush is waiting, so receivers must acknowledge these messages at once.
    is_flushing: bool,
    /// Any message has entered a lane.
    pub(super) has_placed: bool,
    /// Messages whose bytes are in a lane to another process. The caller drops them after it has released the lock,
    /// because the `Drop` of a user's value may send.
    pub(super) spent: Vec<Message>,
    /// Messages that cannot be encoded, or are too large for the receivers with credit.
    pub(super) unsendable: Vec<Message>,
}

/// What a placement needs of its router.
#[derive(Clone, Copy)]
pub(super) struct Parts<'a> {
    pub(super) routes: &'a Routes,
    pub(super) breaker: &'a Breaker,
    pub(super) timer: &'a Timer,
    pub(super) keys: &'a Keys,
    pub(super) line: &'a Line,
    pub(super) gate: &'a Gate,
    pub(super) choice: &'a Choice,
    pub(super) shared: &'a Shared,
    pub(super) max_message: u64,
}

/// Which credit a lane needs to accept a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CreditRule {
    /// The lane must have credit for the message.
    Covered,
    /// The message may go ahead of the credit, if no other message in the lane waits for credit. This is for messages
    /// that only one receiver may get.
    OneAhead,
}

/// What a lane to another process has done with a message.
enum Adoption {
    Adopted,
    NoCredit,
    Faulty(EncodeFault),
}

impl<'a> Placement<'a> {
    pub(super) fn new(parts: Parts<'a>, is_flushing: bool) -> Self {
        Self { parts, is_flushing, has_placed: false, spent: Vec::new(), unsendable: Vec::new() }
    }

    /// Places the keyed messages, and then the others. Returns the messages that no receiver can decode.
    pub(super) fn run(&mut self, backlog: &mut Backlog, lanes: &Lanes) -> Vec<Message> {
        let mut unreadable = Vec::new();

        // Keyed messages wait for the first answer of their receiver, which tells whether it is a worker.
        let wanted: Vec<&Route> = backlog
            .keyed()
            .demand()
            .filter_map(|(receiver, _)| lanes.active_to(receiver))
            .filter(|route| route.has_ever_answered())
            .collect();
        for route in wanted {
            let is_worker = route.leads_to_worker();
            let refused = backlog.offer_keyed(route.receiver(), is_worker, |waiting| {
                self.offer_keyed(waiting, route, is_worker)
            });
            unreadable.extend(refused);
        }

        if backlog.unkeyed().len() > 0 {
            // Offering the messages again is in vain, unless they or the lanes have changed, or a lane has credit.
            let routes = self.parts.routes.load();
            let has_chance = backlog.unkeyed().has_changed()
                || has_credit(backlog, &self.parts.breaker.usable(&routes));
            if has_chance {
                let refused = backlog.offer_unkeyed(|waiting| self.offer_unkeyed(waiting, &routes));
                unreadable.extend(refused);
            }
        }
        unreadable
    }

    /// Offers a message to the lane of its key, taking turns with the senders in line.
    fn offer_keyed(&mut self, mut waiting: Waiting, route: &Route, is_worker: bool) -> Offered {
        let Parts { keys, line, gate, .. } = self.parts;
        let key = waiting.message.meta.key;
        let blocks_key = waiting.blocks_key();
        if blocks_key && let Some(key) = key {
            // The receipt unblocks the key when the job is settled, wherever that happens.
            keys.block(key, waiting.message.meta.ensure_receipt());
        }

        if !line.lets_go_ahead(route.ahead(), gate) {
            return Offered::NoCredit(waiting);
        }
        let offered = self.offer(waiting, slice::from_ref(route), CreditRule::OneAhead);
        if matches!(offered, Offered::NoCredit(_)) {
            return offered;
        }

        if !is_worker {
            if blocks_key {
                // A plain receiver may delay its acknowledgement, for which the next message with this key waits.
                route.request_prompt_ack();
            }
            if let Some(key) = key {
                // The key's hash slot must stay in this lane until the message is settled.
                keys.on_placed(key, route);
            }
        }
        line.on_gone_ahead(route.ahead());
        offered
    }

    /// Offers a message to all lanes that the circuit breaker does not skip.
    fn offer_unkeyed(&mut self, mut waiting: Waiting, routes: &[Route]) -> Offered {
        // The breaker is asked for each message, because the message before may have been the trial of a paused
        // receiver.
        let mut usable = self.parts.breaker.usable(routes);

        if usable.len() == 1 {
            // Without another receiver, the message may return to the one at which it has failed.
            waiting.avoids = None;
        } else if self.parts.choice.is_for_queue()
            && let Some(position) = least_occupied(&usable)
            && position > 0
        {
            // All jobs of a queue pass through the backlog, so they are spread over the workers here.
            usable.to_mut().swap(0, position);
        }
        self.offer(waiting, &usable, CreditRule::Covered)
    }

    /// Puts a message into the first of these lanes that may have it and accepts it. If none does, the message is given
    /// up if a lane has found it too large or cannot encode it, is unreadable if no receiver could decode it even with
    /// credit, and otherwise lacks credit.
    fn offer(&mut self, mut waiting: Waiting, routes: &[Route], rule: CreditRule) -> Offered {
        let has_failed_to_decode =
            matches!(waiting.message.meta.destination, Destination::Unreadable(_));
        let mut is_readable = false;
        let mut is_too_large = false;

        for route in routes {
            if !waiting.message.meta.destination.includes(route.receiver()) {
                continue;
            }
            is_readable = true;
            if !waiting.may_go_to(route.receiver()) {
                continue;
            }

            match route {
                Route::Remote(lane) => {
                    let message = &mut waiting.message;
                    match lane.update(|out| self.adopt(out, route, message, rule)) {
                        Adoption::Adopted => {
                            self.spent.push(waiting.message);
                            return self.on_placed();
                        }
                        Adoption::NoCredit => {}
                        // Another receiver may take larger messages.
                        Adoption::Faulty(EncodeFault::TooLarge { .. }) => is_too_large = true,
                        Adoption::Faulty(EncodeFault::Encode(_)) => return self.give_up(waiting),
                    }
                }
                Route::Local(lane) => {
                    if !rule.admits_locally(lane) {
                        continue;
                    }
                    self.on_moved(&waiting.message, route);
                    match lane.adopt(waiting.message) {
                        Ok(()) => return self.on_placed(),
                        Err(refused) => waiting.message = *refused,
                    }
                }
            }
        }

        if is_too_large {
            // If the message waited for a receiver that takes larger ones, it would hold up all others.
            self.give_up(waiting)
        } else if has_failed_to_decode && !is_readable {
            Offered::Unreadable(waiting)
        } else {
            Offered::NoCredit(waiting)
        }
    }

    /// Encodes a message into a lane to another process, if the lane has the credit that `rule` asks for.
    fn adopt(
        &self,
        out: &mut OutLaneState,
        route: &Route,
        message: &mut Message,
        rule: CreditRule,
    ) -> Adoption {
        // The lane needs no memory for the message, because this node holds it anyway. A queue is different: it reads
        // another job from its disk whenever any lane has memory, so the job must go to such a lane.
        let is_admitted = match rule {
            CreditRule::Covered if self.parts.choice.is_for_queue() => {
                !matches!(out.admission(), Err(Missing::Credit | Missing::Memory))
            }
            CreditRule::Covered => out.admission() != Err(Missing::Credit),
            CreditRule::OneAhead => out.admit_ahead_or_ask(),
        };
        if !is_admitted {
            return Adoption::NoCredit;
        }

        self.on_moved(message, route);
        let adopted = out.lane.adopt(message, self.parts.max_message);
        if self.is_flushing {
            out.lane.request_flush();
        }
        out.grow_allowance();

        match adopted {
            Ok(()) => Adoption::Adopted,
            Err(fault) => Adoption::Faulty(fault),
        }
    }

    /// Records that a message from the backlog goes to this lane. A caller needs its new receiver to cancel a request,
    /// and the circuit breaker may count the message as a trial.
    fn on_moved(&self, message: &Message, to: &Route) {
        if let Some(receipt) = &message.meta.receipt {
            receipt.on_moved(to.target(self.parts.shared));
        }
        self.parts.breaker.begin_trial_if_due(to.receiver(), self.parts.timer);
    }

    fn on_placed(&mut self) -> Offered {
        self.has_placed = true;
        Offered::Removed
    }

    fn give_up(&mut self, waiting: Waiting) -> Offered {
        self.unsendable.push(waiting.message);
        Offered::Removed
    }
}

impl CreditRule {
    /// Whether a lane within this process may accept a message under this rule.
    fn admits_locally(self, lane: &LocalLane) -> bool {
        match self {
            Self::Covered => lane.credit() > 0,
            Self::OneAhead => lane.may_put_ahead_or_ask(),
        }
    }
}

/// Whether one of these lanes has credit that a message without a key may use.
fn has_credit(backlog: &Backlog, routes: &[Route]) -> bool {
    routes.iter().any(|route| {
        // Without another receiver, a message may return to the one that it avoids.
        let may_go = routes.len() == 1 || backlog.unkeyed().may_go_to(route.receiver());
        may_go && route.has_credit()
    })
}

/// Returns the position of the worker with the smallest share of busy slots, among those that have lent a free one.
fn least_occupied(routes: &[Route]) -> Option<usize> {
    let (position, _) = routes
        .iter()
        .enumerate()
        .filter_map(|(position, route)| Some((position, route.occupancy()?)))
        .min_by(|(_, one), (_, other)| one.total_cmp(other))?;
    Some(position)
}

impl Route {
    /// Whether the lane has credit for a message, besides that of permits. Requests none.
    fn has_credit(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.read(|out| out.admission() != Err(Missing::Credit)),
            Self::Local(lane) => lane.credit() > 0,
        }
    }

    /// The share of the worker's slots that jobs of this lane occupy. `None` if the worker has lent no free slot.
    fn occupancy(&self) -> Option<f64> {
        let (busy, slots) = match self {
            // The load is the number of unsettled jobs, or `None` without credit.
            Self::Remote(lane) => (lane.load()?, lane.slots()),
            Self::Local(lane) if lane.credit() > 0 => (lane.progress().unsettled, lane.slots()),
            Self::Local(_) => return None,
        };
        Some(busy as f64 / slots.max(1) as f64)
    }
}
