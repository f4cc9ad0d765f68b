//! Holds the memory that the state counts against what the allocator has given out.

use std::{alloc::System, env, process::Command, time::Duration};

use cap::Cap;
use dchan_core::{JobId, Namespace};
use dchan_raft::internal::{Blobs, SeqMap, StateMachine};

use super::{State, usage};
use crate::{entry::*, options::retry::Retries};

#[global_allocator]
static HEAP: Cap<System> = Cap::new(System, usize::MAX);

const JOBS: u64 = 40_000;
/// Is set in the process that runs only this test, so that no other one allocates meanwhile.
const IS_ALONE: &str = "DCHAN_TEST_IS_ALONE";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    Delayed,
    Expiring,
    LongKeys,
    ShortKeys,
    Grouped,
    OwnAttempts,
    Remembered,
    ChosenIds,
    Retrying,
    SameReason,
    OwnReasons,
    /// Two of three jobs are done, which leaves gaps in the tables.
    Sparse,
    OneBatch,
    OwnBatches,
    /// Each job has had a batch of its own, and is done.
    EmptyBatches,
    OwnTopics,
    Subscriptions,
}

/// Takes as much memory as the index of a group.
#[derive(Default)]
struct Places {
    all: SeqMap<[u32; 4]>,
    next: u64,
}

impl Blobs for Places {
    fn keep(&mut self, _payload: usize) -> Option<u64> {
        self.all.insert(self.next, [0; 4]);
        self.next += 1;
        Some(self.next - 1)
    }

    fn release(&mut self, blob: u64) {
        self.all.remove(blob);
    }
}

#[test]
fn the_count_is_close_to_that_of_the_allocator_for_each_kind_of_job() {
    if env::var_os(IS_ALONE).is_none() {
        let mut alone = Command::new(env::current_exe().unwrap());
        let output = alone.arg("usage_tests::").env(IS_ALONE, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("1 passed"), "{printed}");
        return;
    }

    use Kind::*;
    let kinds = [
        Plain,
        Delayed,
        Expiring,
        LongKeys,
        ShortKeys,
        Grouped,
        OwnAttempts,
        Remembered,
        ChosenIds,
        Retrying,
        SameReason,
        OwnReasons,
        Sparse,
        OneBatch,
        OwnBatches,
        EmptyBatches,
        OwnTopics,
        Subscriptions,
    ];
    let ratios = kinds.map(|kind| (kind, counted_by_allocated(kind)));
    // The allocator counts the bytes that were asked for, and takes up to 31 more for each block.
    assert!(ratios.iter().all(|(_, ratio)| (0.97..1.6).contains(ratio)), "{ratios:.2?}");
}

fn counted_by_allocated(kind: Kind) -> f64 {
    let mut state = State::default();
    let mut blobs = Places::default();
    let before = HEAP.allocated();

    // Outcomes have a limit of their own, and are not counted.
    let settings = Settings { keep_outcomes: Some(Duration::ZERO), ..Settings::default() };
    let jobs = match kind {
        // These have no large tables whose slack must even out.
        Kind::EmptyBatches | Kind::OwnBatches | Kind::OwnTopics | Kind::Subscriptions => JOBS / 4,
        _ => JOBS,
    };
    for first in (0..jobs).step_by(500) {
        let mut steps = vec![Step::Open(queue(), settings.clone())];
        steps.extend((first..first + 500).map(|number| push(kind, number)));
        let mut ops =
            vec![Op::Bundle(BundleId { session: 1, sequence: first + 1, seen: 0 }, steps)];
        ops.extend((first..first + 500).filter_map(|number| outcome(kind, number)));
        let entry = Entry { format: Format::LATEST, wall: 0, ops }.encode();
        state.apply(&entry, Duration::from_millis(first), &mut blobs).unwrap();
    }

    let counted = state.total_usage().memory;
    if kind == Kind::SameReason {
        let most = JOBS * (90 + usage::STAY);
        assert!(counted < most, "jobs that fail for one reason take {counted} bytes");
    }
    counted as f64 / (HEAP.allocated() - before) as f64
}

fn queue() -> Namespace {
    Namespace::new("q").unwrap()
}

fn push(kind: Kind, number: u64) -> Step {
    let mut job = NewJob::new(JobId(crate::base::hash::hash_u64(number).into()));
    let mut options = PushOptions::default();
    let mut retries = Retries::NONE;
    let mut role = None;
    let mut supplement = Supplement::default();
    match kind {
        Kind::Delayed => job.delay = 1 << 30,
        Kind::Expiring => options.expires_in = Some(1 << 30),
        Kind::LongKeys => job.unique = Some(format!("{number:0500}").into()),
        Kind::ShortKeys => job.unique = Some(format!("invoice {number:012}").into()),
        Kind::Grouped => options.group = Some(format!("customer {number:012}").into()),
        Kind::OwnAttempts => retries.attempts = Some(3),
        Kind::Remembered => job.remember = 1 << 30,
        Kind::ChosenIds => supplement.has_chosen_id = true,
        Kind::OneBatch => role = Some(Role::Member(JobId(1))),
        Kind::OwnBatches | Kind::EmptyBatches => role = Some(Role::Member(job.id)),
        Kind::OwnTopics => {
            role = Some(Role::Event(Namespace::new(&format!("order.{number}")).unwrap()))
        }
        Kind::Subscriptions => {
            let pattern = format!("order.{number}").into();
            return Step::Subscribe { queue: queue(), pattern, may_miss: false };
        }
        Kind::Plain | Kind::Retrying | Kind::SameReason | Kind::OwnReasons | Kind::Sparse => {}
    }

    Step::PushWithSupplement {
        queue: queue(),
        job,
        options,
        retries: Some(Box::new(retries)),
        role: role.map(Box::new),
        supplement,
        payload: 0,
        lend: outcome(kind, number).is_some(),
        held: None,
    }
}

fn outcome(kind: Kind, number: u64) -> Option<Op> {
    let cause = JobCause::Failed;
    let reason = match kind {
        Kind::Remembered | Kind::ChosenIds | Kind::EmptyBatches => return Some(Op::Done(number)),
        Kind::Retrying => {
            let retry = Return::Retry { delay: 1 << 30, reason: "busy".into(), cause };
            return Some(Op::Back(number, retry));
        }
        Kind::Sparse if !number.is_multiple_of(3) => return Some(Op::Done(number)),
        Kind::SameReason => "x".repeat(1000),
        Kind::OwnReasons => format!("{number:0300}"),
        _ => return None,
    };
    Some(Op::Back(number, Return::Fail { reason: reason.into(), cause }))
}
