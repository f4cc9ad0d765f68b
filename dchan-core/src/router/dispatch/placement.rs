//! Moves messages from the backlog into the lanes that accept them.
//!
//! The backlog decides the order of its messages, and *offers* them one by one. This module finds a lane for each.

use std::{collections::BTreeMap, slice};

use crate::{
    ReceiverId,
    lane::{Content, Destination, EncodeFault, Message},
    peers::{Missing, OutLaneState},
    router::{
        LocalLane, Route, Router,
        backlog::{Backlog, Offered, Waiting},
    },
};

/// One pass that moves messages from the backlog into the lanes that accept them. The caller holds the lock of the
/// router's state.
pub(super) struct Placement<'a> {
    router: &'a Router,
    /// A flush is waiting, so receivers must acknowledge these messages at once.
    is_flushing: bool,
    pub(super) has_placed: bool,
    /// Messages whose bytes are in a lane to another process.
    pub(super) spent: Vec<Message>,
    /// Messages that cannot be encoded, or are too large for the receivers with credit.
    pub(super) unsendable: Vec<Message>,
}

/// Which lanes may accept a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Credit,
    /// Also one without credit, if no other message waits there: for messages that only one receiver may get.
    NoOverdraft,
}

impl<'a> Placement<'a> {
    pub(super) fn new(router: &'a Router, is_flushing: bool) -> Self {
        Self { router, is_flushing, has_placed: false, spent: Vec::new(), unsendable: Vec::new() }
    }

    /// Places the keyed messages, and then the others. Returns the messages that no receiver can decode.
    pub(super) fn run(
        &mut self,
        backlog: &mut Backlog,
        lanes: &BTreeMap<ReceiverId, Route>,
    ) -> Vec<Message> {
        let mut unreadable = Vec::new();
        let wanted = backlog.keyed().demand().filter_map(|(receiver, _)| lanes.get(&receiver));
        for route in wanted.filter(|route| route.has_answered()).collect::<Vec<_>>() {
            let is_worker = route.leads_to_worker();
            let offer = |waiting| self.offer_keyed(waiting, route, is_worker);
            unreadable.extend(backlog.offer_keyed(route.receiver(), is_worker, offer));
        }
        if backlog.unkeyed().len() > 0 {
            let routes = self.router.routes.load();
            if backlog.unkeyed().has_changed()
                || has_credit(backlog, &self.router.breaker.usable(&routes))
            {
                unreadable.extend(backlog.offer_unkeyed(|it| self.offer_unkeyed(it, &routes)));
            }
        }
        unreadable
    }

    /// Offers a message to the lane of its key, taking turns with the senders in line.
    fn offer_keyed(&mut self, mut waiting: Waiting, route: &Route, is_worker: bool) -> Offered {
        let (router, key) = (self.router, waiting.message.meta.key);
        if let Some(key) = key.filter(|_| waiting.blocks_key()) {
            router.keys.block(key, waiting.message.meta.ensure_receipt());
        }
        if !router.line.lets_go_ahead(route.ahead(), &router.gate) {
            return Offered::NoCredit(waiting);
        }
        let is_awaited = waiting.blocks_key() && !is_worker;
        let offered = self.offer(waiting, slice::from_ref(route), Needs::NoOverdraft);
        if !matches!(offered, Offered::NoCredit(_)) {
            if is_awaited {
                // Otherwise the next message with this key would wait for a delayed acknowledgement.
                route.settle_early();
            }
            key.filter(|_| !is_worker).inspect(|key| router.keys.on_placed(*key, route));
            router.line.on_gone_ahead(route.ahead());
        }
        offered
    }

    fn offer_unkeyed(&mut self, mut waiting: Waiting, routes: &[Route]) -> Offered {
        // Evaluated for each message, because the one before may have been the trial of a paused receiver.
        let mut usable = self.router.breaker.usable(routes);
        if usable.len() == 1 {
            waiting.avoids = None;
        } else if self.router.choice.is_fenced()
            && let Some(at @ 1..) = least_occupied(&usable)
        {
            usable.to_mut().swap(0, at);
        }
        self.offer(waiting, &usable, Needs::Credit)
    }

    /// Puts a message into the first of these lanes that may have it and accepts it.
    fn offer(&mut self, mut waiting: Waiting, routes: &[Route], needs: Needs) -> Offered {
        let Message { content, meta, .. } = &waiting.message;
        // Another receiver could not decode it, and the next one must not take it for something else.
        let must_describe = matches!(meta.destination, Destination::Unreadable(_))
            || !routes.is_empty() && !routes.iter().any(|route| route.understands(content));
        let (mut is_too_large, mut is_readable) = (false, false);
        for route in routes {
            let Message { content, meta, .. } = &waiting.message;
            let can_read = meta.destination.includes(route.receiver())
                && route.understands(content)
                && (!must_describe || route.can_describe(content));
            is_readable |= can_read;
            if !can_read || !waiting.may_go_to(route.receiver()) {
                continue;
            }
            match route {
                Route::Remote(lane) => {
                    let message = &mut waiting.message;
                    match lane.update(|out| self.adopt(out, route, message, needs)) {
                        Some(Ok(())) => {
                            self.spent.push(waiting.message);
                            return self.taken();
                        }
                        // Another receiver may take larger ones.
                        Some(Err(EncodeFault::TooLarge { .. })) => is_too_large = true,
                        Some(Err(EncodeFault::Encode(_))) => return self.give_up(waiting),
                        None => {}
                    }
                }
                Route::Local(lane) if needs.is_met_locally(lane) => {
                    self.router.on_moved(&waiting.message, route);
                    match lane.adopt(waiting.message) {
                        Ok(()) => return self.taken(),
                        Err(refused) => waiting.message = *refused,
                    }
                }
                Route::Local(_) => {}
            }
        }
        if is_too_large {
            // A message that waited for a receiver of larger ones would hold up all others.
            self.give_up(waiting)
        } else if must_describe && !is_readable {
            Offered::Unreadable(waiting)
        } else {
            Offered::NoCredit(waiting)
        }
    }

    /// Encodes a message into a lane to another process. Returns `None` if the lane lacks credit.
    fn adopt(
        &self,
        out: &mut OutLaneState,
        route: &Route,
        message: &mut Message,
        needs: Needs,
    ) -> Option<Result<(), EncodeFault>> {
        // The lane needs no memory for it, because this node holds the message anyway. A queue is different: it reads
        // another job from its disk whenever any lane has memory, so the job must go to such a lane.
        let is_admitted = match needs {
            Needs::Credit if self.router.choice.is_for_queue() => {
                !matches!(out.admission(), Err(Missing::Credit | Missing::Memory))
            }
            Needs::Credit => out.admission() != Err(Missing::Credit),
            Needs::NoOverdraft => out.admit_ahead_or_ask(),
        };
        is_admitted.then(|| {
            self.router.on_moved(message, route);
            let adopted = out.lane.adopt(message, self.router.max_message);
            if self.is_flushing {
                out.lane.request_flush();
            }
            out.on_more();
            adopted
        })
    }

    fn taken(&mut self) -> Offered {
        self.has_placed = true;
        Offered::Taken
    }

    fn give_up(&mut self, waiting: Waiting) -> Offered {
        self.unsendable.push(waiting.message);
        Offered::Taken
    }
}

impl Needs {
    fn is_met_locally(self, lane: &LocalLane) -> bool {
        match self {
            Self::Credit => lane.credit() > 0,
            Self::NoOverdraft => lane.may_put_ahead_or_ask(),
        }
    }
}

/// Whether one of these lanes has credit that a message without a key may use.
fn has_credit(backlog: &Backlog, routes: &[Route]) -> bool {
    // Without another receiver, a message may return to the one that it avoids.
    let may_go = |route: &Route| routes.len() == 1 || backlog.unkeyed().may_go_to(route.receiver());
    routes.iter().any(|route| may_go(route) && route.has_credit())
}

/// Returns the position of the worker with the smallest share of busy slots, among those that have lent a free one.
fn least_occupied(routes: &[Route]) -> Option<usize> {
    let share = |route: &Route| {
        let (busy, slots) = match route {
            Route::Remote(lane) => (lane.load()?, lane.slots()),
            Route::Local(lane) if lane.credit() > 0 => (lane.settled_and_open().1, lane.slots()),
            Route::Local(_) => return None,
        };
        Some(busy as f64 / slots.max(1) as f64)
    };
    let shares = routes.iter().enumerate().filter_map(|(at, route)| Some((at, share(route)?)));
    shares.min_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(at, _)| at)
}

impl Route {
    /// Whether the lane has credit for a message, besides that of permits. Requests none.
    fn has_credit(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.read(|out| out.admission() != Err(Missing::Credit)),
            Self::Local(lane) => lane.credit() > 0,
        }
    }

    /// Whether the receiver may understand the message: older ones do not support schemas.
    fn understands(&self, content: &Content) -> bool {
        match self {
            Self::Remote(lane) if content.needs_schemas() => {
                lane.read(|out| !out.lane.is_attached() || out.lane.takes_schemas())
            }
            _ => true,
        }
    }

    /// Whether the receiver will compare the type of the message with its own. Also `true` while it has not answered.
    fn can_describe(&self, content: &Content) -> bool {
        match self {
            Self::Remote(lane) => {
                lane.read(|out| !out.lane.is_attached() || out.lane.can_describe(content))
            }
            Self::Local(lane) => lane.can_describe(content),
        }
    }
}
