//! What a leader has heard from its followers, beyond what openraft keeps.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use openraft::LogIdOptionExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::messages::Condition;
use crate::group::{
    disk::Disk,
    latency::Latency,
    types::{LogId, MemberId, StoredMembership},
};

/// For how long after the last part of a snapshot its receiver counts as catching up.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);

/// After so many failed snapshots in a row, the parts of another one are no progress.
const MAX_FAILED_SNAPSHOTS: u32 = 2;

pub(crate) struct Followers {
    me: MemberId,
    disk: Arc<Disk>,
    /// The time after which a follower that has not answered counts as missing.
    timeout: Duration,
    state: Mutex<State>,
    /// The first index that some member still needs. A follower has it from its leader.
    needed_from: AtomicU64,
    /// The entries before this index are to be purged.
    purged_before: AtomicU64,
}

#[derive(Default)]
struct State {
    members: Arc<StoredMembership>,
    followers: BTreeMap<MemberId, Follower>,
    replications: BTreeMap<MemberId, Replication>,
}

/// How the replication to a member goes, whether or not it answers.
#[derive(Default)]
struct Replication {
    /// The requests with entries. Each includes the member's fsync.
    appends: Latency,
    progressed_at: Option<Instant>,
    /// The last error since then.
    error: Option<String>,
    failed_snapshots: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    heard_at: Instant,
    pub(crate) condition: Condition,
    /// The last entry that it has acknowledged, with the term in which it has done so.
    matched: Option<(u64, LogId)>,
    /// What it has refused last, unless it has taken something since.
    refused: Option<Refused>,
    /// When it last took a part of a snapshot.
    received_at: Option<Instant>,
}

/// What a follower has no room for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refused {
    Entries,
    Snapshot { size: u64 },
}

impl Followers {
    pub(crate) fn new(me: MemberId, disk: Arc<Disk>, timeout: Duration) -> Self {
        let (needed_from, purged_before) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { me, disk, timeout, state: Mutex::default(), needed_from, purged_before }
    }

    pub(crate) fn set_members(&self, members: Arc<StoredMembership>) {
        let mut state = self.state.lock();
        state.followers.retain(|member, _| members.get_node(member).is_some());
        state.replications.retain(|member, _| members.get_node(member).is_some());
        state.members = members;
    }

    pub(crate) fn on_answer(&self, member: MemberId, condition: Condition) {
        let heard_at = Instant::now();
        let new = Follower { heard_at, condition, matched: None, refused: None, received_at: None };
        let mut state = self.state.lock();
        let follower = state.followers.entry(member).or_insert(new);
        (follower.heard_at, follower.condition) = (heard_at, condition);
    }

    /// Records that a follower has acknowledged the entries up to `last` to the leader of `term`.
    pub(crate) fn on_matched(&self, member: MemberId, term: u64, last: Option<LogId>) {
        let state = &mut *self.state.lock();
        let matched = last.map(|last| (term, last));
        if let Some(follower) = state.followers.get_mut(&member)
            && matched > follower.matched
        {
            follower.matched = matched;
            follower.refused = None;
            let replication = state.replications.entry(member).or_default();
            replication.failed_snapshots = 0;
            replication.on_progress();
        }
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
        state
            .replications
            .get(&member)
            .map(|it| (it.progressed_at, it.error.clone()))
            .unwrap_or_default()
    }

    pub(super) fn on_full(&self, member: MemberId, condition: Condition, refused: Refused) {
        self.on_answer(member, condition);
        self.update(member, |follower| follower.refused = Some(refused));
    }

    pub(crate) fn on_part_taken(&self, member: MemberId) {
        let now = Some(Instant::now());
        self.update(member, |follower| (follower.received_at, follower.refused) = (now, None));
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
        self.state.lock().followers.get(&member)?.matched(term)
    }

    /// Returns whether a majority has an entry of this term without `member`. The leader counts as having it.
    pub(crate) fn is_spare(&self, member: MemberId, term: u64, entry: Option<LogId>) -> bool {
        let state = self.state.lock();
        let matched = |voter| state.followers.get(&voter).and_then(|it| it.matched(term));
        let has_it =
            |voter: MemberId| voter == self.me || (voter != member && matched(voter) >= entry);
        let has_majority = |voters: &BTreeSet<_>| {
            voters.iter().filter(|it| has_it(**it)).count() > voters.len() / 2
        };
        state.members.get_joint_config().iter().all(has_majority)
    }

    /// Returns a follower, if it has answered lately.
    pub(crate) fn answering(&self, member: MemberId) -> Option<Follower> {
        self.state
            .lock()
            .followers
            .get(&member)
            .copied()
            .filter(|follower| self.answers(follower))
    }

    fn answers(&self, follower: &Follower) -> bool {
        follower.heard_at.elapsed() < self.timeout
    }

    /// Returns whether a follower receives a snapshot, or has just done so, and then needs the entries after it.
    pub(crate) fn is_any_catching_up(&self) -> bool {
        let state = self.state.lock();
        let mut times = state.followers.values().filter_map(|follower| follower.received_at);
        times.any(|time| time.elapsed() < CATCH_UP_TIME)
    }

    /// Names the voters without room, if that leaves no majority that answers and has room.
    pub(crate) fn lack_of_room(&self) -> Option<String> {
        let state = self.state.lock();
        let answering = |member| state.followers.get(&member).filter(|it| self.answers(it));
        let has_room = |member: &&MemberId| match **member {
            me if me == self.me => !self.disk.lacks_room(),
            other => answering(other).is_some_and(Follower::has_room),
        };
        let has_majority =
            |voters: &BTreeSet<_>| voters.iter().filter(has_room).count() > voters.len() / 2;
        if state.members.get_joint_config().iter().all(has_majority) {
            return None;
        }
        let described = state.members.voter_ids().filter_map(|voter| {
            let addr = &state.members.get_node(&voter)?.addr;
            if voter == self.me {
                return self.own_lack_of_room(addr);
            }
            answering(voter).filter(|it| !it.has_room()).map(|it| it.describe_lack(addr))
        });
        described.reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns how many bytes a majority of the voters has free beyond its reserve, or all that answer if they are fewer.
    /// Returns `None` if the system does not tell.
    pub(crate) fn spare_room(&self) -> Option<u64> {
        let state = self.state.lock();
        let mut spare = Vec::new();
        let mut voters = 0;
        for voter in state.members.voter_ids() {
            voters += 1;
            if voter == self.me {
                spare.push(self.disk.free().saturating_sub(self.disk.reserve()));
            } else if let Some(follower) = state.followers.get(&voter).filter(|it| self.answers(it))
            {
                spare.push(follower.spare_room());
            }
        }

        spare.sort_unstable_by(|a, b| b.cmp(a));
        let of_majority = *spare.get(voters / 2).or(spare.last())?;
        // A disk whose free space is unknown counts down from the largest number.
        (of_majority < u64::MAX / 2).then_some(of_majority)
    }

    /// Describes the disk of this member, which has the address `addr`, if it lacks the reserve.
    pub(crate) fn own_lack_of_room(&self, addr: &str) -> Option<String> {
        let (free, needed) = (self.disk.free(), self.disk.reserve());
        (free < needed).then(|| describe_lack(addr, free, needed))
    }

    pub(crate) fn needed_from(&self) -> u64 {
        self.needed_from.load(Relaxed)
    }

    pub(crate) fn set_needed_from(&self, index: u64) {
        self.needed_from.store(index, Relaxed);
    }

    /// Finds the first index that a follower of this term's leader still needs. A follower without room needs a
    /// snapshot instead, which is small once the jobs are done.
    pub(crate) fn update_needed_from(&self, term: u64) {
        let state = self.state.lock();
        let others = state.members.nodes().filter(|(member, _)| **member != self.me);
        let needed = others.filter_map(|(member, _)| match state.followers.get(member) {
            Some(follower) if follower.is_full() => None,
            follower => Some(follower.and_then(|follower| follower.matched(term)).next_index()),
        });
        self.set_needed_from(needed.min().unwrap_or(u64::MAX));
    }

    pub(crate) fn purged_before(&self) -> u64 {
        self.purged_before.load(Relaxed)
    }

    pub(crate) fn set_purged_before(&self, index: u64) {
        self.purged_before.fetch_max(index, Relaxed);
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
        self.matched.filter(|(of, _)| *of == term).map(|(_, last)| last)
    }

    /// Returns whether it has refused the last entries or snapshot for lack of room.
    pub(crate) fn is_full(&self) -> bool {
        self.refused.is_some()
    }

    /// Returns whether it can take payloads. Its reserve is of no use while it has no room for what it has missed.
    fn has_room(&self) -> bool {
        !self.is_full() && self.condition.free >= self.condition.reserve
    }

    fn spare_room(&self) -> u64 {
        if self.is_full() {
            0
        } else {
            self.condition.free.saturating_sub(self.condition.reserve)
        }
    }

    /// Describes the disk of a follower without room, whose node is called `name`.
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
