//! A model checker for summaries. It runs a real [`Audience`] and real [`Summaries`] one step at a time, so that an
//! exhaustive search or a random walk controls the order of all events.
//!
//! A lane keeps its copies and their order through a broken connection. States and updates are lost with it, and a state
//! may arrive when the next connection is there. The [`oracle`] says what the subscriptions must get.

mod oracle;
mod receiver;
mod search;

use std::collections::VecDeque;

use self::{
    oracle::{Verdict, ensure},
    receiver::{Receiver, SentPart},
};
use super::{Audience, Place, Published};
use crate::{
    id::ConnectionNumber,
    wire::{FilterNote, FilterState},
};

/// The time that passes after each message, in microseconds.
const TICK: u64 = 100_000;

/// The parameters of a run, which do not change.
#[derive(Clone, Debug)]
struct Rules {
    receivers: usize,
    patterns: &'static [&'static str],
    subjects: &'static [&'static str],
    entries_per_part: usize,
    publisher_clock: Clock,
    receiver_clock: Clock,
    /// How long a heartbeat is on its way. A replay reaches that much too far back.
    heartbeat_delay: u64,
    budget: Budget,
}

#[derive(Clone, Copy, Debug)]
struct Clock {
    offset: u64,
    /// The microseconds that it counts in a millisecond.
    rate: u64,
}

/// How often each step can still happen that nothing forces to happen.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Budget {
    subscribes: u8,
    unsubscribes: u8,
    publishes: u8,
    rounds: u8,
    ends: u8,
    expiries: u8,
    misses: u8,
    cuts: u8,
    heartbeats: u8,
    closes: u8,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish(&'static str),
    BeginRound,
    AskForEnd,
    ExpireAll,
    ExpireAllButNewest,
    At(Place, LinkStep),
}

#[derive(Clone, Copy, Debug)]
enum LinkStep {
    Subscribe(&'static str),
    /// Ends the subscription with this index.
    Unsubscribe(usize),
    EndFilter,
    /// The lane accepts so many copies, and has no room for the next.
    MissAfter(u8),
    Cut,
    Heartbeat,
    Close,
    HearState,
    HearLateState,
    MakeWholeSummary,
    SendPart,
    HandlePart,
    TakeCopy,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Message {
    /// How many were published before it.
    number: usize,
    subject: &'static str,
}

/// What a lane carries.
#[derive(Clone, Copy, Debug, Hash)]
enum Item {
    Copy(Option<Message>, Option<FilterNote>),
    /// The number of a copy that the lane has missed.
    Hole,
    End,
}

#[derive(Clone, Hash)]
struct World {
    budget: Budget,
    audience: Audience<(), Message>,
    published: Vec<Message>,
    newest_expired: Option<Message>,
    /// The last round, and how many messages it covers.
    round: u64,
    covered: usize,
    links: Vec<Link>,
}

/// A receiver, and all that is between it and the publisher.
#[derive(Clone, Default, Hash)]
struct Link {
    receiver: Receiver,
    connection: ConnectionNumber,
    /// The state that was last sent in this connection.
    told: Option<FilterState>,
    states: VecDeque<FilterState>,
    late_state: Option<(ConnectionNumber, FilterState)>,
    parts: VecDeque<SentPart>,
    lane: VecDeque<Item>,
    misses_after: Option<u8>,
    /// How many of the receiver's [needs](Receiver::needs) the publisher has met.
    met_needs: usize,
    /// How many messages the last round covers that the receiver has answered.
    flushed: usize,
    /// How many messages were published when the lane was closed.
    closed_at: Option<usize>,
}

/// The true time at which the message with this number is published. It is also that of all steps since the one before.
fn time_of(number: usize) -> u64 {
    (10 + number as u64) * TICK
}

impl Clock {
    fn at(self, time: u64) -> u64 {
        self.offset + time * self.rate / 1000
    }
}

impl Published for Message {
    fn subject(&self) -> &str {
        self.subject
    }

    fn size(&self) -> u64 {
        1
    }
}

impl World {
    fn new(rules: &Rules) -> Self {
        let mut world = Self {
            budget: rules.budget,
            audience: Audience::new(),
            published: Vec::new(),
            newest_expired: None,
            round: 0,
            covered: 0,
            links: Vec::new(),
        };
        for _ in 0..rules.receivers {
            let place = world.audience.add(());
            world.links.push(Link { connection: ConnectionNumber(1), ..Link::default() });
            world.tell(place);
        }
        world
    }

    /// The steps that happen sooner or later. Without any, the world is at rest.
    fn due_steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (place, link) in self.links.iter().enumerate() {
            // The first state comes before the first copy, and the last one before the end.
            let can_take = match link.lane.front() {
                Some(Item::End) => link.states.is_empty(),
                Some(_) => link.receiver.has_heard(),
                None => false,
            };
            let candidates = [
                (!link.states.is_empty(), LinkStep::HearState),
                (link.receiver.needs_entries(), LinkStep::MakeWholeSummary),
                (link.receiver.has_due_part(), LinkStep::SendPart),
                (!link.parts.is_empty(), LinkStep::HandlePart),
                (can_take, LinkStep::TakeCopy),
            ];
            steps.extend(possible(candidates).map(|step| Step::At(place, step)));
        }
        steps
    }

    /// The steps that may happen.
    fn optional_steps(&self, rules: &Rules) -> Vec<Step> {
        let budget = self.budget;
        let kept = self.audience.kept_bytes();
        let mut candidates = vec![
            (budget.rounds > 0 && self.covered < self.published.len(), Step::BeginRound),
            (budget.ends > 0 && self.audience.keeps_messages(), Step::AskForEnd),
            (budget.expiries > 0 && kept > 0, Step::ExpireAll),
            (budget.expiries > 0 && kept > 1, Step::ExpireAllButNewest),
        ];
        for subject in rules.subjects {
            candidates.push((budget.publishes > 0, Step::Publish(subject)));
        }

        let mut steps: Vec<_> = possible(candidates).collect();
        for (place, link) in self.links.iter().enumerate() {
            steps.extend(link.optional_steps(rules, budget).map(|step| Step::At(place, step)));
        }
        steps
    }

    fn apply(&mut self, rules: &Rules, step: Step) -> Verdict {
        match step {
            Step::Publish(subject) => self.publish(rules, subject),
            Step::BeginRound => {
                self.budget.rounds -= 1;
                self.round = self.audience.begin_round();
                self.covered = self.published.len();
                self.tell_filtered();
            }
            Step::AskForEnd => {
                self.budget.ends -= 1;
                self.audience.ask_for_end();
                self.tell_filtered();
            }
            Step::ExpireAll => self.expire(u64::MAX, u64::MAX),
            Step::ExpireAllButNewest => self.expire(0, 0),
            Step::At(place, step) => self.apply_at(rules, place, step)?,
        }
        self.check_round()
    }

    fn apply_at(&mut self, rules: &Rules, place: Place, step: LinkStep) -> Verdict {
        let Self { budget, links, published, .. } = self;
        let link = &mut links[place];
        let receiver = &mut link.receiver;

        match step {
            LinkStep::Subscribe(pattern) => {
                budget.subscribes -= 1;
                receiver.subscribe(rules, pattern, published.len());
            }
            LinkStep::Unsubscribe(index) => {
                budget.unsubscribes -= 1;
                receiver.unsubscribe(index);
            }
            LinkStep::EndFilter => {
                budget.ends -= 1;
                receiver.end_filter();
            }
            LinkStep::MissAfter(copies) => {
                budget.misses -= 1;
                link.misses_after = Some(copies);
            }
            LinkStep::Cut => {
                budget.cuts -= 1;
                link.cut();
            }
            LinkStep::Heartbeat => {
                budget.heartbeats -= 1;
                receiver.last_heartbeat = published.len();
            }
            LinkStep::Close => self.close(place),
            LinkStep::HearState => {
                receiver.on_state(link.connection, link.states.pop_front().unwrap());
            }
            LinkStep::HearLateState => {
                let (connection, state) = link.late_state.take().unwrap();
                receiver.on_state(connection, state);
            }
            LinkStep::MakeWholeSummary => receiver.make_whole_summary(),
            LinkStep::SendPart => {
                let sent = receiver.next_part(rules, published.len());
                link.parts.extend(sent.filter(|sent| sent.connection == link.connection));
            }
            LinkStep::HandlePart => self.handle_part(rules, place)?,
            LinkStep::TakeCopy => link.take(published)?,
        }
        Ok(())
    }

    // ---- the publisher, as `SubjectLanes` drives it ----

    fn publish(&mut self, rules: &Rules, subject: &'static str) {
        self.budget.publishes -= 1;
        let message = Message { number: self.published.len(), subject };
        self.published.push(message);

        let mut selected = Vec::new();
        self.audience.select(subject, &mut selected);
        for place in selected {
            if self.links[place].put(Some(message), self.audience.note(place)) {
                self.audience.on_sent(place);
            }
        }
        if self.audience.keeps_messages() {
            self.audience.keep(message, rules.publisher_clock.at(time_of(message.number)));
        }
    }

    fn expire(&mut self, time: u64, max_bytes: u64) {
        self.budget.expiries -= 1;
        let mut spent = Vec::new();
        self.audience.expire(time, max_bytes, &mut spent);
        self.newest_expired = spent.pop();
    }

    fn handle_part(&mut self, rules: &Rules, place: Place) -> Verdict {
        let link = &mut self.links[place];
        let SentPart { connection, part, needs } = link.parts.pop_front().unwrap();
        if link.closed_at.is_some() {
            return Ok(());
        }

        let is_last = part.update.is_some();
        for replay in self.audience.on_part(place, connection, part).unwrap() {
            let message = replay.index.map(|index| *self.audience.message(index).unwrap());
            link.check_reach(rules, message.or(self.newest_expired), self.published.len())?;
            if link.put(message, Some(replay.note)) {
                self.audience.on_other_copy(place);
            }
        }
        if is_last {
            link.met_needs = needs;
        }

        self.audience.release(&mut Vec::new());
        self.tell(place);
        Ok(())
    }

    fn close(&mut self, place: Place) {
        self.budget.closes -= 1;
        let link = &mut self.links[place];
        link.tell(self.audience.remove(place, &mut Vec::new()).unwrap());
        link.lane.push_back(Item::End);
        link.closed_at = Some(self.published.len());
    }

    fn tell(&mut self, place: Place) {
        self.links[place].tell(self.audience.state(place).unwrap());
    }

    fn tell_filtered(&mut self) {
        for place in self.audience.filtered() {
            self.links[place].tell(self.audience.state(place).unwrap());
        }
    }

    // ---- checks ----

    /// When a receiver has answered a round, its lane has all that its subscriptions want of the messages before.
    fn check_round(&mut self) -> Verdict {
        for (place, link) in self.links.iter_mut().enumerate() {
            let waits = link.closed_at.is_none() && link.flushed < self.covered;
            if waits && !self.audience.is_owed(place, self.round) {
                link.flushed = self.covered;

                let mut later = link.clone();
                while !later.lane.is_empty() {
                    later.take(&self.published)?;
                }
                later.receiver.check_complete(&self.published[..self.covered])?;
            }
        }
        Ok(())
    }

    /// At rest, each round is answered, and each subscription has its messages or a gap.
    fn check_rest(&self) -> Verdict {
        for link in &self.links {
            let is_flushed = link.closed_at.is_some() || link.flushed == self.covered;
            ensure!(is_flushed, "a round is never answered");

            let due = link.closed_at.unwrap_or(self.published.len());
            link.receiver.check_complete(&self.published[..due])?;
        }

        let unflushed = (self.published.len() - self.covered) as u64;
        ensure!(self.audience.kept_bytes() <= unflushed, "a flushed message is still kept");
        Ok(())
    }
}

impl Link {
    fn optional_steps(&self, rules: &Rules, budget: Budget) -> impl Iterator<Item = LinkStep> {
        let is_open = self.closed_at.is_none();
        let can_miss = budget.misses > 0 && is_open && self.misses_after.is_none();
        let has_lane = self.receiver.has_lane();

        let mut candidates = vec![
            (budget.ends > 0 && is_open && self.receiver.has_heard(), LinkStep::EndFilter),
            (can_miss, LinkStep::MissAfter(0)),
            (can_miss, LinkStep::MissAfter(1)),
            (budget.cuts > 0 && has_lane, LinkStep::Cut),
            (budget.heartbeats > 0, LinkStep::Heartbeat),
            (budget.closes > 0 && is_open, LinkStep::Close),
            (self.late_state.is_some() && has_lane, LinkStep::HearLateState),
            // Removals go with other traffic.
            (self.receiver.may_have_removals && has_lane, LinkStep::SendPart),
        ];
        for pattern in rules.patterns {
            candidates.push((budget.subscribes > 0, LinkStep::Subscribe(pattern)));
        }
        for index in 0..self.receiver.subscriptions.len() {
            candidates.push((budget.unsubscribes > 0, LinkStep::Unsubscribe(index)));
        }
        possible(candidates)
    }

    /// Sends a state if it has a new request, as an `OutLane` does.
    fn tell(&mut self, state: FilterState) {
        if self.told.replace(state).is_none_or(|before| before.request != state.request) {
            self.states.push_back(state);
        }
    }

    fn cut(&mut self) {
        self.late_state = self.states.front().map(|state| (self.connection, *state));
        self.connection = self.connection.next();
        self.states = self.told.into_iter().collect();
        self.parts.clear();
    }

    /// Returns whether the lane has room for the copy.
    fn put(&mut self, message: Option<Message>, note: Option<FilterNote>) -> bool {
        let has_room = self.misses_after != Some(0);
        self.misses_after = self.misses_after.and_then(|copies| copies.checked_sub(1));
        self.lane.push_back(if has_room {
            Item::Copy(message, note)
        } else {
            Item::Hole
        });
        has_room
    }

    fn take(&mut self, published: &[Message]) -> Verdict {
        match self.lane.pop_front().unwrap() {
            Item::Copy(message, note) => self.receiver.on_copy(message, note, published)?,
            Item::Hole => self.receiver.report_gap(published.len()),
            Item::End => {
                if self.receiver.remove_lane() {
                    let is_flushed = self.closed_at == Some(self.flushed);
                    let has_unmet_need = self.met_needs < self.receiver.needs.len();
                    ensure!(has_unmet_need && !is_flushed, "a close is a gap without a reason");
                    self.receiver.report_gap(published.len());
                }
            }
        }
        Ok(())
    }

    /// A replay, or a gap for a `message` that has expired, concerns nothing from long before the oldest need.
    fn check_reach(&self, rules: &Rules, message: Option<Message>, published: usize) -> Verdict {
        let (Some(message), Some(began)) = (message, self.receiver.needs.get(self.met_needs))
        else {
            return Err("a replay or a gap without a reason".to_owned());
        };

        // The clocks differ by up to 1%, and the receiver allows for as much.
        let drift = (time_of(published) - time_of(0)) / 49;
        let reach = rules.heartbeat_delay + rules.heartbeat_delay / 100 + drift + 3;
        ensure!(time_of(message.number) + reach >= *began, "{message:?} is too old to matter");
        Ok(())
    }
}

fn possible<S>(candidates: impl IntoIterator<Item = (bool, S)>) -> impl Iterator<Item = S> {
    candidates
        .into_iter()
        .filter_map(|(is_possible, step)| is_possible.then_some(step))
}
