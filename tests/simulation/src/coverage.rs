//! Counts how often runs reach each feature, fault, limit and rare outcome. A count of 0 over many seeds means that
//! the simulation no longer tests something.

use std::{collections::BTreeMap, fmt};

use dchan::{CallError, ItemError, JobStatus, ReceiptError};

use dchan_jobs::internal::Fate;

use crate::{
    history::{
        Admitted, Answer, BatchEvent, CallMode, Change, Claim, Disposal, Effect, End, Ending,
        Entry, Event, HandlerEnd, Offer, OutboxEvent, Outcome, PrivateEnd, PushResult,
        ReceiverOptions, RefreshEvent, SenderOptions, SingletonEvent, StreamEvent, SubjectEvent,
        TaskEnding, TaskEvent, Tick, TopicEvent,
    },
    plan::FaultKind,
};

/// Declares the goals, each with the pattern of the events that reach it.
macro_rules! goals {
    ($($name:literal: $event:pat $(if $condition:expr)?,)*) => {
        const GOALS: &[(&str, fn(&Event) -> bool)] =
            &[$(($name, |event| matches!(event, $event $(if $condition)?)),)*];
    };
}

goals! {
    "process: killed": Event::Ended(Ending::Killed),
    "process: power lost": Event::Ended(Ending::PowerLost),
    "process: clean shutdown": Event::Ended(Ending::ShutDown { is_clean: true }),
    "process: unclean shutdown": Event::Ended(Ending::ShutDown { is_clean: false }),
    "process: shutdown reports losses": Event::ShutDown { reported: 1.., .. },
    "process: shutdown after reported losses": Event::ShutDown { lost: 1.., reported: 0 },

    "limit: memory": Event::Measured(seen) if seen.waits_for_memory,
    "limit: capacity": Event::Rejected(_, "full" | "timeout"),
    "limit: message size": Event::Rejected(_, "too large"),
    "sender: at least once": Event::Opened(_, _, End::Sender(SenderOptions { at_least_once: true, .. })),
    "sender: keyed": Event::Opened(_, _, End::Sender(SenderOptions { is_keyed: true, .. })),
    "sender: only": Event::Opened(_, _, End::Sender(SenderOptions { only_tagged: true, .. })),
    "sender: pick": Event::Opened(_, _, End::Sender(SenderOptions { pick: Some(_), .. })),
    "sender: keep_last": Event::Opened(_, _, End::Sender(SenderOptions { keeps_last: true, .. })),
    "sender: broadcast": Event::Offered(_, _, Offer::Broadcast),
    "tree: relayed": Event::Measured(seen) if seen.has_relayed,
    "tree: another parent": Event::Measured(seen) if seen.has_moved_follower,
    "tree: direct copies after a fault": Event::Measured(seen) if seen.has_evicted_follower,
    "sender: cancelled": Event::Rejected(_, "cancelled"),
    "sender: flush with failures": Event::Flushed(_, 1..),
    "receipt: taken": Event::Receipt(_, Ok(())),
    "receipt: unknown": Event::Receipt(_, Err(ReceiptError::Unknown)),
    "receipt: failed": Event::Receipt(_, Err(ReceiptError::Failed)),
    "receipt: undecodable": Event::Receipt(_, Err(ReceiptError::Undecodable)),
    "receiver: tap": Event::Opened(_, _, End::Receiver(ReceiverOptions { is_tap: true, .. })),
    "receiver: settle_on_next": Event::Opened(_, _, End::Receiver(own)) if own.settles_on_next,
    "receiver: header": Event::Received(_, content, _) if content.has_header,
    "receiver: message in parts": Event::Received(_, content, _) if content.len > 70_000,
    "receiver: rerouted": Event::Received(_, _, arrival) if arrival.rerouted,
    "receiver: redelivered": Event::Received(_, _, arrival) if arrival.redelivered,
    "receiver: missed": Event::Received(_, _, arrival) if arrival.missed > 0,
    "receiver: missed at the end": Event::Missed(..),
    "receiver: gap": Event::Gap(_),
    "receiver: undecodable": Event::Undecodable(_),
    "receiver: dead letter": Event::DeadLetter(..),
    "receiver: subscribed and served": Event::Subscribed(_, Ok(true)),
    "receiver: done after an empty sender": Event::Imported(_, 0, Some(_)),
    "subjects: message": Event::Subject(SubjectEvent::Got(..)),
    "subjects: inbox": Event::Subject(SubjectEvent::Subscribed(_, options)) if options.is_inbox,
    "subjects: exit after a flush": Event::Subject(SubjectEvent::Exiting),
    "subjects: gap": Event::Subject(SubjectEvent::Gap(_)),
    "worker: third attempt": Event::Began(_, _, attempt) if attempt.number >= 3,
    "worker: refused": Event::Settled(_, _, Outcome::Refused),
    "worker: handed back": Event::Settled(_, _, Outcome::HandedBack),
    "worker: done counted": Event::DoneCounted(_),
    "worker: many at once": Event::TookMany(2..),
    "worker: long job told to stop": Event::AwaitedStop { is_told: true, .. },
    "worker: job outlasts the shutdown": Event::Outlasting(..),
    "worker: stopped before the shutdown": Event::WorkersStopped,
    "queue: added": Event::Pushed(_, PushResult::Added(_)),
    "queue: known": Event::Pushed(_, PushResult::Known(_)),
    "queue: unique": Event::Offered(_, _, Offer::Push(push)) if push.unique.is_some(),
    "queue: delay": Event::Offered(_, _, Offer::Push(push)) if !push.delay.is_zero(),
    "queue: unconfirmed": Event::Pushed(_, PushResult::Unconfirmed),
    "queue: discarded": Event::Changed(_, Change::Discard(_), Effect::Applied),
    "queue: several jobs listed": Event::Asked(_, _, Answer::Waiting(jobs)) if jobs.len() > 1,
    "queue: deleted": Event::Deleted(deletion) if deletion.effect == Effect::Applied,
    "queue: failed": Event::LeftFailed(_),
    "replicated: remember": Event::Offered(_, _, Offer::Push(push)) if push.remember.is_some_and(|time| !time.is_zero()),
    "replicated: id of a done job": Event::Claimed(_, Claim::IdOfDoneJob(_), _),
    "replicated: id of a forgotten job": Event::Claimed(_, Claim::IdOfForgottenJob, _),
    "replicated: id of a removed job": Event::Claimed(_, Claim::IdOfRemovedJob, _),
    "replicated: key of a retried job": Event::Claimed(_, Claim::KeyOfRetriedJob(_), _),
    "replicated: key of a newer job": Event::Claimed(_, Claim::KeyOfNewerJob(_), _),
    "replicated: room of a failed job": Event::Claimed(_, Claim::RoomOfFailedJob, _),
    "replicated: job in parts": Event::Began(_, content, _) if content.len > 300_000,
    "replicated: full": Event::Pushed(_, PushResult::Full(_)),
    "replicated: not stored": Event::Pushed(_, PushResult::Refused(why)) if why.contains("no leader"),
    "replicated: no leader": Event::Asked(_, _, Answer::Failed(why)) if why.contains("no leader"),
    "replicated: paused": Event::Asked(_, _, Answer::IsPaused(true)),
    "replicated: retried": Event::Changed(_, Change::Retry(_), Effect::Applied),
    "replicated: attempts lowered": Event::AttemptsLowered(_),
    "replicated: leader removed": Event::Operated("removed the leader", _),
    "replicated: running": Event::Asked(_, _, Answer::Status(_, JobStatus::Running)),
    "replicated: failed": Event::Asked(_, _, Answer::Status(_, JobStatus::Failed)),
    "replicated: cancelled": Event::Asked(_, _, Answer::Status(_, JobStatus::Cancelled)),
    "replicated: done": Event::Asked(_, _, Answer::Status(_, JobStatus::Done)),
    "replicated: idle worker": Event::Idle(_, false),
    "replicated: damaged copy set aside": Event::CopyGivenUp(Disposal::SetAsideAsDamaged),
    "replicated: copy of a former founder deleted": Event::CopyGivenUp(Disposal::Deleted),
    "replicated: files lost once all copies are in step": Event::Operated("in step", _),
    "replicated: goes on with slow disks": Event::Operated("went on", _),
    "move: jobs have arrived": Event::Moved(jobs) if !jobs.is_empty(),
    "move: fault after the first jobs": Event::Operated("disturbed the move", _),
    "overload: no memory": Event::OverloadPushed(_, _, Admitted::NoMemory),
    "overload: at the bound": Event::OverloadPushed(_, _, Admitted::AtBound),
    "task: snoozed": Event::Task(TaskEvent::Ended(_, TaskEnding::Snoozed)),
    "task: stopped": Event::Task(TaskEvent::Ended(_, TaskEnding::Stopped)),
    "task: cancelled while running": Event::Task(TaskEvent::Cancelled(_, JobStatus::Running)),
    "task: expired": Event::Task(TaskEvent::Over(_, dchan::JobEnd::Expired)),
    "task: pushed in bulk": Event::Task(TaskEvent::AddedAll(..)),
    "task: tick of an interval": Event::Task(TaskEvent::Began(.., Some(Tick::Interval(_)))),
    "task: tick of cron": Event::Task(TaskEvent::Began(.., Some(Tick::Cron(_)))),
    "task: tick without overlap": Event::Task(TaskEvent::Began(.., Some(Tick::Serial(_)))),
    "task: group cancelled": Event::Task(TaskEvent::CancelledGroup(..)),
    "task: pushed for a time": Event::Task(TaskEvent::AddedFor(..)),
    "task: paused schedule run by hand": Event::Task(TaskEvent::RanPaused(..)),
    "replicated: backed up and restored": Event::BackedUp(..),
    "topic: three queues": Event::Topic(TopicEvent::Published(_, routed)) if routed.queues == 3,
    "topic: no queue": Event::Topic(TopicEvent::Published(_, routed)) if routed.queues == 0,
    "topic: known": Event::Topic(TopicEvent::Published(_, routed)) if routed.known > 0,
    "topic: missed": Event::Topic(TopicEvent::Published(_, routed)) if routed.missed > 0,
    "topic: at the bound": Event::Topic(TopicEvent::AtBound(..)),
    "outbox: run stopped": Event::Outbox(OutboxEvent::Pushed(_, fates)) if fates.contains(&Fate::Untried),
    "outbox: finished": Event::Outbox(OutboxEvent::Finished),
    "refresh: known": Event::Refresh(RefreshEvent::Confirmed { is_known: true, .. }),
    "batch: producer killed": Event::Batch(_, BatchEvent::Producing(true)),
    "batch: closed again": Event::Batch(_, BatchEvent::Closed(.., PushResult::Known(_))),
    "batch: empty": Event::Batch(_, BatchEvent::Counted(_, Some(counts))) if counts.total == 0,
    "batch: member failed": Event::Batch(_, BatchEvent::Over(_, JobStatus::Failed)),
    "batch: member cancelled": Event::Batch(_, BatchEvent::Over(_, JobStatus::Cancelled)),
    "batch: member expired": Event::Batch(_, BatchEvent::Over(_, JobStatus::Expired)),
    "batch: member retried": Event::Batch(_, BatchEvent::Retried(_, Effect::Applied)),
    "batch: member replaced": Event::Claimed(_, Claim::FollowUpOfReplacedMember, _),
    "batch: follow-up forced": Event::Batch(_, BatchEvent::Forcing),
    "batch: member too late": Event::Batch(_, BatchEvent::NotJoined(.., PushResult::Refused(why))) if why.contains("has ended"),
    "singleton: held": Event::Singleton(SingletonEvent::Began(..)),
    "call: answered": Event::Answered(_, Ok(_)),
    "call: to all": Event::Offered(_, _, Offer::Call { mode: CallMode::All, .. }),
    "call: to a majority": Event::Offered(_, _, Offer::Call { mode: CallMode::Majority, .. }),
    "call: read from a majority": Event::Offered(_, _, Offer::Call { mode: CallMode::Read, .. }),
    "call: majority reached": Event::Gathered(_, quorum) if quorum.is_reached,
    "call: errors make no majority": Event::Gathered(_, quorum) if !quorum.counts_errors && quorum.errors > 0,
    "call: timed out": Event::Answered(_, Err(CallError::TimedOut { .. })),
    "call: busy": Event::Answered(_, Err(CallError::Busy { .. })),
    "call: server lost": Event::Answered(_, Err(CallError::ServerLost)),
    "call: panicked": Event::Answered(_, Err(CallError::Panicked)),
    "call: wrong request": Event::Answered(_, Err(CallError::WrongRequest)),
    "call: handler cancelled": Event::Settled(_, _, Outcome::Cancelled),
    "stream: whole": Event::Stream(StreamEvent::Over(_, _, Ok(()))),
    "stream: item in parts": Event::Stream(StreamEvent::Got(_, content)) if content.len > 70_000,
    "stream: caller left": Event::Stream(StreamEvent::Sent(_, Err(ItemError::CallerLeft))),
    "stream: handler cancelled": Event::Stream(StreamEvent::Finished(_, HandlerEnd::Dropped)),
    "stream: busy": Event::Stream(StreamEvent::Over(_, _, Err(CallError::Busy { .. }))),
    "stream: failed": Event::Stream(StreamEvent::Over(_, _, Err(CallError::HandlerFailed { .. }))),
    "stream: panicked": Event::Stream(StreamEvent::Over(_, _, Err(CallError::Panicked))),
    "stream: stalled": Event::Stream(StreamEvent::Over(_, _, Err(CallError::ItemTimedOut { .. }))),
    "stream: unread": Event::Stream(StreamEvent::Over(_, _, Err(CallError::Unread { .. }))),
    "stream: item too large": Event::Stream(StreamEvent::Over(_, _, Err(CallError::AnswerTooLarge { .. }))),
    "stream: item of another type": Event::Stream(StreamEvent::Over(_, _, Err(CallError::WrongAnswer { .. }))),
    "stream: server lost": Event::Stream(StreamEvent::Over(_, _, Err(CallError::ServerLost))),
    "stream: server stopped": Event::Stream(StreamEvent::Over(_, _, Err(CallError::ServerStopped))),
    "stream: retried": Event::Stream(StreamEvent::Began { is_retry: true, .. }),
    "private channel: complete": Event::PrivateEnded(_, PrivateEnd::Complete),
    "private channel: sender lost": Event::PrivateEnded(_, PrivateEnd::SenderLost),
    "private channel: writer panicked": Event::PrivateEnded(_, PrivateEnd::Panicked),
    "overview: holds-up": Event::TroubleShown("holds-up"),
    "overview: unreadable": Event::TroubleShown("unreadable"),
    "founders: changed": Event::Operated("changed", _),
    "founders: refused for the quorum": Event::Operated("refused", why) if why.contains("would lose its quorum"),
    "founders: refused without a disk": Event::Operated("refused", why) if why.contains("no data directory"),
    "founders: recovered": Event::Operated("recovered", _),
    "restores: cold": Event::Operated("cold restore", _),
    "restores: live": Event::Operated("live restore", _),
    "restores: diverged copy set aside": Event::CopyGivenUp(Disposal::SetAsideAsDiverged),
    "restores: cloned copy set aside": Event::CopyGivenUp(Disposal::SetAsideAsForeign),
    "types: converted": Event::Converted(..),
    "types: refused": Event::ConversionRefused(_),
}

/// How often each goal was reached. Its `Display` has one line for each goal.
#[derive(Debug, Default)]
pub struct Coverage(BTreeMap<String, usize>);

impl Coverage {
    pub(crate) fn of(history: &[Entry]) -> Self {
        let count = |is_reached: &dyn Fn(&Event) -> bool| {
            history.iter().filter(|entry| is_reached(&entry.event)).count()
        };
        let goals = GOALS.iter().map(|(name, is_reached)| (name.to_string(), count(is_reached)));
        let faults = FaultKind::ALL.iter().map(|kind| {
            let is_kind =
                |event: &Event| matches!(event, Event::FaultBegan(_, own) if own.kind == *kind);
            (format!("fault: {kind:?}"), count(&is_kind))
        });
        Self(goals.chain(faults).collect())
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        other
            .0
            .iter()
            .for_each(|(goal, count)| *self.0.entry(goal.clone()).or_default() += count);
    }

    /// Returns the goals that were never reached.
    pub fn unreached(&self) -> Vec<&str> {
        self.0
            .iter()
            .filter(|(_, count)| **count == 0)
            .map(|(goal, _)| goal.as_str())
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(goal, count)| writeln!(f, "{count:10} {goal}"))
    }
}
