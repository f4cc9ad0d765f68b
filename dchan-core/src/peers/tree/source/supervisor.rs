//! The task that runs while a source has a stream: it admits, judges, arranges and dismisses the followers.
//!
//! - A *follower* is a node that gets the stream of broadcasts once, so that the lanes to it only refer to those bytes.
//!   In `Mode::Star` this node feeds each follower, in `Mode::Tree` they feed each other, and `Mode::Direct` has no
//!   stream.
//! - The *head* is the end of the stream, and the *floor* is the offset that all followers have confirmed. The head
//!   stays at most one *window* above the floor, and further broadcasts wait as *pending* pieces.
//! - The *plan* says who feeds whom, and a *survey* is a snapshot of the router's lanes, by node.
//! - `is_eager` is a setting for tests, with which every broadcast is worth a stream.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use super::{Follower, Source, State, survey::Survey};
use crate::{
    NodeId,
    link::Outbox,
    tree::{Event, Exit, Mode, SentReferences, StreamState},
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
        if state.is_supervised {
            // Another sender has started the stream during the survey.
            return;
        }
        let mode = state.demand.update(&load, self.now());
        if mode == Mode::Direct {
            return;
        }

        state.is_supervised = true;
        peers.streams().sources.lock().insert(self.stream.number, Arc::downgrade(self));
        self.admit_followers(&mut state, &survey);
        self.shared.spawn_until_stopped(self.clone().supervise());
    }

    /// Runs until the stream ends. Releases pieces whenever something has changed, and checks the followers at each
    /// tick.
    async fn supervise(self: Arc<Self>) {
        let mut next_tick = Instant::now() + self.rules.tick();
        loop {
            let is_check_due = self.update(|state| {
                self.arrange(state);
                self.trim_and_release(state);
                state.is_trim_due() || Instant::now() >= next_tick
            });

            if is_check_due {
                let survey = self.survey();
                let continues = self.update(|state| {
                    self.check(state, &survey);
                    state.is_supervised
                });
                if !continues {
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

    /// Does the work of one tick. Ends the stream if direct copies are good enough again.
    fn check(&self, state: &mut State, survey: &Survey) {
        let now = self.now();
        let head = self.feeder.with_log(|log| log.head());
        let floor = state.plan.floor().unwrap_or(head);

        // The bytes that are still on their way decide whether the stream is still worth it.
        let needed_from = self.trim_followers(state, survey, floor);
        let load = survey.load(head - needed_from + state.pending.bytes());
        let mode = state.demand.update(&load, now);
        self.dismiss_followers(state, survey);

        // The plan finds the followers that get the stream too slowly or not at all, and blames them or their parents
        // (rule `tree-repair`).
        let is_held_up = head >= floor + state.plan.window();
        let stream = StreamState { head, is_held_up, rate: load.rate() };
        for event in state.plan.judge(stream, now) {
            self.apply(state, event);
        }

        // The plan is arranged at each tick, as the mode and the verdicts may have changed.
        self.admit_followers(state, survey);
        state.is_unarranged = true;
        self.arrange(state);
        self.trim_and_release(state);
        state.checked_floor = state.plan.floor().unwrap_or(head);

        if mode == Mode::Direct {
            state.is_supervised = false;
            state.largest = 0;
            if let Some(peers) = self.peers.upgrade() {
                peers.streams().sources.lock().remove(&self.stream.number);
            }
        }
    }

    /// Lets each follower drop what neither its lanes nor a possible child needs. Returns the lowest offset that is
    /// still needed.
    fn trim_followers(&self, state: &mut State, survey: &Survey, floor: u64) -> u64 {
        let oldest_kept = floor.saturating_sub(KEPT_FOR_LANES + state.largest);
        let step = state.trim_step();

        let mut lowest = floor;
        for (node, follower) in &mut state.followers {
            // Nothing above the floor is dropped: any other follower may become this one's child, and needs the stream
            // from there on. Below the floor, what its lanes have yet to refer to is kept, back to `oldest_kept`.
            let kept_from = follower.references.kept_from();
            let lanes_need = survey.nodes.get(node).map_or(floor, |surveyed| surveyed.needs);
            let below = lanes_need.clamp(oldest_kept, floor).max(kept_from);
            lowest = lowest.min(below);

            let is_worth_it =
                below >= kept_from + step || (self.rules.is_eager && below > kept_from);
            if is_worth_it && let Some(trim) = follower.references.trim(below) {
                follower.order(trim);
            }
        }
        lowest
    }

    /// Dismisses the followers that have no use for the stream, or have lost the connection in which they joined. Tells
    /// the plan which of the others may miss broadcasts.
    fn dismiss_followers(&self, state: &mut State, survey: &Survey) {
        let mut exits = Vec::new();
        for (node, follower) in &state.followers {
            let surveyed = survey.nodes.get(node);
            let Some(surveyed) =
                surveyed.filter(|surveyed| self.should_follow(state, surveyed.lanes))
            else {
                exits.push((*node, Exit::Unneeded));
                continue;
            };

            if surveyed
                .outbox
                .as_ref()
                .is_some_and(|outbox| outbox.connection == follower.connection)
            {
                state.plan.set_may_miss(*node, surveyed.may_miss);
            } else {
                exits.push((*node, Exit::Lost));
            }
        }

        for (node, exit) in exits {
            self.dismiss(state, node, exit);
        }
    }

    /// Asks the nodes to join that should follow the stream, and do not yet.
    fn admit_followers(&self, state: &mut State, survey: &Survey) {
        let mut admitted = Vec::new();
        for (node, surveyed) in &survey.nodes {
            if !state.followers.contains_key(node)
                && self.should_follow(state, surveyed.lanes)
                && state.plan.admits(*node, self.now())
                && let Some(outbox) = &surveyed.outbox
            {
                admitted.push((*node, outbox));
            }
        }

        // The order is random, so that several senders have different relays. It is fixed for each stream, so that a
        // tree that begins again can use its old connections.
        admitted
            .sort_by_key(|(node, _)| fastrand::Rng::with_seed(node.0 ^ self.stream.number).u64(..));
        for (node, outbox) in admitted {
            self.admit(state, node, outbox);
        }
    }

    /// Whether a node with so many lanes should follow the stream. A star saves nothing for a node with one lane, which
    /// gets the bytes once in either case.
    fn should_follow(&self, state: &State, lanes: usize) -> bool {
        match state.demand.mode() {
            Mode::Direct => false,
            Mode::Star => lanes > 1 || self.rules.is_eager,
            Mode::Tree => true,
        }
    }

    /// Asks a node to follow the stream from its head on.
    fn admit(&self, state: &mut State, node: NodeId, outbox: &Arc<Outbox>) {
        let (from, digest) = self.feeder.with_log(|log| (log.head(), log.digest()));
        state.last_serial += 1;
        let follower = Follower {
            ticket: Ticket { stream: self.stream.number, serial: state.last_serial },
            connection: outbox.connection,
            outbox: Arc::downgrade(outbox),
            references: SentReferences::new(from),
            waiting: BTreeMap::new(),
        };

        follower.order(Order::Join { from, digest });
        state.followers.insert(node, follower);
        state.plan.add(node, from, self.now());
    }

    /// Gives the followers their parents, if anything has changed since the last time.
    fn arrange(&self, state: &mut State) {
        if !state.is_unarranged {
            return;
        }
        state.is_unarranged = false;

        let has_relays = state.demand.mode() == Mode::Tree;
        for event in state.plan.arrange(has_relays, self.now()) {
            self.apply(state, event);
        }
    }

    /// Carries out a decision of the plan.
    fn apply(&self, state: &mut State, event: Event) {
        let namespace = &self.namespace;
        match event {
            Event::Parent { node, parent, is_move } => {
                if let Some(follower) = state.followers.get(&node) {
                    follower.order(Order::Parent(parent));
                }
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
