//! Counts the answers of a server that wait for room in the lanes to their callers (rule `call-waiting-answers`).
//!
//! Such an answer holds no slot, so the slots do not bound its memory. Instead, a caller is *held back* while too many
//! answers wait: its lane gets no further slots. The requests that it has slots for already are still answered.

use std::collections::BTreeMap;

use super::InboxJobId;
use crate::lane::{AccountId, Volume};

/// A caller is held back once this many of its answers wait.
const MAX_FOR_ONE: Volume = Volume { messages: 1024, bytes: 8 << 20 };
/// Once this many answers wait in total, each caller is held back for which any waits.
const MAX_FOR_ALL: Volume = Volume { messages: 16 * 1024, bytes: 64 << 20 };

/// The waiting answers of one server. A caller is known by the lane of its requests.
#[derive(Default)]
pub(super) struct WaitingAnswers {
    callers: BTreeMap<AccountId, Caller>,
    total: Volume,
}

/// The waiting answers of one caller. There is at least one.
#[derive(Default)]
struct Caller {
    /// The size of each answer, by the number of its request in the lane.
    sizes: BTreeMap<u64, u64>,
    total: Volume,
}

impl WaitingAnswers {
    /// Returns how many answers wait.
    pub(super) fn count(&self) -> u64 {
        self.total.messages
    }

    /// Adds the answer to a request. Returns the lanes for which [`holds_back`](Self::holds_back) may have changed.
    pub(super) fn add(&mut self, request: InboxJobId, bytes: u64) -> Vec<AccountId> {
        let had_room = self.has_room();
        let answer = Volume::new(1, bytes);

        let caller = self.callers.entry(request.account).or_default();
        caller.sizes.insert(request.number, bytes);
        caller.total += answer;
        self.total += answer;

        self.affected_lanes(request.account, had_room)
    }

    /// Removes the answer to a request, and returns the same as [`add`](Self::add). `None` if it does not wait.
    pub(super) fn remove(&mut self, request: InboxJobId) -> Option<Vec<AccountId>> {
        let had_room = self.has_room();
        let caller = self.callers.get_mut(&request.account)?;
        let answer = Volume::new(1, caller.sizes.remove(&request.number)?);

        caller.total = caller.total.saturating_sub(answer);
        if caller.sizes.is_empty() {
            self.callers.remove(&request.account);
        }
        self.total = self.total.saturating_sub(answer);

        Some(self.affected_lanes(request.account, had_room))
    }

    /// Whether a lane must get no further slots.
    pub(super) fn holds_back(&self, lane: AccountId) -> bool {
        let Some(caller) = self.callers.get(&lane) else {
            return false;
        };
        !self.has_room() || !caller.total.is_within(MAX_FOR_ONE)
    }

    fn has_room(&self) -> bool {
        self.total.is_within(MAX_FOR_ALL)
    }

    /// Returns the lane that has `changed`, and all others too if that has crossed the bound for all.
    fn affected_lanes(&self, changed: AccountId, had_room: bool) -> Vec<AccountId> {
        let mut lanes = vec![changed];
        if self.has_room() != had_room {
            lanes.extend(self.callers.keys().filter(|lane| **lane != changed));
        }
        lanes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_bound_for_all_only_callers_with_waiting_answers_are_held_back() {
        let mut answers = WaitingAnswers::default();
        let request = |account| InboxJobId { account, number: 0 };
        for lane in 0..15 {
            assert_eq!(answers.add(request(lane), 4 << 20), [lane]);
            assert!(!answers.holds_back(lane));
        }

        assert_eq!(answers.add(request(15), 4 << 20).len(), 16);
        assert!((0..16).all(|lane| answers.holds_back(lane)));
        assert!(!answers.holds_back(16));

        assert_eq!(answers.remove(request(3)).unwrap().len(), 16);
        assert!((0..16).all(|lane| !answers.holds_back(lane)));
        assert_eq!(answers.remove(request(3)), None);
    }
}
