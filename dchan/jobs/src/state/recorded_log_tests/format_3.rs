//! The entries of format 3 have the bytes of release 0.6.0, and applying one does what it did in that release.
//!
//! `log.bin` begins in the formats 1 and 2, and goes on with random entries in format 3. Among them are restores of the
//! log's own earlier states. If a test fails, fix the code and not the bytes or the checksums.

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{Logged, Member};
use crate::{entry::*, state::State};

const LOG: &[u8] = include_bytes!("../recorded-3/log.bin");
/// The state after that log.
const CHECKPOINT: &[u8] = include_bytes!("../recorded-3/log-checkpoint.bin");

const HOUR: Millis = 3_600_000;
const WEEK: Millis = 7 * 24 * HOUR;

#[test]
fn a_recorded_log_leads_to_the_recorded_states() {
    let log: Vec<Logged> = postcard::from_bytes(LOG).unwrap();
    let mut member = Member::default();
    for (index, (now, entry, checksum)) in log.into_iter().enumerate() {
        member.apply(now, entry);
        assert_eq!(member.checksum(), checksum, "entry {index}: {:?}", Entry::decode(entry));
        assert_eq!(Entry::decode(entry).unwrap().encode(), entry, "entry {index}");
    }
    assert_eq!(member.checkpoint(), CHECKPOINT);
}

#[test]
fn a_recorded_log_leads_to_the_same_states_from_its_checkpoints() {
    let log: Vec<Logged> = postcard::from_bytes(LOG).unwrap();
    let mut running = Member::default();
    let mut restarted = Member::default();
    for (index, (now, entry, checksum)) in log.into_iter().enumerate() {
        running.apply(now, entry);
        restarted.apply(now, entry);

        // A checkpoint of format 1 lacks how the last job of a schedule has ended, which later checksums cover.
        if restarted.state.format() > Format::One {
            restarted.state = reloaded(&restarted);
        }

        // A retry can leave a job with options that equal the default. Loading drops those, which changes only bytes.
        if restarted.checksum() != checksum {
            let expected = Member { state: reloaded(&running), ..Member::default() };
            assert_eq!(restarted.checkpoint(), expected.checkpoint(), "entry {index}");
            assert_eq!(restarted.blobs.payloads, running.blobs.payloads, "entry {index}");
        }
    }
    assert_eq!(restarted.checkpoint(), CHECKPOINT);
}

#[test]
fn a_recorded_entry_is_written_read_and_applied() {
    let recorded = include_bytes!("../recorded-3/entry.bin");
    assert_eq!(entry().encode()[..], recorded[..]);
    assert_eq!(Entry::decode(recorded).unwrap(), entry());

    let mut member = Member::default();
    member.apply(5000, recorded);
    assert_eq!(member.checkpoint(), include_bytes!("../recorded-3/checkpoint.bin"));
}

#[test]
fn the_recorded_limit_of_subscriptions_holds() {
    let steps = (0..10_001).map(|number| subscribe("q", &number.to_string())).collect();

    let mut member = Member::default();
    apply(&mut member, 0, vec![bundle(1, steps)]);
    assert_eq!(member.checksum(), 384_788_515);
}

#[test]
fn abandoned_batches_are_forgotten_at_the_recorded_time_and_pace() {
    let mut member = with_unused_batches(Role::Member);
    let mut checksums = Vec::new();
    for now in [HOUR - 1, HOUR, HOUR + 1] {
        apply(&mut member, now, vec![bundle(now, vec![Step::ForgetUnusedBatches])]);
        checksums.push(member.checksum());
    }
    assert_eq!(checksums, [3_161_690_754, 821_526_303, 10_087_162]);
}

#[test]
fn ended_batches_expire_at_the_recorded_time_and_pace() {
    let mut member = with_unused_batches(Role::FollowUp);
    let mut checksums = Vec::new();
    for now in [WEEK - 1, WEEK, WEEK + 1] {
        apply(&mut member, now, Vec::new());
        checksums.push(member.checksum());
    }
    assert_eq!(checksums, [1_331_756_798, 137_702_605, 567_162_512]);
}

/// Returns an entry with every operation, step and outcome that format 3 has added.
fn entry() -> Entry {
    let event = Event { id: JobId(1), delay: 2, remember: 3, options: PushOptions::default() };
    let subscribers = Subscribers::from([
        (0, Subscriber { may_miss: false, has_room: true, lend: false }),
        (1, Subscriber { may_miss: true, has_room: false, lend: false }),
    ]);
    let mut steps = vec![
        Step::SetBound(name("q"), Some(4)),
        subscribe("q", "order.*"),
        subscribe("stats", ">"),
        Step::Unsubscribe(name("q"), "other".into()),
        Step::Publish { topic: name("order.placed"), event, subscribers, payload: 1 },
        Step::RunNow(name("q"), JobId(1)),
        push(5, Role::Event(name("order.paid"))),
        push(6, Role::Member(JobId(7))),
        push(8, Role::FollowUp(JobId(7))),
        Step::ForgetBatch(JobId(7)),
        Step::ForgetUnusedBatches,
    ];

    let outcomes = [
        Outcome::AtBound,
        Outcome::Published { added: 9, known: 10, missed: 11 },
        Outcome::Blocked { queue: 12, obstacle: Obstacle::Restore },
        Outcome::Blocked { queue: 13, obstacle: Obstacle::CancelledJob },
        Outcome::Blocked { queue: 14, obstacle: Obstacle::Bound },
        Outcome::Blocked { queue: 15, obstacle: Obstacle::Founders },
        Outcome::TooManySubscribers,
        Outcome::TooManySubscriptions,
        Outcome::Deferred,
        Outcome::BatchEnded,
        Outcome::BatchInUse,
        Outcome::FollowUpLent(JobId(16)),
        Outcome::FollowUpsSkipped(17),
    ];
    steps.extend(outcomes.map(Step::Answer));

    // The bound refuses the first push of this run, so the second one is skipped.
    steps.push(Step::BeginRun(name("q")));
    steps.push(push(18, Role::Member(JobId(7))));
    steps.push(push(19, Role::Member(JobId(7))));

    let ops = vec![Op::NewPositions(1_800_000_000_500), bundle(20, steps)];
    Entry { format: Format::Three, wall: 1_800_000_000, ops }
}

/// Returns a member with one more batch than an entry removes. Each has had one job with this role.
fn with_unused_batches(role: fn(JobId) -> Role) -> Member {
    let pushes = (0..10_001).map(|id| push(id, role(JobId(id)))).collect();
    let done = (1..=10_001).map(Op::Done).collect();

    let mut member = Member::default();
    apply(&mut member, 0, vec![bundle(1, pushes)]);
    apply(&mut member, 0, done);
    member
}

fn name(name: &str) -> Namespace {
    Namespace::new(name).unwrap()
}

fn subscribe(queue: &str, pattern: &str) -> Step {
    Step::Subscribe { queue: name(queue), pattern: pattern.into(), may_miss: true }
}

fn push(id: u128, role: Role) -> Step {
    Step::PushWithRole {
        queue: name("q"),
        job: NewJob::new(JobId(id)),
        options: PushOptions::default(),
        retries: None,
        role: Box::new(role),
        payload: 0,
        lend: false,
        held: None,
    }
}

fn bundle(session: u64, steps: Vec<Step>) -> Op {
    Op::Bundle(BundleId { session, sequence: 1, seen: 0 }, steps)
}

fn apply(member: &mut Member, now: Millis, ops: Vec<Op>) {
    member.apply(now, &Entry { format: Format::Three, wall: 0, ops }.encode());
}

fn reloaded(member: &Member) -> State {
    State::load(&mut &member.checkpoint()[..]).unwrap()
}
