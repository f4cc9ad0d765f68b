//! What format 3 adds to the state, and what the state keeps or frees besides its format.

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{End, State, apply::MAX_OUTCOMES, tests::Replica};
use crate::entry::*;

fn name(name: &str) -> Namespace {
    Namespace::new(name).unwrap()
}

fn replica() -> Replica {
    let mut replica = Replica::at(5000);
    replica.format = Format::Three;
    replica
}

fn push(queue: &str, job: NewJob) -> Step {
    Step::Push { queue: name(queue), job, payload: 0, lend: false }
}

fn replacing(id: u128, key: &str) -> Step {
    let job = NewJob { unique: Some(key.into()), ..NewJob::new(JobId(id)) };
    let options = PushOptions { replaces: true, ..PushOptions::default() };
    Step::PushWith { queue: name("q"), job, options, payload: 0, lend: false, held: None }
}

fn reload(replica: &mut Replica) {
    replica.state = State::load(&mut &replica.checkpoint()[..]).unwrap();
}

/// Pushes and completes jobs with the ids from 0 on.
fn run(replica: &mut Replica, queue: &str, jobs: usize, remember: Millis) {
    let pushes =
        (0..jobs).map(|id| push(queue, NewJob { remember, ..NewJob::new(JobId(id as u128)) }));
    replica.steps(pushes.collect());
    let done = replica
        .state
        .jobs()
        .table()
        .iter()
        .map(|(number, _)| Op::Done(number))
        .collect();
    replica.apply(done);
}

#[test]
fn a_bound_refuses_only_what_would_add_a_job() {
    let mut replica = replica();
    replica.step(Step::SetBound(name("q"), Some(2)));
    assert_eq!(replica.step(replacing(1, "a")), Outcome::Added);
    assert_eq!(replica.step(replacing(2, "b")), Outcome::Added);
    replica.apply(vec![
        Op::Lend { job: 2, is_counted: false },
        Op::Back(2, Return::FailWithoutCause { reason: "no".into() }),
    ]);
    reload(&mut replica);

    assert_eq!(replica.step(push("q", NewJob::new(JobId(3)))), Outcome::AtBound);
    assert!(matches!(replica.step(push("q", NewJob::new(JobId(1)))), Outcome::Known { .. }));
    assert_eq!(replica.step(replacing(3, "a")), Outcome::Added);
    // A failed job would only lose its key.
    assert_eq!(replica.step(replacing(4, "b")), Outcome::AtBound);
    assert_eq!(replica.step(push("other", NewJob::new(JobId(4)))), Outcome::Added);

    replica.step(Step::SetBound(name("q"), None));
    assert_eq!(replica.step(replacing(4, "b")), Outcome::Added);
}

#[test]
fn an_entry_of_format_2_cannot_set_a_bound() {
    let bundle = BundleId { session: 1, sequence: 1, seen: 0 };
    let ops = vec![Op::Bundle(bundle, vec![Step::SetBound(name("q"), Some(1))])];
    assert!(Entry::decode(&Entry { format: Format::Two, wall: 0, ops }.encode()).is_err());
}

#[test]
fn a_busy_queue_does_not_evict_the_outcomes_of_a_quiet_one() {
    for format in [Format::One, Format::Three] {
        let mut replica = replica();
        replica.format = format;
        run(&mut replica, "quiet", 10, 0);
        replica.now += 1;
        run(&mut replica, "busy", MAX_OUTCOMES + 1, 0);
        if format == Format::Three {
            reload(&mut replica);
        }

        let end_of = |queue| replica.state.end_of(queue, JobId(0), replica.now);
        assert_eq!([end_of(0), end_of(1)], [Some(End::Done), None]);
        assert_eq!(replica.state.end_of(0, JobId(0), replica.now + 3_600_000), None);
    }
}

#[test]
fn deleting_a_queue_frees_its_remembered_ids_and_no_others() {
    let mut replica = Replica::at(5000);
    run(&mut replica, "kept", 100, 1 << 30);
    let before = replica.state.total_usage();
    run(&mut replica, "deleted", 25_000, 1 << 30);
    replica.step(Step::Delete(name("deleted")));
    reload(&mut replica);

    while replica.state.next_due().is_some() {
        replica.apply(Vec::new());
    }
    assert_eq!(replica.state.total_usage(), before);
    assert!(replica.state.is_remembered(0, JobId(99)));
}

#[test]
fn outcomes_and_sessions_count_only_beyond_their_reserve() {
    let mut replica = replica();
    run(&mut replica, "busy", MAX_OUTCOMES, 0);
    // The session still has an outcome for each of the pushes.
    assert!(replica.state.total_usage().memory > 4_000_000);

    replica.step(Step::Answer(Outcome::OK));
    assert_eq!(replica.state.total_usage().memory, 0);
}

#[test]
fn a_checkpoint_has_each_job_once_although_it_lets_go_of_them() {
    let mut replica = replica();
    let grouped = (0..1000).map(|id| {
        let job = NewJob::new(JobId(id));
        let options = PushOptions { group: Some(id.to_string().into()), ..PushOptions::default() };
        Step::PushWith { queue: name("q"), job, options, payload: 0, lend: false, held: None }
    });
    replica.steps(grouped.collect());

    let loaded = State::load(&mut &replica.checkpoint()[..]).unwrap();
    let written = replica.state.jobs();
    assert!(loaded.jobs().table().iter().eq(written.table().iter()));
    assert!(loaded.jobs().all_options().iter().eq(written.all_options().iter()));
}

#[test]
fn a_miss_counts_once_even_if_another_queue_knows_the_event() {
    let mut replica = replica();
    let mut subscribers = Subscribers::new();

    // The second queue is full, and subscribes after the first publish.
    for (number, queue) in [(0, name("early")), (1, name("late"))] {
        replica.step(Step::Subscribe { queue, pattern: "t".into(), may_miss: true });
        subscribers
            .insert(number, Subscriber { may_miss: true, has_room: number == 0, lend: false });

        for _ in 0..2 {
            replica.step(Step::Publish {
                topic: name("t"),
                event: Event {
                    id: JobId(1),
                    delay: 0,
                    remember: 0,
                    options: PushOptions::default(),
                },
                subscribers: subscribers.clone(),
                payload: 0,
            });
        }
    }
    assert_eq!(replica.state.subscriptions().get(1, "t").unwrap().missed, 1);
}
