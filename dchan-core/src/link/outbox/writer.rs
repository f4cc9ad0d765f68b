//! The writer task's side of the outbox: waiting for work, and filling batches.
//!
//! *Due credit* is a list of the incoming lanes whose receivers have news for the sending node. *Complete frames* are
//! requests, responses and the ends of lanes, which are queued as they are. The messages of a channel stay in their
//! lane until its *turn*. A *blocked* lane accepts no messages while too many bytes wait for the connection.

use std::{
    future::poll_fn,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll},
};

use tokio::task::yield_now;

use super::{ControlQueue, Outbox, Queues};
use crate::FrameBatch;

/// The target size of a batch, in bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// How often the writer yields, at most, to collect more credit.
pub(super) const MAX_GATHER_YIELDS: usize = 8;

/// Why the writer stopped waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// There was something to send already.
    HadWork,
    /// The writer slept until there was something to send.
    Slept,
    /// Everything is sent, and nothing will follow.
    Finished,
}

impl Queues {
    /// Registers the writer to be woken by the next change that gives it something to do.
    fn sleep<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.is_writer_asleep = true;
        if !self.waker.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Whether control messages or credit wait to be sent, which go before all other frames.
    fn has_control(&self) -> bool {
        !self.control.is_empty() || self.is_credit_urgent
    }

    /// Moves all control messages and due credit to `control_queue`, which must be empty.
    fn take_control(&mut self, control_queue: &mut ControlQueue) {
        if self.has_control() || !self.credit_due.is_empty() {
            std::mem::swap(&mut self.control, &mut control_queue.controls);
            std::mem::swap(&mut self.credit_due, &mut control_queue.credit_due);
            self.control_bytes = 0;
            self.is_credit_urgent = false;
        }
    }
}

impl Outbox {
    /// Waits until there is something to send or there are blocked lanes to notify, or until everything is sent and
    /// nothing will follow. If the writer slept, also lets receivers add more credit, so that it is sent together.
    pub(crate) async fn sleep_until_work(&self) -> WakeReason {
        let mut has_slept = false;
        let is_finished = poll_fn(|cx| {
            let mut queues = self.queues.lock();
            if queues.has_work(&self.backpressure) {
                return Poll::Ready(queues.is_finishing && queues.is_idle());
            }

            has_slept = true;
            queues.check_app_limited(0);
            queues.sleep(cx)
        })
        .await;

        if is_finished {
            return WakeReason::Finished;
        }
        if !has_slept {
            return WakeReason::HadWork;
        }

        self.gather_credit().await;
        WakeReason::Slept
    }

    /// Waits until control messages or credit are queued. Used while a send is in progress.
    pub(crate) async fn wait_for_control(&self) {
        self.wait(Queues::has_control).await;
    }

    /// Waits until the writer [has anything to do](Self::has_work). Used while a transport is being flushed.
    pub(crate) async fn work_available(&self) {
        self.wait(|queues| queues.has_work(&self.backpressure)).await;
    }

    /// Waits until the queues meet a condition, which must imply that the writer [has work](Queues::has_work).
    async fn wait(&self, condition: impl Fn(&Queues) -> bool) {
        poll_fn(|cx| {
            let mut queues = self.queues.lock();
            if condition(&queues) {
                Poll::Ready(())
            } else {
                queues.sleep(cx)
            }
        })
        .await;
    }

    /// Yields while receivers add more credit, if there is nothing else to send: otherwise each of ten thousand
    /// receivers that take a message would get a frame of its own. Does nothing if the last batch from the peer had a
    /// single frame, as its sender may be waiting for the receipt.
    async fn gather_credit(&self) {
        if !self.batches_credit.load(Relaxed) {
            return;
        }

        let mut gathered = 0;
        for _ in 0..MAX_GATHER_YIELDS {
            let credit_due = self.queues.lock().credit_due_alone();
            if credit_due <= gathered {
                // The last yield has brought no more credit, or something else has to be sent.
                return;
            }
            gathered = credit_due;
            yield_now().await;
        }
    }

    /// Whether more control messages and frames have waited than is allowed, as the peer does not read. They were
    /// discarded, so the connection must end.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.queues.lock().has_overflowed
    }

    /// Whether the writer has anything to do now: to send something, to notify blocked lanes, or to end the connection.
    /// Data that must wait until the peer confirms earlier data does not count.
    pub(crate) fn has_work(&self) -> bool {
        self.queues.lock().has_work(&self.backpressure)
    }

    /// Moves control messages and credit to `control_queue`, which must be empty.
    pub(crate) fn take_control(&self, control_queue: &mut ControlQueue) {
        self.queues.lock().take_control(control_queue);
    }

    /// Moves control messages and credit to `control_queue`, which must be empty, and fills the batch: complete frames
    /// first, then lanes in turn. Then notifies blocked lanes if the connection has capacity again. Returns the number
    /// of messages that end in the frames from lanes.
    pub(crate) fn fill(&self, control_queue: &mut ControlQueue, batch: &mut FrameBatch) -> u64 {
        let mut queues = self.queues.lock();
        queues.take_control(control_queue);

        // Complete frames do not wait for the window. Those of data lanes still count as in flight, because the peer
        // acknowledges them.
        while batch.bytes() < BATCH_BYTES
            && let Some(frame) = queues.frames.pop()
        {
            if frame.lane.is_data() {
                queues.flow.on_sent(frame.payload.len() as u64, self.began.elapsed());
            }
            batch.push(frame);
        }

        // The lanes take turns at filling the bytes of the batch from `lanes_start` to `lanes_end`.
        let lanes_start = batch.bytes();
        let lanes_end = lanes_start.saturating_add(queues.flow.batch_size());
        let mut messages = 0;
        while batch.bytes() < BATCH_BYTES {
            // Flow control learns of these bytes only after the loop.
            let pending = (batch.bytes() - lanes_start) as u64;
            // With 0 available, no lane gets a turn, which ends the batch.
            let available = if batch.bytes() < lanes_end {
                queues.flow.available(pending)
            } else {
                0
            };
            let Some(turn) = queues.ready.next(available) else {
                queues.check_app_limited(pending);
                break;
            };

            // The poll takes the lane's lock, which comes before the lock of the outbox in the order of locks.
            drop(queues);
            let turn_start = batch.bytes();
            let turn_end = lanes_end.min(turn_start + turn.budget);
            let polled = turn.lane.poll(self.connection, batch, turn_end);
            messages += polled.messages;
            self.backpressure.note(polled.unsent_before, polled.unsent_after);

            queues = self.queues.lock();
            queues.ready.done(turn, batch.bytes() - turn_start, polled.more);
            if polled.is_busy {
                // The frames so far, and any heartbeat, go out before the lane is tried again.
                break;
            }
        }

        let sent = batch.bytes() - lanes_start;
        if sent > 0 {
            let now = self.began.elapsed();
            queues.flow.on_sent(sent as u64, now);
            queues.pace.on_sent(messages, now);
        }
        self.backpressure.set_lanes(queues.lanes());

        if !queues.blocked_lanes.is_empty() && self.backpressure.has_capacity() {
            let unblocked = std::mem::take(&mut queues.blocked_lanes);
            self.backpressure.set_blocked_lanes(0);

            // As above, a lane must not be locked under the lock of the outbox.
            drop(queues);
            for lane in &unblocked {
                if let Some(lane) = lane.upgrade() {
                    lane.on_unblocked();
                }
            }
        }

        messages
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

    use tokio::task::LocalSet;

    use super::*;
    use crate::{
        Frame, LaneId,
        id::ConnectionNumber,
        link::{
            flow::FRAME,
            outbox::{Polled, ReadyLane},
        },
        wire::Control,
    };

    /// How many lanes' credit the writer takes at a time, while receivers add it one by one. `frames`: the size of the
    /// last batch from the peer.
    async fn taken(frames: usize, owes: u64) -> Vec<usize> {
        let (outbox, taken) =
            (Rc::new(Outbox::new(ConnectionNumber(1), 1 << 20)), Rc::new(RefCell::new(Vec::new())));
        let writing = async |outbox: Rc<Outbox>, taken: Rc<RefCell<Vec<usize>>>| {
            let mut control_queue = ControlQueue::default();
            loop {
                outbox.take_control(&mut control_queue);
                if control_queue.is_empty() {
                    outbox.sleep_until_work().await;
                } else {
                    taken.borrow_mut().push(control_queue.credit_due.len());
                    control_queue.clear();
                }
            }
        };
        outbox.on_frames_received(frames);
        let tasks = LocalSet::new();
        tasks.spawn_local(writing(outbox.clone(), taken.clone()));
        tasks
            .run_until(async {
                for lane in 0..owes {
                    // Lets the writer run after each.
                    yield_now().await;
                    outbox.send_credit(LaneId(lane));
                }
                while taken.borrow().iter().sum::<usize>() < owes as usize {
                    yield_now().await;
                }
            })
            .await;
        taken.take()
    }

    #[tokio::test]
    async fn credit_of_receivers_that_take_in_turn_goes_together() {
        assert_eq!(taken(2, 1).await, [1]);
        assert_eq!(taken(MAX_GATHER_YIELDS, MAX_GATHER_YIELDS as u64).await, [MAX_GATHER_YIELDS]);
        assert_eq!(taken(1, 3).await, [1; 3], "there may be no more to come");
        let many = taken(100, 100).await;
        assert!(many.len() <= 100 / MAX_GATHER_YIELDS + 1, "{many:?}");
        assert!(
            many.iter().all(|at_a_time| *at_a_time <= MAX_GATHER_YIELDS + 1),
            "not for ever: {many:?}"
        );
    }

    #[tokio::test]
    async fn credit_does_not_wait_if_there_is_something_to_send() {
        let outbox = Outbox::new(ConnectionNumber(1), 1 << 20);
        outbox.on_frames_received(2);
        outbox.send_credit(LaneId(1));
        outbox.control(Control::Bye);
        assert!(futures::poll!(std::pin::pin!(outbox.gather_credit())).is_ready());
    }

    #[tokio::test]
    async fn who_has_much_to_say_of_lanes_when_a_connection_begins_is_not_cut_off() {
        let (outbox, many) =
            (Outbox::new(ConnectionNumber(1), 1 << 20), super::super::MAX_QUEUED_FRAMES);
        let word = || Frame::new(LaneId::FIRST, vec![0].into());
        outbox.begin(vec![Control::Bye; many], (0..2 * many).map(|_| word()).collect());
        outbox.frames((0..many).map(|_| word()));
        assert!(!outbox.has_overflowed());
        outbox.control(Control::Bye);
        assert!(outbox.has_overflowed(), "the rest is bounded as ever");
    }

    /// A lane that always has another frame of 60 KiB.
    struct Bulk;

    impl ReadyLane for Bulk {
        fn poll(&self, _: ConnectionNumber, batch: &mut FrameBatch, budget: usize) -> Polled {
            while batch.bytes() < budget {
                batch.push(Frame::new(LaneId::FIRST, vec![0; 60 << 10].into()));
            }
            Polled { more: true, ..Polled::default() }
        }

        fn on_unblocked(self: Arc<Self>) {}
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_has_one_frame_on_a_slow_path_and_is_full_on_a_fast_one() {
        for (millis, expected) in
            [(1000, 1..FRAME), (1, BATCH_BYTES as u64..2 * BATCH_BYTES as u64)]
        {
            let (outbox, lane) = (Outbox::new(ConnectionNumber(1), 1 << 20), Arc::new(Bulk));
            outbox.queues.lock().ready.push(lane);
            let (mut total, mut most) = (0, 0);
            for _ in 0..10 {
                while outbox.has_work() {
                    let mut batch = FrameBatch::new();
                    outbox.fill(&mut ControlQueue::default(), &mut batch);
                    total += batch.bytes() as u64;
                    most = most.max(batch.bytes() as u64);
                }
                tokio::time::advance(Duration::from_millis(millis)).await;
                assert!(outbox.on_received(total));
            }
            assert!(expected.contains(&most), "{most} bytes with a round trip of {millis} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn as_much_may_wait_as_leaves_in_a_tenth_of_a_second() {
        const LINK: u64 = 1 << 20;
        for (bytes_a_ms, expected) in [(16, 4 * LINK), (80 << 10, 8 << 20), (1 << 20, 16 * LINK)] {
            let outbox = Outbox::new(ConnectionNumber(1), LINK);
            let (mut batch, mut total) = (FrameBatch::new(), 0);
            assert_eq!(outbox.backpressure.limit(), 4 * LINK, "nothing is known");
            for _ in 0..100 {
                for part in [bytes_a_ms / 16; 16] {
                    outbox.frames([Frame::new(LaneId::FIRST, vec![0; part].into())]);
                }
                outbox.fill(&mut ControlQueue::default(), &mut batch);
                while let Some(frame) = batch.pop() {
                    total += frame.payload.len() as u64;
                }
                tokio::time::advance(Duration::from_millis(1)).await;
                assert!(outbox.on_received(total));
            }
            let most = outbox.backpressure.limit();
            assert!(most.abs_diff(expected) <= expected / 20, "{most} of {expected}");
        }
    }
}
