//! How receivers close, and how they report that.

use super::{
    super::{Mutation, Rules, World},
    Key, Receiver, State,
};
use crate::{
    LaneId,
    wire::{Closed, Control, NackReason},
};

impl World {
    pub(in crate::lane::model) fn close(&mut self, r: usize) {
        self.faults.closes = self.faults.closes.saturating_sub(1);
        let receiver = &mut self.receivers[r];
        receiver.state = State::Draining;
        let keys: Vec<Key> = receiver.lanes.keys().copied().collect();
        for key in keys {
            self.say(r, key.0, &Control::Stop(LaneId(key.1)));
        }
    }

    pub(in crate::lane::model) fn hand_back(&mut self, r: usize) {
        self.faults.hand_backs -= 1;
        let receiver = &mut self.receivers[r];
        receiver.state = State::Closed;
        let returned = std::mem::take(&mut receiver.inbox);
        if receiver.is_worker {
            returned
                .iter()
                .for_each(|job| receiver.settle_job(job, Some(NackReason::Returned)));
            let keys: Vec<Key> = receiver.lanes.keys().copied().collect();
            keys.into_iter().for_each(|key| self.tell_credit(r, key));
        }
        let receiver = &mut self.receivers[r];
        let keys: Vec<Key> = receiver.lanes.keys().copied().collect();
        for key in keys {
            let abandoned = self.receivers[r].lanes[&key].abandoned;
            let closed = self.receivers[r].remove_lane(key);
            if !abandoned {
                self.say(r, key.0, &Control::Closed(closed));
            }
        }
    }

    pub(in crate::lane::model) fn sender_is_gone(&mut self, rules: &Rules, s: usize, r: usize) {
        let link = self.link(s, r);
        link.sender_known_gone = true;
        link.lose_frames();
        let receiver = &mut self.receivers[r];
        receiver.tombstones.retain(|key, _| key.0 != s);
        let keys: Vec<Key> = receiver.lanes.keys().copied().filter(|key| key.0 == s).collect();
        for key in keys {
            let receiver = &mut self.receivers[r];
            let lane = receiver.lanes.get_mut(&key).unwrap();
            lane.abandoned = true;
            lane.inbound.abandon();
            if let Some(account) = lane.account {
                receiver.window.detach(account);
                if rules.mutation == Mutation::OldInboxNotCounted {
                    receiver.window.remove(account);
                    lane.account = None;
                }
            }
            self.close_if_done(r, key);
        }
    }

    pub(in crate::lane::model) fn receiver_dies(&mut self, rules: &Rules, r: usize) {
        self.faults.receiver_deaths -= 1;
        self.receivers[r] = Receiver::new(rules, self.receivers[r].boot + 1);
        for s in 0..rules.senders {
            let link = self.link(s, r);
            link.lose_frames();
            link.newest = link.newest.next();
            link.receiver_connection = link.newest;
        }
    }
}

impl Receiver {
    /// Ends a lane, and remembers how it ended unless the sending process is gone.
    pub(super) fn remove_lane(&mut self, key: Key) -> Closed {
        let lane = self.lanes.remove(&key).unwrap();
        if let Some(account) = lane.account {
            self.window.remove(account);
        }
        let (settled, skipped) = (lane.inbound.settled(), lane.inbound.skipped());
        if !lane.abandoned {
            self.tombstones.insert(key, (settled, skipped.clone()));
        }
        Closed { lane: LaneId(key.1), settled, skipped }
    }
}
