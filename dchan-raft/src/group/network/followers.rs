//! What a leader has heard from its followers, beyond what openraft keeps.
//!
//! A disk's *reserve* is the space that new payloads must leave free, so that its member can still write checkpoints
//! and finish jobs. A disk *has space* while its reserve is free, and what is free beyond that is *spare*. A follower
//! is *full* if it has refused entries or a snapshot for lack of space, and has taken nothing since. It is *answering*
//! if its last answer is younger than `Followers::timeout`, and its node has not refused a request for it since.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use openraft::LogIdOptionExt;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::messages::Condition;
use crate::group::{
    disk::Disk,
    latency::Latency,
    types::{LogId, MemberId, StoredMembership},
};

/// For how long after the last part of a snapshot its receiver counts as catching up.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);

/// After so many failed snapshots in a row, the parts of a further snapshot do not count as progress. A member that
/// takes all parts again and again, but can never install them, is then reported as stalled.
const MAX_FAILED_SNAPSHOTS: u32 = 2;

/// What this member knows of the others. It lasts for as long as the replica runs, across terms.
pub(crate) struct Followers {
    me: MemberId,
    disk: Arc<Disk>,
    /// The time after which a follower that has not answered counts as missing.
    timeout: Duration,
    state: Mutex<State>,
    /// Notified when a follower is found to be gone from its node.
    pub(crate) has_lost_one: Notify,
    /// The first index that some member still needs. The leader computes it, and sends it to its followers. Each member
    /// tries to keep its log from there on. It is 0 until it is known, and `u64::MAX` if no entries are kept for
    /// anybody.
    needed_from: AtomicU64,
    /// The entries before this index are to be purged. `Peer::append` sends none of them, so that a follower that needs
    /// them does not hold the purge up, and gets a snapshot.
    purged_before: AtomicU64,
}

#[derive(Default)]
struct State {
    members: Arc<StoredMembership>,
    /// The members that have answered at least once.
    followers: BTreeMap<MemberId, Follower>,
    replications: BTreeMap<MemberId, Replication>,
}

/// How the replication to a member goes, whether or not it answers.
#[derive(Default)]
struct Replication {
    /// How long the requests with entries take. Each includes the member's fsync.
    appends: Latency,
    /// When the member has last got entries or a part of a snapshot.
    progressed_at: Option<Instant>,
    /// The last error since `progressed_at`.
    error: Option<String>,
    /// The number of snapshots that have failed since the member last acknowledged anything.
    failed_snapshots: u32,
}

/// What the answers of one member have told.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    heard_at: Instant,
    /// Whether its node has refused a request for it since `heard_at`.
    is_gone: bool,
    pub(crate) condition: Condition,
    /// The term of the follower's last acknowledgement, and the last entry that it has acknowledged then.
    matched: Option<(u64, LogId)>,
    /// What the follower has refused last, unless it has taken something since.
    refused: Option<Refused>,
    /// When the follower last took a part of a snapshot.
    part_taken_at: Option<Instant>,
}

/// What a follower has no space for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refused {
    Entries,
    Snapshot { size: u64 },
}

impl Followers {
    pub(crate) fn new(me: MemberId, disk: Arc<Disk>, timeout: Duration) -> Self {
        Self {
            me,
            disk,
            timeout,
            state: Mutex::default(),
            has_lost_one: Notify::new(),
            needed_from: AtomicU64::new(0),
            purged_before: AtomicU64::new(0),
        }
    }

    /// Takes a new configuration, and forgets the members that are not in it.
    pub(crate) fn set_members(&self, members: Arc<StoredMembership>) {
        let mut state = self.state.lock();
        state.followers.retain(|member, _| members.get_node(member).is_some());
        state.replications.retain(|member, _| members.get_node(member).is_some());
        state.members = members;
    }

    pub(crate) fn on_answer(&self, member: MemberId, condition: Condition) {
        let heard_at = Instant::now();
        let new = Follower {
            heard_at,
            is_gone: false,
            condition,
            matched: None,
            refused: None,
            part_taken_at: None,
        };

        let mut state = self.state.lock();
        let follower = state.followers.entry(member).or_insert(new);
        follower.heard_at = heard_at;
        follower.is_gone = false;
        follower.condition = condition;
    }

    /// Records that the node of a follower has refused a request for it. The node may have been restarted with other files.
    pub(super) fn on_gone(&self, member: MemberId) {
        self.update(member, |follower| {
            if !follower.is_gone {
                follower.is_gone = true;
                self.has_lost_one.notify_one();
            }
        });
    }

    /// Records that a follower has acknowledged the entries up to `last` to the leader of `term`.
    pub(crate) fn on_matched(&self, member: MemberId, term: u64, last: Option<LogId>) {
        let state = &mut *self.state.lock();
        let Some(follower) = state.followers.get_mut(&member) else {
            return;
        };

        // The answer to a heartbeat usually acknowledges nothing new. It is no progress, and no sign of free space. The
        // pairs compare by the leader's term first, so the first acknowledgement in a later term is always new.
        let matched = last.map(|last| (term, last));
        if matched <= follower.matched {
            return;
        }

        follower.matched = matched;
        follower.refused = None;

        let replication = state.replications.entry(member).or_default();
        replication.failed_snapshots = 0;
        replication.on_progress();
    }

    pub(super) fn on_error(&self, member: MemberId, error: String) {
        self.state.lock().replications.entry(member).or_default().error = Some(error);
    }

    pub(super) fn on_snapshot_failed(&self, member: MemberId) {
        let mut state = self.state.lock();
        let failed = &mut state.replications.entry(member).or_default().failed_snapshots;
        *failed = failed.saturating_add(1);
    }

    /// Returns how long a member takes to store entries, including the round trip.
    pub(crate) fn appends(&self, member: MemberId) -> Latency {
        self.state.lock().replications.entry(member).or_default().appends.clone()
    }

    /// Returns when a member has last got entries or a part of a snapshot, and the last error since then.
    pub(crate) fn progress(&self, member: MemberId) -> (Option<Instant>, Option<String>) {
        let state = self.state.lock();
        match state.replications.get(&member) {
            Some(replication) => (replication.progressed_at, replication.error.clone()),
            None => (None, None),
        }
    }

    pub(super) fn on_full(&self, member: MemberId, condition: Condition, refused: Refused) {
        self.on_answer(member, condition);
        self.update(member, |follower| follower.refused = Some(refused));
    }

    /// Records that a member has taken the offer of a snapshot or one of its parts, or has installed it.
    pub(crate) fn on_part_taken(&self, member: MemberId) {
        let now = Instant::now();
        self.update(member, |follower| {
            follower.part_taken_at = Some(now);
            follower.refused = None;
        });

        let mut state = self.state.lock();
        let replication = state.replications.entry(member).or_default();
        if replication.failed_snapshots < MAX_FAILED_SNAPSHOTS {
            replication.on_progress();
        }
    }

    fn update(&self, member: MemberId, change: impl FnOnce(&mut Follower)) {
        if let Some(follower) = self.state.lock().followers.get_mut(&member) {
            change(follower);
        }
    }

    /// Returns the last entry that a follower has acknowledged in this term.
    pub(crate) fn matched(&self, member: MemberId, term: u64) -> Option<LogId> {
        self.state.lock().matched(member, term)
    }

    /// Returns whether a majority has acknowledged `entry` to the leader of `term`, even if `member` is not counted.
    /// The leader counts as having it.
    pub(crate) fn has_majority_without(
        &self,
        member: MemberId,
        term: u64,
        entry: Option<LogId>,
    ) -> bool {
        let state = self.state.lock();

        // During a change of the voters, both the old and the new ones need a majority.
        state.members.get_joint_config().iter().all(|voters| {
            let holders = voters.iter().filter(|&&voter| {
                voter == self.me || (voter != member && state.matched(voter, term) >= entry)
            });
            holders.count() > voters.len() / 2
        })
    }

    /// Returns a follower, if it has answered lately.
    pub(crate) fn answering(&self, member: MemberId) -> Option<Follower> {
        self.state.lock().answering(member, self.timeout).copied()
    }

    /// Returns whether a follower receives a snapshot, or has just done so, and then needs the entries after it.
    pub(crate) fn is_any_catching_up(&self) -> bool {
        let state = self.state.lock();
        let mut times = state.followers.values().filter_map(|follower| follower.part_taken_at);
        times.any(|time| time.elapsed() < CATCH_UP_TIME)
    }

    /// Names the voters without space, if that leaves no majority that answers and has space.
    pub(crate) fn lack_of_space(&self) -> Option<String> {
        let state = self.state.lock();
        let majority_has_space = state.members.get_joint_config().iter().all(|voters| {
            let with_space = voters.iter().filter(|&&voter| self.has_space(&state, voter));
            with_space.count() > voters.len() / 2
        });
        if majority_has_space {
            return None;
        }

        // Silent voters are not named, so the result is `None` if the majority fails only because of them.
        let lacks = state.members.voter_ids().filter_map(|voter| self.lack_of(&state, voter));
        lacks.reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns whether a voter has space, and is either this member or answers.
    fn has_space(&self, state: &State, voter: MemberId) -> bool {
        if voter == self.me {
            return !self.disk.lacks_space();
        }
        state.answering(voter, self.timeout).is_some_and(Follower::has_space)
    }

    /// Describes the disk of a voter, if that is known to lack space.
    fn lack_of(&self, state: &State, voter: MemberId) -> Option<String> {
        let addr = &state.members.get_node(&voter)?.addr;
        if voter == self.me {
            return self.own_lack_of_space(addr);
        }

        let follower = state.answering(voter, self.timeout)?;
        if follower.has_space() {
            return None;
        }
        Some(follower.describe_lack(addr))
    }

    /// Returns the most spare bytes that each of a majority of the voters has. If fewer than a majority answer, returns
    /// the least among those. Returns `None` if the system does not tell the free space.
    pub(crate) fn spare_space(&self) -> Option<u64> {
        let state = self.state.lock();
        let mut spare = Vec::new();
        let mut voters = 0;
        for voter in state.members.voter_ids() {
            voters += 1;
            if voter == self.me {
                spare.push(self.disk.free().saturating_sub(self.disk.reserve()));
            } else if let Some(follower) = state.answering(voter, self.timeout) {
                spare.push(follower.spare_space());
            }
        }

        // With the largest first, the value in the middle is the most that a majority has. Of 9, 5 and 1 GB, two voters
        // have 5.
        spare.sort_unstable_by(|a, b| b.cmp(a));
        let of_majority = *spare.get(voters / 2).or(spare.last())?;

        // A system that does not tell the free space, such as Windows, reports `u64::MAX` in its place. The reserve and
        // the bytes written since have been subtracted from that, so the value is merely near `u64::MAX`. No real disk
        // has half as much, so all of the upper half means "unknown".
        let is_known = of_majority < u64::MAX / 2;
        is_known.then_some(of_majority)
    }

    /// Describes the disk of this member, which has the address `addr`, if it lacks the reserve.
    pub(crate) fn own_lack_of_space(&self, addr: &str) -> Option<String> {
        let free = self.disk.free();
        let needed = self.disk.reserve();
        if free >= needed {
            return None;
        }
        Some(describe_lack(addr, free, needed))
    }

    pub(crate) fn needed_from(&self) -> u64 {
        self.needed_from.load(Relaxed)
    }

    pub(crate) fn set_needed_from(&self, index: u64) {
        self.needed_from.store(index, Relaxed);
    }

    /// Finds the first index that a follower still needs. Call it on the leader of `term`.
    pub(crate) fn update_needed_from(&self, term: u64) {
        let state = self.state.lock();
        let mut needed_from = u64::MAX;
        for (member, _) in state.members.nodes() {
            // No entries are kept for a full follower. It gets a snapshot, which is small once the jobs are done.
            let is_full = state.followers.get(member).is_some_and(Follower::is_full);
            if *member == self.me || is_full {
                continue;
            }

            // A member that has acknowledged nothing in this term may need the whole log.
            needed_from = needed_from.min(state.matched(*member, term).next_index());
        }

        self.set_needed_from(needed_from);
    }

    pub(crate) fn purged_before(&self) -> u64 {
        self.purged_before.load(Relaxed)
    }

    pub(crate) fn set_purged_before(&self, index: u64) {
        self.purged_before.fetch_max(index, Relaxed);
    }
}

impl State {
    /// Returns the last entry that a follower has acknowledged in this term.
    fn matched(&self, member: MemberId, term: u64) -> Option<LogId> {
        self.followers.get(&member)?.matched(term)
    }

    /// Returns a follower, if it has answered within `timeout`.
    fn answering(&self, member: MemberId, timeout: Duration) -> Option<&Follower> {
        self.followers
            .get(&member)
            .filter(|follower| !follower.is_gone && follower.heard_at.elapsed() < timeout)
    }
}

impl Replication {
    fn on_progress(&mut self) {
        self.progressed_at = Some(Instant::now());
        self.error = None;
    }
}

impl Follower {
    /// Returns the last entry that it has acknowledged in this term.
    pub(crate) fn matched(&self, term: u64) -> Option<LogId> {
        match self.matched {
            Some((matched_in, last)) if matched_in == term => Some(last),
            _ => None,
        }
    }

    /// Returns whether it has refused the last entries or snapshot for lack of space.
    pub(crate) fn is_full(&self) -> bool {
        self.refused.is_some()
    }

    /// Returns whether the follower can take payloads. A full follower cannot, even with its reserve free, because it
    /// must first take the entries or the snapshot that it has refused.
    fn has_space(&self) -> bool {
        !self.is_full() && self.condition.free >= self.condition.reserve
    }

    fn spare_space(&self) -> u64 {
        if self.is_full() {
            0
        } else {
            self.condition.free.saturating_sub(self.condition.reserve)
        }
    }

    /// Describes the disk of a follower without space, whose node is called `name`.
    pub(crate) fn describe_lack(&self, name: &str) -> String {
        let Condition { free, reserve, .. } = self.condition;
        match self.refused {
            Some(Refused::Snapshot { size }) => format!(
                "the disk of {name} has {free} bytes free, and needs {} for a snapshot and its reserve",
                size.saturating_add(reserve)
            ),
            _ if free < reserve => describe_lack(name, free, reserve),
            _ => format!(
                "the disk of {name} has {free} bytes free, which is too little for the next entries"
            ),
        }
    }
}

fn describe_lack(addr: &str, free: u64, needed: u64) -> String {
    format!("the disk of {addr} has {free} bytes free, and must keep {needed} free")
}
