//! An index of the history: what happened to each message and each end.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use dchan::{NodeId, ReceiptError};

use super::timeline::FOREVER;
use crate::history::{
    Arrival, Attempt, Change, Content, End, EndId, Entry, Event, MessageId, Offer, Outcome,
    ProcessId, PushResult, SenderOptions,
};

/// A point in the history. Many events have the same time, and `line` orders them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment {
    pub(super) line: usize,
    pub(super) at: Duration,
}

#[derive(Default)]
pub(super) struct Facts<'a> {
    pub(super) messages: BTreeMap<MessageId, Message<'a>>,
    pub(super) ends: BTreeMap<EndId, OpenEnd>,
    /// The processes that have begun to open a receiver or a worker, by channel.
    pub(super) consuming: BTreeMap<&'static str, BTreeSet<ProcessId>>,
    /// The id of each process's node, and when it started.
    pub(super) nodes: BTreeMap<ProcessId, (NodeId, Duration)>,
}

pub(super) struct OpenEnd {
    pub(super) id: EndId,
    pub(super) process: ProcessId,
    pub(super) channel: &'static str,
    pub(super) kind: End,
    pub(super) opened: Moment,
    pub(super) closing: Option<Moment>,
    pub(super) is_drained: bool,
    /// When a worker has not asked for jobs.
    pub(super) idle: Option<Range<Duration>>,
    /// The messages that it has offered, or that it has got, in order.
    pub(super) messages: Vec<MessageId>,
}

pub(super) struct Message<'a> {
    pub(super) id: MessageId,
    pub(super) content: Content,
    pub(super) offer: Offer,
    pub(super) origin: EndId,
    pub(super) process: ProcessId,
    pub(super) channel: &'static str,
    /// The defaults, unless the origin is a sender.
    pub(super) options: SenderOptions,
    pub(super) offered: Moment,
    /// When the send or the push has returned.
    pub(super) returned: Option<Moment>,
    pub(super) is_accepted: bool,
    pub(super) is_rejected: bool,
    pub(super) push: Option<&'a PushResult>,
    pub(super) receipt: Option<(Moment, Result<(), ReceiptError>)>,
    /// Each time that a receiver, a worker or a handler got it. Taps do not count.
    pub(super) handouts: Vec<Handout>,
    /// The number of attempts that its dead letter states.
    pub(super) dead_letter: Option<u8>,
    pub(super) retried: Vec<Moment>,
    pub(super) is_left_failed: bool,
}

pub(super) struct Handout {
    pub(super) end: EndId,
    pub(super) process: ProcessId,
    pub(super) from: NodeId,
    pub(super) began: Moment,
    /// For a plain receiver.
    pub(super) arrival: Option<Arrival>,
    /// For a worker or a handler.
    pub(super) attempt: Option<Attempt>,
    /// `None` if the process has ended first. For a plain receiver, this is when it asked for the next message.
    pub(super) ended: Option<Moment>,
    pub(super) outcome: Option<Outcome>,
}

impl<'a> Facts<'a> {
    pub(super) fn of(history: &'a [Entry]) -> Self {
        let mut facts = Self::default();
        for (line, Entry { at, process, event }) in history.iter().enumerate() {
            if let Some(process) = process {
                facts.add(Moment { line, at: *at }, *process, event);
            }
        }
        facts
    }

    /// Returns the messages that were offered with `send` or one of its variants.
    pub(super) fn sent(&self) -> impl Iterator<Item = &Message<'a>> {
        self.messages.values().filter(|message| matches!(message.offer, Offer::Send(_)))
    }

    /// Returns the jobs that were pushed to replicated queues.
    pub(super) fn replicated(&self) -> impl Iterator<Item = &Message<'a>> {
        self.messages.values().filter(|message| matches!(message.offer, Offer::Push(_)))
    }

    /// Returns the size of all jobs of all queues that were pushed by this time.
    pub(super) fn bytes_pushed(&self, by: Duration) -> u64 {
        let jobs = self.replicated().filter(|job| job.offered.at <= by);
        jobs.map(|job| job.content.len as u64).sum()
    }

    /// Returns the receivers, workers and servers of a channel. Taps do not count.
    pub(super) fn consumers(&self, channel: &str) -> impl Iterator<Item = &OpenEnd> {
        self.ends
            .values()
            .filter(move |end| end.channel == channel && end.is_consumer())
    }

    /// Returns the processes that had this node id, which are all on one machine.
    pub(super) fn processes_of(&self, node: NodeId) -> impl Iterator<Item = ProcessId> {
        self.nodes
            .iter()
            .filter(move |(_, (id, _))| *id == node)
            .map(|(process, _)| *process)
    }

    /// Returns `None` if the event is about an unknown message or end, which the check of values reports.
    fn add(&mut self, now: Moment, process: ProcessId, event: &'a Event) -> Option<()> {
        match *event {
            Event::Started(node) => _ = self.nodes.insert(process, (node, now.at)),
            Event::ConsumerOpening(channel) => {
                self.consuming.entry(channel).or_default().insert(process);
            }
            Event::Opened(id, channel, kind) => {
                let (closing, is_drained, idle, messages) = Default::default();
                let end = OpenEnd {
                    id,
                    process,
                    channel,
                    kind,
                    opened: now,
                    closing,
                    is_drained,
                    idle,
                    messages,
                };
                self.ends.insert(id, end);
            }
            Event::Closing(end) => self.ends.get_mut(&end)?.closing = Some(now),
            Event::Idle(end, true) => self.ends.get_mut(&end)?.idle = Some(now.at..FOREVER),
            Event::Idle(end, false) => self.ends.get_mut(&end)?.idle.as_mut()?.end = now.at,
            Event::Drained(end) => self.ends.get_mut(&end)?.is_drained = true,
            Event::Offered(end, content, offer) => self.add_offer(now, end, content, offer)?,
            Event::Accepted(id) => self.returned(now, id)?.is_accepted = true,
            Event::Rejected(id, _) => self.returned(now, id)?.is_rejected = true,
            Event::Pushed(id, ref result) => self.returned(now, id)?.push = Some(result),
            Event::Receipt(id, result) => self.messages.get_mut(&id)?.receipt = Some((now, result)),
            Event::Received(end, content, arrival) => {
                let handout = self.add_handout(now, end, content.id, arrival.from)?;
                (handout.arrival, handout.outcome) = (Some(arrival), Some(Outcome::Done));
            }
            Event::Began(end, content, attempt) => {
                self.add_handout(now, end, content.id, attempt.from)?.attempt = Some(attempt);
            }
            Event::Settled(end, id, outcome) => {
                let handouts = self.messages.get_mut(&id)?.handouts.iter_mut().rev();
                let mut open =
                    handouts.filter(|one| one.outcome.is_none() || one.arrival.is_some());
                let handout = open.find(|handout| handout.end == end)?;
                (handout.ended, handout.outcome) = (Some(now), Some(outcome));
            }
            Event::DeadLetter(content, attempts) => {
                self.messages.get_mut(&content.id)?.dead_letter = Some(attempts);
            }
            Event::Changing(_, queue, Change::Retry(id)) => {
                let has_id = |job: &&mut Message<'_>| {
                    job.channel == queue && matches!(job.offer, Offer::Push(push) if push.id == id)
                };
                self.messages.values_mut().filter(has_id).for_each(|job| job.retried.push(now));
            }
            Event::LeftFailed(id) => self.messages.get_mut(&id)?.is_left_failed = true,
            _ => {}
        }
        Some(())
    }

    fn add_offer(&mut self, now: Moment, end: EndId, content: Content, offer: Offer) -> Option<()> {
        let origin = self.ends.get_mut(&end)?;
        origin.messages.push(content.id);
        let message = Message {
            id: content.id,
            content,
            offer,
            origin: end,
            process: origin.process,
            channel: origin.channel,
            options: if let End::Sender(options) = origin.kind {
                options
            } else {
                Default::default()
            },
            offered: now,
            returned: None,
            is_accepted: false,
            is_rejected: false,
            push: None,
            receipt: None,
            handouts: Vec::new(),
            dead_letter: None,
            retried: Vec::new(),
            is_left_failed: false,
        };
        self.messages.insert(content.id, message);
        Some(())
    }

    fn returned(&mut self, now: Moment, id: MessageId) -> Option<&mut Message<'a>> {
        let message = self.messages.get_mut(&id)?;
        message.returned = Some(now);
        Some(message)
    }

    fn add_handout(
        &mut self,
        now: Moment,
        end: EndId,
        id: MessageId,
        from: NodeId,
    ) -> Option<&mut Handout> {
        let consumer = self.ends.get_mut(&end)?;
        let previous = consumer.messages.last().and_then(|last| self.messages.get_mut(last));
        let previous = previous.into_iter().flat_map(|message| &mut message.handouts);
        for handout in previous.filter(|handout| handout.end == end && handout.arrival.is_some()) {
            handout.ended.get_or_insert(now);
        }
        let handouts = &mut self.messages.get_mut(&id)?.handouts;
        consumer.messages.push(id);
        if !consumer.is_consumer() {
            return None;
        }
        let (process, (arrival, attempt, ended, outcome)) = (consumer.process, Default::default());
        handouts.push(Handout { end, process, from, began: now, arrival, attempt, ended, outcome });
        handouts.last_mut()
    }
}

impl OpenEnd {
    pub(super) fn is_consumer(&self) -> bool {
        match self.kind {
            End::Receiver(options) => !options.is_tap,
            End::Worker { .. } | End::Server { .. } => true,
            End::Sender(_) | End::Queue | End::Client => false,
        }
    }

    /// Whether it has the previous version of the message type.
    pub(super) fn is_old(&self) -> bool {
        match self.kind {
            End::Receiver(options) => options.is_old,
            End::Worker { is_old, .. } | End::Server { is_old, .. } => is_old,
            End::Sender(_) | End::Queue | End::Client => false,
        }
    }

    /// Whether it is a consumer that stays open, and behaves well once the faults have ended.
    pub(super) fn is_steady(&self) -> bool {
        match self.kind {
            End::Receiver(options) => options.is_steady,
            End::Worker { is_steady, .. } => is_steady,
            End::Sender(_) | End::Queue | End::Client | End::Server { .. } => false,
        }
    }

    /// Returns when the program began to close it, or [`FOREVER`].
    pub(super) fn closing_at(&self) -> Duration {
        self.closing.map_or(FOREVER, |moment| moment.at)
    }
}

impl Message<'_> {
    /// Returns when a consumer first took it or finished it.
    pub(super) fn done(&self) -> Option<Moment> {
        let done = self.handouts.iter().filter(|handout| handout.outcome == Some(Outcome::Done));
        done.filter_map(|handout| handout.arrival.map_or(handout.ended, |_| Some(handout.began)))
            .min()
    }

    pub(super) fn returned_at(&self) -> Duration {
        self.returned.map_or(FOREVER, |moment| moment.at)
    }
}

impl Handout {
    pub(super) fn ended_at(&self) -> Duration {
        self.ended.map_or(FOREVER, |moment| moment.at)
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Failed(_)))
    }
}
