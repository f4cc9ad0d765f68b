//! Faults that aim at the move of a local queue. A move takes only a moment, which faults at random times would miss. So
//! they come one at a time, each soon after the move can go on.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use super::Nemesis;
use crate::{history::Event, random::pick};

impl Nemesis {
    /// Returns when the local queue of the machine `mover` is gone, or the program's active time is over.
    pub(super) async fn disturb_move(self: &Arc<Self>, mover: usize) {
        let world = &self.world;
        while let Some(leader) = self.recovered_leader().await {
            self.wait(world.plan.up_to(world.plan.fault_gap)).await;
            if !world.machines[mover].has_local_queue() {
                return;
            }

            let kind = pick(&world.plan.faults);
            if world.has_moved_jobs.load(Relaxed) {
                let event = Event::Operated("disturbed the move", format!("{kind:?}"));
                world.history.record(None, event);
            }
            self.inject(kind, pick(&[mover, mover, leader])).await;
        }
    }
}
