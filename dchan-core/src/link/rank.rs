//! Tie-breaking between simultaneous connections of the same two processes (rule `link-duplicates`).
//!
//! Both nodes may dial at once, or one may dial while the other still holds a dead connection. Each dial therefore has
//! an *attempt* number above all that its node has seen, and both nodes keep the connection with the higher one.

use std::cmp::Reverse;

use crate::NodeId;

/// An attempt number from the peer counts as at most this, so that a peer cannot exhaust the numbers.
const MAX_PEER_ATTEMPT: u64 = u64::MAX / 2;

/// The rank of a connection. Of two connections between the same processes, the one with the higher rank is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rank {
    pub(crate) attempt: u64,
    pub(crate) dialler: NodeId,
}

impl Rank {
    /// Whether a connection with this rank replaces one with the other: its attempt has the higher number or, if they
    /// are equal, its dialler has the lower node id.
    fn beats(self, other: Self) -> bool {
        (self.attempt, Reverse(self.dialler)) > (other.attempt, Reverse(other.dialler))
    }
}

/// The ranks of the connections to one peer. A dial that is still in progress refuses no connection: otherwise two
/// nodes that dial each other could refuse each other.
#[derive(Debug, Default)]
pub(crate) struct Ranks {
    /// The highest attempt number that either node has used.
    highest: u64,
    /// The rank of the current connection, if there is one.
    established: Option<Rank>,
}

impl Ranks {
    /// Returns the number of the next attempt to connect.
    pub(crate) fn next_attempt(&mut self) -> u64 {
        self.highest += 1;
        self.highest
    }

    /// Records an attempt number that the peer has used, so that this node's [next one](Self::next_attempt) is higher.
    pub(crate) fn on_peer_attempt(&mut self, attempt: u64) {
        self.highest = self.highest.max(attempt.min(MAX_PEER_ATTEMPT));
    }

    /// Records a new connection. Fails with the rank of the current connection, unless the new rank is higher.
    pub(crate) fn establish(&mut self, rank: Rank) -> Result<(), Rank> {
        self.on_peer_attempt(rank.attempt);

        if let Some(current) = self.established
            && !rank.beats(current)
        {
            return Err(current);
        }

        self.established = Some(rank);
        Ok(())
    }

    /// Records that there is no connection any more.
    pub(crate) fn on_disconnected(&mut self) {
        self.established = None;
    }
}
