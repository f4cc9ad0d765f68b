//! A heartbeat-based failure detector with fixed timeouts (rule `link-silence`).

use std::time::Duration;

/// The number of silent periods after which the peer of an idle connection, whose periods are longer, is suspect.
const IDLE_SUSPECT_AFTER: u32 = 2;
/// The number of silent periods after which the peer of an idle connection is dead.
const IDLE_DEAD_AFTER: u32 = 3;

/// Tracks whether a peer is alive. It counts this node's own heartbeat periods instead of elapsed time, so that a
/// process that was suspended, or whose clock was changed, does not declare its peers dead.
#[derive(Debug)]
pub(crate) struct Liveness {
    /// The number of consecutive periods without a frame from the peer.
    silent_periods: u32,
    /// The number of silent periods after which the peer is suspect.
    suspect_after: u32,
    /// The number of silent periods after which the peer is dead.
    dead_after: u32,
}

/// The failure detector's verdict on a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerHealth {
    /// A frame from the peer has arrived recently.
    Alive,
    /// No new messages are sent to this peer.
    Suspect,
    /// The connection is closed.
    Dead,
}

impl Liveness {
    /// Creates the detector for a node that sends a heartbeat each `period`. After `suspect` without a frame the peer
    /// is suspect, and after `dead` it is dead. Both are rounded up to whole periods.
    pub(crate) fn new(period: Duration, suspect: Duration, dead: Duration) -> Self {
        let periods = |time: Duration| (time.as_secs_f64() / period.as_secs_f64()).ceil() as u32;
        let suspect_after = periods(suspect).max(1);
        // A peer is suspect for at least one period before it is dead.
        let dead_after = periods(dead).max(suspect_after + 1);
        Self { silent_periods: 0, suspect_after, dead_after }
    }

    /// Evaluates the peer after each heartbeat period of this node. `was_heard` means that the peer sent something in
    /// that period, and `is_idle` that it was the long period of an idle connection.
    pub(crate) fn on_heartbeat(&mut self, was_heard: bool, is_idle: bool) -> PeerHealth {
        self.silent_periods = if was_heard { 0 } else { self.silent_periods + 1 };

        let suspect_after = if is_idle {
            IDLE_SUSPECT_AFTER
        } else {
            self.suspect_after
        };
        let dead_after = if is_idle { IDLE_DEAD_AFTER } else { self.dead_after };
        if self.silent_periods >= dead_after {
            PeerHealth::Dead
        } else if self.silent_periods >= suspect_after {
            // The peer stays suspect if the periods become short.
            self.silent_periods = self.silent_periods.max(self.suspect_after);
            PeerHealth::Suspect
        } else {
            PeerHealth::Alive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_counted_in_beats() {
        let millis = Duration::from_millis;
        let mut liveness = Liveness::new(millis(250), millis(750), millis(1500));
        let verdicts: Vec<_> = (0..6).map(|_| liveness.on_heartbeat(false, false)).collect();
        use PeerHealth::*;
        assert_eq!(verdicts, [Alive, Alive, Suspect, Suspect, Suspect, Dead]);
        assert_eq!(liveness.on_heartbeat(true, false), Alive);
        let verdicts: Vec<_> = (0..3).map(|_| liveness.on_heartbeat(false, true)).collect();
        assert_eq!(verdicts, [Alive, Suspect, Dead]);
    }

    #[test]
    fn a_suspect_peer_stays_so_when_its_connection_is_no_longer_idle() {
        let millis = Duration::from_millis;
        let mut liveness = Liveness::new(millis(250), millis(2000), millis(3000));
        assert_eq!(liveness.on_heartbeat(false, true), PeerHealth::Alive);
        assert_eq!(liveness.on_heartbeat(false, true), PeerHealth::Suspect);
        assert_eq!(liveness.on_heartbeat(false, false), PeerHealth::Suspect);
    }
}
