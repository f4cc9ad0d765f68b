//! Tracks the calls of this process that wait for an answer, and enforces their timeouts with a heap of deadlines.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use super::answer::Answer;
use crate::Timers;

/// The deadlines of ended calls are purged once the heap has more entries than this, and more than twice as many as
/// there are waiting calls.
const PURGE_THRESHOLD: usize = 1024;
/// The maximum number of calls that are timed out while the table is locked once.
const MAX_TIMEOUTS_PER_LOCK: usize = 1024;

/// The calls that wait for an answer.
///
/// One task enforces all of their timeouts. A timer per call would cost as much as all other work that this table does
/// for the call.
#[derive(Default)]
pub(super) struct WaitingCalls {
    table: Mutex<Table>,
    /// Wakes the task that enforces the timeouts when a new call's deadline is earlier than its next check.
    earlier_deadline: Notify,
}

#[derive(Default)]
struct Table {
    calls: HashMap<u64, WaitingCall>,
    /// The deadline and number of each call, earliest first. Entries of ended calls are removed lazily: most calls end
    /// long before their deadline, and finding their entries here would cost more than all other work.
    deadlines: BinaryHeap<Reverse<(Instant, u64)>>,
    /// When the task checks the deadlines next. `None` if no call waits.
    next_check: Option<Instant>,
}

/// Tells a waiting call how it has ended.
type WaitingCall = oneshot::Sender<End>;

/// How a call ends, unless its node stops.
pub(super) enum End {
    Answer(Answer),
    /// The deadline has passed.
    TimedOut,
}

/// The registration of a waiting call. Dropping it unregisters the call.
pub(super) struct Waiting {
    calls: Arc<WaitingCalls>,
    pub(super) id: u64,
    pub(super) end: oneshot::Receiver<End>,
}

impl WaitingCalls {
    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.table.lock().calls.len()
    }

    /// Adds the call `id`, which waits until `deadline`.
    pub(super) fn add(self: &Arc<Self>, id: u64, deadline: Instant) -> Waiting {
        let (sender, end) = oneshot::channel();

        let mut table = self.table.lock();
        table.insert(id, deadline, sender);
        let is_earlier = table.next_check.is_none_or(|next| deadline < next);
        if is_earlier {
            table.next_check = Some(deadline);
        }
        drop(table);

        if is_earlier {
            self.earlier_deadline.notify_one();
        }
        Waiting { calls: self.clone(), id, end }
    }

    /// Delivers an answer, if the call is still waiting.
    pub(super) fn answer(&self, id: u64, answer: Answer) {
        // The lock ends with this statement, because sending to a call that is gone drops a value of the application.
        let waiting = self.table.lock().calls.remove(&id);
        if let Some(call) = waiting {
            let _gone = call.send(End::Answer(answer));
        }
    }

    /// Ends all calls, because the node is stopping.
    pub(super) fn clear(&self) {
        // Dropping a call wakes its caller, which happens after the table is unlocked.
        let calls = std::mem::take(&mut self.table.lock().calls);
        drop(calls);
    }

    /// Times out calls whose deadline has passed. Runs for as long as it is polled.
    pub(super) async fn watch(&self, timers: &Timers) {
        loop {
            let next_deadline = self.time_out_calls(Instant::now());

            let deadline_passed = async {
                match next_deadline {
                    Some(deadline) => timers.sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = deadline_passed => {}
                () = self.earlier_deadline.notified() => {}
            }
        }
    }

    /// Times out the calls whose deadline has passed at `now`, and returns the next deadline.
    fn time_out_calls(&self, now: Instant) -> Option<Instant> {
        loop {
            let mut table = self.table.lock();
            let expired = table.take_expired(now);
            let next_deadline = table.next_deadline();
            table.next_check = next_deadline;
            drop(table);

            // A full batch may have left expired calls in the table.
            let is_done = expired.len() < MAX_TIMEOUTS_PER_LOCK;
            for call in expired {
                let _gone = call.send(End::TimedOut);
            }
            if is_done {
                return next_deadline;
            }
        }
    }
}

impl Table {
    /// Adds a call, and purges the deadlines of ended calls if they have [piled up](PURGE_THRESHOLD).
    fn insert(&mut self, id: u64, deadline: Instant, call: WaitingCall) {
        self.calls.insert(id, call);

        if self.deadlines.len() > PURGE_THRESHOLD.max(2 * self.calls.len()) {
            self.deadlines.retain(|Reverse((_, id))| self.calls.contains_key(id));
        }
        self.deadlines.push(Reverse((deadline, id)));
    }

    /// Removes up to [`MAX_TIMEOUTS_PER_LOCK`] calls whose deadline has passed at `now`.
    fn take_expired(&mut self, now: Instant) -> Vec<WaitingCall> {
        let mut expired = Vec::new();
        while expired.len() < MAX_TIMEOUTS_PER_LOCK
            && let Some(&Reverse((deadline, id))) = self.deadlines.peek()
            && deadline <= now
        {
            self.deadlines.pop();
            // The deadline may belong to a call that has already ended.
            if let Some(call) = self.calls.remove(&id) {
                expired.push(call);
            }
        }
        expired
    }

    /// Returns the earliest deadline of a waiting call, and removes earlier entries of ended calls.
    fn next_deadline(&mut self) -> Option<Instant> {
        while let Some(Reverse((deadline, id))) = self.deadlines.peek() {
            if self.calls.contains_key(id) {
                return Some(*deadline);
            }
            self.deadlines.pop();
        }
        None
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // A call that has ended is not in the table any more.
        if !self.end.is_terminated() {
            self.calls.table.lock().calls.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt, task::ArcWake};

    use super::*;

    #[test]
    fn calls_end_when_they_are_late() {
        let (calls, began) = (Arc::<WaitingCalls>::default(), Instant::now());
        let after = |secs| began + Duration::from_secs(secs);
        let mut waiting = [(1, 30), (2, 10), (3, 20)].map(|(id, secs)| calls.add(id, after(secs)));
        let mut search = |now| {
            let next = calls.time_out_calls(after(now));
            let is_late = |call: &mut Waiting| matches!(call.end.try_recv(), Ok(End::TimedOut));
            let late = waiting.iter_mut().filter_map(|call| is_late(call).then_some(call.id));
            (next, late.collect::<Vec<_>>())
        };
        assert_eq!(search(9), (Some(after(10)), vec![]));
        assert_eq!(search(10), (Some(after(20)), vec![2]));
        assert_eq!(search(31), (None, vec![1, 3]));
        assert_eq!(calls.count(), 0);
    }
    /// Stands for a machine that does something else for a second before it goes on.
    struct BusyMachine;

    impl ArcWake for BusyMachine {
        fn wake_by_ref(_: &Arc<Self>) {
            let _yields = tokio::time::advance(Duration::from_secs(1)).now_or_never();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_machine_delays_no_later_call() {
        let (calls, began) = (Arc::<WaitingCalls>::default(), Instant::now());
        let limit = Duration::from_millis(300);
        let mut first = calls.add(1, began + limit);
        let mut second = calls.add(2, began + 2 * limit);
        let waker = futures::task::waker(Arc::new(BusyMachine));
        assert!(first.end.poll_unpin(&mut std::task::Context::from_waker(&waker)).is_pending());
        let timers = Timers::default();
        let late = async {
            assert!(matches!((&mut second.end).await, Ok(End::TimedOut)));
            began.elapsed()
        };
        let late = tokio::select! {
            late = late => late,
            () = calls.watch(&timers) => unreachable!("it watches for ever"),
        };
        assert!(late < Duration::from_secs(2), "ended after {late:?}");
    }

    #[test]
    fn few_deadlines_of_ended_calls_are_kept() {
        let (calls, began) = (Arc::<WaitingCalls>::default(), Instant::now());
        let after = |secs| began + Duration::from_secs(secs);
        let _waits = calls.add(0, after(5));
        for id in 1..100_000 {
            drop(calls.add(id, after(10)));
        }
        assert!(calls.table.lock().deadlines.len() <= PURGE_THRESHOLD + 1);
        assert_eq!(calls.time_out_calls(began), Some(after(5)));
        assert_eq!(calls.time_out_calls(after(5)), None);
    }
}
