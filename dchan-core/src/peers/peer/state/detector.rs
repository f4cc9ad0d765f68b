//! The evidence that a peer's process is gone, and what is known of its port (rule `link-presumed-gone`).
//!
//! This module has no tasks or I/O. [`presumption`](crate::peers::peer::presumption) explains the method, dials, and
//! acts on the result.
//!
//! A dial is *refused* if no process listens on the port. A peer is *presumed gone* once it has been silent for
//! `MIN_SILENCE` and a dial was refused in that time. It is *lost* if this node could also dial that process before. A
//! *witness* is another node that still reaches the peer. No peer is presumed gone soon after a witness has reached it.

use std::time::Duration;

use tokio::time::Instant;

/// The minimum silence before a peer is presumed gone. It is longer than a quick restart.
///
/// After it, a single refused connection is enough, because operating systems rate-limit their reports of a closed UDP
/// port (Linux to one per second and host).
pub(in crate::peers) const MIN_SILENCE: Duration = Duration::from_secs(1);

/// What this node knows about the end of a peer's process, and whether it needs to know.
#[derive(Default)]
pub(in crate::peers) struct FailureDetector {
    presumption: Presumption,
    port: Port,
    /// This node must detect the end of the peer's process. Either a local receiver that tracks its senders has had a
    /// lane from it, or jobs or broadcasts may have to wait for one of its receivers.
    has_watched_lanes: bool,
    /// The peer's last entry in the view has said that its address is that of a proxy.
    is_proxied: bool,
    /// This node shuts down, and waits until all lanes have ended.
    is_shutting_down: bool,
}

/// Whether this node can connect to the port of the peer's current process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::peers) enum Port {
    /// The peer established the connection, and this node has not dialled it successfully.
    #[default]
    Untried,
    /// The process has answered a dial of this node. If its port is closed later, the process has ended.
    Open,
    /// This node's dials have failed, and it was connected by a call-back or a relay. The network may only have been
    /// down, so the port is tried once more. If that fails too, it deserves a warning.
    Doubtful,
    /// The process is alive, but this node cannot dial it, so a closed port proves nothing.
    Unreachable,
}

/// The evidence that a peer is gone: its silence and refused connections.
#[derive(Debug, Default)]
pub(in crate::peers) struct Presumption {
    /// The start of the current silence, in which neither the peer nor anything else at its address has responded.
    /// `None` if the peer is not silent, or was never connected or dialled.
    silent_since: Option<Instant>,
    /// A dial was refused during this silence.
    was_refused: bool,
    /// When a witness has last reached the peer.
    witnessed_at: Option<Instant>,
    is_gone: bool,
}

impl FailureDetector {
    /// Forgets the port and the lanes of the peer's previous process.
    pub(super) fn on_new_process(&mut self) {
        self.has_watched_lanes = false;
        self.port = Port::Untried;
    }

    pub(in crate::peers) fn presumption(&self) -> &Presumption {
        &self.presumption
    }

    pub(super) fn presumption_mut(&mut self) -> &mut Presumption {
        &mut self.presumption
    }

    pub(in crate::peers) fn port(&self) -> Port {
        self.port
    }

    pub(super) fn set_port(&mut self, port: Port) {
        self.port = port;
    }

    /// Whether the peer's address is that of a proxy. `listed` is what the view says, if it has the peer. That is
    /// remembered, because lanes outlast a removal from the view.
    pub(super) fn note_proxy(&mut self, listed: Option<bool>) -> bool {
        if let Some(is_proxied) = listed {
            self.is_proxied = is_proxied;
        }
        self.is_proxied
    }

    /// Records that this node must detect the end of the peer's current process.
    pub(super) fn watch(&mut self) {
        self.has_watched_lanes = true;
    }

    /// Records that this node shuts down, and waits for the peer's lanes or for its end.
    pub(super) fn on_shutdown(&mut self) {
        self.is_shutting_down = true;
    }

    /// Makes the port [doubtful](Port::Doubtful), unless a dial of this node has reached the process.
    pub(super) fn mark_port_doubtful(&mut self) {
        if self.port != Port::Open {
            self.port = Port::Doubtful;
        }
    }

    /// Whether this node should dial the connected peer once, to learn whether its port is open.
    pub(in crate::peers) fn should_try_port(&self) -> bool {
        match self.port {
            Port::Doubtful => true,
            Port::Untried => self.has_watched_lanes,
            Port::Open | Port::Unreachable => false,
        }
    }

    /// Whether a receiver or a shutdown would have to learn of the end of the peer's process, and a closed port would
    /// show that end.
    pub(in crate::peers) fn awaits_loss(&self) -> bool {
        let is_watched = self.has_watched_lanes && self.port == Port::Open;
        (is_watched || self.is_shutting_down) && !self.presumption.is_gone
    }

    /// Whether the peer's last process is lost: the peer is presumed gone, and its port was open to this node before.
    pub(in crate::peers) fn is_lost(&self) -> bool {
        self.presumption.is_gone && self.port == Port::Open
    }
}

impl Presumption {
    /// Records that nothing has come from the peer since `since`. Does nothing if the peer was silent before.
    pub(super) fn on_silent(&mut self, since: Instant) {
        self.silent_since.get_or_insert(since);
    }

    /// Records that a dial was refused, as no process listens on the peer's port. Returns whether it is the first
    /// refusal in this silence.
    pub(super) fn on_refused(&mut self, now: Instant) -> bool {
        self.on_silent(now);

        let is_first = !self.was_refused;
        self.was_refused = true;
        is_first
    }

    /// Records that something has answered a dial: the process may be there, so its silence begins anew. A peer that is
    /// presumed gone already stays so.
    pub(super) fn on_answered(&mut self) {
        self.silent_since = None;
        self.was_refused = false;
    }

    /// Records that a witness has reached the peer, which puts the presumption off.
    pub(super) fn on_witnessed(&mut self, now: Instant) {
        self.witnessed_at = Some(now);
    }

    /// Drops all evidence, and the presumption with it, as the peer itself was heard.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Presumes the peer gone if a dial was refused and the peer has been silent for long enough. Returns `true` only
    /// the first time.
    pub(super) fn presume(&mut self, now: Instant) -> bool {
        let is_long_silent = self.deadline().is_some_and(|deadline| now >= deadline);
        if self.is_gone || !is_long_silent || !self.was_refused {
            return false;
        }

        self.is_gone = true;
        true
    }

    /// The time until the peer has been silent for long enough to be presumed gone. `None` if that time is over, if the
    /// peer is not silent, or if it is presumed gone already.
    pub(in crate::peers) fn due(&self, now: Instant) -> Option<Duration> {
        if self.is_gone {
            return None;
        }

        let wait = self.deadline()?.duration_since(now);
        (!wait.is_zero()).then_some(wait)
    }

    /// When the silence becomes long enough. `None` if the peer is not silent.
    fn deadline(&self) -> Option<Instant> {
        let silent_since = self.silent_since?;
        let last_sign_of_life = self.witnessed_at.map_or(silent_since, |at| at.max(silent_since));
        Some(last_sign_of_life + MIN_SILENCE)
    }

    /// How long the peer has been silent. `None` if it is not silent, or was never connected or dialled.
    pub(in crate::peers) fn silence(&self) -> Option<Duration> {
        self.silent_since.map(|since| since.elapsed())
    }

    /// Whether a dial was refused during this silence, and no witness has reached the peer in it.
    pub(in crate::peers) fn is_port_closed(&self) -> bool {
        self.was_refused && self.witnessed_at < self.silent_since
    }

    pub(in crate::peers) fn is_gone(&self) -> bool {
        self.is_gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_port_must_be_closed_for_a_while() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let refused = |presumption: &mut Presumption, millis| {
            presumption.on_refused(at(millis));
            presumption.presume(at(millis))
        };
        let mut presumption = Presumption::default();
        assert!((0..10).all(|millis| !refused(&mut presumption, millis)), "a restart");
        assert_eq!(presumption.due(at(10)), Some(Duration::from_millis(990)));
        assert!(refused(&mut presumption, 1000));
        assert!(!refused(&mut presumption, 1100), "it is told once");
        let mut presumption = Presumption::default();
        assert!(!refused(&mut presumption, 0));
        presumption.on_answered();
        assert!(!presumption.presume(at(2000)));
        assert!(!refused(&mut presumption, 2000), "it begins anew");
        assert!(!refused(&mut presumption, 2900));
        assert!(refused(&mut presumption, 3000));
    }

    #[tokio::test(start_paused = true)]
    async fn one_refusal_in_a_second_of_silence_is_enough() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let mut presumption = Presumption::default();
        presumption.on_silent(at(0));
        presumption.on_silent(at(750));
        assert_eq!(presumption.due(at(750)), Some(Duration::from_millis(250)));
        assert!(!presumption.presume(at(5000)), "silence alone shows nothing");
        presumption.on_refused(at(5000));
        assert!(presumption.presume(at(5000)), "the host reports one a second");
    }
}
