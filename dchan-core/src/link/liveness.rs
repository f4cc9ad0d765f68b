//! A heartbeat-based failure detector with fixed timeouts.

use std::time::Duration;

/// Tracks whether a peer is alive. It counts this node's own heartbeat periods instead of elapsed time, so that a
/// process that was suspended, or whose clock was changed, does not declare its peers dead.
#[derive(Debug)]
pub(crate) struct Liveness {
    quiet: u32,
    suspect_after: u32,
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
    /// `period`: the time between two heartbeats of this node. After `suspect` without a frame the peer is suspect, and
    /// after `dead` it is dead. Both are rounded up to whole periods.
    pub(crate) fn new(period: Duration, suspect: Duration, dead: Duration) -> Self {
        let beats = |time: Duration| (time.as_secs_f64() / period.as_secs_f64()).ceil() as u32;
        let suspect_after = beats(suspect).max(1);
        Self { quiet: 0, suspect_after, dead_after: beats(dead).max(suspect_after + 1) }
    }

    /// Evaluates the peer after each heartbeat period of this node. `heard` means that the peer sent something in that
    /// period. With `is_idle`, periods are longer, and two of them without a frame make the peer suspect.
    pub(crate) fn on_heartbeat(&mut self, heard: bool, is_idle: bool) -> PeerHealth {
        self.quiet = if heard { 0 } else { self.quiet + 1 };
        let (suspect_after, dead_after) = if is_idle {
            (2, 3)
        } else {
            (self.suspect_after, self.dead_after)
        };
        match self.quiet {
            quiet if quiet >= dead_after => PeerHealth::Dead,
            quiet if quiet >= suspect_after => PeerHealth::Suspect,
            _ => PeerHealth::Alive,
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
}
