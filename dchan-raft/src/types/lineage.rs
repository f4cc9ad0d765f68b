//! Tells logs apart that have the same terms and indexes, but other contents (rule `raft-lineage`).
//!
//! Raft assumes that a term has one leader. Founders that are started from older files elect the same terms again, so
//! equal ids then prove nothing. One leader writes all entries of a term, which is why the checksums of its first
//! entries identify all of them. These checksums, for each recent term, are the *lineage* of a log. A lineage is small
//! enough to keep long after the entries are purged.
//!
//! A log id is an index and a `leader_id`, which is only the term here.

use std::io;

use openraft::LogIdOptionExt;
use serde::{Deserialize, Serialize};

use super::{LogId, encode};

/// The number of entries at the beginning of each term that have a checksum. The first one is blank, and changes of the
/// voters may follow. Any other entry has a time in microseconds or a random number, which no other leader repeats.
const SAMPLED_ENTRIES: usize = 8;

/// The number of terms that are remembered. They take at most 28 KiB.
const MAX_TERMS: usize = 512;

/// How the last terms of a log have begun, and where it ends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// Oldest first, and without a gap up to the last entry. Nothing is known of earlier terms.
    terms: Vec<Beginning>,
    last: Option<LogId>,
}

/// The first entries of one term.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Beginning {
    first: LogId,
    /// The checksums of the entries from `first` on.
    checksums: Vec<u32>,
}

/// What a member tells another one of its log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogSummary {
    pub(crate) lineage: Lineage,
    /// The last entry that the member knows as committed.
    pub(crate) committed: Option<LogId>,
    /// The term of the member's vote.
    pub(crate) term: u64,
}

/// What a log of the membership has led to. It tells logs apart whose lineages have been purged with their entries.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ViewChecksum {
    pub(crate) applied: Option<LogId>,
    /// The checksum of the view after the entry `applied`.
    pub(crate) checksum: u32,
}

impl ViewChecksum {
    /// Returns whether the same entry has led to different views. Views after different entries prove nothing.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        self.applied == other.applied && self.checksum != other.checksum
    }
}

impl Lineage {
    /// Returns the lineage of a log of which only the last id is known.
    pub(crate) fn after(last: Option<LogId>) -> Self {
        Self { terms: Vec::new(), last }
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }

    /// Adds the next entry. `read` returns it, and is called only for the first entries of a term.
    pub(crate) fn push<E: Serialize>(
        &mut self,
        id: LogId,
        read: impl FnOnce() -> io::Result<E>,
    ) -> io::Result<()> {
        let follows_last = id.index == self.last.next_index();
        let begins_term = self.last.is_none_or(|last| last.leader_id != id.leader_id);
        if !follows_last {
            // The known terms must have no gap, and it is unknown where the term of this entry has begun.
            self.terms.clear();
        } else if begins_term {
            if self.terms.len() >= MAX_TERMS {
                self.terms.remove(0);
            }
            self.terms.push(Beginning { first: id, checksums: Vec::new() });
        }
        self.last = Some(id);

        if let Some(term) = self.terms.last_mut()
            && term.checksums.len() < SAMPLED_ENTRIES
        {
            let bytes = encode(&read()?).map_err(io::Error::other)?;
            term.checksums.push(crc32fast::hash(&bytes));
        }
        Ok(())
    }

    /// Forgets the entries after `last`, which is an entry of this log.
    pub(crate) fn truncate(&mut self, last: Option<LogId>) {
        let end = last.next_index();
        self.terms.retain(|term| term.first.index < end);

        // The last remaining term may lose some of its sampled entries.
        if let Some(term) = self.terms.last_mut() {
            let kept = (end - term.first.index).min(SAMPLED_ENTRIES as u64);
            term.checksums.truncate(kept as usize);
        }
        self.last = last;
    }

    /// Returns whether this can be the lineage of a log that ends with `last`. Check that before this node adopts a
    /// lineage that another node has sent.
    pub(crate) fn is_sound(&self, last: Option<LogId>) -> bool {
        let is_ordered = self.terms.is_sorted_by(|one, next| {
            one.first.leader_id < next.first.leader_id && one.first.index < next.first.index
        });
        let is_bounded = self.terms.len() <= MAX_TERMS
            && self.terms.iter().all(|term| term.checksums.len() <= SAMPLED_ENTRIES);
        let has_last_term = self.terms.last().is_none_or(|term| {
            last.is_some_and(|last| last.leader_id == term.first.leader_id && last >= term.first)
        });

        self.last == last && is_ordered && is_bounded && has_last_term
    }

    /// Returns whether the log has an entry with this id, or may have had it before the terms that are known.
    fn may_have(&self, id: LogId) -> bool {
        let Some(last) = self.last else {
            return false;
        };
        if id.index > last.index {
            return false;
        }

        if let Some(term) = self.terms.iter().rfind(|term| term.first.index <= id.index) {
            return term.first.leader_id == id.leader_id;
        }

        // The index lies before all known terms. What is left to check is that terms never fall within a log.
        match self.terms.first() {
            Some(oldest) => id.leader_id < oldest.first.leader_id,
            None => id == last || (id.index < last.index && id.leader_id <= last.leader_id),
        }
    }

    /// Returns whether both logs have entries of one term, and yet differ before or in it. Raft would take them for equal.
    fn is_fork_of(&self, other: &Self) -> bool {
        for (our_position, term) in self.terms.iter().enumerate().rev() {
            let leader = term.first.leader_id;
            let found = other.terms.iter().rposition(|theirs| theirs.first.leader_id == leader);
            let Some(their_position) = found else {
                continue;
            };

            // This is the last term that both logs have. They must agree from here backwards, as far as both are known.
            let our_terms = self.terms[..=our_position].iter().rev();
            let their_terms = other.terms[..=their_position].iter().rev();
            return our_terms.zip(their_terms).any(|(ours, theirs)| ours.differs_from(theirs));
        }
        false
    }
}

impl Beginning {
    /// Compares only the entries that both logs have, because one of them may end early in the term.
    fn differs_from(&self, other: &Self) -> bool {
        let mut checksums = self.checksums.iter().zip(&other.checksums);
        self.first != other.first || checksums.any(|(ours, theirs)| ours != theirs)
    }
}

impl LogSummary {
    /// Returns whether the log of this leader or candidate has all that Raft would let the other member keep. The
    /// summary `other` must have been taken before this one. Otherwise it could have entries that this log has got
    /// since.
    ///
    /// Unless founders were started from older files, each leader whose term is not over covers all other members.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        // Raft never overwrites a committed entry, and a leader never overwrites an entry of its own term.
        let last_of_own_term = other.lineage.last.filter(|last| last.leader_id.term == self.term);
        let mut must_keep = other.committed.into_iter().chain(last_of_own_term);

        must_keep.all(|id| self.lineage.may_have(id)) && !self.lineage.is_fork_of(&other.lineage)
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: CommittedLeaderId { term }, index }
    }

    /// Returns the summary of a log that has a word for each term from 0 on, and a letter for each entry. A dash stands
    /// for a term without entries. The first `committed` entries are committed.
    fn log(text: &str, committed: usize) -> LogSummary {
        let mut lineage = Lineage::default();
        let mut ids = Vec::new();
        for (term, word) in (0..).zip(text.split(' ')) {
            for letter in word.chars().filter(|letter| *letter != '-') {
                let id = id(term, ids.len() as u64);
                lineage.push(id, || Ok(letter)).unwrap();
                ids.push(id);
            }
        }

        let term = text.split(' ').count() as u64 - 1;
        LogSummary { lineage, committed: ids[..committed].last().copied(), term }
    }

    #[test]
    fn a_leader_covers_each_log_that_raft_can_leave_behind() {
        let leader = log("m _abc - _de", 8);
        for (other, committed) in
            [("-", 0), ("m _a", 3), ("m _abcxy", 5), ("m _ab _x", 4), ("m _abc - _de", 8)]
        {
            assert!(leader.covers(&log(other, committed)), "{other}");
        }
    }

    #[test]
    fn a_leader_does_not_cover_what_it_has_lost() {
        let leader = log("m _abc - _de", 8);
        for (other, committed, what) in [
            ("m _abc - _dx", 0, "the same ids, even if they are not committed"),
            ("m _abc - _def", 0, "more entries of its own term"),
            ("m _ab - _", 0, "another beginning of its term"),
            ("m _ab _ _", 0, "another way to the same beginning"),
            ("m _abcx", 6, "a longer earlier term"),
            ("m _abc _", 6, "a term between"),
            ("m _abc - - _", 6, "a later term"),
        ] {
            assert!(!leader.covers(&log(other, committed)), "{what}");
        }
    }

    #[test]
    fn a_log_that_is_known_in_part_is_compared_as_far_as_it_is_known() {
        let mut leader = log("m _abc _d", 7);
        leader.lineage.terms.drain(..2);
        assert!(leader.covers(&log("m _xy", 4)));
        assert!(!leader.covers(&log("m _abcx", 6)));
        assert!(!leader.covers(&log("m _abc _x", 0)));

        let mut other = log("m _a - _", 4);
        other.lineage = Lineage::after(other.lineage.last);
        assert!(!leader.covers(&other));
    }

    #[test]
    fn truncated_entries_leave_no_trace() {
        let mut lineage = log("m _abcdefghijk _x", 0).lineage;
        lineage.truncate(Some(id(1, 2)));
        assert_eq!(lineage, log("m _a", 0).lineage);
        assert!(lineage.is_sound(Some(id(1, 2))) && !lineage.is_sound(Some(id(1, 3))));
    }

    #[test]
    fn the_size_is_bounded() {
        let mut lineage = Lineage::after(Some(id(1 << 30, (1 << 61) - 1)));
        for entry in 0..20_000 {
            let id = id((1 << 30) + 1 + entry / 10, (1 << 61) + entry);
            lineage.push(id, || Ok(entry)).unwrap();
        }
        assert!(lineage.is_sound(lineage.last));
        assert!(encode(&lineage).unwrap().len() <= 28 << 10);
    }
}
