//! Fair queuing of the lanes that share a connection: round robin, with priority for newly active lanes.
//!
//! A lane that has just become ready goes before lanes that have had a turn and have more to send, like a new flow in
//! FQ-CoDel (RFC 8290, section 4.2). It also does not need window space for a whole frame. A single message therefore
//! overtakes bulk data. For each turn of the other lanes, new lanes may send [`PRIORITY_BYTES`] bytes first; beyond
//! that they queue behind the others.

use std::collections::VecDeque;

use super::flow::FRAME;

/// How many bytes a lane may send in one turn.
const QUANTUM: u64 = 64 * 1024;
/// How many bytes new lanes may send first, for each turn of the other lanes.
const PRIORITY_BYTES: i64 = 16 * 1024;

/// The round-robin queue of the lanes that have frames to send.
#[derive(Debug)]
pub(super) struct FairQueue<L> {
    fresh: VecDeque<L>,
    others: VecDeque<L>,
    /// How many bytes new lanes may still send first. Negative if a frame was larger than what was left.
    ahead: i64,
}

/// The turn of a lane: it may send frames until it has sent `budget` bytes. The last frame may exceed that.
#[derive(Debug)]
pub(super) struct SendTurn<L> {
    pub(super) lane: L,
    pub(super) budget: usize,
    first: bool,
}

impl<L> FairQueue<L> {
    pub(super) fn new() -> Self {
        Self { fresh: VecDeque::new(), others: VecDeque::new(), ahead: PRIORITY_BYTES }
    }

    pub(super) fn len(&self) -> usize {
        self.fresh.len() + self.others.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a lane that has something to send.
    pub(super) fn push(&mut self, lane: L) {
        let queue = if self.ahead > 0 {
            &mut self.fresh
        } else {
            &mut self.others
        };
        queue.push_back(lane);
    }

    /// Whether a lane may send now. `room` is the number of bytes that flow control allows. A new lane needs only one
    /// byte, and the others need a full frame.
    pub(super) fn has_next(&self, room: u64) -> bool {
        let needed = if self.fresh.is_empty() { FRAME } else { 1 };
        !self.is_empty() && room >= needed
    }

    /// Removes the lane that may send next, if `room` bytes are enough for it. The caller must end its turn with
    /// [`done`](Self::done).
    pub(super) fn next(&mut self, room: u64) -> Option<SendTurn<L>> {
        if !self.has_next(room) {
            return None;
        }
        let budget = room.min(QUANTUM) as usize;
        let fresh = self.fresh.pop_front().map(|lane| SendTurn { lane, budget, first: true });
        fresh.or_else(|| Some(SendTurn { lane: self.others.pop_front()?, budget, first: false }))
    }

    /// Ends a turn in which the lane sent `sent` bytes. `more`: the lane has more to send and is queued again.
    pub(super) fn done(&mut self, turn: SendTurn<L>, sent: usize, more: bool) {
        let gone = if turn.first { -(sent as i64) } else { PRIORITY_BYTES };
        self.ahead = (self.ahead + gone).min(PRIORITY_BYTES);
        if self.ahead <= 0 {
            self.others.append(&mut self.fresh);
        }
        if more {
            self.others.push_back(turn.lane);
        }
        if self.others.is_empty() {
            self.ahead = PRIORITY_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 10 * FRAME;

    /// A queue of lanes that have had a turn and have more to send.
    fn busy(lanes: &[char]) -> FairQueue<char> {
        FairQueue { others: lanes.iter().copied().collect(), ..FairQueue::new() }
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
                    turns.others.retain(|lane| *lane != x);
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
