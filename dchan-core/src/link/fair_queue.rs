//! Fair queuing of the lanes that share a connection: round robin, with priority for newly active lanes.
//!
//! As in FQ-CoDel (RFC 8290, section 4.2), a lane is *new* if it has just become ready, and *old* if it has had a turn
//! and has more to send. A new lane goes first, and does not need window space for a whole frame. A single message
//! therefore overtakes bulk data. For each turn of an old lane, new lanes may send [`PRIORITY_BYTES`] bytes first;
//! beyond that they queue behind the old lanes.

use std::collections::VecDeque;

use super::flow::FRAME;

/// How many bytes a lane may send in one turn.
const QUANTUM: u64 = 64 * 1024;
/// How many bytes new lanes may send first, for each turn of an old lane.
const PRIORITY_BYTES: i64 = 16 * 1024;

/// The round-robin queue of the lanes that have frames to send.
#[derive(Debug)]
pub(super) struct FairQueue<L> {
    new_lanes: VecDeque<L>,
    old_lanes: VecDeque<L>,
    /// How many bytes new lanes may still send first. Negative if a frame was larger than what was left.
    priority_left: i64,
}

/// The turn of a lane: it may send frames until it has sent `budget` bytes. The last frame may exceed that.
#[derive(Debug)]
pub(super) struct SendTurn<L> {
    pub(super) lane: L,
    pub(super) budget: usize,
    is_new: bool,
}

impl<L> FairQueue<L> {
    pub(super) fn new() -> Self {
        Self {
            new_lanes: VecDeque::new(),
            old_lanes: VecDeque::new(),
            priority_left: PRIORITY_BYTES,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.new_lanes.len() + self.old_lanes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a lane that has something to send.
    pub(super) fn push(&mut self, lane: L) {
        if self.priority_left > 0 {
            self.new_lanes.push_back(lane);
        } else {
            self.old_lanes.push_back(lane);
        }
    }

    /// Whether a lane may send now, if flow control allows `available` bytes. A new lane needs only one byte, and an
    /// old lane needs a full frame.
    pub(super) fn has_next(&self, available: u64) -> bool {
        let needed = if self.new_lanes.is_empty() { FRAME } else { 1 };
        !self.is_empty() && available >= needed
    }

    /// Removes the lane that may send next, if `available` bytes are enough for it. The caller must end its turn with
    /// [`done`](Self::done).
    pub(super) fn next(&mut self, available: u64) -> Option<SendTurn<L>> {
        if !self.has_next(available) {
            return None;
        }

        let budget = available.min(QUANTUM) as usize;
        if let Some(lane) = self.new_lanes.pop_front() {
            return Some(SendTurn { lane, budget, is_new: true });
        }
        let lane = self.old_lanes.pop_front()?;
        Some(SendTurn { lane, budget, is_new: false })
    }

    /// Ends a turn in which the lane sent `sent` bytes. A lane that `has_more` to send is queued again, as an old lane.
    pub(super) fn done(&mut self, turn: SendTurn<L>, sent: usize, has_more: bool) {
        if turn.is_new {
            self.priority_left -= sent as i64;
        } else {
            self.priority_left = (self.priority_left + PRIORITY_BYTES).min(PRIORITY_BYTES);
        }

        // Without this, lanes that become ready again and again would starve the old lanes.
        if self.priority_left <= 0 {
            self.old_lanes.append(&mut self.new_lanes);
        }
        if has_more {
            self.old_lanes.push_back(turn.lane);
        }

        // Without old lanes, the new lanes have held nobody up.
        if self.old_lanes.is_empty() {
            self.priority_left = PRIORITY_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 10 * FRAME;

    /// A queue of lanes that have had a turn and have more to send.
    fn busy(lanes: &[char]) -> FairQueue<char> {
        FairQueue { old_lanes: lanes.iter().copied().collect(), ..FairQueue::new() }
    }

    fn next(turns: &mut FairQueue<char>, sent: usize, more: bool) -> char {
        let turn = turns.next(ROOM).unwrap();
        let lane = turn.lane;
        turns.done(turn, sent, more);
        lane
    }

    #[test]
    fn who_has_more_waits_for_the_others() {
        let mut turns = busy(&['a', 'b', 'c']);
        let sent = QUANTUM as usize;
        let order: String = (0..6).map(|_| next(&mut turns, sent, true)).collect();
        assert_eq!(order, "abcabc");
        assert_eq!(next(&mut turns, sent, false), 'a');
        let order: String = (0..4).map(|_| next(&mut turns, sent, true)).collect();
        assert_eq!(order, "bcbc");
    }

    #[test]
    fn a_lone_message_overtakes_bulk_and_needs_no_room_for_a_frame() {
        let mut turns = busy(&['a', 'b']);
        assert!(!turns.has_next(FRAME - 1) && turns.next(FRAME - 1).is_none());
        turns.push('x');
        assert!(turns.has_next(1) && !turns.has_next(0) && turns.next(0).is_none());
        let turn = turns.next(1).unwrap();
        assert_eq!((turn.lane, turn.budget), ('x', 1));
        turns.done(turn, 100, false);
        assert!(!turns.has_next(FRAME - 1));
        assert_eq!(next(&mut turns, 100, true), 'a');
    }

    #[test]
    fn those_who_always_come_first_hold_nobody_up() {
        let mut turns = busy(&['a']);
        let (mut first, mut others) = (0, 0);
        turns.push('x');
        for _ in 0..10_000 {
            match next(&mut turns, 1_000, true) {
                'a' => others += 1,
                // The lane has sent everything and becomes ready again at once.
                x => {
                    turns.old_lanes.retain(|lane| *lane != x);
                    turns.push(x);
                    first += 1;
                }
            }
        }
        // What new lanes may send first, one message beyond that, and one regular turn.
        let most = PRIORITY_BYTES / 1_000 + 2;
        assert!(first <= (others + 1) * most, "{first} turns for {others} of the others");
    }

    #[test]
    fn newcomers_with_much_to_send_have_their_turn_like_everybody() {
        let mut turns = busy(&['a']);
        ['x', 'y', 'z'].into_iter().for_each(|lane| turns.push(lane));
        let sent = QUANTUM as usize;
        let order: String = (0..8).map(|_| next(&mut turns, sent, true)).collect();
        assert_eq!(order, "xayzxayz", "the first overtakes, and nobody else");
        assert_eq!(turns.len(), 4);
    }
}
