//! Tie-breaking between simultaneous connections of the same two processes.

use crate::NodeId;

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
        (self.attempt, std::cmp::Reverse(self.dialler))
            > (other.attempt, std::cmp::Reverse(other.dialler))
    }
}

/// The ranks of the connections to one peer. A dial that is still in progress refuses no connection: otherwise two
/// nodes that dial each other could refuse each other.
#[derive(Debug, Default)]
pub(crate) struct Ranks {
    highest: u64,
    established: Option<Rank>,
}

impl Ranks {
    /// Returns the number of the next attempt to connect.
    pub(crate) fn next_attempt(&mut self) -> u64 {
        self.highest += 1;
        self.highest
    }

    /// Records an attempt number that the peer has used, so that this node's [next one](Self::next_attempt) is higher.
    pub(crate) fn seen(&mut self, attempt: u64) {
        // Bounded, so that a peer cannot exhaust the numbers.
        self.highest = self.highest.max(attempt.min(u64::MAX / 2));
    }

    /// Records a new connection. Returns the rank of the present one as an error if that is at least as high.
    pub(crate) fn establish(&mut self, rank: Rank) -> Result<(), Rank> {
        self.seen(rank.attempt);
        match self.established {
            Some(standing) if !rank.beats(standing) => Err(standing),
            _ => {
                self.established = Some(rank);
                Ok(())
            }
        }
    }

    /// Records that there is no connection any more.
    pub(crate) fn fall(&mut self) {
        self.established = None;
    }
}
