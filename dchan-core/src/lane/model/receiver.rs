//! The receiving nodes of the model, with one receiver each.

mod ending;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::{
    super::{AccountId, Arrival, ArrivalBody, ChunkOutcome, Inbound, LaneFault, Volume, Window},
    Faults, Mutation, Rules, Step, World,
    sender::{MAX_MESSAGE_BYTES, read},
    worker::{CONTROL, Work},
};
use crate::{
    LaneId,
    id::ConnectionNumber,
    wire::{Attach, Closed, Control, Credit, Flags, LaneFrame, Notice, Resumed, Skipped},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    Open,
    /// The application takes the remaining messages, and the receiver accepts no new ones.
    Draining,
    Closed,
}

pub(super) type Key = (usize, u64);

#[derive(Clone, Debug, Hash)]
pub(super) struct Receiver {
    pub(super) boot: u64,
    state: State,
    pub(super) window: Window,
    is_worker: bool,
    pub(super) lanes: BTreeMap<Key, Lane>,
    /// How lanes ended, until their sending nodes have confirmed it.
    pub(super) tombstones: BTreeMap<Key, (u64, Skipped)>,
    pub(super) inbox: VecDeque<Entry>,
    /// Lanes whose sending node waits for a report of taken messages.
    flush_below: BTreeSet<Key>,
    /// The largest number of lanes at the same time, as the window may grant one message to each.
    pub(super) most_lanes: u64,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Lane {
    pub(super) inbound: Inbound,
    /// `None` only with `Mutation::OldInboxNotCounted`.
    pub(super) account: Option<AccountId>,
    abandoned: bool,
    /// How many messages of the batch were taken or skipped.
    settled: usize,
    pub(super) work: Work,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Entry {
    pub(super) key: Key,
    /// The number of the message in its lane.
    pub(super) number: u64,
    pub(super) id: u32,
    pub(super) len: u64,
    pub(super) good: bool,
    pub(super) flags: Flags,
}

impl Receiver {
    pub(super) fn new(rules: &Rules, boot: u64) -> Self {
        let mut window = Window::new(rules.capacity).largest(rules.largest());
        if rules.workers {
            window = window.lends_slots();
        }
        if rules.servers {
            window.keep_standing_slots();
        }

        Self {
            boot,
            state: State::Open,
            window,
            is_worker: rules.workers,
            lanes: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            inbox: VecDeque::new(),
            flush_below: BTreeSet::new(),
            most_lanes: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    pub(super) fn fault_steps(&self, r: usize, faults: &Faults, rules: &Rules, to: &mut Vec<Step>) {
        if faults.closes > 0 && self.state == State::Open {
            to.push(Step::Close { r });
        }
        if faults.hand_backs > 0 && self.state != State::Closed {
            to.push(Step::HandBack { r });
        }
        if faults.receiver_deaths > 0 {
            to.push(Step::ReceiverDies { r });
        }
        if rules.mutation == Mutation::TombstoneByTimer && !self.tombstones.is_empty() {
            to.push(Step::Prune { r });
        }
    }
}

impl World {
    pub(super) fn frame_arrives(
        &mut self,
        rules: &Rules,
        s: usize,
        r: usize,
        connection: ConnectionNumber,
        lane: u64,
    ) {
        let link = self.link(s, r);
        let payload = link.pop_frame(connection, lane).unwrap();
        if lane == CONTROL {
            return self.heard_arrives(s, r, payload);
        }
        let fenced = rules.mutation != Mutation::NoConnectionFence;
        let connection = if fenced { connection } else { link.receiver_connection };
        let current = connection == link.receiver_connection;
        let frame = LaneFrame::decode(payload).unwrap();
        let copy = frame.clone();
        let key = (s, lane);
        let done = match frame {
            LaneFrame::Attach(attach) if current => {
                self.attach(r, key, connection, &attach);
                Ok(())
            }
            LaneFrame::Attach(_) => Ok(()),
            LaneFrame::ClosedAck => {
                self.receivers[r].tombstones.remove(&key);
                Ok(())
            }
            frame => self.receivers[r].frame(key, connection, frame),
        };
        if let Err(fault) = done {
            let told: String = format!("{copy:?}").chars().take(200).collect();
            self.fail(format!("the receiver found a fault in {told}: {fault}"));
        }
        self.close_if_done(r, key);
    }

    fn attach(&mut self, r: usize, key: Key, connection: ConnectionNumber, attach: &Attach) {
        let (id, receiver) = (LaneId(key.1), &mut self.receivers[r]);
        let mine = attach.receiver.boot.0 == receiver.boot;
        if let Some((settled, skipped)) = receiver.tombstones.get(&key) {
            let (settled, skipped) = (*settled, skipped.clone());
            return self.say(r, key.0, &Control::Closed(Closed { lane: id, settled, skipped }));
        }
        if !receiver.lanes.contains_key(&key) {
            if !attach.fresh {
                return self.say(r, key.0, &Control::NotFound(id));
            }
            if !mine || receiver.state != State::Open {
                let closed = Closed { lane: id, settled: 0, skipped: Skipped::default() };
                return self.say(r, key.0, &Control::Closed(closed));
            }
            let account = Some(receiver.window.add());
            let inbound = Inbound::default();
            let work = Work::default();
            let lane = Lane { inbound, account, abandoned: false, settled: 0, work };
            receiver.lanes.insert(key, lane);
            receiver.most_lanes = receiver.most_lanes.max(receiver.lanes.len() as u64);
        }
        let lane = receiver.lanes.get_mut(&key).unwrap();
        if lane.abandoned || !lane.inbound.attach(connection, attach.settled) {
            return;
        }
        let Some(account) = lane.account else {
            return;
        };
        let next_frame = lane.inbound.next_frame();
        let is_worker = receiver.is_worker;
        receiver.window.attach(account, attach.wanting && !is_worker);
        let grants = receiver.window.balance();
        let Some(credit) = receiver.credit(key) else {
            return;
        };
        let draining = receiver.state == State::Draining;
        self.say(
            r,
            key.0,
            &Control::Resumed(Resumed { next_frame, largest: MAX_MESSAGE_BYTES, credit }),
        );
        if is_worker {
            self.introduce_worker(r, key);
            self.receivers[r].window.offer_standing_slots(account);
        }
        self.tell_grants(r, &grants, Some(account));
        if draining {
            self.say(r, key.0, &Control::Stop(id));
        }
    }

    pub(super) fn say(&mut self, r: usize, s: usize, control: &Control) {
        if self.senders[s].alive {
            self.link(s, r).push_control(control);
        }
    }

    /// Ends a lane that has finished and whose messages are all taken.
    pub(super) fn close_if_done(&mut self, r: usize, key: Key) {
        let receiver = &mut self.receivers[r];
        let Some(lane) = receiver.lanes.get(&key) else {
            return;
        };
        let is_over = lane.work.is_over() || (lane.abandoned && lane.work.open == 0);
        if !lane.inbound.is_finished() || !lane.inbound.is_drained() || !is_over {
            return;
        }
        let abandoned = lane.abandoned;
        let closed = receiver.remove_lane(key);
        if !abandoned {
            self.say(r, key.0, &Control::Closed(closed));
        }
    }

    pub(super) fn take(&mut self, rules: &Rules, r: usize) {
        let receiver = &mut self.receivers[r];
        let Entry { key, id, len, good, flags, .. } = receiver.inbox.pop_front().unwrap();
        let lane = receiver.lanes.get_mut(&key).unwrap();
        if good {
            lane.inbound.take(1);
        } else {
            lane.inbound.skip();
        }
        lane.settled += 1;
        let at = lane.settled - 1;
        if let Some(account) = lane.account {
            receiver.window.on_taken(account, Volume::new(1, len));
        }
        if flags.has(Flags::TRACKED) {
            receiver.flush_below.insert(key);
        }
        self.check_assigned(key, id, at as u64);
        self.count_taken(rules, key, id, good, flags);
        self.close_if_done(r, key);
    }

    /// Checks that a message is the one that the sending node has put into the lane there.
    pub(super) fn check_assigned(&mut self, key: Key, id: u32, at: u64) {
        let assigned = self.senders[key.0]
            .assigned
            .get(&key.1)
            .map(|ids| ids.get(at as usize).copied());
        if assigned != Some(Some(id)) && self.senders[key.0].alive {
            self.fail(format!("message {id} was taken from {key:?} where {assigned:?} was due"));
        }
    }

    /// Records that the application has taken a message, or that it could not be decoded.
    pub(super) fn count_taken(
        &mut self,
        rules: &Rules,
        key: Key,
        id: u32,
        good: bool,
        flags: Flags,
    ) {
        let log = if good { &mut self.took } else { &mut self.skipped };
        let times = log.entry((key.0, id)).or_default();
        *times += 1;
        let again = rules.script[id as usize].at_least_once && flags.has(Flags::REDELIVERED);
        let times = *times;
        if times > 1 && !again {
            self.fail(format!("message {id} of sender {} was taken {times} times", key.0));
        }
    }

    /// Sends all reports and credit that are due.
    pub(super) fn pump(&mut self, r: usize) {
        let grants = self.receivers[r].window.balance();
        self.tell_grants(r, &grants, None);
        let receiver = &self.receivers[r];
        let idle = receiver.inbox.is_empty();
        let owes = |(key, lane): &(&Key, &Lane)| {
            let Some(account) = lane.account else {
                return false;
            };
            let window = &receiver.window;
            lane.work.reports.has_unsent() && lane.inbound.has_connection()
                || window.is_ack_awaited(account)
                || window.has_full_ack_batch(account) && idle
                || window.has_unsent_ack(account) && receiver.flush_below.contains(key)
        };
        let keys: Vec<Key> = receiver.lanes.iter().filter(owes).map(|(key, _)| *key).collect();
        self.receivers[r].flush_below.clear();
        keys.into_iter().for_each(|key| self.tell_credit(r, key));
    }

    fn tell_grants(&mut self, r: usize, grants: &super::super::Grants, told: Option<AccountId>) {
        let receiver = &self.receivers[r];
        let key_of = |account: &AccountId| {
            receiver
                .lanes
                .iter()
                .find(|(_, lane)| lane.account == Some(*account))
                .map(|(key, _)| *key)
        };
        let reclaim: Vec<Key> = grants.reclaim.iter().filter_map(key_of).collect();
        let granted = grants.granted.iter().filter(|account| Some(**account) != told);
        let granted: Vec<Key> = granted.filter_map(key_of).collect();
        granted.into_iter().for_each(|key| self.tell_credit(r, key));
        for key in reclaim {
            self.tell_reclaim(r, key);
        }
    }

    fn tell_reclaim(&mut self, r: usize, key: Key) {
        self.tell_credit(r, key);

        let receiver = &mut self.receivers[r];
        let account = receiver.lanes[&key].account.expect("the window has named it");
        for _ in 0..receiver.window.take_reclaims(account) {
            self.say(r, key.0, &Control::Reclaim(LaneId(key.1)));
        }
        self.tell_credit(r, key);
    }

    fn tell_credit(&mut self, r: usize, key: Key) {
        let Some(credit) = self.receivers[r].credit(key) else {
            return;
        };
        self.say(r, key.0, &Control::Credit(credit));
        while let Some(lane) = self.receivers[r].lanes.get_mut(&key)
            && lane.inbound.has_connection()
            && let Some(report) = lane.work.reports.next_report(LaneId(key.1))
        {
            self.say(r, key.0, &Control::Report(report));
        }
    }
}

impl Receiver {
    fn frame(
        &mut self,
        key: Key,
        connection: ConnectionNumber,
        frame: LaneFrame,
    ) -> Result<(), LaneFault> {
        let Some(lane) = self.lanes.get_mut(&key) else {
            return Ok(());
        };
        let (account, window) = (lane.account, &mut self.window);
        let admit = |volume| account.map_or(Ok(()), |account| window.on_received(account, volume));
        match frame {
            LaneFrame::Data(header, records) => {
                if let Some((arrival, _)) =
                    lane.inbound.on_data(connection, &header, records, admit)?
                {
                    self.deliver(key, arrival);
                }
            }
            LaneFrame::Chunk(header, chunk) => {
                let total = chunk.total;
                let outcome =
                    lane.inbound.on_chunk(connection, &header, chunk, MAX_MESSAGE_BYTES, admit)?;
                match (outcome, account) {
                    (ChunkOutcome::Completed(arrival), _) => self.deliver(key, arrival),
                    (ChunkOutcome::Stored, Some(account)) => {
                        self.window.on_large_part(account, total)
                    }
                    _ => {}
                }
            }
            LaneFrame::Want(want) if lane.inbound.is_attached(connection) => {
                if let Some(account) = lane.account {
                    self.window.on_want(account, &want)?;
                }
            }
            LaneFrame::Notice(Notice::BlockedByPermits { limit }) => {
                if let Some(account) = lane.account {
                    self.window.on_blocked_by_permits(account, limit);
                }
            }
            LaneFrame::Fin => lane.inbound.on_fin(connection),
            _ => {}
        }
        Ok(())
    }

    fn deliver(&mut self, key: Key, arrival: Arrival) {
        let lane = self.lanes.get_mut(&key).expect("the lane that it came in");
        let count = u64::from(arrival.count);
        let mut number = lane.inbound.received() - count;
        if self.is_worker {
            lane.inbound.take(count);
            lane.work.open += count;
        }
        let mut put = |flags: Flags, pieces: &[Bytes]| {
            let (id, len, good) = read(pieces).expect("a message as it was sent");
            self.inbox.push_back(Entry { key, number, id, len, good, flags });
            number += 1;
        };
        match arrival.body {
            ArrivalBody::Records(records) => {
                records.for_each(|record| put(record.flags, &[record.body]));
            }
            ArrivalBody::Large { flags, pieces } => put(flags, &pieces),
        }
    }

    /// The credit frame for a lane. `None` if the lane has no connection.
    fn credit(&mut self, key: Key) -> Option<Credit> {
        let lane = self.lanes.get(&key)?;
        let limit = self.window.announce_limit(lane.account?);
        Some(Credit {
            lane: LaneId(key.1),
            settled: lane.inbound.settled(),
            limit_messages: limit.messages,
            limit_bytes: limit.bytes,
            skipped: lane.inbound.skipped(),
        })
    }
}
