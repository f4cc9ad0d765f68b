//! The reasons to dial a peer other than lanes and requests.

use tokio::time::Instant;

use crate::id::ConnectionNumber;

/// Who needs a connection to a peer without having a lane to it or a request for it, and for how long.
#[derive(Default)]
pub(in crate::peers) struct Wants {
    call_back_until: Option<Instant>,
    relay_until: Option<Instant>,
    route_until: Option<Instant>,
    /// How many tasks need a connection: to get a stream of broadcasts from the peer, or to ask it about senders.
    guards: usize,
    verdict: Option<VerdictWait>,
}

/// A reason to dial a peer that holds for a limited time.
#[derive(Clone, Copy)]
pub(in crate::peers) enum DialReason {
    /// The peer has asked to be dialled.
    CallBack,
    /// The peer is a founder that may be able to relay a connection.
    Relay,
    /// This node wants to know whether it reaches the peer directly.
    Route,
}

/// Workers here wait for the peer to say whether their [late](crate::peers::late) jobs count.
#[derive(Clone, Copy)]
struct VerdictWait {
    until: Instant,
    /// The connection after whose end the wait began, if later waits share its deadline.
    after: Option<ConnectionNumber>,
}

impl Wants {
    /// Whether any of the reasons holds now.
    pub(in crate::peers) fn is_any(&self) -> bool {
        let is_ahead = |until: Option<Instant>| until.is_some_and(|until| Instant::now() < until);
        is_ahead(self.call_back_until)
            || is_ahead(self.relay_until)
            || is_ahead(self.route_until)
            || is_ahead(self.verdict.map(|wait| wait.until))
            || self.guards > 0
    }

    /// Wants a connection until `until`, in place of an earlier time for the same reason.
    pub(super) fn add(&mut self, reason: DialReason, until: Instant) {
        match reason {
            DialReason::CallBack => self.call_back_until = Some(until),
            DialReason::Relay => self.relay_until = Some(until),
            DialReason::Route => self.route_until = Some(until),
        }
    }

    /// Forgets the peer's request to be dialled. Returns whether there was one, however long ago.
    pub(super) fn take_call_back(&mut self) -> bool {
        self.call_back_until.take().is_some()
    }

    pub(super) fn add_guard(&mut self) {
        self.guards += 1;
    }

    pub(super) fn remove_guard(&mut self) {
        self.guards -= 1;
    }

    /// Wants a connection until `until`, for a verdict on late jobs.
    pub(super) fn await_verdict(&mut self, until: Instant) {
        self.verdict = Some(VerdictWait { until, after: None });
    }

    /// As [`await_verdict`](Self::await_verdict), while there has been no connection since `ended`. Returns the
    /// deadline, which is that of the first such wait. Otherwise a worker that waits for one job after another would
    /// wait for the full time with each.
    pub(super) fn await_verdict_after(
        &mut self,
        ended: ConnectionNumber,
        until: Instant,
    ) -> Instant {
        if let Some(wait) = self.verdict
            && wait.after == Some(ended)
        {
            return wait.until;
        }

        self.verdict = Some(VerdictWait { until, after: Some(ended) });
        until
    }
}
