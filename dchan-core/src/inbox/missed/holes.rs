//! Decides when a plain receiver gets a gap (rule `broadcast-holes`).
//!
//! A receive loop usually ends at an error, so such a receiver gets a gap only on a channel with *events*, which are the
//! broadcasts that are not retained. A *hole* is a run of missed broadcasts with an event among them.
//!
//! An *absence* is a time in which the view lacks the receiver. It leaves a hole in each stream that went on meanwhile,
//! and those show one by one. They share one gap, which comes behind the messages from before the absence, and in front
//! of the first copy after any of its holes.

use std::time::Duration;

use tokio::time::Instant;

/// For how long after the gap of an absence the holes that show belong to it. Each publisher must first see the receiver
/// in its view again, and connect to it.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// The holes and absences of one receiver.
#[derive(Debug, Default)]
pub(super) struct Holes {
    absence: Absence,
    /// The receiver's own node has yet to find it in the view again. Senders may see it earlier.
    is_unlisted: bool,
    /// The number of absences for which a gap was reported.
    reported_absences: u64,
    has_had_event: bool,
    is_gap_due: bool,
}

/// The state of the last absence.
#[derive(Clone, Copy, Debug, Default)]
enum Absence {
    #[default]
    None,
    Ongoing,
    /// The receiver is back, and has yet to take what was sent before.
    Returning {
        has_hole: bool,
    },
    /// It is over, and nothing has shown so far that the channel has events.
    Unreported,
    Reported {
        at: Instant,
    },
}

/// What [`Holes`] keeps for each stream.
#[derive(Debug, Default)]
pub(super) struct StreamHoles {
    /// [`Holes::reported_absences`] at the time of the stream's last copy.
    absences_at_last_copy: u64,
    /// The stream has a hole that waits for the gap of the absence.
    is_waiting: bool,
}

impl Holes {
    /// Returns `true` once for each gap, at the time when it must be reported.
    pub(super) fn take_gap(&mut self) -> bool {
        std::mem::take(&mut self.is_gap_due)
    }

    // ---- streams ----

    /// Records that the receiver takes a copy.
    pub(super) fn on_copy(&mut self, stream: &mut StreamHoles, is_event: bool) {
        self.has_had_event |= is_event;
        stream.absences_at_last_copy = self.reported_absences;
    }

    /// Records a hole behind the last copy of a stream.
    pub(super) fn on_hole(&mut self, stream: &mut StreamHoles) {
        match &mut self.absence {
            Absence::None | Absence::Ongoing => self.is_gap_due = true,
            Absence::Returning { has_hole } => {
                *has_hole = true;
                stream.is_waiting = true;
            }
            Absence::Unreported => self.report_absence(),
            Absence::Reported { at } => {
                // A copy between that gap and this hole would hide the hole from the application.
                let is_behind_gap = stream.absences_at_last_copy < self.reported_absences;
                self.is_gap_due |= !is_behind_gap || at.elapsed() > RETURN_TIME;
            }
        }
    }

    /// Makes the gap due if the next copy of a stream follows a hole that has not been reported.
    pub(super) fn before_copy(&mut self, stream: &mut StreamHoles) {
        let was_waiting = std::mem::take(&mut stream.is_waiting);
        if was_waiting && matches!(self.absence, Absence::Returning { .. }) {
            self.report_absence();
        }
    }

    // ---- absences ----

    /// Records that the view has lost the receiver. Further calls during one absence change nothing.
    pub(super) fn on_unlisted(&mut self) {
        if std::mem::replace(&mut self.is_unlisted, true) {
            return;
        }

        // The hole of the last absence must not be forgotten.
        if matches!(self.absence, Absence::Returning { has_hole: true }) {
            self.report_absence();
        }
        self.absence = Absence::Ongoing;
    }

    /// Records that a sender has opened a lane, so that its view has the receiver.
    pub(super) fn on_new_lane(&mut self) {
        if matches!(self.absence, Absence::Ongoing) {
            self.absence = Absence::Returning { has_hole: false };
        }
    }

    /// Records that the view of the receiver's own node has it again.
    pub(super) fn on_listed_again(&mut self) {
        self.is_unlisted = false;
        self.on_new_lane();
    }

    /// Whether an absence is over, and its gap waits for [`on_caught_up`](Self::on_caught_up).
    pub(super) fn is_returning(&self) -> bool {
        !self.is_unlisted && matches!(self.absence, Absence::Returning { .. })
    }

    /// Records that the receiver has taken all that was sent to it before its absence.
    pub(super) fn on_caught_up(&mut self) {
        let Absence::Returning { has_hole } = self.absence else {
            return;
        };

        // A publisher that has come and gone meanwhile leaves no hole.
        if has_hole || self.has_had_event {
            self.report_absence();
        } else {
            self.absence = Absence::Unreported;
        }
    }

    fn report_absence(&mut self) {
        self.absence = Absence::Reported { at: Instant::now() };
        self.reported_absences += 1;
        self.is_gap_due = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A receiver that has had an event of each of two streams, and is back from an absence.
    fn returning() -> (Holes, [StreamHoles; 2]) {
        let mut holes = Holes::default();
        let mut streams: [StreamHoles; 2] = Default::default();
        for stream in &mut streams {
            holes.on_copy(stream, true);
        }
        holes.on_unlisted();
        holes.on_listed_again();
        (holes, streams)
    }

    #[test]
    fn the_gap_of_an_absence_waits_for_earlier_messages_but_not_for_a_copy_behind_a_hole() {
        let (mut holes, [mut first, mut second]) = returning();
        holes.on_hole(&mut first);
        holes.before_copy(&mut second);
        assert!(!holes.take_gap());

        holes.before_copy(&mut first);
        assert!(holes.take_gap());
        holes.on_hole(&mut second);
        holes.before_copy(&mut second);
        holes.on_caught_up();
        assert!(!holes.take_gap());
    }

    #[test]
    fn a_hole_behind_a_copy_that_followed_the_gap_is_another_gap() {
        let (mut holes, [mut stream, _]) = returning();
        holes.on_caught_up();
        assert!(holes.take_gap());

        holes.on_copy(&mut stream, true);
        holes.on_hole(&mut stream);
        assert!(holes.take_gap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_hole_that_shows_long_after_the_gap_is_another_gap() {
        let (mut holes, [mut stream, _]) = returning();
        holes.on_caught_up();
        assert!(holes.take_gap());

        tokio::time::advance(2 * RETURN_TIME).await;
        holes.on_hole(&mut stream);
        assert!(holes.take_gap());
    }
}
