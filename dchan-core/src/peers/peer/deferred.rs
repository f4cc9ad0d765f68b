//! The work for a peer that waits for the next heartbeat.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{
    inbox::Inbox,
    peers::{OutLane, current::CurrentConnection},
};

/// Three lists of work, each with its own lock. It touches only the inboxes and lanes in them, and does so after it has
/// released the list.
#[derive(Default)]
pub(super) struct DeferredWork {
    /// Inboxes whose pending acknowledgements are to be sent.
    inboxes_to_flush: Mutex<Vec<Weak<Inbox>>>,
    /// Lanes that were idle, and are to release their spare memory.
    idle_lanes: Mutex<Vec<Weak<OutLane>>>,
    /// Lanes that the peer did not know or has rejected, and that their routers may replace.
    lanes_to_replace: Mutex<Vec<Arc<OutLane>>>,
}

impl DeferredWork {
    /// Registers an inbox whose pending acknowledgements are sent at the next heartbeat, or when the connection ends.
    /// Returns false without a connection.
    pub(super) fn add_inbox(&self, inbox: &Weak<Inbox>, current: &CurrentConnection) -> bool {
        // The connection is checked under the lock of the list. If it ends after the check, the flush that follows its
        // end finds the inbox.
        let mut inboxes_to_flush = self.inboxes_to_flush.lock();
        let is_connected = current.outbox().is_some();
        if is_connected {
            inboxes_to_flush.push(inbox.clone());
        }
        is_connected
    }

    /// Makes the inboxes that were registered for the next heartbeat to this peer send their pending acknowledgements,
    /// to all sending nodes.
    pub(super) fn flush_inboxes(&self) {
        let inboxes_to_flush = std::mem::take(&mut *self.inboxes_to_flush.lock());
        for inbox in inboxes_to_flush.iter().filter_map(Weak::upgrade) {
            inbox.flush_acks();
        }
    }

    pub(super) fn add_idle_lane(&self, lane: &Arc<OutLane>) {
        self.idle_lanes.lock().push(Arc::downgrade(lane));
    }

    /// Releases memory of idle lanes. Called at each heartbeat and not as soon as a lane is idle: a fast lane would
    /// allocate and release memory all the time.
    pub(super) fn release_idle_lanes(&self) {
        let idle_lanes = std::mem::take(&mut *self.idle_lanes.lock());
        for lane in idle_lanes.iter().filter_map(Weak::upgrade) {
            let has_released = lane.try_release_memory();
            if !has_released {
                self.add_idle_lane(&lane);
            }
        }
    }

    pub(super) fn add_lane_to_replace(&self, lane: Arc<OutLane>) {
        self.lanes_to_replace.lock().push(lane);
    }

    /// Lets the routers replace the lanes that the peer did not know or has rejected, if the membership view still has
    /// the receivers. Called at each heartbeat and not at once, as the peer may still have too many lanes.
    pub(super) fn replace_lanes(&self) {
        let lanes = std::mem::take(&mut *self.lanes_to_replace.lock());
        for lane in lanes {
            lane.notify_lost();
        }
    }
}
