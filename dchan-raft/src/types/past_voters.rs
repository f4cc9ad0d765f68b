//! The record of the addresses that have had a vote in a cluster.

use dchan_core::Addr;
use serde::{Deserialize, Serialize};

use super::InitialCluster;

/// How many addresses the record keeps.
const MAX_ADDRS: usize = 256;

/// The addresses that have had a vote in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PastVoters {
    /// The addresses, with the most recent voters last. A node can miss a voter that came and went while it was down.
    Known(Vec<Addr>),
    /// The cluster was founded by release 0.3 or earlier, or was recovered.
    Unrecorded,
}

impl PastVoters {
    /// The record of a new cluster.
    pub(crate) fn first(initial: &InitialCluster) -> Self {
        Self::Known(initial.founders.keys().cloned().collect())
    }

    /// Adds the current voters. Beyond the limit, it forgets the addresses that have been without a vote for longest.
    pub(crate) fn extend(&mut self, voters: Vec<Addr>) {
        let Self::Known(past) = self else {
            return;
        };

        // The record changes only for a new voter. All current voters then move to its end, and are forgotten last.
        let was_recorded = voters.iter().all(|voter| past.contains(voter));
        if !was_recorded {
            past.retain(|addr| !voters.contains(addr));
            past.extend(voters);
        }

        let excess = past.len().saturating_sub(MAX_ADDRS);
        past.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_record_keeps_a_founder_that_has_always_voted() {
        let addr = |port: u16| format!("a:{port}").parse::<Addr>().unwrap();
        let mut past = PastVoters::Known(Vec::new());
        for port in 2..=300 {
            past.extend(vec![addr(1), addr(port)]);
        }
        let kept = (46..300).chain([1, 300]).map(addr).collect();
        assert_eq!(past, PastVoters::Known(kept));
    }
}
