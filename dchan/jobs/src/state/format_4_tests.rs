//! What format 4 adds to the state, and what becomes of the jobs of format 3.

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{Job, Phase, State, tests::Replica};
use crate::{BatchCounts, JobState, entry::*};

const BATCH: JobId = JobId(1 << 100);
const FOLLOW_UP: u128 = 99;
const MINUTE: Millis = 60_000;

/// A member with one queue, which goes on from a checkpoint after each entry.
struct Member(Replica);

/// The options of a push.
#[derive(Default)]
struct With {
    key: Option<&'static str>,
    replaces: bool,
    role: Option<Role>,
    past: Option<Past>,
    supplement: Supplement,
}

fn queue() -> Namespace {
    Namespace::new("q").unwrap()
}

fn key() -> With {
    With { key: Some("key"), ..With::default() }
}

fn chosen_id() -> With {
    let supplement = Supplement { has_chosen_id: true, ..Supplement::default() };
    With { supplement, ..With::default() }
}

fn in_batch() -> With {
    With { role: Some(Role::Member(BATCH)), ..With::default() }
}

fn after_batch(needs_complete_batch: bool) -> With {
    let supplement = Supplement { needs_complete_batch, ..Supplement::default() };
    With { role: Some(Role::FollowUp(BATCH)), supplement, ..With::default() }
}

fn failed_elsewhere(background: Background) -> With {
    let past = Past { pushed_at: 5, attempts: 1, reason: Some("no".into()), is_failed: true };
    With {
        past: Some(past),
        supplement: Supplement { background, ..Supplement::default() },
        ..key()
    }
}

impl Member {
    fn in_format(format: Format) -> Self {
        let mut replica = Replica::at(5000);
        replica.format = format;
        Self(replica)
    }

    fn new() -> Self {
        Self::in_format(Format::Four)
    }

    fn apply(&mut self, ops: Vec<Op>) {
        self.0.apply(ops);
        self.restart();
    }

    fn step(&mut self, step: Step) -> Outcome {
        let outcome = self.0.step(step);
        self.restart();
        outcome
    }

    fn restart(&mut self) {
        let loaded = State::load(&mut &self.0.checkpoint()[..]).unwrap();
        assert_eq!(loaded.usage(0), self.0.state.usage(0));
        self.0.state = loaded;
    }

    fn push(&mut self, id: u128, with: With) -> Outcome {
        let With { key, replaces, role, past, supplement } = with;
        let job = NewJob { unique: key.map(Into::into), past, ..NewJob::new(JobId(id)) };
        let options = PushOptions { replaces, ..PushOptions::default() };

        // Format 3 has no step with a supplement.
        let queue = queue();
        let payload = 0;
        let lend = false;
        let held = None;
        self.step(match (self.0.format, role.map(Box::new)) {
            (Format::Four, role) => Step::PushWithSupplement {
                queue,
                job,
                options,
                retries: None,
                role,
                supplement,
                payload,
                lend,
                held,
            },
            (_, Some(role)) => {
                Step::PushWithRole { queue, job, options, retries: None, role, payload, lend, held }
            }
            (_, None) => Step::PushWith { queue, job, options, payload, lend, held },
        })
    }

    #[track_caller]
    fn add(&mut self, id: u128, with: With) {
        assert_eq!(self.push(id, with), Outcome::Added);
    }

    fn find(&self, id: u128) -> (JobNumber, &Job) {
        self.0.state.jobs().by_id(0, JobId(id)).unwrap()
    }

    fn number(&self, id: u128) -> JobNumber {
        let (number, _) = self.find(id);
        number
    }

    fn job(&self, id: u128) -> &Job {
        let (_, job) = self.find(id);
        job
    }

    fn lend(&mut self, id: u128) {
        self.apply(vec![Op::Lend { job: self.number(id), is_counted: false }]);
    }

    fn attempt(&mut self, id: u128, how: Return) {
        self.lend(id);
        self.apply(vec![Op::Back(self.number(id), how)]);
    }

    fn fail(&mut self, id: u128) {
        let reason = "no".into();
        match self.0.format {
            Format::Four => self.attempt(id, Return::Fail { reason, cause: JobCause::Failed }),
            _ => self.attempt(id, Return::FailWithoutCause { reason }),
        }
    }

    fn complete(&mut self, id: u128) {
        self.apply(vec![Op::Done(self.number(id))]);
    }

    fn retry(&mut self, id: u128) {
        self.step(Step::Retry(vec![self.number(id)], None));
    }

    fn cancel(&mut self, id: u128) {
        self.step(Step::Cancel { queue: queue(), id: JobId(id), running: Some(self.number(id)) });
    }

    fn is_retrying(&self, id: u128) -> bool {
        let (number, job) = self.find(id);
        self.0.state.is_retrying(number, job, self.0.now)
    }

    fn counts(&self) -> BatchCounts {
        self.0.state.batches().get(BATCH).unwrap().counts()
    }
}

fn known(id: u128, state: Option<JobState>) -> Outcome {
    Outcome::Known { id: JobId(id), state }
}

#[test]
fn an_entry_of_format_3_has_no_operation_of_format_4() {
    let bundle = BundleId { session: 1, sequence: 1, seen: 0 };
    for op in
        [Op::Back(1, Return::Postponed { delay: 1 }), Op::Bundle(bundle, vec![Step::Force(1)])]
    {
        let entry = Entry { format: Format::Three, wall: 0, ops: vec![op] };
        assert!(Entry::decode(&entry.encode()).is_err());
        assert!(Entry::decode(&Entry { format: Format::Four, ..entry }.encode()).is_ok());
    }
}

// ---- ids ----

#[test]
fn a_chosen_id_stays_taken_for_15_minutes_which_no_repeat_renews() {
    let mut member = Member::new();
    member.add(1, chosen_id());
    member.complete(1);

    member.0.now += 15 * MINUTE;
    assert_eq!(member.push(1, chosen_id()), known(1, None));
    member.0.now += 1;
    member.add(1, chosen_id());
}

#[test]
fn a_cancelled_job_frees_its_chosen_id_even_if_its_worker_completes_it() {
    let mut member = Member::new();
    member.add(1, chosen_id());
    member.lend(1);
    member.cancel(1);
    member.complete(1);
    member.add(1, chosen_id());
}

// ---- failed jobs ----

#[test]
fn the_raise_frees_the_key_and_the_room_of_a_failed_job() {
    let mut member = Member::in_format(Format::Three);
    member.step(Step::SetBound(queue(), Some(1)));
    member.add(1, key());
    member.fail(1);
    assert_eq!(member.push(2, key()), known(1, Some(JobState::Failed)));
    assert_eq!(member.push(2, With::default()), Outcome::AtBound);

    // The leader builds its first entry from this state.
    assert_eq!(member.0.state.room_within_bound(0), Some(1));
    assert!(member.0.state.jobs().by_key(0, "key").is_none());

    member.0.format = Format::Four;
    member.add(2, key());
    assert_eq!(member.job(1).unique(), Some("key"));
    assert_eq!(member.push(3, With::default()), Outcome::AtBound);

    // The failed job leaves, and the key stays with the newer one.
    member.cancel(1);
    assert_eq!(member.push(3, key()), known(2, Some(JobState::Waiting)));
}

#[test]
fn a_retried_job_gets_its_key_back_only_if_that_is_free() {
    let mut member = Member::new();
    for id in [1, 2] {
        member.add(id, key());
        member.fail(id);
    }

    member.retry(2);
    member.retry(1);
    assert_eq!([1, 2].map(|id| member.job(id).unique()), [None, Some("key")]);
    member.complete(1);
    assert_eq!(member.push(3, key()), known(2, Some(JobState::Waiting)));

    // A cancelled job is over for users, although its worker has not stopped it yet.
    member.fail(2);
    member.add(3, key());
    member.lend(3);
    member.cancel(3);
    member.retry(2);
    assert_eq!(member.push(4, key()), known(2, Some(JobState::Waiting)));
}

#[test]
fn a_plain_push_takes_the_key_of_a_cancelled_job_that_still_runs() {
    let mut member = Member::new();
    member.add(1, key());
    member.lend(1);
    member.cancel(1);

    member.add(2, key());
    assert_eq!([1, 2].map(|id| member.job(id).unique()), [None, Some("key")]);
    assert_eq!(member.push(3, key()), known(2, Some(JobState::Waiting)));
}

#[test]
fn a_job_that_arrives_as_failed_passes_the_key_and_the_bound_and_keeps_its_age() {
    let mut member = Member::new();
    member.step(Step::SetBound(queue(), Some(1)));
    member.add(1, key());

    // This is an hour before the time that the entries of a `Replica` have.
    let background = Background { failed_at: Some(1_800_000_000 - 3600), ..Background::default() };
    member.add(2, failed_elsewhere(background));
    assert_eq!([1, 2].map(|id| member.job(id).unique()), [Some("key"); 2]);
    assert_eq!(member.push(3, key()), known(1, Some(JobState::Waiting)));

    let jobs = member.0.state.jobs();
    let (number, job) = member.find(2);
    assert_eq!(jobs.background(number, job), background);
    assert_eq!(jobs.failed_for(number, job, member.0.now + 1000), 60 * MINUTE);
}

// ---- causes ----

#[test]
fn the_words_of_a_reason_decide_only_for_earlier_formats() {
    let words = "the process that had it is gone (again)";
    let mut member = Member::in_format(Format::Three);
    member.add(1, With::default());
    member.attempt(1, Return::RetryWithoutCause { delay: 0, reason: words.into() });

    member.0.format = Format::Four;
    member.apply(Vec::new());
    assert!(member.job(1).was_lost_again());

    for (cause, is_again) in [
        (JobCause::Failover, true),
        (JobCause::Failed, false),
        (JobCause::WorkerLost, false),
        (JobCause::WorkerLost, true),
    ] {
        member.attempt(1, Return::Retry { delay: 0, reason: words.into(), cause });
        assert_eq!(
            (member.job(1).cause(), member.job(1).was_lost_again()),
            (Some(cause), is_again)
        );
    }

    member.fail(1);
    member.retry(1);
    assert_eq!((member.job(1).cause(), member.job(1).was_lost_again()), (None, false));
}

#[test]
fn a_delay_tells_its_kind_and_its_beginning_whatever_its_length() {
    let mut member = Member::new();
    member.add(1, With::default());

    let retry = Return::Retry { delay: 600 * MINUTE, reason: "no".into(), cause: JobCause::Failed };
    for (how, is_retrying) in [
        (retry.clone(), true),
        (Return::Snoozed { delay: 1 }, false),
        (retry, true),
        (Return::Postponed { delay: 600 * MINUTE }, true),
        (Return::Unreadable { delay: 600 * MINUTE }, true),
    ] {
        member.0.now += 10;
        member.attempt(1, how);
        let (number, job) = member.find(1);
        assert_eq!(member.0.state.jobs().since(number, job), member.0.now);
        assert_eq!(member.is_retrying(1), is_retrying);

        member.step(Step::RunNow(queue(), JobId(1)));
        assert!(member.0.state.jobs().all_stays().is_empty());
    }
}

// ---- batches ----

/// Returns a member whose batch has ended with the failed jobs 1 and 2.
fn with_held_back_follow_up() -> Member {
    let mut member = Member::new();
    member.add(1, in_batch());
    member.add(2, in_batch());
    member.add(FOLLOW_UP, after_batch(true));
    member.fail(1);
    member.fail(2);
    assert!(member.job(FOLLOW_UP).is_held_back());
    member
}

#[test]
fn a_follow_up_is_held_back_until_each_failed_member_is_done() {
    let mut member = with_held_back_follow_up();
    member.retry(1);
    assert_eq!(member.job(FOLLOW_UP).awaited_batch(), Some(BATCH));
    assert_eq!(member.job(FOLLOW_UP).reason(), None);

    member.complete(1);
    let reason = "its batch is incomplete: of 2 members, 1 failed and 0 removed";
    assert_eq!(member.job(FOLLOW_UP).reason(), Some(reason));

    // A worker that was considered lost completes the other one.
    member.complete(2);
    assert_eq!(
        (member.job(FOLLOW_UP).phase, member.job(FOLLOW_UP).reason()),
        (Phase::Waiting, None)
    );
}

#[test]
fn a_forced_follow_up_is_not_taken_back() {
    let mut member = with_held_back_follow_up();
    member.retry(FOLLOW_UP);
    assert!(member.job(FOLLOW_UP).is_held_back());

    member.step(Step::Force(member.number(FOLLOW_UP)));
    member.retry(1);
    assert_eq!(member.job(FOLLOW_UP).phase, Phase::Waiting);
    assert!(member.counts().has_ended);

    // From here on, it fails and is retried like any job.
    member.fail(FOLLOW_UP);
    member.retry(FOLLOW_UP);
    assert_eq!(member.job(FOLLOW_UP).phase, Phase::Waiting);
}

#[test]
fn a_follow_up_that_is_discarded_while_it_is_held_back_can_be_replaced() {
    let mut member = with_held_back_follow_up();
    member.cancel(FOLLOW_UP);
    member.add(FOLLOW_UP, after_batch(true));
    assert!(member.job(FOLLOW_UP).is_held_back());

    member.cancel(FOLLOW_UP);
    for id in [1, 2] {
        member.retry(id);
        member.complete(id);
    }
    member.add(FOLLOW_UP, after_batch(true));
    assert_eq!(member.job(FOLLOW_UP).phase, Phase::Waiting);
}

#[test]
fn a_member_is_removed_only_by_a_replacement_from_outside_its_batch() {
    let mut member = Member::new();
    for id in [1, 2] {
        member.add(id, With { role: Some(Role::Member(BATCH)), replaces: true, ..key() });
    }
    let counts = member.counts();
    assert_eq!([counts.total, counts.removed, counts.unfinished()], [1, 0, 1]);

    member.add(3, With { replaces: true, ..key() });
    let counts = member.counts();
    assert_eq!([counts.total, counts.removed, counts.unfinished()], [1, 1, 0]);
}

#[test]
fn a_follow_up_of_format_3_runs_although_a_member_has_failed() {
    let mut member = Member::in_format(Format::Three);
    member.add(1, in_batch());
    member.add(FOLLOW_UP, after_batch(false));

    member.0.format = Format::Four;
    member.fail(1);
    assert_eq!(member.job(FOLLOW_UP).phase, Phase::Waiting);
}
