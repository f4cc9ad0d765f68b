//! The task that runs while a source has a stream: it admits, judges, arranges and dismisses the followers.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use super::{Follower, Source, State, survey::Survey};
use crate::{
    NodeId,
    link::Outbox,
    tree::{Event, Exit, Flow, Mode, SentReferences},
    wire::{Order, Ticket},
};

/// A follower keeps this many bytes, plus the largest broadcast, for lanes that lack credit. What such a lane needs
/// beyond that, it sends directly.
const KEPT_FOR_LANES: u64 = 8 << 20;

impl Source {
    /// Starts the stream and its supervisor, if copies would queue. `coming` bytes are about to be appended.
    pub(super) fn start_if_needed(self: &Arc<Self>, coming: u64) {
        let Some(peers) = self.peers.upgrade() else {
            return;
        };
        let survey = self.survey();
        let mut state = self.state.lock();
        let load = survey.load(state.pending.bytes() + coming);
        if state.is_supervised || state.demand.update(&load, self.now()) == Mode::Direct {
            return;
        }
        state.is_supervised = true;
        peers.streams().sources.lock().insert(self.stream.number, Arc::downgrade(self));
        self.admit_followers(&mut state, &survey);
        self.shared.spawn_until_stopped(self.clone().supervise());
    }

    async fn supervise(self: Arc<Self>) {
        let mut next_tick = Instant::now() + self.rules.tick();
        loop {
            let is_check_due = self.update(|state| {
                self.arrange(state);
                self.release(state);
                state.is_trim_due() || Instant::now() >= next_tick
            });
            if is_check_due {
                let survey = self.survey();
                if !self.update(|state| self.check(state, &survey)) {
                    return;
                }
                next_tick = Instant::now() + self.rules.tick();
            }
            let _tick = timeout_at(next_tick, self.changed.notified()).await;
        }
    }

    fn survey(&self) -> Survey {
        let lanes = self.state.lock().lanes.clone();
        Survey::of(&lanes)
    }

    /// Does the work of one tick. Returns `false` if the stream has ended.
    fn check(&self, state: &mut State, survey: &Survey) -> bool {
        let (now, head) = (self.now(), self.feeder.with_log(|log| log.head()));
        let floor = state.plan.floor().unwrap_or(head);
        let needed = self.trim_followers(state, survey, floor);
        let load = survey.load(head - needed + state.pending.bytes());
        let mode = state.demand.update(&load, now);
        self.dismiss_followers(state, survey);
        let flow =
            Flow { head, is_held_up: head >= floor + state.plan.window(), rate: load.rate() };
        for event in state.plan.judge(flow, now) {
            self.apply(state, event);
        }
        self.admit_followers(state, survey);
        state.is_unarranged = true;
        self.arrange(state);
        self.release(state);
        state.checked_floor = state.plan.floor().unwrap_or(head);
        if mode == Mode::Direct {
            (state.is_supervised, state.largest) = (false, 0);
            if let Some(peers) = self.peers.upgrade() {
                peers.streams().sources.lock().remove(&self.stream.number);
            }
        }
        state.is_supervised
    }

    /// Lets each follower drop what neither its lanes nor a possible child needs. Returns the lowest offset that is
    /// still needed.
    fn trim_followers(&self, state: &mut State, survey: &Survey, floor: u64) -> u64 {
        let (oldest, step) =
            (floor.saturating_sub(KEPT_FOR_LANES + state.largest), state.plan.window() / 4);
        let mut lowest = floor;
        for (node, follower) in &mut state.followers {
            let kept_from = follower.references.kept_from();
            let needs = survey.nodes.get(node).map_or(floor, |node| node.needs);
            let below = needs.clamp(oldest, floor).max(kept_from);
            lowest = lowest.min(below);
            if (below >= kept_from + step || (self.rules.is_eager && below > kept_from))
                && let Some(trim) = follower.references.trim(below)
            {
                follower.order(trim);
            }
        }
        lowest
    }

    fn dismiss_followers(&self, state: &mut State, survey: &Survey) {
        let mut exits = Vec::new();
        for (node, follower) in &state.followers {
            let surveyed = survey.nodes.get(node).filter(|it| self.is_wanted(state, it.lanes));
            match surveyed {
                None => exits.push((*node, Exit::Unneeded)),
                Some(it) if it.outbox.as_ref().is_none_or(|it| it.epoch != follower.epoch) => {
                    exits.push((*node, Exit::Lost));
                }
                Some(it) => state.plan.set_may_miss(*node, it.may_miss),
            }
        }
        exits.into_iter().for_each(|(node, exit)| self.dismiss(state, node, exit));
    }

    /// Asks nodes to join in an order that is random for each stream, so that several senders have different relays, and
    /// a tree that begins again can use its old connections.
    fn admit_followers(&self, state: &mut State, survey: &Survey) {
        let mut admitted = Vec::new();
        for (node, surveyed) in &survey.nodes {
            if !state.followers.contains_key(node)
                && self.is_wanted(state, surveyed.lanes)
                && state.plan.admits(*node, self.now())
            {
                admitted.extend(surveyed.outbox.as_ref().map(|outbox| (*node, outbox)));
            }
        }
        let rank = |node: NodeId| fastrand::Rng::with_seed(node.0 ^ self.stream.number).u64(..);
        admitted.sort_by_key(|(node, _)| rank(*node));
        admitted.into_iter().for_each(|(node, outbox)| self.admit(state, node, outbox));
    }

    /// Whether a node with so many lanes should follow the stream.
    fn is_wanted(&self, state: &State, lanes: usize) -> bool {
        match state.demand.mode() {
            Mode::Direct => false,
            Mode::Star => lanes > 1 || self.rules.is_eager,
            Mode::Tree => true,
        }
    }

    fn admit(&self, state: &mut State, node: NodeId, outbox: &Arc<Outbox>) {
        let (from, digest) = self.feeder.with_log(|log| (log.head(), log.digest()));
        state.next_serial += 1;
        let follower = Follower {
            ticket: Ticket { stream: self.stream.number, serial: state.next_serial },
            epoch: outbox.epoch,
            outbox: Arc::downgrade(outbox),
            references: SentReferences::new(from),
            waiting: Default::default(),
        };
        follower.order(Order::Join { from, digest });
        state.followers.insert(node, follower);
        state.plan.add(node, from, self.now());
    }

    fn arrange(&self, state: &mut State) {
        if std::mem::take(&mut state.is_unarranged) {
            for event in state.plan.arrange(state.demand.mode() == Mode::Tree, self.now()) {
                self.apply(state, event);
            }
        }
    }

    fn apply(&self, state: &mut State, event: Event) {
        let namespace = &self.namespace;
        match event {
            Event::Parent { node, parent, is_move } => {
                state.followers.get(&node).inspect(|it| it.order(Order::Parent(parent)));
                self.shared.counters.streams.moves.fetch_add(is_move.into(), Relaxed);
                debug!(%namespace, peer = %node, %parent, is_move, "the peer has a new parent for broadcasts");
            }
            Event::Evict(node, exit) => self.dismiss(state, node, exit),
            Event::Flat => {
                if let Some(held) = self.shared.log.pass("slow relays") {
                    let suppressed = held.lines();
                    warn!(%namespace, suppressed, "the relays are slower than direct copies: this node sends all copies for a while");
                }
            }
            Event::Slow(node) => {
                if let Some(held) = self.shared.log.pass("slow relay") {
                    let suppressed = held.lines();
                    warn!(%namespace, peer = %node, suppressed, "a relay has slowed down broadcasts: it relays nothing for a while");
                }
            }
        }
    }
}
