//! Applying an entry of format 2 does what it did in release 0.5.0.
//!
//! `log.bin` begins in format 1, as each cluster does, and goes on with random entries of every kind in format 2. That
//! release has applied them all. If a test fails, fix the code and not the bytes or the checksums.

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{Logged, Member};
use crate::{
    entry::{BundleId, Entry, Format, Holder, NewJob, Op, PushOptions, Step},
    state::State,
};

const LOG: &[u8] = include_bytes!("../recorded-2/log.bin");
/// The state after that log.
const CHECKPOINT: &[u8] = include_bytes!("../recorded-2/log-checkpoint.bin");

#[test]
fn a_recorded_log_leads_to_the_recorded_states() {
    replay(|_| {});
}

#[test]
fn a_recorded_log_leads_to_the_same_states_from_any_checkpoint() {
    replay(|member| member.state = State::load(&mut &member.checkpoint()[..]).unwrap());
}

#[test]
fn the_recorded_limit_of_singletons_holds() {
    let mut grants = Vec::new();
    for offer in 0..4097 {
        let holder = Holder { offer, node: "n:1".into(), token: 1 };
        grants.push(Op::Grant { name: offer.to_string().into(), holder, epoch: 0 });
    }

    let mut member = Member::default();
    apply(&mut member, grants);
    assert_eq!(member.checksum(), 2_496_630_796);
}

#[test]
fn the_recorded_limits_of_a_cancelled_group_hold() {
    let queue = Namespace::new("q").unwrap();
    let mut steps = Vec::new();
    for id in 0..32_770 {
        steps.push(Step::PushWith {
            queue: queue.clone(),
            job: NewJob::new(JobId(id)),
            options: PushOptions { group: Some("g".into()), ..PushOptions::default() },
            payload: 0,
            lend: false,
            held: None,
        });
    }
    steps.push(Step::CancelGroup { queue, group: "g".into(), held: Vec::new() });

    // Each entry removes only some of the jobs, and not all of their outcomes are kept.
    let mut member = Member::default();
    apply(&mut member, vec![Op::Bundle(BundleId { session: 1, sequence: 1, seen: 0 }, steps)]);
    let after_first = member.checksum();
    for _ in 0..8 {
        apply(&mut member, Vec::new());
    }
    assert_eq!([after_first, member.checksum()], [1_304_543_597, 4_102_873_533]);
}

fn apply(member: &mut Member, ops: Vec<Op>) {
    member.apply(0, &Entry { format: Format::Two, wall: 0, ops }.encode());
}

fn replay(after_each_entry: impl Fn(&mut Member)) {
    let log: Vec<Logged> = postcard::from_bytes(LOG).unwrap();
    let mut member = Member::default();
    for (index, (now, entry, checksum)) in log.into_iter().enumerate() {
        member.apply(now, entry);
        assert_eq!(member.checksum(), checksum, "entry {index}: {:?}", Entry::decode(entry));
        assert_eq!(Entry::decode(entry).unwrap().encode(), entry, "entry {index}");
        after_each_entry(&mut member);
    }
    assert_eq!(member.checkpoint(), CHECKPOINT);
}
