//! Tracks the handlers that run on this node, so that their callers can cancel them (rule `call-cancel`).
//!
//! A cancellation travels in another lane than its request, and can overtake it. Such an *early* cancellation is
//! remembered, so that the handler does not start.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{Boot, NodeId, peers::Peers};

/// The node that made a call, and the number of the call there.
pub(super) type CallKey = (NodeId, u64);

/// The maximum number of remembered cancellations that arrived without their request.
const MAX_EARLY_CANCELLATIONS: usize = 1024;

/// The handlers of a node that did not complete at their first poll. An answer that waits for room is registered in the
/// same way.
#[derive(Default)]
pub(super) struct Running {
    state: Mutex<State>,
    /// Whether there has ever been an early cancellation. Until then, a request needs no lock to check for one.
    has_early: AtomicBool,
}

#[derive(Default)]
struct State {
    handlers: HashMap<CallKey, Handler>,
    /// Calls that were cancelled before their request arrived, or after their handler had ended.
    early: HashSet<CallKey>,
    /// The most recent calls that were added to `early`, oldest first.
    early_order: VecDeque<CallKey>,
}

struct Handler {
    /// The process that waits for the answer. `None` if the handler runs to completion.
    caller: Option<Boot>,
    cancel: oneshot::Sender<()>,
}

/// The registration of a running handler. Dropping it unregisters the handler.
pub(super) struct RunningHandler {
    running: Arc<Running>,
    call: CallKey,
    /// Resolves when the caller cancels the call.
    pub(super) cancelled: oneshot::Receiver<()>,
}

impl Running {
    /// The number of registered request handlers.
    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.state.lock().handlers.len()
    }

    /// Returns whether the call was cancelled before its request arrived, and forgets that cancellation. Only the last
    /// [`MAX_EARLY_CANCELLATIONS`] cancellations are remembered.
    pub(super) fn take_early_cancellation(&self, call: CallKey) -> bool {
        if !self.has_early.load(Ordering::Relaxed) {
            return false;
        }
        self.state.lock().early.remove(&call)
    }

    /// Registers a handler, so that its caller can cancel it. If `caller` is set, the loss of that process also cancels
    /// the handler. Returns `None` if the call is already cancelled.
    pub(super) fn begin(
        self: &Arc<Self>,
        call: CallKey,
        caller: Option<Boot>,
    ) -> Option<RunningHandler> {
        let (cancel, cancelled) = oneshot::channel();

        let mut state = self.state.lock();
        let was_cancelled = state.early.remove(&call);
        if was_cancelled {
            return None;
        }
        state.handlers.insert(call, Handler { caller, cancel });
        drop(state);

        Some(RunningHandler { running: self.clone(), call, cancelled })
    }

    /// Stops the handler of a call. If none runs, remembers the cancellation, as the request may arrive later.
    pub(super) fn cancel(&self, call: CallKey) {
        let mut state = self.state.lock();
        if let Some(handler) = state.handlers.remove(&call) {
            drop(state);
            let _ended = handler.cancel.send(());
            return;
        }

        if state.early_order.len() >= MAX_EARLY_CANCELLATIONS
            && let Some(oldest) = state.early_order.pop_front()
        {
            state.early.remove(&oldest);
        }
        state.early.insert(call);
        state.early_order.push_back(call);
        self.has_early.store(true, Ordering::Relaxed);
    }

    /// Cancels the handlers whose callers are [lost](Peers::has_lost). Runs for as long as it is polled.
    pub(super) async fn watch_callers(&self, peers: &Peers) {
        loop {
            // Subscribe before searching, so that no notification is missed.
            let lost = peers.shared.process_lost.notified();
            self.cancel_if(|node, caller| peers.has_lost(node, caller));
            lost.await;
        }
    }

    /// Stops the handlers of callers for which `is_lost` returns `true`.
    fn cancel_if(&self, is_lost: impl Fn(NodeId, Boot) -> bool) {
        let mut callers: HashSet<(NodeId, Boot)> = HashSet::new();
        let state = self.state.lock();
        for (&(node, _), handler) in &state.handlers {
            if let Some(process) = handler.caller {
                callers.insert((node, process));
            }
        }
        drop(state);

        // `is_lost` locks a peer, so it is called only once for each process, and while the table is unlocked.
        let lost: HashSet<_> =
            callers.into_iter().filter(|&(node, process)| is_lost(node, process)).collect();
        if lost.is_empty() {
            return;
        }

        let mut state = self.state.lock();
        let of_lost_callers = state.handlers.extract_if(|&(node, _), handler| {
            handler.caller.is_some_and(|process| lost.contains(&(node, process)))
        });
        let handlers: Vec<_> = of_lost_callers.collect();
        drop(state);

        for (_, handler) in handlers {
            let _ended = handler.cancel.send(());
        }
    }
}

impl Drop for RunningHandler {
    fn drop(&mut self) {
        self.running.state.lock().handlers.remove(&self.call);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancellation_stops_a_handler_that_runs_or_begins_later() {
        let running = Arc::<Running>::default();
        let call = |id| (NodeId(7), id);
        let mut first = running.begin(call(1), None).unwrap();
        assert!(first.cancelled.try_recv().is_err());
        running.cancel(call(1));
        assert_eq!(first.cancelled.try_recv(), Ok(()));
        drop(first);
        running.cancel(call(2));
        assert!(running.begin(call(2), None).is_none());
        assert!(!running.take_early_cancellation(call(2)), "remembered once");
        running.cancel(call(3));
        assert!(running.take_early_cancellation(call(3)));
        for id in 0..=MAX_EARLY_CANCELLATIONS as u64 {
            running.cancel(call(10 + id));
        }
        assert!(!running.take_early_cancellation(call(10)), "the oldest are forgotten");
        assert!(running.take_early_cancellation(call(11)));
        assert_eq!(running.count(), 0);
    }
    #[test]
    fn the_handlers_of_a_lost_process_are_stopped() {
        let running = Arc::<Running>::default();
        let begin = |node, id, caller| running.begin((NodeId(node), id), caller).unwrap();
        let mut lost = begin(7, 1, Some(Boot(1)));
        let mut to_completion = begin(7, 2, None);
        let mut later_process = begin(7, 3, Some(Boot(2)));
        running.cancel_if(|node, caller| (node, caller) == (NodeId(7), Boot(1)));
        assert_eq!(lost.cancelled.try_recv(), Ok(()));
        assert!(to_completion.cancelled.try_recv().is_err());
        assert!(later_process.cancelled.try_recv().is_err());
        assert_eq!(running.count(), 2);
    }
}
