//! Waits for all lanes of a peer to end during a graceful shutdown.

use std::sync::Arc;

use tokio::time::{Instant, sleep_until};

use super::Peer;

impl Peer {
    /// Waits until all lanes from and to the peer have ended and both nodes know how. Returns early if the peer is
    /// presumed gone, if there has been no connection for `times.silence`, or if there never was one.
    pub(crate) async fn lanes_ended(self: &Arc<Self>) {
        self.state.lock().is_ending = true;
        // Only a dial shows whether the peer is gone.
        self.dial_if_wanted();
        let mut up = self.watch_up();
        loop {
            // Before the state is read, so that the last notification is not missed.
            let (fewer, lost) = (self.fewer_lanes.notified(), self.shared.process_lost.notified());
            let ended = {
                let state = self.state.lock();
                let have_ended = state.outs.is_empty() && self.incoming.lock().is_empty();
                have_ended || state.presumption.is_gone()
            };
            let Some(reconnect_deadline) = self.reconnect_deadline().filter(|_| !ended) else {
                return;
            };
            tokio::select! {
                biased;
                () = fewer => {}
                () = lost => {}
                _ = up.changed() => {}
                () = sleep_until(reconnect_deadline) => {}
            }
        }
    }

    /// Until when to wait for a new connection: for `times.silence` after the last one ended, or from now on if there
    /// is one. `None` if that time is over, or if there was no connection yet.
    fn reconnect_deadline(&self) -> Option<Instant> {
        let (now, patience) = (Instant::now(), self.shared.config.times.silence);
        let disconnected_at = if self.is_up() {
            Some(now)
        } else {
            self.state.lock().disconnected_at
        };
        disconnected_at
            .map(|disconnected_at| disconnected_at + patience)
            .filter(|reconnect_deadline| *reconnect_deadline > now)
    }
}
