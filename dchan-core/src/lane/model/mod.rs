//! A model checker for the lane protocol. It runs the real lane state machines between simulated sending and receiving
//! nodes, over connections that can break.
//!
//! The model performs the work of the tasks around the lanes one step at a time, so that an exhaustive search or a
//! random walk controls the order of all events. A connection has one queue per lane and one for control messages, with
//! no ordering between queues. After it breaks, one side may still use the old connection while the other uses the new
//! one, and frames of the old connection may arrive late.

mod link;
mod oracle;
mod random;
mod receiver;
mod search;
mod sender;
mod worker;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use self::{link::Link, receiver::Receiver, sender::Sender};
use super::Volume;
use crate::id::ConnectionNumber;

/// A protocol rule that is broken on purpose, to test whether the checks notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mutation {
    None,
    /// A lane accepts frames of connections that it is not in.
    NoConnectionFence,
    /// Messages get their number when they are accepted, so that they cannot be withdrawn.
    SequenceAtAccept,
    /// The receiving node forgets how a lane ended before the sending node has confirmed that.
    TombstoneByTimer,
    /// Messages that were sent go to other receivers if the lane is unknown to the receiving node.
    NotFoundReroutes,
    /// Messages of a sending node that is gone use no credit.
    OldInboxNotCounted,
}

/// The properties of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Kind {
    size: usize,
    /// The receiver cannot decode it.
    bad: bool,
    at_least_once: bool,
    tracked: bool,
}

const PLAIN: Kind = Kind { size: 10, bad: false, at_least_once: false, tracked: false };

/// The parameters of a run, which do not change.
#[derive(Clone, Debug)]
struct Rules {
    capacity: Volume,
    senders: usize,
    receivers: usize,
    /// The messages that each sending node sends.
    script: Vec<Kind>,
    mutation: Mutation,
    /// A sending node learns of a new receiving process when they connect. If not, it learns of that when its lane is
    /// unknown there.
    hello_names_boot: bool,
    /// Receivers are workers, which settle in any order.
    workers: bool,
    /// The workers are servers, which lend standing slots.
    servers: bool,
    faults: Faults,
}

impl Rules {
    fn new(messages: usize) -> Self {
        Self {
            capacity: Volume::new(2, 1 << 20),
            senders: 1,
            receivers: 1,
            script: vec![PLAIN; messages],
            mutation: Mutation::None,
            hello_names_boot: true,
            workers: false,
            servers: false,
            faults: Faults::default(),
        }
    }

    /// The size of the largest message. A receiver grants room for no larger one.
    fn largest(&self) -> u64 {
        self.script.iter().map(|kind| kind.size as u64).max().unwrap_or(0)
    }
}

/// How many times each fault may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Faults {
    cuts: u8,
    closes: u8,
    hand_backs: u8,
    stops: u8,
    sender_deaths: u8,
    receiver_deaths: u8,
    timeouts: u8,
    /// Jobs that are returned unfinished.
    failures: u8,
}

/// Hashes only the ends of long byte strings, as the middle of a large message makes no difference.
struct Skimming(DefaultHasher);

impl Hasher for Skimming {
    fn write(&mut self, bytes: &[u8]) {
        if bytes.len() > 256 {
            self.0.write_usize(bytes.len());
            self.0.write(&bytes[..64]);
            self.0.write(&bytes[bytes.len() - 64..]);
        } else {
            self.0.write(bytes);
        }
    }

    fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// One step of the model. Nothing else happens in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A sending node puts its next message, or one that needs another lane, into this lane.
    Send {
        s: usize,
        lane: u64,
    },
    /// A permit is reserved, used, or dropped.
    Reserve {
        s: usize,
        lane: u64,
    },
    Spend {
        s: usize,
        lane: u64,
    },
    DropPermit {
        s: usize,
        lane: u64,
    },
    /// The writer of the sending node's connection polls the lanes.
    Poll {
        s: usize,
        lane: u64,
        budget: usize,
    },
    /// A frame of a lane arrives from a connection.
    Frame {
        s: usize,
        r: usize,
        connection: ConnectionNumber,
        lane: u64,
    },
    /// A control message arrives.
    Control {
        s: usize,
        r: usize,
        connection: ConnectionNumber,
    },
    /// A receiver's application takes a message.
    Take {
        r: usize,
    },
    /// The application of a worker finishes a job: the first or the last one.
    Settle {
        r: usize,
        last: bool,
        fails: bool,
    },
    /// A receiver's window gets the heartbeat that it waits for.
    Heartbeat {
        r: usize,
    },
    /// A connection breaks, and there is a new one, which neither side is in yet.
    Cut {
        s: usize,
        r: usize,
    },
    SenderMoves {
        s: usize,
        r: usize,
    },
    ReceiverMoves {
        s: usize,
        r: usize,
    },
    Close {
        r: usize,
    },
    HandBack {
        r: usize,
    },
    /// The sending node stops using a lane, for example because its receiver has left the membership view.
    Stop {
        s: usize,
        lane: u64,
    },
    /// The sending node gives its lanes up, as the connection was broken for too long.
    TimeOut {
        s: usize,
        lane: u64,
    },
    SenderDies {
        s: usize,
    },
    /// The receiving node learns that the sending process is gone.
    SenderIsGone {
        s: usize,
        r: usize,
    },
    ReceiverDies {
        r: usize,
    },
    /// Forgets how lanes ended, for `Mutation::TombstoneByTimer`.
    Prune {
        r: usize,
    },
}

#[derive(Clone, Debug, Hash)]
struct World {
    faults: Faults,
    senders: Vec<Sender>,
    receivers: Vec<Receiver>,
    /// By sending and receiving node.
    links: BTreeMap<(usize, usize), Link>,
    /// How often each message was taken, by sending node and number.
    took: BTreeMap<(usize, u32), u32>,
    /// How often each message was skipped.
    skipped: BTreeMap<(usize, u32), u32>,
    /// The first violation that the checks have found.
    violation: Option<String>,
}

impl World {
    fn new(rules: &Rules) -> Self {
        let mut links = BTreeMap::new();
        for s in 0..rules.senders {
            for r in 0..rules.receivers {
                links.insert((s, r), Link::new());
            }
        }
        let mut world = Self {
            faults: rules.faults,
            senders: (0..rules.senders).map(|_| Sender::new()).collect(),
            receivers: (0..rules.receivers).map(|_| Receiver::new(rules, 1)).collect(),
            links,
            took: BTreeMap::new(),
            skipped: BTreeMap::new(),
            violation: None,
        };
        (0..rules.senders).for_each(|s| world.sender_looks_round(rules, s));
        world
    }

    fn digest(&self) -> u64 {
        let mut hasher = Skimming(DefaultHasher::new());
        self.hash(&mut hasher);
        hasher.finish()
    }

    fn fail(&mut self, what: impl Into<String>) {
        self.violation.get_or_insert(what.into());
    }

    /// Executes a step, and checks the invariants.
    fn apply(&mut self, rules: &Rules, step: Step) {
        match step {
            Step::Send { s, lane } => self.send(rules, s, lane),
            Step::Reserve { s, lane } => self.reserve(s, lane),
            Step::Spend { s, lane } => self.spend(rules, s, lane),
            Step::DropPermit { s, lane } => self.drop_permit(s, lane),
            Step::Poll { s, lane, budget } => self.poll(s, lane, budget),
            Step::Frame { s, r, connection, lane } => {
                self.frame_arrives(rules, s, r, connection, lane)
            }
            Step::Control { s, r, connection } => self.control_arrives(rules, s, r, connection),
            Step::Take { r } => self.take(rules, r),
            Step::Settle { r, last, fails } => self.end_job(rules, r, last, fails),
            Step::Heartbeat { r } => self.receivers[r].window.on_heartbeat(),
            Step::Cut { s, r } => self.cut(s, r),
            Step::SenderMoves { s, r } => self.sender_moves(rules, s, r),
            Step::ReceiverMoves { s, r } => self.receiver_moves(s, r),
            Step::Close { r } => self.close(r),
            Step::HandBack { r } => self.hand_back(r),
            Step::Stop { s, lane } => self.stop(s, lane),
            Step::TimeOut { s, lane } => self.time_out(rules, s, lane),
            Step::SenderDies { s } => self.sender_dies(s),
            Step::SenderIsGone { s, r } => self.sender_is_gone(rules, s, r),
            Step::ReceiverDies { r } => self.receiver_dies(rules, r),
            Step::Prune { r } => self.receivers[r].tombstones.clear(),
        }
        for s in 0..rules.senders {
            self.sender_looks_round(rules, s);
        }
        (0..rules.receivers).for_each(|r| self.pump(r));
        self.check(rules);
    }

    /// All steps that are possible now, including faults.
    fn steps(&self, rules: &Rules) -> Vec<Step> {
        let mut steps = Vec::new();
        self.traffic_steps(&mut steps);
        self.application_steps(rules, &mut steps);
        self.fault_steps(rules, &mut steps);
        steps
    }

    /// The possible steps of connections, and of the tasks that read and write them.
    fn traffic_steps(&self, steps: &mut Vec<Step>) {
        for (s, sender) in self.senders.iter().enumerate().filter(|(_, sender)| sender.alive) {
            for (&lane, state) in &sender.lanes {
                if state.has_frames_for(self.links[&(s, state.r)].sender_connection) {
                    steps.push(Step::Poll { s, lane, budget: usize::MAX });
                }
            }
        }
        for (&(s, r), link) in &self.links {
            link.deliveries(s, r, self.senders[s].alive, steps);
            if link.sender_connection < link.newest && self.senders[s].alive {
                steps.push(Step::SenderMoves { s, r });
            }
            if link.receiver_connection < link.newest {
                steps.push(Step::ReceiverMoves { s, r });
            }
            if !self.senders[s].alive && !link.sender_known_gone {
                steps.push(Step::SenderIsGone { s, r });
            }
        }
    }

    fn application_steps(&self, rules: &Rules, steps: &mut Vec<Step>) {
        for (s, sender) in self.senders.iter().enumerate() {
            let waits = sender.waits(rules);
            for (&lane, state) in &sender.lanes {
                if waits && state.out.credit() > 0 {
                    steps.push(Step::Send { s, lane });
                }
            }
        }
        for (r, receiver) in self.receivers.iter().enumerate() {
            // A rush lasts until the application has settled requests, and its heartbeats would never end.
            if receiver.window.waits_for_heartbeat()
                && (!rules.servers || receiver.inbox.is_empty())
            {
                steps.push(Step::Heartbeat { r });
            }
            match receiver.inbox.len() {
                0 => {}
                _ if !rules.workers => steps.push(Step::Take { r }),
                jobs => {
                    steps.push(Step::Settle { r, last: false, fails: false });
                    if jobs > 1 {
                        steps.push(Step::Settle { r, last: true, fails: false });
                    }
                }
            }
        }
    }

    fn fault_steps(&self, rules: &Rules, steps: &mut Vec<Step>) {
        let faults = &self.faults;
        for (&(s, r), link) in &self.links {
            // A connection that neither side is in yet is empty, so there is no point in breaking it.
            let known =
                link.sender_connection == link.newest || link.receiver_connection == link.newest;
            if faults.cuts > 0 && known && self.senders[s].alive {
                steps.push(Step::Cut { s, r });
            }
        }
        for (s, sender) in self.senders.iter().enumerate().filter(|(_, sender)| sender.alive) {
            if faults.sender_deaths > 0 {
                steps.push(Step::SenderDies { s });
            }
            for (&lane, state) in &sender.lanes {
                let link = &self.links[&(s, state.r)];
                if faults.stops > 0 && state.out.is_open() {
                    steps.push(Step::Stop { s, lane });
                }
                if faults.timeouts > 0 && !state.stub && link.sender_connection < link.newest {
                    steps.push(Step::TimeOut { s, lane });
                }
            }
        }
        for (r, receiver) in self.receivers.iter().enumerate() {
            if rules.workers && faults.failures > 0 && !receiver.inbox.is_empty() {
                steps.push(Step::Settle { r, last: false, fails: true });
            }
            receiver.fault_steps(r, faults, rules, steps);
        }
    }
}
