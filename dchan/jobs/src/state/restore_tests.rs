//! Restores batches from real backups, into clusters in which they have gone on and into new ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{Phase, Snapshot, State, backup::Contents, tests::Replica};
use crate::{
    entry::{backup::Record, *},
    leader::fuzzing::propose,
    protocol::{Request, check_records},
};

const BATCH: JobId = JobId(1 << 100);
const FOLLOW_UP: JobId = JobId(1 << 101);
const QUEUES: [&str; 3] = ["a", "b", "c"];
const WALL: Millis = 1_800_000_000_000;

struct Cluster(Replica);

struct Backup {
    id: u64,
    records: BTreeMap<Namespace, Vec<Record>>,
}

struct EmptyContents;

impl Contents for EmptyContents {
    fn has(&self, _blob: u64) -> bool {
        true
    }

    fn read(&mut self, _blob: u64) -> io::Result<&[u8]> {
        Ok(&[])
    }
}

fn name(queue: &str) -> Namespace {
    Namespace::new(queue).unwrap()
}

impl Cluster {
    fn new() -> Self {
        let mut replica = Replica::at(1000);
        replica.format = Format::LATEST;
        Self(replica)
    }

    fn push(&mut self, queue: &str, id: JobId, role: Role) {
        self.push_with(queue, id, role, Supplement::default());
    }

    fn push_with(&mut self, queue: &str, id: JobId, role: Role, supplement: Supplement) {
        let push = Step::PushWithSupplement {
            queue: name(queue),
            job: NewJob::new(id),
            options: PushOptions::default(),
            retries: None,
            role: Some(Box::new(role)),
            supplement,
            payload: 0,
            lend: false,
            held: None,
        };
        assert_eq!(self.0.step(push), Outcome::Added);
    }

    fn add_member(&mut self, queue: &str, id: u128) {
        self.push(queue, JobId(id), Role::Member(BATCH));
    }

    fn find(&self, queue: &str, id: JobId) -> Option<(JobNumber, Phase)> {
        let state = &self.0.state;
        let (number, job) = state.jobs().by_id(state.number_of(&name(queue))?, id)?;
        Some((number, job.phase))
    }

    fn number(&self, queue: &str, id: JobId) -> JobNumber {
        let (number, _) = self.find(queue, id).unwrap();
        number
    }

    fn complete(&mut self, queue: &str, id: JobId) {
        self.0.apply(vec![Op::Done(self.number(queue, id))]);
    }

    fn lend(&mut self, queue: &str, id: JobId) {
        self.0.apply(vec![Op::Lend { job: self.number(queue, id), is_counted: false }]);
    }

    fn take_back(&mut self, queue: &str, id: JobId, how: Return) {
        self.0.apply(vec![Op::Back(self.number(queue, id), how)]);
    }

    fn fail(&mut self, queue: &str, id: JobId) {
        self.lend(queue, id);
        self.take_back(queue, id, Return::Fail { reason: "no".into(), cause: JobCause::Failed });
    }

    fn retry(&mut self, queue: &str, id: JobId) {
        self.0.step(Step::Retry(vec![self.number(queue, id)], None));
    }

    fn discard(&mut self, queue: &str, id: JobId) {
        self.0.step(Step::Discard(vec![self.number(queue, id)], None));
    }

    fn wall(&self) -> Millis {
        WALL + self.0.now
    }

    fn back_up(&self, id: u64) -> Backup {
        let Replica { state, now, .. } = &self.0;
        let mut snapshot =
            Snapshot::new(state, BTreeSet::new(), EmptyContents, id, *now, self.wall());
        let mut records: BTreeMap<_, Vec<_>> = BTreeMap::new();
        loop {
            let frame = snapshot.next_frame().unwrap();
            if frame.is_empty() {
                return Backup { id, records };
            }
            for section in frame {
                check_records(&section.records).unwrap();
                records.entry(section.queue).or_default().extend(section.records);
            }
        }
    }

    /// Restores a queue, with an entry for each record. Returns the first outcome that is not plainly OK, and stops there.
    fn try_restore(&mut self, backup: &Backup, queue: &str) -> Outcome {
        let wall = self.wall();
        let mut at = RestorePosition { backup: backup.id, record: 0 };
        for record in &backup.records[&name(queue)] {
            let records = vec![record.clone()];
            let step = Step::Restore { queue: name(queue), at, records, payload: 0, wall };
            let outcome = self.0.step(step);
            if outcome != Outcome::OK {
                return outcome;
            }
            at.record += 1;
        }
        self.0.step(Step::Restored(name(queue), at))
    }

    fn restore(&mut self, backup: &Backup, queue: &str) {
        assert_eq!(self.try_restore(backup, queue), Outcome::OK);
        assert_eq!(self.0.step(Step::ResumeRestored(name(queue))), Outcome::OK);
    }

    /// Goes on from a checkpoint.
    fn restart(&mut self) {
        let loaded = State::load(&mut &self.0.checkpoint()[..]).unwrap();
        for queue in loaded.queues_after(None) {
            assert_eq!(loaded.usage(queue), self.0.state.usage(queue));
        }
        self.0.state = loaded;
    }

    /// Returns the unfinished, done, failed and removed members.
    fn counts(&self) -> [u64; 4] {
        let counts = self.0.state.batches().get(BATCH).unwrap().counts();
        [counts.unfinished(), counts.done, counts.failed, counts.removed]
    }
}

#[test]
fn the_restore_of_one_queue_leaves_the_removed_member_of_another_as_it_is() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.add_member("b", 2);
    let backup = cluster.back_up(1);

    cluster.complete("a", JobId(1));
    cluster.discard("b", JobId(2));
    cluster.restore(&backup, "a");
    assert_eq!(cluster.counts(), [1, 0, 0, 1]);
}

/// What the model knows of a member.
#[derive(Clone, Copy, PartialEq)]
enum Standing {
    Waiting,
    Failed,
    FailedAndDiscarded,
    Done,
    Removed,
    /// The cluster knows it only from backups, in which it was waiting.
    LeftOut,
    /// The same, but it has failed in one of them.
    LeftOutFailed,
}

/// The members by their ids. The id of each also determines its queue.
type Model = BTreeMap<u128, Standing>;

fn queue_of(member: u128) -> &'static str {
    QUEUES[member as usize % QUEUES.len()]
}

impl Standing {
    fn is_in_queue(self) -> bool {
        matches!(self, Self::Waiting | Self::Failed)
    }

    fn without_its_job(self) -> Self {
        match self {
            Self::Waiting => Self::Removed,
            Self::Failed => Self::FailedAndDiscarded,
            other => other,
        }
    }

    fn left_out(self) -> Self {
        match self {
            Self::Waiting => Self::LeftOut,
            Self::Failed | Self::FailedAndDiscarded => Self::LeftOutFailed,
            other => other,
        }
    }
}

fn counts_of(model: &Model) -> [u64; 4] {
    let mut counts = [0; 4];
    for standing in model.values() {
        let index = match standing {
            Standing::Waiting => 0,
            Standing::Done => 1,
            Standing::Failed | Standing::FailedAndDiscarded | Standing::LeftOutFailed => 2,
            Standing::Removed | Standing::LeftOut => 3,
        };
        counts[index] += 1;
    }
    counts
}

#[test]
fn each_member_counts_once_whichever_queues_are_restored_from_whichever_backups() {
    for seed in 0..40 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new();
        let mut model = Model::new();
        for member in 0..30 {
            cluster.add_member(queue_of(member), member);
            model.insert(member, Standing::Waiting);
        }
        let mut backups = vec![(cluster.back_up(0), model.clone())];

        for round in 1..150 {
            let queue = QUEUES[rng.usize(..QUEUES.len())];
            let chosen = rng.usize(..backups.len());
            match rng.u8(..40) {
                0..3 => backups.push((cluster.back_up(round), model.clone())),
                3..6 => replace_queue(&mut cluster, &mut model, &backups[chosen], queue),
                6 => {
                    // The cluster is lost. Its later backups can still be restored into the new one.
                    model.clear();
                    cluster = Cluster::new();
                    cluster.0.now += round;
                    for queue in QUEUES {
                        cluster.0.step(Step::Open(name(queue), Settings::default()));
                    }

                    // The backup has the batch with each queue that has had a job of it.
                    replace_queue(&mut cluster, &mut model, &backups[chosen], queue);
                    for queue in QUEUES {
                        if cluster.0.state.batches().get(BATCH).is_none() {
                            replace_queue(&mut cluster, &mut model, &backups[chosen], queue);
                        }
                    }
                }
                7..10 => cluster.restart(),
                10..20 => {
                    let member = u128::from(round) + 30;
                    cluster.add_member(queue_of(member), member);
                    model.insert(member, Standing::Waiting);
                }
                _ => disturb(&mut rng, &mut cluster, &mut model),
            }
            assert_eq!(cluster.counts(), counts_of(&model), "seed {seed}, round {round}");
        }
    }
}

fn disturb(rng: &mut fastrand::Rng, cluster: &mut Cluster, model: &mut Model) {
    let member = *rng.choice(model.keys()).unwrap();
    let queue = queue_of(member);
    let id = JobId(member);

    let standing = model.get_mut(&member).unwrap();
    match (*standing, rng.u8(..3)) {
        (Standing::Waiting | Standing::Failed, 0) => {
            cluster.discard(queue, id);
            *standing = standing.without_its_job();
        }
        (Standing::Waiting, 1) => {
            cluster.complete(queue, id);
            *standing = Standing::Done;
        }
        (Standing::Waiting, _) => {
            cluster.fail(queue, id);
            *standing = Standing::Failed;
        }
        (Standing::Failed, _) => {
            cluster.retry(queue, id);
            *standing = Standing::Waiting;
        }
        _ => {}
    }
}

/// Deletes a queue, and restores it.
fn replace_queue(cluster: &mut Cluster, model: &mut Model, from: &(Backup, Model), queue: &str) {
    for (member, standing) in model.iter_mut() {
        if queue_of(*member) == queue && standing.is_in_queue() {
            cluster.discard(queue, JobId(*member));
            *standing = standing.without_its_job();
        }
    }
    assert_eq!(cluster.0.step(Step::Delete(name(queue))), Outcome::OK);

    let (backup, saved) = from;
    cluster.restore(backup, queue);

    let records = &backup.records[&name(queue)];
    let has_batch = records.iter().any(|record| matches!(record, Record::Batch(..)));
    if !has_batch {
        return;
    }

    for (member, standing) in saved {
        let is_news = match model.get(member) {
            None | Some(Standing::LeftOut) => true,
            Some(Standing::LeftOutFailed) => matches!(standing, Standing::Done | Standing::Removed),
            Some(_) => false,
        };

        if queue_of(*member) == queue && standing.is_in_queue() {
            model.insert(*member, *standing);
        } else if is_news {
            model.insert(*member, standing.left_out());
        }
    }
}

/// Returns the counts in a new cluster that gets these queues.
fn counts_after_restoring(queues: [(&Backup, &str); 2]) -> [u64; 4] {
    let mut cluster = Cluster::new();
    for (backup, queue) in queues {
        cluster.restore(backup, queue);
    }
    cluster.counts()
}

#[test]
fn queues_from_two_backups_can_make_one_cluster() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.add_member("b", 2);
    let earlier = cluster.back_up(1);

    cluster.add_member("b", 3);
    cluster.add_member("b", 4);
    cluster.complete("b", JobId(2));
    cluster.complete("b", JobId(3));
    let later = cluster.back_up(2);

    for order in [[(&earlier, "a"), (&later, "b")], [(&later, "b"), (&earlier, "a")]] {
        assert_eq!(counts_after_restoring(order), [2, 2, 0, 0]);
    }
}

#[test]
fn a_queue_whose_members_are_over_brings_their_ends() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.add_member("b", 2);
    let earlier = cluster.back_up(1);

    cluster.add_member("b", 3);
    cluster.complete("b", JobId(2));
    cluster.complete("b", JobId(3));
    cluster.restart();
    let later = cluster.back_up(2);

    for order in [[(&earlier, "a"), (&later, "b")], [(&later, "b"), (&earlier, "a")]] {
        assert_eq!(counts_after_restoring(order), [1, 2, 0, 0]);
    }
}

#[test]
fn a_member_that_is_left_out_counts_the_same_in_either_order_of_two_backups() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.add_member("b", 2);
    for member in 3..6 {
        cluster.add_member("c", member);
    }
    cluster.fail("c", JobId(3));
    cluster.fail("c", JobId(4));
    let earlier = cluster.back_up(1);

    cluster.retry("c", JobId(3));
    cluster.complete("c", JobId(3));
    cluster.retry("c", JobId(4));
    cluster.discard("c", JobId(4));
    cluster.fail("c", JobId(5));
    let later = cluster.back_up(2);

    for order in [[(&earlier, "a"), (&later, "b")], [(&later, "b"), (&earlier, "a")]] {
        assert_eq!(counts_after_restoring(order), [2, 1, 1, 1]);
    }
}

#[test]
fn members_that_join_a_restored_batch_are_not_those_of_a_newer_backup() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    let earlier = cluster.back_up(1);

    cluster.add_member("b", 2);
    cluster.add_member("b", 3);
    cluster.complete("b", JobId(3));
    let later = cluster.back_up(2);

    let mut cluster = Cluster::new();
    cluster.restore(&earlier, "a");
    cluster.restart();
    cluster.add_member("a", 4);
    cluster.add_member("a", 5);
    cluster.complete("a", JobId(4));

    cluster.restore(&later, "b");
    assert_eq!(cluster.counts(), [3, 2, 0, 0]);
}

#[test]
fn members_that_join_on_older_volumes_are_not_those_of_a_newer_backup() {
    let [mut lost, mut older] = [Cluster::new(), Cluster::new()];
    lost.add_member("a", 1);
    older.add_member("a", 1);
    lost.add_member("b", 2);
    let backup = lost.back_up(1);

    // Any request makes a new leader commit its first entry.
    let (entry, _) =
        propose(&older.0.state, Request::RestoreToken(0), false, Duration::ZERO).unwrap();
    older.0.apply(Entry::decode(&entry).unwrap().ops);
    older.add_member("a", 3);
    older.complete("a", JobId(3));

    older.restore(&backup, "b");
    assert_eq!(older.counts(), [2, 1, 0, 0]);
}

#[test]
fn restored_members_are_new_to_another_batch_with_the_same_id() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    let backup = cluster.back_up(1);

    cluster.complete("a", JobId(1));
    cluster.0.step(Step::ForgetBatch(BATCH));
    cluster.add_member("b", 2);
    cluster.complete("b", JobId(2));

    cluster.restore(&backup, "a");
    assert_eq!(cluster.counts(), [1, 1, 0, 0]);
}

#[test]
fn a_large_batch_that_has_ended_long_ago_comes_back_with_its_follow_up() {
    let mut cluster = Cluster::new();
    for member in 0..5000 {
        cluster.add_member("a", member);
        cluster.complete("a", JobId(member));
    }
    cluster.push("mails", FOLLOW_UP, Role::FollowUp(BATCH));
    cluster.0.now += 30 * 86_400_000;
    let backup = cluster.back_up(1);

    let mut cluster = Cluster::new();
    cluster.0.now += 30 * 86_400_000;
    cluster.restore(&backup, "mails");
    assert_eq!(cluster.counts(), [0, 5000, 0, 0]);

    // The batch is all that its queue takes once the follow-up is over, and it is overdue.
    cluster.complete("mails", FOLLOW_UP);
    assert_eq!(cluster.0.state.batches().len(), 0);
    assert_eq!(cluster.0.state.usage(0).memory, 0);
}

/// Returns a cluster whose batch has ended since the backup, because its only member was discarded.
fn with_ready_follow_up() -> (Cluster, Backup) {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.push("mails", FOLLOW_UP, Role::FollowUp(BATCH));
    let backup = cluster.back_up(1);

    cluster.discard("a", JobId(1));
    (cluster, backup)
}

fn assert_follow_up_waits_for_the_member(mut cluster: Cluster) {
    let follow_up = cluster.number("mails", FOLLOW_UP);
    cluster.restart();
    cluster.retry("mails", FOLLOW_UP);
    assert_eq!(cluster.find("mails", FOLLOW_UP), Some((follow_up, Phase::Delayed)));
    assert_eq!(cluster.counts(), [1, 0, 0, 0]);

    cluster.complete("a", JobId(1));
    assert_eq!(cluster.find("mails", FOLLOW_UP), Some((follow_up, Phase::Waiting)));
}

#[test]
fn a_ready_follow_up_waits_for_restored_members() {
    let (mut cluster, backup) = with_ready_follow_up();
    cluster.restore(&backup, "a");
    assert_follow_up_waits_for_the_member(cluster);
}

#[test]
fn a_failed_follow_up_waits_for_restored_members_once_it_is_retried() {
    let (mut cluster, backup) = with_ready_follow_up();
    cluster.fail("mails", FOLLOW_UP);
    cluster.restore(&backup, "a");
    assert!(matches!(cluster.find("mails", FOLLOW_UP), Some((_, Phase::Failed))));
    assert_follow_up_waits_for_the_member(cluster);
}

#[test]
fn no_member_is_restored_while_a_worker_may_have_the_follow_up() {
    let (mut cluster, backup) = with_ready_follow_up();
    cluster.lend("mails", FOLLOW_UP);
    assert_eq!(cluster.try_restore(&backup, "a"), Outcome::FollowUpLent(FOLLOW_UP));
    assert_eq!(cluster.find("a", JobId(1)), None);

    cluster.take_back("mails", FOLLOW_UP, Return::Unbegun);
    cluster.restore(&backup, "a");
    assert_follow_up_waits_for_the_member(cluster);
}

#[test]
fn a_follow_up_that_is_postponed_for_ever_does_not_wait_for_its_batch() {
    let (mut cluster, _) = with_ready_follow_up();
    cluster.lend("mails", FOLLOW_UP);
    cluster.take_back("mails", FOLLOW_UP, Return::Snoozed { delay: Millis::MAX });
    cluster.retry("mails", FOLLOW_UP);
    assert!(matches!(cluster.find("mails", FOLLOW_UP), Some((_, Phase::Waiting))));
}

#[test]
fn a_restore_tells_of_a_follow_up_that_another_one_has_replaced() {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.push("mails", FOLLOW_UP, Role::FollowUp(BATCH));
    let backup = cluster.back_up(1);

    cluster.discard("mails", FOLLOW_UP);
    cluster.push("letters", FOLLOW_UP, Role::FollowUp(BATCH));
    assert_eq!(cluster.try_restore(&backup, "mails"), Outcome::FollowUpsSkipped(1));
    assert_eq!(cluster.find("mails", FOLLOW_UP), None);
}

/// Returns a cluster with a member in each of "a" and "b", and a follow-up in "mails" that needs both.
fn with_demanding_follow_up() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.add_member("a", 1);
    cluster.add_member("b", 2);

    let supplement = Supplement { needs_complete_batch: true, ..Supplement::default() };
    cluster.push_with("mails", FOLLOW_UP, Role::FollowUp(BATCH), supplement);
    cluster
}

fn phase_of_follow_up(cluster: &Cluster) -> Phase {
    let (_, phase) = cluster.find("mails", FOLLOW_UP).unwrap();
    phase
}

#[test]
fn a_follow_up_does_not_run_without_the_members_that_a_restore_has_left_out() {
    let backup = with_demanding_follow_up().back_up(1);

    let mut cluster = Cluster::new();
    cluster.restore(&backup, "mails");
    cluster.restore(&backup, "a");
    cluster.complete("a", JobId(1));
    assert_eq!(phase_of_follow_up(&cluster), Phase::Failed);

    cluster.restart();
    cluster.restore(&backup, "b");
    assert_eq!(phase_of_follow_up(&cluster), Phase::Delayed);
    cluster.complete("b", JobId(2));
    assert_eq!(phase_of_follow_up(&cluster), Phase::Waiting);
}

#[test]
fn a_follow_up_that_is_held_back_waits_for_a_restored_member_that_is_retried() {
    let mut old = with_demanding_follow_up();
    old.complete("a", JobId(1));
    old.fail("b", JobId(2));
    let backup = old.back_up(1);

    for order in [["mails", "b"], ["b", "mails"]] {
        let mut cluster = Cluster::new();
        for queue in order {
            cluster.restore(&backup, queue);
        }
        cluster.retry("mails", FOLLOW_UP);
        assert_eq!(phase_of_follow_up(&cluster), Phase::Failed);

        cluster.retry("b", JobId(2));
        assert_eq!(phase_of_follow_up(&cluster), Phase::Delayed);
        cluster.complete("b", JobId(2));
        assert_eq!(
            (phase_of_follow_up(&cluster), cluster.counts()),
            (Phase::Waiting, [0, 2, 0, 0])
        );
    }
}

#[test]
fn a_follow_up_that_was_held_back_and_is_not_restored_can_be_pushed_again() {
    let mut old = with_demanding_follow_up();
    old.complete("a", JobId(1));
    old.fail("b", JobId(2));

    let mut cluster = Cluster::new();
    cluster.restore(&old.back_up(1), "b");
    cluster.push("mails", FOLLOW_UP, Role::FollowUp(BATCH));
    assert_eq!(phase_of_follow_up(&cluster), Phase::Waiting);
}
