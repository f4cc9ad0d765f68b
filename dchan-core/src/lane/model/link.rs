//! The successive connections between a sending node and a receiving node in the model.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{Step, World};
use crate::{id::ConnectionNumber, wire::Control};

/// All past and present connections between a sending node and a receiving node.
#[derive(Clone, Debug, Hash)]
pub(super) struct Link {
    /// The connection that each side is in. A side that is behind has not noticed that its connection is broken.
    pub(super) sender_connection: ConnectionNumber,
    pub(super) receiver_connection: ConnectionNumber,
    pub(super) newest: ConnectionNumber,
    pub(super) sender_known_gone: bool,
    connections: BTreeMap<ConnectionNumber, Queues>,
}

/// The frames and control messages that are on their way in a connection.
#[derive(Clone, Debug, Default, Hash)]
struct Queues {
    lanes: BTreeMap<u64, VecDeque<Bytes>>,
    control: VecDeque<Bytes>,
}

impl Link {
    pub(super) fn new() -> Self {
        Self {
            sender_connection: ConnectionNumber(1),
            receiver_connection: ConnectionNumber(1),
            newest: ConnectionNumber(1),
            sender_known_gone: false,
            connections: BTreeMap::new(),
        }
    }

    pub(super) fn push_frame(&mut self, lane: u64, payload: Bytes) {
        let queues = self.connections.entry(self.sender_connection).or_default();
        queues.lanes.entry(lane).or_default().push_back(payload);
    }

    pub(super) fn push_control(&mut self, control: &Control) {
        let queues = self.connections.entry(self.receiver_connection).or_default();
        queues.control.push_back(control.encode(Vec::new()).into());
    }

    pub(super) fn pop_frame(&mut self, connection: ConnectionNumber, lane: u64) -> Option<Bytes> {
        let queues = self.connections.get_mut(&connection)?;
        let queue = queues.lanes.get_mut(&lane)?;
        let frame = queue.pop_front();
        if queue.is_empty() {
            queues.lanes.remove(&lane);
        }
        self.tidy();
        frame
    }

    pub(super) fn pop_control(&mut self, connection: ConnectionNumber) -> Option<Control> {
        let mut payload = self.connections.get_mut(&connection)?.control.pop_front()?;
        self.tidy();
        Control::decode_next(&mut payload).unwrap()
    }

    /// Removes empty queues, so that equal states have equal hashes.
    fn tidy(&mut self) {
        self.connections
            .retain(|_, queues| !queues.lanes.is_empty() || !queues.control.is_empty());
    }

    /// Drops what is left in connections that neither side is in any more.
    pub(super) fn lose_stale(&mut self) {
        let (sender, receiver) = (self.sender_connection, self.receiver_connection);
        for (&connection, queues) in &mut self.connections {
            if connection < receiver {
                queues.lanes.clear();
            }
            if connection < sender {
                queues.control.clear();
            }
        }
        self.tidy();
    }

    /// Drops all frames on their way, as a process at one end is gone.
    pub(super) fn lose_frames(&mut self) {
        self.connections.values_mut().for_each(|queues| queues.lanes.clear());
        self.tidy();
    }

    pub(super) fn lose_control(&mut self) {
        self.connections.values_mut().for_each(|queues| queues.control.clear());
        self.tidy();
    }

    pub(super) fn deliveries(&self, s: usize, r: usize, sender: bool, steps: &mut Vec<Step>) {
        for (&connection, queues) in &self.connections {
            if connection <= self.receiver_connection {
                let lanes = queues.lanes.keys();
                steps.extend(lanes.map(|&lane| Step::Frame { s, r, connection, lane }));
            }
            if sender && connection <= self.sender_connection && !queues.control.is_empty() {
                steps.push(Step::Control { s, r, connection });
            }
        }
    }
}

impl World {
    pub(super) fn link(&mut self, s: usize, r: usize) -> &mut Link {
        self.links.get_mut(&(s, r)).unwrap()
    }

    pub(super) fn cut(&mut self, s: usize, r: usize) {
        self.faults.cuts = self.faults.cuts.saturating_sub(1);
        let link = self.link(s, r);
        link.newest = link.newest.next();
    }

    pub(super) fn receiver_moves(&mut self, s: usize, r: usize) {
        let link = self.link(s, r);
        link.receiver_connection = link.newest;
        let receiver = &mut self.receivers[r];
        for lane in receiver.lanes.iter_mut().filter(|(key, _)| key.0 == s).map(|(_, lane)| lane) {
            lane.inbound.detach();
            if let Some(account) = lane.account {
                receiver.window.detach(account);
            }
        }
    }

    pub(super) fn sender_dies(&mut self, s: usize) {
        self.faults.sender_deaths -= 1;
        self.senders[s].alive = false;
        self.senders[s].lanes.clear();
        self.senders[s].requeued.clear();
        for r in 0..self.receivers.len() {
            self.link(s, r).lose_control();
        }
    }
}
