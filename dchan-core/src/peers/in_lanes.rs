//! The table of a peer's incoming lanes.
//!
//! A *tombstone* is what remains of a closed lane: the `Closed` message, which is sent again in each connection until
//! the peer confirms it (rule `lane-confirm-end`).
//!
//! An *account* is the key under which an inbox keeps a lane. *Skipped* messages are those that the receiver could not
//! decode, which `Closed` lists. A *request* asks the sending node to return credit or to close the lane.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    Breach, LaneId, ReceiverId,
    id::ConnectionNumber,
    inbox::Inbox,
    lane::AccountId,
    link::ProtocolError,
    wire::{Closed, LaneFrame},
};

/// The maximum number of lanes from one peer to one receiver. A correct peer has one, or up to 16 for answers, plus a
/// few that are closing.
const MAX_LANES_PER_RECEIVER: usize = 256;
/// The maximum size, in bytes, of the skipped-message lists kept for the closed lanes of one peer. The lists are short
/// and are acknowledged quickly, unless the peer misbehaves.
const MAX_SKIPPED_LIST_BYTES: usize = 64 << 20;

/// The maximum number of removed lanes that are remembered.
const MAX_REMOVED_LANES: usize = 256;

/// The lanes on which a peer sends to this node, and tombstones of closed lanes until the peer acknowledges them.
///
/// Every process numbers its lanes from the same start. A late frame or control message from an earlier process must
/// not affect the current process's lane with the same number, so each one is fenced by the number of its connection.
#[derive(Default)]
pub(super) struct InLanes {
    /// The last connection to an earlier process of the peer. What belongs to it or to older ones is ignored.
    last_retired: ConnectionNumber,
    entries: BTreeMap<LaneId, InEntry>,
    /// The number of open lanes to each receiver.
    open_by_receiver: HashMap<ReceiverId, usize>,
    /// The number of all open lanes, which each heartbeat needs.
    open_count: usize,
    /// The size of the lists of skipped messages in all tombstones.
    skipped_bytes: usize,
    /// Lanes whose sending node has not answered a request.
    asked: BTreeMap<LaneId, Asked>,
    /// When this node last sent a heartbeat to the peer.
    last_heartbeat: Option<Instant>,
    /// Lanes that this node removed on its own during this connection, newest first. Their frames may still be in
    /// flight.
    removed: VecDeque<LaneId>,
}

/// A request that the sending node of a lane has not answered.
#[derive(Clone, Copy, Debug)]
struct Asked {
    connection: ConnectionNumber,
    /// When it was sent, or when the last part of a large message arrived that the sending node may still complete.
    since: Instant,
    request: PendingRequest,
}

/// What the sending node of a lane was asked to do. The order matters: a later variant supersedes an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingRequest {
    /// To return credit that it does not need.
    Credit,
    /// To close the lane, as the receiver takes no new messages.
    End,
    /// The sending node has closed the lane, and owes nothing. This is recorded so that a request which crosses the
    /// `Fin` does not count as unanswered.
    Nothing,
}

/// The state of one incoming lane.
#[derive(Clone)]
pub(super) enum InEntry {
    /// The lane delivers to this inbox, in which it has this account.
    Open(Arc<Inbox>, AccountId),
    /// The lane is closed. Kept until the sending node confirms it, its process is gone, or that node is not in the
    /// membership view and was unreachable for `times.lane`.
    Tombstone(Closed),
}

impl InLanes {
    /// Whether there are neither open lanes nor tombstones.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of open lanes.
    pub(super) fn open_count(&self) -> usize {
        self.open_count
    }

    /// The receivers that have open lanes.
    pub(super) fn receivers(&self) -> impl Iterator<Item = ReceiverId> {
        self.open_by_receiver.keys().copied()
    }

    /// The number of closed lanes whose end the peer has not confirmed.
    pub(super) fn tombstone_count(&self) -> usize {
        self.entries.len() - self.open_count
    }

    /// The entry of a lane that the peer names in `connection`. `None` if the lane was never opened, or was removed,
    /// for example as its end was confirmed, or if the process that opened it is gone: the next one may use the same
    /// number.
    pub(super) fn get(&self, connection: ConnectionNumber, id: LaneId) -> Option<&InEntry> {
        self.entries.get(&id).filter(|_| self.is_current(connection))
    }

    /// The inbox and the account of a lane that the peer names in `connection`, if that lane is open.
    pub(super) fn open_lane(
        &self,
        connection: ConnectionNumber,
        id: LaneId,
    ) -> Option<(Arc<Inbox>, AccountId)> {
        match self.get(connection, id)? {
            InEntry::Open(inbox, account) => Some((inbox.clone(), *account)),
            InEntry::Tombstone(_) => None,
        }
    }

    /// Checks that the peer may open another lane to this receiver. `limit` applies to the peer's lanes to all
    /// receivers, including tombstones.
    pub(super) fn check_limits(&self, to: ReceiverId, limit: usize) -> Result<(), ProtocolError> {
        let all = self.entries.len();
        let to_receiver = self.open_by_receiver.get(&to).copied().unwrap_or(0);
        if all < limit && to_receiver < MAX_LANES_PER_RECEIVER {
            return Ok(());
        }

        let what = format!(
            "a lane more than {all}, {to_receiver} of them to one receiver: expected at most {limit}, and \
             {MAX_LANES_PER_RECEIVER} to one receiver"
        );
        Err(ProtocolError::new(Breach::TooManyLanes, what))
    }

    /// Whether `connection` belongs to the current process of the peer.
    pub(super) fn is_current(&self, connection: ConnectionNumber) -> bool {
        connection > self.last_retired
    }

    /// Adds an open lane. If the process that opened it is gone, adds nothing and returns false: the caller must end
    /// the lane.
    #[must_use]
    pub(super) fn begin(
        &mut self,
        connection: ConnectionNumber,
        id: LaneId,
        inbox: Arc<Inbox>,
        account: AccountId,
    ) -> bool {
        if !self.is_current(connection) {
            return false;
        }

        *self.open_by_receiver.entry(inbox.id).or_default() += 1;
        self.open_count += 1;
        self.put(id, Some(InEntry::Open(inbox, account)));
        true
    }

    /// Marks a lane as closed. Returns `false` if the process that opened it is gone and need not be notified. If the
    /// list of skipped messages would exceed the memory limit, the lane is removed instead; if the `Closed` message is
    /// then lost, the peer finds the lane unknown.
    #[must_use]
    pub(super) fn end(&mut self, connection: ConnectionNumber, closed: Closed) -> bool {
        if !self.is_current(connection) {
            return false;
        }

        let id = closed.lane;
        if self.skipped_bytes + closed.skipped.held() <= MAX_SKIPPED_LIST_BYTES {
            self.put(id, Some(InEntry::Tombstone(closed)));
        } else {
            self.put(id, None);
        }
        true
    }

    /// Removes a lane without keeping how it ended. Does nothing if the process that opened it is gone.
    pub(super) fn forget(&mut self, connection: ConnectionNumber, id: LaneId) {
        if self.is_current(connection) {
            self.put(id, None);
        }
    }

    /// Whether the lane was removed in this connection. Only the last [`MAX_REMOVED_LANES`] are known.
    pub(super) fn was_removed(&self, id: LaneId) -> bool {
        self.removed.contains(&id)
    }

    /// Removes a closed lane whose end the sending node has confirmed.
    pub(super) fn confirm(&mut self, connection: ConnectionNumber, id: LaneId) {
        if self.is_current(connection)
            && matches!(self.entries.get(&id), Some(InEntry::Tombstone(_)))
        {
            self.put(id, None);
        }
    }

    /// Records a request to the sending node of a lane, which has a limited time to answer it. Does nothing if the lane
    /// is unknown. An unanswered request is replaced only by a later kind of [`PendingRequest`], or in a newer
    /// connection.
    pub(super) fn add_request(
        &mut self,
        connection: ConnectionNumber,
        id: LaneId,
        request: PendingRequest,
    ) {
        if !self.entries.contains_key(&id) {
            return;
        }

        let new = Asked { connection, since: Instant::now(), request };
        let asked = self.asked.entry(id).or_insert(new);
        if (asked.connection, asked.request) < (connection, request) {
            *asked = new;
        }
    }

    /// Marks this node's request to return credit or to close the lane as answered, if `frame` answers it. A part of a
    /// large message gives the sending node more time to close the lane.
    pub(super) fn on_sender_frame(
        &mut self,
        connection: ConnectionNumber,
        id: LaneId,
        frame: &LaneFrame,
    ) {
        if let LaneFrame::Fin = frame {
            return self.add_request(connection, id, PendingRequest::Nothing);
        }

        let Some(asked) = self.asked.get_mut(&id).filter(|asked| asked.connection == connection)
        else {
            return;
        };
        match (frame, asked.request) {
            // `Want` is the frame that both requests and returns credit.
            (LaneFrame::Want(_), PendingRequest::Credit) => {
                self.asked.remove(&id);
            }
            (LaneFrame::Chunk(..), PendingRequest::End) => asked.since = Instant::now(),
            _ => {}
        }
    }

    /// Forgets the unanswered requests of this node to return credit or to close a lane, and which lanes were
    /// removed, as their connection is gone.
    pub(super) fn detach(&mut self) {
        self.asked.clear();
        self.removed.clear();
    }

    /// Gives all requests their full time again if the previous heartbeat was more than `pause` ago. This process was
    /// frozen then, and may not have read the answers yet.
    pub(super) fn on_heartbeat(&mut self, pause: Duration) {
        let now = Instant::now();
        let was_frozen = self.last_heartbeat.is_some_and(|last| now - last > pause);
        self.last_heartbeat = Some(now);

        if was_frozen {
            for asked in self.asked.values_mut() {
                asked.since = now;
            }
        }
    }

    /// Checks that each request in `connection` was answered within `limit`.
    pub(super) fn check_answers(
        &self,
        connection: ConnectionNumber,
        limit: Duration,
    ) -> Result<(), ProtocolError> {
        for (id, asked) in &self.asked {
            if asked.connection != connection || asked.since.elapsed() <= limit {
                continue;
            }

            let what = match asked.request {
                PendingRequest::Credit => "credit that was asked back did not come",
                PendingRequest::End => "it was told to end, and did not",
                PendingRequest::Nothing => continue,
            };
            let what = format!("lane {id}: {what} in {limit:?}");
            return Err(ProtocolError::new(Breach::Unanswered, what));
        }
        Ok(())
    }

    /// Removes all lanes of a process that is gone, and returns the open ones, which the caller must end. No lane can
    /// be added from now on in that process's last connection, `last`, or in older ones.
    pub(super) fn retire_up_to(&mut self, last: ConnectionNumber) -> Vec<(Arc<Inbox>, AccountId)> {
        let open = self.open_lanes();

        // The lanes count as removed, because their frames may still arrive: `Bye` can overtake the frames of any lane,
        // and open lanes have frames in flight if the peer's shutdown ran out of time.
        let newest_first = self.entries.keys().rev().chain(&self.removed);
        let removed = newest_first.copied().take(MAX_REMOVED_LANES).collect();

        *self = Self { last_retired: last, removed, ..Self::default() };
        open
    }

    /// The inbox and the account of each open lane.
    pub(super) fn open_lanes(&self) -> Vec<(Arc<Inbox>, AccountId)> {
        let mut lanes = Vec::new();
        for entry in self.entries.values() {
            if let InEntry::Open(inbox, account) = entry {
                lanes.push((inbox.clone(), *account));
            }
        }
        lanes
    }

    /// The ends of lanes that the sending node has not confirmed.
    pub(super) fn tombstones(&self) -> Vec<Closed> {
        let mut tombstones = Vec::new();
        for entry in self.entries.values() {
            if let InEntry::Tombstone(closed) = entry {
                tombstones.push(closed.clone());
            }
        }
        tombstones
    }

    /// Replaces or removes the entry of a lane, and takes the previous entry out of the counts. A new open lane must
    /// have been counted before, by [`begin`](Self::begin).
    fn put(&mut self, id: LaneId, entry: Option<InEntry>) {
        self.asked.remove(&id);
        if let Some(InEntry::Tombstone(closed)) = &entry {
            self.skipped_bytes += closed.skipped.held();
        }

        let previous = match entry {
            Some(entry) => self.entries.insert(id, entry),
            None => self.entries.remove(&id),
        };

        match previous {
            Some(InEntry::Open(inbox, _)) => {
                if let Some(open) = self.open_by_receiver.get_mut(&inbox.id) {
                    *open -= 1;
                    self.open_count -= 1;
                    if *open == 0 {
                        self.open_by_receiver.remove(&inbox.id);
                    }
                }
            }
            Some(InEntry::Tombstone(closed)) => self.skipped_bytes -= closed.skipped.held(),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Skipped, Want};

    const FIRST: ConnectionNumber = ConnectionNumber(1);
    const SECOND: ConnectionNumber = ConnectionNumber(2);

    #[test]
    fn lists_of_lanes_that_nobody_confirms_have_a_bound() {
        let skipped: Skipped = (0..1 << 16).map(|n| 2 * n).collect();
        assert_eq!(skipped.held(), 1 << 20);
        let (mut lanes, settled) = (InLanes::default(), 1 << 17);
        let end = |lanes: &mut InLanes, id| {
            let closed = Closed { lane: LaneId(id), settled, skipped: skipped.clone() };
            assert!(lanes.end(FIRST, closed), "its sender hears of it in any case");
            lanes.tombstone_count()
        };
        for id in 0..70 {
            assert_eq!(end(&mut lanes, id), 64.min(id as usize + 1));
        }
        lanes.confirm(FIRST, LaneId(3));
        lanes.confirm(FIRST, LaneId(69));
        assert_eq!(end(&mut lanes, 70), 64);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_frozen_does_not_blame_its_peer() {
        let (mut lanes, id, limit) = (InLanes::default(), LaneId(17), Duration::from_secs(4));
        assert!(lanes.end(FIRST, Closed { lane: id, settled: 0, skipped: Skipped::default() }));
        lanes.on_heartbeat(limit / 2);
        lanes.add_request(FIRST, id, PendingRequest::Credit);
        let mut is_in_time_after = async |time| {
            tokio::time::advance(time).await;
            lanes.on_heartbeat(limit / 2);
            lanes.check_answers(FIRST, limit).is_ok()
        };
        assert!(is_in_time_after(2 * limit).await, "after a freeze");
        for is_expected in [true, true, false] {
            assert_eq!(is_in_time_after(limit / 2).await, is_expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_asked_answers_in_that_connection_or_not_at_all() {
        let (mut lanes, id, limit) = (InLanes::default(), LaneId(17), Duration::from_secs(1));
        let closed = Closed { lane: id, settled: 0, skipped: Skipped::default() };
        assert!(lanes.end(FIRST, closed));
        lanes.add_request(FIRST, id, PendingRequest::Credit);
        tokio::time::advance(2 * limit).await;
        lanes.check_answers(FIRST, limit).unwrap_err();
        lanes.check_answers(SECOND, limit).unwrap();
        // The request in the second connection has its own time.
        lanes.add_request(SECOND, id, PendingRequest::Credit);
        lanes.check_answers(SECOND, limit).unwrap();
        tokio::time::advance(2 * limit).await;
        lanes.add_request(SECOND, id, PendingRequest::Credit);
        lanes.check_answers(SECOND, limit).unwrap_err();
        let want = LaneFrame::Want(Want {
            returned_messages: 0,
            returned_bytes: 0,
            wanting: false,
            need_bytes: 0,
            flush_below: 0,
        });
        lanes.on_sender_frame(SECOND, id, &want);
        lanes.check_answers(SECOND, limit).unwrap();
        // A lane that must close may still request credit.
        lanes.add_request(SECOND, id, PendingRequest::Credit);
        lanes.add_request(SECOND, id, PendingRequest::End);
        lanes.on_sender_frame(SECOND, id, &want);
        tokio::time::advance(2 * limit).await;
        lanes.check_answers(SECOND, limit).unwrap_err();
        lanes.on_sender_frame(SECOND, id, &LaneFrame::Fin);
        lanes.check_answers(SECOND, limit).unwrap();
        // A request that crossed the end of the lane.
        lanes.add_request(SECOND, id, PendingRequest::End);
        tokio::time::advance(2 * limit).await;
        lanes.check_answers(SECOND, limit).unwrap();
    }
}
