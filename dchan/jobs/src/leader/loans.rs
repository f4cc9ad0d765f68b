//! The state of each lent job of a queue. The log only says that a job is lent, and the leader knows the rest.
//!
//! ```text
//! new  → Sought ⇄ Found ───────────────settle──┐
//! hold → Held ──begin_next──→ Running ──settle─┴→ Settling      ──end→
//!         ├─────give_back───→ Returning                         ──end→
//!         │                      └──────settle──→ DoneReturning ──end→
//!         └─────drop_removed→
//! ```
//!
//! A worker that was considered lost can complete a job at any time. So `settle` also takes a job that is held, or is not
//! lent at all, to `Settling`.
//!
//! A loan is *settled* once the job's outcome is on the agenda, and *ends* when that is committed. To *give back* a
//! held job puts its *return* on the agenda, after which the job waits for a new loan.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    time::Duration,
};

use dchan_core::JobId;

use super::round_robin::RoundRobin;
use crate::{
    Priority,
    entry::JobNumber,
    state::{GroupKey, Jobs, Options},
};

/// The id of a job and the *stamp* of its loan, by which workers know that loan. The stamp is a hash that differs for
/// each loan of each job with this id.
pub(super) type LoanId = (JobId, u64);

/// The lent jobs of a queue. All fields but `unclaimed` and `unbegun` are indexes of `states`.
#[derive(Default)]
pub(super) struct Loans {
    states: BTreeMap<JobNumber, LoanState>,
    /// The jobs that are `Held`, except for the early ones.
    held: RoundRobin,
    /// The *early* jobs: they are `Held`, but have left `held` until the rate of their group lets them begin.
    early: RoundRobin,
    /// When each early job may begin. A job that has left `early` meanwhile keeps its time here until that has come.
    early_until: BTreeSet<(Duration, JobNumber)>,
    /// The jobs that are `Returning` or `DoneReturning`.
    returning: RoundRobin,
    /// The number of jobs that count as running.
    running: usize,
    /// The jobs that are settled or given back under a limit for each group. They count against that limit until the
    /// commit.
    leaving_groups: BTreeSet<JobNumber>,
    /// The jobs of earlier leaders that no worker has said it has, until the end of their loans is committed.
    unclaimed: BTreeSet<JobNumber>,
    /// The jobs with a unique key that only this leader has lent, and that it has never handed out. The log does not tell
    /// one that was given back from one that a worker has handed back.
    unbegun: BTreeSet<JobNumber>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoanState {
    /// An earlier leader has lent the job, and a worker may have it.
    Sought,
    /// The job was sought, and a worker has said that it has it.
    Found,
    /// The job is lent ahead, and no worker has it.
    Held,
    /// A worker has got the job from this leader, at this time.
    Running(Duration),
    /// The job's outcome is not committed yet.
    Settling,
    /// The job was held, and its return is not committed yet.
    Returning,
    /// The job was returning when a worker that was considered lost completed it. Both are on the agenda.
    DoneReturning,
}

impl Loans {
    /// Begins with the jobs that earlier leaders have lent.
    pub(super) fn new(lent: impl Iterator<Item = JobNumber>) -> Self {
        let states: BTreeMap<_, _> = lent.map(|job| (job, LoanState::Sought)).collect();
        let unclaimed = states.keys().copied().collect();
        Self { running: states.len(), states, unclaimed, ..Self::default() }
    }

    /// Holds a job whose loan is committed, unless a lost worker has completed it meanwhile.
    pub(super) fn hold(&mut self, job: JobNumber, options: &Options) {
        if let Entry::Vacant(state) = self.states.entry(job) {
            state.insert(LoanState::Held);
            self.held.insert(job, options);
        }
    }

    /// Notes that a job with a unique key is lent for the first time.
    pub(super) fn note_first_loan(&mut self, job: JobNumber) {
        self.unbegun.insert(job);
    }

    /// Returns whether a job with a unique key has been lent, but no worker can ever have had it.
    pub(super) fn is_unbegun(&self, job: JobNumber) -> bool {
        self.unbegun.contains(&job)
    }

    /// Forgets the unbegun jobs that have left the queue.
    pub(super) fn prune_unbegun(&mut self, jobs: &Jobs) {
        self.unbegun.retain(|job| jobs.get(*job).is_some());
    }

    /// Takes the held job whose turn it is, for a worker.
    pub(super) fn begin_next(&mut self, now: Duration) -> Option<JobNumber> {
        let job = self.held.pop()?;
        self.unbegun.remove(&job);
        self.states.insert(job, LoanState::Running(now));
        self.running += 1;
        Some(job)
    }

    /// Takes a held job out of the turns until this time.
    pub(super) fn set_early(&mut self, job: JobNumber, options: &Options, until: Duration) {
        self.held.remove(job);
        self.early.insert(job, options);
        self.early_until.insert((until, job));
    }

    /// Puts the early jobs whose time has come back into the turns.
    pub(super) fn wake_early(&mut self, jobs: &Jobs, now: Duration) {
        while let Some(&(until, job)) = self.early_until.first()
            && until <= now
        {
            self.early_until.pop_first();
            let was_early = self.early.remove(job).is_some();
            if was_early {
                self.held.insert(job, jobs.options(job));
            }
        }
    }

    /// Returns the next time at which [`wake_early`](Self::wake_early) has something to do.
    pub(super) fn first_early(&self) -> Option<Duration> {
        self.early_until.first().map(|(until, _)| *until)
    }

    pub(super) fn early(&self) -> &RoundRobin {
        &self.early
    }

    /// Returns whether a job of the group is lent, and no worker has got it.
    pub(super) fn holds_group(&self, group: GroupKey) -> bool {
        [&self.held, &self.early, &self.returning]
            .into_iter()
            .any(|jobs| Priority::ALL.into_iter().any(|priority| jobs.has_group(priority, group)))
    }

    /// Returns the groups for which [`holds_group`](Self::holds_group) may have changed since the last call.
    pub(super) fn take_changed_groups(&mut self) -> Vec<GroupKey> {
        let mut groups = std::mem::take(&mut self.held.changed);
        groups.append(&mut self.early.changed);
        groups.append(&mut self.returning.changed);
        groups
    }

    /// Gives back the held jobs that are unwanted, and returns them for the agenda. `per_group` is the queue's limit for
    /// each group.
    pub(super) fn give_back(
        &mut self,
        jobs: &Jobs,
        per_group: Option<u32>,
        is_unwanted: impl Fn(&Options) -> bool,
    ) -> Vec<JobNumber> {
        let kept = |job| Some(jobs.options(job)).filter(|options| !is_unwanted(options));
        let mut unwanted = self.held.retain(kept);
        unwanted.extend(self.early.retain(kept));

        for &job in &unwanted {
            self.states.insert(job, LoanState::Returning);
            self.returning.insert(job, jobs.options(job));
        }
        if per_group.is_some() {
            self.leaving_groups.extend(&unwanted);
        }
        unwanted
    }

    /// Forgets the held jobs that an entry has removed from the queue.
    pub(super) fn drop_removed(&mut self, jobs: &Jobs) {
        let kept = |job| jobs.get(job).map(|_| jobs.options(job));
        let mut removed = self.held.retain(kept);
        removed.extend(self.early.retain(kept));

        for job in removed {
            self.states.remove(&job);
        }
    }

    /// Notes that the outcome of a job is on the agenda. `per_group` is the queue's limit for each group.
    pub(super) fn settle(&mut self, job: JobNumber, per_group: Option<u32>) {
        let before = self.states.get(&job).copied();
        let after = match before {
            Some(LoanState::Returning | LoanState::DoneReturning) => LoanState::DoneReturning,
            _ => LoanState::Settling,
        };
        self.states.insert(job, after);

        if before == Some(LoanState::Held) {
            self.early.remove(job);
            self.held.remove(job);
        }
        // Both new states count as running, even for a job that was held, returning or not lent at all.
        if !before.is_some_and(LoanState::is_running) {
            self.running += 1;
        }
        if per_group.is_some() {
            self.leaving_groups.insert(job);
        }
    }

    /// Forgets a job whose outcome or return is committed. Returns its priority if it was given back.
    pub(super) fn end(&mut self, job: JobNumber) -> Option<Priority> {
        let Entry::Occupied(state) = self.states.entry(job) else {
            return None;
        };

        // The job has been lent again, and the committed outcome is that of its earlier loan.
        if *state.get() == LoanState::Held {
            return None;
        }

        let ended = state.remove();
        if ended.is_running() {
            self.running -= 1;
        }

        self.leaving_groups.remove(&job);
        self.unclaimed.remove(&job);
        self.returning.remove(job)
    }

    /// Returns the held jobs in the order of their hand-out, without the early ones.
    pub(super) fn held(&self) -> &RoundRobin {
        &self.held
    }

    pub(super) fn returning(&self) -> &RoundRobin {
        &self.returning
    }

    /// Returns the jobs that stop counting against the limit of their groups with one of the next commits.
    pub(super) fn leaving_groups(&self) -> &BTreeSet<JobNumber> {
        &self.leaving_groups
    }

    /// Returns whether an earlier leader has lent the job, and its loan is not settled yet.
    pub(super) fn is_sought(&self, job: JobNumber) -> bool {
        matches!(self.states.get(&job), Some(LoanState::Sought | LoanState::Found))
    }

    /// Notes whether a worker has a sought job.
    pub(super) fn set_found(&mut self, job: JobNumber, is_found: bool) {
        if !self.is_sought(job) {
            return;
        }

        if is_found {
            self.states.insert(job, LoanState::Found);
            self.unclaimed.remove(&job);
        } else {
            self.states.insert(job, LoanState::Sought);
        }
    }

    /// Returns whether any job counts as running although it may only have been lent ahead by an earlier leader.
    pub(super) fn has_unclaimed(&self) -> bool {
        !self.unclaimed.is_empty()
    }

    /// Returns whether an earlier leader has lent the job, and no worker has said that it has it.
    pub(super) fn is_unclaimed(&self, job: JobNumber) -> bool {
        self.unclaimed.contains(&job)
    }

    /// Iterates over the jobs that are [unclaimed](Self::is_unclaimed).
    pub(super) fn unclaimed(&self) -> impl Iterator<Item = JobNumber> {
        self.unclaimed.iter().copied()
    }

    /// Returns whether a worker is known to have the job.
    pub(super) fn is_at_worker(&self, job: JobNumber) -> bool {
        matches!(self.states.get(&job), Some(LoanState::Running(_) | LoanState::Found))
    }

    pub(super) fn is_running(&self, job: JobNumber) -> bool {
        self.states.get(&job).is_some_and(|state| state.is_running())
    }

    /// Returns when this leader handed out a job that a worker still has.
    pub(super) fn running_since(&self, job: JobNumber) -> Option<Duration> {
        match self.states.get(&job)? {
            LoanState::Running(since) => Some(*since),
            _ => None,
        }
    }

    pub(super) fn running_count(&self) -> usize {
        self.running
    }

    /// Iterates over the jobs that count as running, in the order of their numbers.
    pub(super) fn running(&self) -> impl Iterator<Item = JobNumber> {
        let running = self.states.iter().filter(|(_, state)| state.is_running());
        // The held jobs are usually the newer ones, and need not be looked at.
        running.map(|(job, _)| *job).take(self.running)
    }
}

impl LoanState {
    /// Returns whether the job counts as running, for users and for the limit of its queue.
    fn is_running(self) -> bool {
        match self {
            Self::Sought
            | Self::Found
            | Self::Running(_)
            | Self::Settling
            | Self::DoneReturning => true,
            Self::Held | Self::Returning => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        LoanState::{DoneReturning, Found, Held, Returning, Running, Settling, Sought},
        *,
    };

    const JOB: JobNumber = 7;
    const NOW: Duration = Duration::from_secs(5);
    const STATES: [Option<LoanState>; 8] = [
        None,
        Some(Sought),
        Some(Found),
        Some(Held),
        Some(Running(NOW)),
        Some(Settling),
        Some(Returning),
        Some(DoneReturning),
    ];

    /// Returns loans whose only job has come to this state, under a limit for each group.
    fn loans_in(state: Option<LoanState>) -> Loans {
        let Some(state) = state else {
            return Loans::default();
        };
        let mut loans = loans_in(match state {
            Sought => return Loans::new([JOB].into_iter()),
            Found => Some(Sought),
            Held => None,
            Running(_) | Returning => Some(Held),
            Settling => Some(Running(NOW)),
            DoneReturning => Some(Returning),
        });
        match state {
            Sought | Held => loans.hold(JOB, &Options::default()),
            Found => loans.set_found(JOB, true),
            Running(now) => assert_eq!(loans.begin_next(now), Some(JOB)),
            Returning => assert_eq!(loans.give_back(&Jobs::default(), Some(1), |_| true), [JOB]),
            Settling | DoneReturning => loans.settle(JOB, Some(1)),
        }
        loans
    }

    /// Applies a transition to each state, and compares the next state and all indexes with what is expected.
    #[track_caller]
    fn check<R>(
        transition: impl Fn(&mut Loans) -> R,
        expected: impl Fn(Option<LoanState>) -> Option<LoanState>,
    ) {
        for before in STATES {
            let mut loans = loans_in(before);
            transition(&mut loans);
            let after = expected(before);
            assert_eq!(loans.states.get(&JOB).copied(), after, "from {before:?}");
            let is_running =
                matches!(after, Some(Sought | Found | Running(_) | Settling | DoneReturning));
            let is_returning = matches!(after, Some(Returning | DoneReturning));
            let is_leaving = is_returning || after == Some(Settling);
            assert_eq!(loans.is_running(JOB), is_running, "from {before:?}");
            assert_eq!(loans.running_count(), usize::from(is_running), "from {before:?}");
            assert_eq!(loans.running().next(), is_running.then_some(JOB), "from {before:?}");
            assert_eq!(
                loans.is_sought(JOB),
                matches!(after, Some(Sought | Found)),
                "from {before:?}"
            );
            assert_eq!(
                loans.is_at_worker(JOB),
                matches!(after, Some(Found | Running(_))),
                "from {before:?}"
            );
            assert_eq!(!loans.held().is_empty(), after == Some(Held), "from {before:?}");
            assert_eq!(!loans.returning().is_empty(), is_returning, "from {before:?}");
            assert_eq!(loans.leaving_groups().contains(&JOB), is_leaving, "from {before:?}");
        }
    }

    #[test]
    fn each_transition_leads_from_each_state_to_the_expected_one() {
        let jobs = Jobs::default();
        let from_held_to = |after| move |before| if before == Some(Held) { after } else { before };
        check(|loans| loans.hold(JOB, &Options::default()), |before| before.or(Some(Held)));
        check(|loans| loans.begin_next(NOW), from_held_to(Some(Running(NOW))));
        for (is_found, from, to) in [(true, Sought, Found), (false, Found, Sought)] {
            check(
                |loans| loans.set_found(JOB, is_found),
                |before| before.map(|state| if state == from { to } else { state }),
            );
        }
        check(|loans| loans.give_back(&jobs, Some(1), |_| true), from_held_to(Some(Returning)));
        check(|loans| loans.give_back(&jobs, Some(1), |_| false), |before| before);
        check(|loans| loans.drop_removed(&jobs), from_held_to(None));
        check(
            |loans| loans.settle(JOB, Some(1)),
            |before| match before {
                Some(Returning | DoneReturning) => Some(DoneReturning),
                _ => Some(Settling),
            },
        );
        check(|loans| loans.end(JOB), |before| before.filter(|state| *state == Held));
    }

    #[test]
    fn only_the_end_of_a_return_tells_a_priority() {
        for state in STATES {
            let is_returning = matches!(state, Some(Returning | DoneReturning));
            assert_eq!(loans_in(state).end(JOB), is_returning.then_some(Priority::Normal));
        }
    }

    #[test]
    fn no_job_leaves_a_group_without_a_limit() {
        let mut loans = loans_in(Some(Held));
        loans.give_back(&Jobs::default(), None, |_| true);
        loans.settle(JOB, None);
        assert!(loans.leaving_groups().is_empty());
    }
}
