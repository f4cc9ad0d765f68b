//! The receive buffer of one receiver: the messages that have arrived but have not been taken yet.
//!
//! One lock guards the receiver's credit, its lanes and its messages: see [`Core`]. The receiver removes a whole
//! [`Batch`] at a time, and consumes it without the lock. It publishes its [`Progress`] in atomics, so that any thread
//! can settle the messages that it has taken so far.
//!
//! - To *settle* a message is to count it in its lane as taken or as undecodable, which frees its buffer capacity. An
//!   *acknowledgement* tells the sending node which messages are settled.
//! - A *local* sender is one in this process. It keeps no copy of a message, so it must get back those that are not
//!   taken. A sending node keeps its messages until they are acknowledged.
//! - Each lane has an *account* in the receiver's flow control window, and is identified by its [`AccountId`].
//! - A local sender passes its messages as *values*, which are not encoded. A *queue of values* is a list of them whose
//!   Rust type is hidden (`ErasedQueue`).
//! - *Credit* is how many messages and bytes a lane may still send. The window divides the buffer capacity into credit.
//! - An *effect* is a notification of a sender, which is queued under the lock and sent after its release.

mod activity;
mod announced_type;
mod buffer;
mod core;
mod effects;
mod fence;
mod in_lane;
mod in_place;
mod job;
mod lane_jobs;
mod lanes;
mod large_requests;
mod load_reports;
mod missed;
mod senders;
mod source;
mod summaries;
mod uncounted;
mod undecodable;
mod undecodable_index;
mod waiting_answers;
mod wakeup;

use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::{
    LogLimit, Namespace, NodeId, ReceiverId,
    changes::Changes,
    lane::{AccountId, ErasedQueue, Meta, Volume},
    metrics::CallTimes,
    wire::{Flags, Records},
};

pub use self::activity::FailedAttempt;
pub(crate) use self::{
    announced_type::{AnnouncedType, log_difference},
    buffer::BegunBatch,
    core::{Core, Next, NextJob, State},
    fence::{Ended, Fence, FencedJob},
    in_lane::LostSender,
    in_place::InPlace,
    job::{Arrived, InboxJobId, JobBody},
    missed::{Gaps, MissedBroadcasts, StreamEnd},
    senders::Round,
    source::{AckUrgency, LocalSender, Source, Upstream},
    summaries::{Interest, SharedSummaries},
    uncounted::Verdict,
    undecodable::{DecodeError, UndecodableMessages},
    undecodable_index::UndecodableIndex,
};

/// The buffered messages of one receiver, and the lanes that they arrive on.
pub(crate) struct Inbox {
    pub(crate) id: ReceiverId,
    pub(crate) namespace: Namespace,
    core: Mutex<Core>,
    /// How far the receiver is in its current batch. Any thread may read it.
    progress: Progress,
    /// The node has stopped the worker, which must return the jobs that have not begun.
    returns_jobs: AtomicBool,
    /// Shared by all receivers of the channel in this process.
    pub(crate) undecodable: Arc<UndecodableMessages>,
    /// Limits the lines about the failed attempts of a worker.
    pub(crate) failure_log: LogLimit,
    pub(crate) missed: MissedBroadcasts,
    /// The calls that a server has handled. Unset unless the inbox belongs to a server.
    pub(crate) calls: OnceLock<Arc<CallTimes>>,
    /// Has a permit once another node has opened a lane. Only a server of streams waits for it.
    pub(crate) lane_opened: Notify,
    /// Notified after each change, for tasks that wait for some state.
    changed: Changes,
}

/// The receiver's position in its current batch. All numbers count from the start of the batch.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Messages that were taken.
    messages: AtomicU64,
    bytes: AtomicU64,
    /// Messages that the application has got, or is about to get: see [`Inbox::begin_delivery`]. They may not be taken
    /// yet: with `settle_on_next`, that happens only at the next receive call.
    delivered: AtomicU64,
    /// The node has stopped, and the inbox hands the messages beyond `delivered` back to their senders.
    stopped: AtomicBool,
}

impl Progress {
    /// How much of the current batch was taken. Any thread may call this. The bytes may include messages that are not
    /// counted yet.
    fn get(&self) -> Volume {
        let messages = self.messages.load(Ordering::Acquire);
        Volume::new(messages, self.bytes.load(Ordering::Relaxed))
    }

    /// Publishes how much of the current batch was taken. Only the receiver calls this.
    #[inline]
    fn set(&self, volume: Volume) {
        self.bytes.store(volume.bytes, Ordering::Relaxed);
        self.messages.store(volume.messages, Ordering::Release);
    }
}

/// Consecutive messages of one lane.
pub(crate) struct Batch {
    pub(crate) account: AccountId,
    pub(crate) from: NodeId,
    /// The number of the first message in the lane.
    pub(crate) first: u64,
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    pub(crate) body: Body,
    /// The type that the sending node has announced. `None` if it is known to fit, or was not announced.
    pub(crate) announced_type: Option<Arc<AnnouncedType>>,
}

impl Batch {
    /// Whether the first message repeats the retained broadcast of a sender in this process.
    fn begins_with_retained_value(&self) -> bool {
        let Body::Values(values) = &self.body else {
            return false;
        };
        let mark = values.meta().and_then(|meta| meta.copy);
        mark.is_some_and(|mark| mark.is_late)
    }
}

/// The content of a [`Batch`].
pub(crate) enum Body {
    Records(Records),
    /// One message in pieces: a large message, or a rerouted one.
    Single {
        flags: Flags,
        pieces: Vec<Bytes>,
        meta: Option<Box<Meta>>,
    },
    /// Values of a sender in this process.
    Values(Box<dyn ErasedQueue>),
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox")
            .field("id", &self.id)
            .field("namespace", &self.namespace)
            .finish()
    }
}

impl Inbox {
    /// The key of the receiver in the membership view.
    pub(crate) fn key(&self) -> (Namespace, ReceiverId) {
        (self.namespace.clone(), self.id)
    }

    /// Creates an inbox. `capacity` limits the buffered and in-flight messages of all lanes together. With
    /// `report_lost`, lost sending nodes are reported to the receiver. `undecodable` is the counter shared with the
    /// channel's other receivers.
    pub(crate) fn new(
        id: ReceiverId,
        namespace: Namespace,
        capacity: Volume,
        max_message: u64,
        report_lost: bool,
        undecodable: Arc<UndecodableMessages>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            id,
            namespace,
            core: Mutex::new(Core::new(me.clone(), capacity, max_message, report_lost)),
            progress: Progress::default(),
            returns_jobs: AtomicBool::new(false),
            undecodable,
            failure_log: LogLimit::default(),
            missed: MissedBroadcasts::default(),
            calls: OnceLock::new(),
            lane_opened: Notify::new(),
            changed: Changes::default(),
        })
    }

    /// Changes the state under the lock, then [notifies](Self::run_effects) senders, receiver and waiting tasks.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut Core) -> R) -> R {
        let mut core = self.core.lock();
        let result = change(&mut core);
        if core.has_effects() {
            self.run_effects(core);
        } else {
            drop(core);
            self.changed.on_change();
        }
        result
    }

    /// Reads the state under the lock.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&Core) -> R) -> R {
        read(&self.core.lock())
    }

    /// Changes the state under the lock, and leaves the notifications to the next call of [`with`](Self::with). For
    /// callers that hold a lock which the notified senders need.
    pub(crate) fn with_deferred_effects<R>(&self, change: impl FnOnce(&mut Core) -> R) -> R {
        change(&mut self.core.lock())
    }

    /// Releases the lock, notifies the senders and wakes the receiver. Senders have locks of their own, which must not
    /// be taken under that of the inbox.
    ///
    /// Only one thread at a time notifies senders. This keeps the order of the effects, so that a sender learns which
    /// messages were settled before it gets the others back.
    fn run_effects(&self, mut core: MutexGuard<'_, Core>) {
        let receiver = core.take_due_waker();
        let mut effects = core.take_effects(false);
        drop(core);

        while !effects.is_empty() {
            for effect in effects {
                effect.run();
            }
            // Other threads have left their effects to this one in the meantime.
            effects = self.core.lock().take_effects(true);
        }

        if let Some(receiver) = receiver {
            receiver.wake();
        }
        self.changed.on_change();
    }

    // ---- work ----

    /// Moves the next jobs to `ready`, until that has `max` of them. If there are none, `waker` is woken when some
    /// arrive or the inbox closes.
    pub(crate) fn next_jobs(
        &self,
        max: usize,
        ready: &mut VecDeque<Arrived>,
        waker: &Waker,
    ) -> NextJob {
        let (next, replaced_waker) = self.with(|core| core.next_jobs(max, ready, waker));
        // A waker may own a whole task, so it is not dropped under the lock.
        drop(replaced_waker);
        next
    }

    /// Closes the inbox of a worker that its node stops. Jobs that have not started return to their senders.
    /// Jobs in the inbox return now, and jobs that the worker has already removed return when it is asked for its next
    /// job.
    pub(crate) fn return_jobs(&self) {
        self.returns_jobs.store(true, Ordering::Relaxed);
        self.with(Core::return_jobs);
    }

    /// Whether the node has stopped this worker, so that jobs which have not begun must be returned.
    pub(crate) fn returns_jobs(&self) -> bool {
        self.returns_jobs.load(Ordering::Relaxed)
    }

    /// Waits until the sending node has confirmed the outcome of a job, or cannot confirm it any more. `report` is the
    /// number of the report with that outcome. Returns whether the outcome counts: another worker may have finished the
    /// job first.
    pub(crate) async fn wait_for_verdict(&self, job: InboxJobId, report: u64) -> bool {
        let mut verdict = None;
        self.wait_until(|core| {
            verdict = core.verdict(job, report);
            verdict.is_some()
        })
        .await;

        match verdict {
            Some(Verdict::Late(upstream, lane)) => upstream.counts_late(lane, job.number).await,
            Some(Verdict::Known(counts)) => counts,
            None => false,
        }
    }

    /// Waits until all jobs that have arrived are settled, or the node has stopped. A stopping node removes the lanes,
    /// and with them their counts of jobs.
    pub(crate) async fn wait_until_jobs_are_settled(&self) {
        self.wait_until(|core| core.has_finished_jobs()).await;
    }

    /// Waits until all jobs that have arrived are settled, and their sending nodes have confirmed the outcomes or are
    /// lost. Also returns when this node has stopped.
    pub(crate) async fn wait_until_work_is_over(&self) {
        self.wait_until(|core| core.is_work_over()).await;
    }

    /// Waits until the inbox is closed and no message is left in it, or until the node has stopped.
    pub(crate) async fn wait_until_closed(&self) {
        self.wait_until(|core| matches!(core.state(), State::Closed | State::Stopped))
            .await;
    }

    /// Waits until `condition` holds. It is checked under the lock, after each change.
    async fn wait_until(&self, mut condition: impl FnMut(&Core) -> bool) {
        self.changed.wait_until(|| condition(&self.core.lock())).await;
    }

    /// Whether the receiver has not begun to close. While it closes, messages that were sent before still arrive.
    pub(crate) fn is_open(&self) -> bool {
        self.core.lock().state() == State::Open
    }

    /// Whether the receiver must know when the process of a sender has ended: it reports lost senders or all gaps, or is a
    /// worker, whose jobs wait for their senders.
    pub(crate) fn tracks_senders(&self) -> bool {
        self.missed.reports_all_gaps() || self.core.lock().tracks_senders()
    }

    /// The messages that have arrived and are not taken.
    pub(crate) fn queued(&self) -> Volume {
        self.core.lock().queued(self.progress.get())
    }

    /// Counts the messages that have arrived and that the application has yet to get, up to `max`.
    pub(crate) fn waiting(&self, max: usize) -> usize {
        let delivered = self.progress.delivered.load(Ordering::SeqCst);
        self.core.lock().waiting(delivered, max as u64) as usize
    }

    /// Hands all messages that the application did not get back to their senders, because the node stops. The receiver
    /// may be working through a batch on another thread.
    pub(crate) fn hand_back_all(&self) {
        // This thread sets `stopped` and then reads `delivered`, and `begin_delivery` does the reverse. So the receiver
        // sees the flag, or this thread counts the message that the receiver is about to deliver.
        self.progress.stopped.store(true, Ordering::SeqCst);

        self.with(|core| {
            if core.state() == State::Stopped {
                // This is a second call. The receiver may not have noticed the first one yet, and may hold values of a
                // local sender. Their lane must stay until the receiver hands them back.
                return;
            }

            // All messages that the application has got count as taken, so that no other receiver gets them too.
            core.settle_held();
            let delivered = self.progress.delivered.load(Ordering::SeqCst);
            let bytes = self.progress.bytes.load(Ordering::Acquire);
            core.record_taken(Volume::new(delivered, bytes), AckUrgency::None);
            core.hand_back(None, State::Stopped);
        });
    }

    /// Announces that the receiver is about to deliver a message to the application. `position` is that of the message
    /// in its batch, from 1 on. Returns `false` if the receiver must not, because the message was handed back to its
    /// sender.
    #[inline]
    pub(crate) fn begin_delivery(&self, position: u64) -> bool {
        self.progress.delivered.store(position, Ordering::SeqCst);
        !self.progress.stopped.load(Ordering::SeqCst) || self.may_deliver(position)
    }

    /// Whether the receiver may deliver the message at `position` in its batch, although the node has stopped.
    #[cold]
    fn may_deliver(&self, position: u64) -> bool {
        self.core.lock().may_deliver(position)
    }

    // ---- the receiver's side ----

    /// Records how far the receiver is in its batch, without a lock. The messages are settled later, for example by
    /// [`record_taken`](Self::record_taken).
    #[inline]
    pub(crate) fn advance(&self, consumed: Volume) {
        self.progress.set(consumed);
    }

    /// Settles the messages that the receiver has taken since the last call. `urgency` says how soon they must be
    /// acknowledged.
    pub(crate) fn record_taken(&self, urgency: AckUrgency) {
        self.with(|core| core.record_taken(self.progress.get(), urgency));
    }

    /// Settles the next message of the batch, which could not be decoded. A local sender gets `message` back, for
    /// another receiver. If nobody needs it, it is dropped without the lock.
    pub(crate) fn skip(&self, bytes: u64, mut message: Option<Body>) {
        self.with(|core| {
            core.record_taken(self.progress.get(), AckUrgency::None);
            core.skip(bytes, &mut message);
        });

        let before = self.progress.get();
        self.progress.set(Volume::new(before.messages + 1, before.bytes + bytes));
    }

    /// Settles the rest of the batch, which the receiver has worked through, and returns the next batch. `urgency` says
    /// how soon the messages must be acknowledged. `spare` is the emptied queue of a batch of values, for reuse.
    pub(crate) fn end_batch(
        &self,
        urgency: AckUrgency,
        spare: Option<Box<dyn ErasedQueue>>,
    ) -> Option<Batch> {
        self.with(|core| {
            core.keep_spare(spare);
            let batch = core.end_batch(self.progress.get(), urgency);
            if batch.is_some() {
                self.reset_progress();
            }
            batch
        })
    }

    /// Returns the next batch, and leaves the rest of the current one [unsettled](Core::hold_batch).
    pub(crate) fn hold_batch(&self) -> Option<Batch> {
        self.with(|core| {
            core.record_taken(self.progress.get(), AckUrgency::None);
            let batch = core.hold_batch()?;
            self.reset_progress();
            Some(batch)
        })
    }

    /// Settles what the receiver has taken of its batch, and returns the next batch or event. If there is none, `waker`
    /// is woken when there is one. Without `waker`, an earlier waker stays registered.
    pub(crate) fn next(&self, waker: Option<&Waker>) -> Next {
        let mut replaced_waker = None;
        let next = self.with(|core| {
            core.record_taken(self.progress.get(), AckUrgency::None);

            let mut next = core.next();
            if matches!(next, Next::Empty | Next::Closed) && self.missed.take_gap() {
                next = Next::Gap;
            }
            match (&next, waker) {
                (Next::Batch(_), _) => self.reset_progress(),
                (Next::Empty, Some(waker)) => replaced_waker = core.register_waker(waker),
                (Next::Empty, None)
                | (Next::Lost(_) | Next::Gap | Next::MayBeDone(_), _)
                | (Next::Closed | Next::Stopped, _) => {}
            }
            next
        });

        // A waker may own a whole task, so it is not dropped under the lock.
        drop(replaced_waker);
        next
    }

    /// Resets the progress for a new batch. The caller holds the lock, so that no other thread applies the progress of
    /// the previous batch to the new one.
    fn reset_progress(&self) {
        self.progress.set(Volume::default());
        self.progress.delivered.store(0, Ordering::SeqCst);
    }

    /// Settles what the receiver has taken of its batch, and acknowledges the taken messages of all lanes. Called with
    /// a heartbeat.
    pub(crate) fn flush_acks(&self) {
        self.with(|core| {
            core.record_taken(self.progress.get(), AckUrgency::None);
            core.flush_acks();
        });
    }
}
