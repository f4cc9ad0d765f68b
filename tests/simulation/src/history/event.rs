//! The vocabulary of a history. The program and the faults write it, and the model reads it.

use std::{fmt, time::Duration};

use dchan::{CallError, JobCounts, JobId, JobStatus, NodeId, Pick, ReceiptError};

use super::{
    BatchEvent, Claim, OutboxEvent, RefreshEvent, Reply, SingletonEvent, StreamEvent, SubjectEvent,
    TaskEvent, TopicEvent,
};
use crate::plan::FaultKind;

/// Something that happened.
#[derive(Debug)]
pub(crate) enum Event {
    // Processes and faults.
    FaultBegan(u64, Fault),
    FaultEnded(u64),
    /// The wall clock of the machine in the preceding fault has jumped.
    ClockJumped {
        #[expect(dead_code, reason = "for the reader of a history")]
        millis: i64,
    },
    /// The disk of this machine has begun (`true`) or ceased to be nearly full.
    LowOnSpace(usize, bool),
    Booted,
    StartFailed(String),
    Started(NodeId),
    /// A graceful shutdown begins, which may take this long.
    ShuttingDown(Duration),
    /// `stop_workers` has returned, some time before the call of `shutdown`.
    WorkersStopped,
    /// `shutdown` has returned. Of the messages that the node's ledger counts as lost, its error has this number.
    ShutDown {
        lost: u64,
        reported: u64,
    },
    Ended(Ending),
    /// A line of the library's log.
    Logged(String),
    /// The program got a result that no page allows, whatever the faults.
    Unexpected(String),
    Measured(Measurement),
    /// The overview shows a problem of this kind, which the program has provoked.
    TroubleShown(&'static str),
    /// The node's tag is about to be set (`true`), or has been removed (`false`).
    Tagged(bool),
    /// A step of the operator, or its outcome, with details.
    Operated(&'static str, String),
    /// The operator has enlarged the disks, because a full and a lost copy left the replicated queues without a leader.
    MadeRoomForLeader,

    // Ends of channels.
    /// A receiver or a worker of this channel begins to open. It can get messages before it is open.
    ConsumerOpening(&'static str),
    Opened(EndId, &'static str, End),
    /// The end is about to be closed or dropped.
    Closing(EndId),
    /// A worker stops asking for jobs (`true`), or goes on. Meanwhile, jobs for its free slots wait in its inbox.
    Idle(EndId, bool),
    /// A closed receiver has returned `None`.
    Drained(EndId),

    // Messages, from the sender's side.
    Offered(EndId, Content, Offer),
    Accepted(MessageId),
    /// The message was given back, or its send was cancelled.
    Rejected(MessageId, &'static str),
    Receipt(MessageId, Result<(), ReceiptError>),
    /// A flush after the sender's last message has returned, with this number of failed messages.
    Flushed(EndId, u64),
    /// The number of messages that the node counts as unknown or dropped when the run ends.
    Astray(u64),

    // Messages, from the consumer's side.
    Received(EndId, Content, Arrival),
    Undecodable(EndId),
    Gap(EndId),
    /// `take_missed` has returned this count.
    Missed(EndId, u64),
    Began(EndId, Content, Attempt),
    /// `recv_many` has returned this number of jobs.
    TookMany(usize),
    /// A long job has waited for `Job::stopping`, until that has completed or the job's time was over.
    AwaitedStop {
        worker: EndId,
        since: Duration,
        is_told: bool,
    },
    /// The worker ignores the shutdown of its node, and holds this job until the process ends.
    Outlasting(EndId, MessageId),
    Settled(EndId, MessageId, Outcome),
    /// Awaiting `done` has returned `true`.
    DoneCounted(MessageId),
    DeadLetter(Content, u8),

    // Queues.
    Pushed(MessageId, PushResult),
    /// The job is in the state `Failed` when the run ends.
    LeftFailed(MessageId),
    /// A request to a queue, which began at the given time, has returned.
    Asked(&'static str, Duration, Answer),
    /// A change with this number begins.
    Changing(u64, &'static str, Change),
    Changed(u64, Change, Effect),
    /// A replicated queue that began with the default number of attempts has that of its plan now.
    AttemptsLowered(&'static str),
    /// The queue of the move has these waiting jobs, each with its sequence number.
    Moved(Vec<(u64, JobId)>),
    Deleted(Deletion),
    /// A step has returned, in a story that began at the given time.
    Claimed(Duration, Claim, Reply),
    /// The operator has enlarged all disks, because they were still reported as full after all other work.
    DisksEnlarged,
    /// The process has moved its copy out of its place on the disk.
    CopyGivenUp(Disposal),
    /// A change of the founders, which began at the given time, has returned.
    Commanded(Duration, Seats, Effect),
    /// A backup that began at this time is written to this file.
    BackedUp(Duration, BackupFile),
    Task(TaskEvent),
    Topic(TopicEvent),
    Subject(SubjectEvent),
    Batch(u64, BatchEvent),
    Outbox(OutboxEvent),
    Refresh(RefreshEvent),
    Singleton(SingletonEvent),
    /// A push of this job to one of the queues of overload begins.
    OverloadOffered(&'static str, JobId),
    OverloadPushed(&'static str, JobId, Admitted),
    /// A request to discard this job of the bounded queue begins.
    OverloadDiscarding(JobId),
    OverloadDiscarded(JobId),

    // Calls, streams and private channels.
    Answered(MessageId, Result<Content, CallError>),
    /// A call to a majority has returned.
    Gathered(MessageId, Quorum),
    Stream(StreamEvent),
    /// A private channel has ended, which began at the given time.
    PrivateEnded(Duration, PrivateEnd),
    /// A subscriber that began to open its receiver at the given time has got the broadcast that it asked for, or not.
    Subscribed(Duration, Result<bool, CallError>),
    /// An import of so many rows, which began at the given time, has ended with these. `None` after an error or a timeout.
    Imported(Duration, u64, Option<Vec<u64>>),

    // Many types on one channel.
    Converting(MessageId, Conversion),
    /// The fields `from`, `to` and `small` as they have arrived.
    Converted(MessageId, (u64, u64, i8)),
    ConversionRefused(MessageId),
}

/// One run of the program on a machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) machine: usize,
    pub(crate) run: usize,
}

/// A sender, receiver, worker, queue, client or server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndId(pub(crate) u64);

/// A message, job or request. Numbers grow in the order in which messages are made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageId(pub(crate) u64);

pub(crate) struct BackupFile(pub(crate) Vec<u8>);

/// A fault, which lasts from its `FaultBegan` to its `FaultEnded`.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) machine: usize,
    /// For a fault of the network: the machines that `machine` is cut off from.
    pub(crate) peers: Vec<usize>,
}

/// How a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Killed,
    PowerLost,
    /// `is_clean` means that the shutdown itself has lost nothing, and did not run out of time.
    ShutDown {
        is_clean: bool,
    },
}

/// What a node's metrics show. It is recorded whenever it differs from the last one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Measurement {
    /// The larger use of the two memory budgets, in bytes.
    pub(crate) retained: u64,
    pub(crate) waits_for_memory: bool,
    /// The node has relayed a broadcast; has given one of its followers another parent; has evicted one.
    pub(crate) has_relayed: bool,
    pub(crate) has_moved_follower: bool,
    pub(crate) has_evicted_follower: bool,
    pub(crate) is_unbalanced: bool,
    pub(crate) is_dead: bool,

    pub(crate) has_fault: bool,
    pub(crate) breaches: Vec<&'static str>,
}

/// The kind and the options of an end.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    Sender(SenderOptions),
    Receiver(ReceiverOptions),
    Worker { slots: usize, is_old: bool, is_steady: bool },
    Queue,
    Client,
    Server { slots: usize, is_old: bool },
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SenderOptions {
    pub(crate) at_least_once: bool,
    pub(crate) is_keyed: bool,
    pub(crate) only_tagged: bool,
    pub(crate) pick: Option<Pick>,
    pub(crate) keeps_last: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceiverOptions {
    pub(crate) capacity: usize,
    pub(crate) capacity_bytes: usize,
    pub(crate) is_tap: bool,
    pub(crate) may_miss: bool,
    pub(crate) settles_on_next: bool,
    /// It has the previous version of the message type.
    pub(crate) is_old: bool,
    /// It stays open, and reads everything once the faults have ended.
    pub(crate) is_steady: bool,
}

/// What a message says, whichever version of its type carries it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) id: MessageId,
    pub(crate) key: u32,
    pub(crate) kind: Kind,
    /// The length of the body, whose bytes follow from `id`.
    pub(crate) len: usize,
    pub(crate) has_header: bool,
    /// Whether the bytes of the body and the header are those that follow from `id`.
    pub(crate) is_intact: bool,
}

/// The variant of the enum in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Paid,
    /// The previous version of the type lacks this variant.
    Refunded,
    Declined,
    /// It crashes a worker's process, and makes a handler panic.
    Poison,
}

/// The method of a sender that takes a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Method {
    Plain,
    WithHeaders,
    Permit,
    Try,
    Timeout,
    /// A plain send that is cancelled if it waits too long.
    Impatient,
    Tracked,
}

/// How a message is offered to the library.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Offer {
    Send(Method),
    Broadcast,
    Push(PushOptions),
    Call { within: Duration, mode: CallMode },
}

/// The options of a push to a replicated queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PushOptions {
    pub(crate) id: JobId,
    pub(crate) unique: Option<&'static str>,
    pub(crate) delay: Duration,
    /// `None` leaves it to the default.
    pub(crate) remember: Option<Duration>,
}

impl PushOptions {
    /// The ids below this number are used by many jobs.
    pub(crate) const SHARED_IDS: u128 = 8;

    pub(crate) fn is_shared(id: JobId) -> bool {
        id.0 < Self::SHARED_IDS
    }
}

/// What a replicated queue has answered.
#[derive(Debug)]
pub(crate) enum Answer {
    Status(JobId, JobStatus),
    Counts(JobCounts),
    /// The first waiting jobs, in their order.
    Waiting(Vec<JobId>),
    /// `Node::queues` does not list the queue.
    Unlisted,
    Read(JobId, Content),
    IsPaused(bool),
    Failed(String),
}

/// A change of a replicated queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Retry(JobId),
    Discard(JobId),
    Pause,
    Resume,
}

/// The life of a queue that got some jobs, and was then to be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deletion {
    /// When the queue was created.
    pub(crate) since: Duration,
    pub(crate) pushed: usize,
    pub(crate) effect: Effect,
    /// The number of its jobs after the deletion, or `None` if `Node::queues` does not list it.
    pub(crate) listed: Option<usize>,
    /// The number of its jobs after it was then opened again.
    pub(crate) reopened: usize,
}

/// What a node has done with its copy of the replicated queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    SetAsideAsDamaged,
    SetAsideAsSuperseded,
    SetAsideAsDiverged,
    SetAsideAsForeign,
    Deleted,
}

/// The machines that a change of the founders concerns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seats {
    pub(crate) added: Option<usize>,
    pub(crate) removed: Option<usize>,
}

/// What the result of a change says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Applied,
    None,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallMode {
    Once,
    ToCompletion,
    Idempotent,
    Hedged,
    All,
    Majority,
    /// A call to a majority that cancels the remaining requests.
    Read,
}

impl CallMode {
    pub(crate) fn is_to_all(self) -> bool {
        matches!(self, Self::All | Self::Majority | Self::Read)
    }
}

/// The result of a call to a majority.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quorum {
    pub(crate) out_of: usize,
    /// The call has had a rule of its own, by which only the replies with `Err` count.
    pub(crate) counts_errors: bool,
    /// The number of replies with `Ok`, and with `Err`.
    pub(crate) successes: usize,
    pub(crate) errors: usize,
    pub(crate) is_reached: bool,
}

/// The metadata of a delivery to a plain receiver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) from: NodeId,
    pub(crate) rerouted: bool,
    pub(crate) redelivered: bool,
    pub(crate) missed: u64,
}

/// The metadata of a job, or of a request in its handler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) from: NodeId,
    pub(crate) number: u32,
    pub(crate) job: Option<JobId>,
}

/// What a consumer did with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The attempt has failed, and the next one must not begin before this time has passed.
    Failed(Duration),
    Refused,
    HandedBack,
    /// The library has stopped the handler of a call.
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PushResult {
    Added(JobId),
    Known(JobId),
    Unconfirmed,
    TooLarge,
    /// The disks or the memory of the founders are too full for a replicated job.
    Full(String),
    Refused(String),
}

/// What a queue of overload has said to a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admitted {
    Yes,
    Perhaps,
    AtBound,
    NoMemory,
    /// For another reason, such as a missing leader.
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrivateEnd {
    Complete,
    /// `recv` returned `None` before the last item, or although the writer has panicked.
    Short,
    SenderLost,
    /// The sender was reported as lost after all that its writer had sent before a panic.
    Panicked,
    Abandoned,
}

/// How the sender's type differs from the receiver's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conversion {
    Reordered,
    Flattened,
    /// The field `small` has another name.
    Renamed,
    /// The enum has a further variant before the one that is sent.
    MovedVariant,
    /// The receiver's enum lacks the variant that is sent, and has another one at its index.
    UnknownVariant,
    NoCommonField,
    TextForList,
    NumberTooLarge,
}

impl fmt::Debug for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}.{}", self.machine, self.run)
    }
}

impl fmt::Debug for EndId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

impl fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, key, kind, len, has_header, is_intact } = self;
        let header = if *has_header { " header" } else { "" };
        let damage = if *is_intact { "" } else { " DAMAGED" };
        write!(f, "{id:?} [key {key} {kind:?} {len} B{header}{damage}]")
    }
}
