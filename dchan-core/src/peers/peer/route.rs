//! Finds out whether a peer can be reached without a relay.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use super::Peer;
use crate::{Boot, id::ConnectionNumber};

impl Peer {
    /// Returns whether the current or last connection to this process of the peer is a direct one. So a process that was
    /// connected directly until it ended still counts as direct.
    ///
    /// Without a connection, this dials the peer for a while, so that later calls know more. It waits for `patience` if
    /// that connection would decide the answer.
    pub(crate) async fn is_direct(self: &Arc<Self>, process: Boot, patience: Duration) -> bool {
        let until = Instant::now() + self.shared.config.times.handshake;
        self.state.lock().wants.route_until = Some(until);
        self.dial_if_wanted();

        if self.state.lock().link.is_direct_to(process) {
            return true;
        }

        let mut up = self.watch_up();
        let _is_up =
            timeout(patience, up.wait_for(|up| *up != ConnectionNumber::NONE)).await.is_ok();
        self.state.lock().link.is_direct_to(process)
    }
}
