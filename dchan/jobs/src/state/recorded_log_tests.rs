//! Applying an entry of format 1 does what it did in release 0.4.0. Otherwise, a stored log would lead to another state.
//!
//! `log.bin` has random entries of every kind, for a few queues, ids and keys, so that they meet jobs in every state.
//! Chosen entries for rare cases follow. Release 0.4.0 has applied them all, and has noted a checksum of its state after
//! each. If a test fails, fix the code and not the bytes or the checksums.

mod format_2;
mod format_3;
mod raised;

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::{Blobs, StateMachine};

use super::{State, apply::MAX_OUTCOMES};
use crate::{
    Priority,
    entry::{BundleId, Entry, Millis, NewJob, Op, PushOptions, Recurring, Settings, Step},
    options::timing::every,
};

const LOG: &[u8] = include_bytes!("recorded-1/log.bin");
/// The state after that log.
const CHECKPOINT: &[u8] = include_bytes!("recorded-1/log-checkpoint.bin");
/// The number of payloads that each entry has.
const PAYLOADS: usize = 4;

/// The time of an entry, its bytes, and the [checksum](Member::checksum) after it.
type Logged<'a> = (Millis, &'a [u8], u32);

#[derive(Default)]
struct Member {
    state: State,
    blobs: KeptBlobs,
}

#[derive(Default)]
struct KeptBlobs {
    last: u64,
    /// The index of the payload from which each blob was made.
    payloads: BTreeMap<u64, usize>,
}

#[test]
fn a_recorded_log_leads_to_the_recorded_states() {
    replay(|_| {});
}

#[test]
fn a_recorded_log_leads_to_the_same_states_from_any_checkpoint() {
    replay(|member| member.state = State::load(&mut &member.checkpoint()[..]).unwrap());
}

#[test]
fn the_recorded_limits_of_the_state_hold() {
    let queue = |name: &str| Namespace::new(name).unwrap();
    let bundle = |session, steps| Op::Bundle(BundleId { session, sequence: 1, seen: 0 }, steps);
    let checksum_after = |ops| {
        let mut member = Member::default();
        member.apply(0, &Entry { format: super::Format::One, wall: 0, ops }.encode());
        member.apply(1000, &Entry::default().encode());
        member.checksum()
    };
    let open = |number: u32| Step::Open(queue(&number.to_string()), Settings::default());
    let schedule = |number: u32| {
        let recurring = Recurring {
            timing: every(Duration::from_secs(1)),
            priority: Priority::Normal,
            group: None,
            may_overlap: false,
            content: "job".into(),
        };
        Step::Schedule(queue("q"), number.to_string().into(), Box::new(recurring))
    };
    // Even ids become ready, and odd ones expire.
    let push = |id: u128| Step::PushWith {
        queue: queue("q"),
        job: NewJob { delay: 1, ..NewJob::new(JobId(id)) },
        options: PushOptions { expires_in: (id % 2 == 1).then_some(1), ..PushOptions::default() },
        payload: 0,
        lend: false,
        held: None,
    };
    let queues = checksum_after(vec![bundle(1, (0..10_001).map(open).collect())]);
    let schedules = checksum_after(vec![bundle(1, (0..4097).map(schedule).collect())]);
    let expiries = checksum_after(vec![bundle(1, (0..20_002).map(push).collect())]);
    let sessions = checksum_after((0..25_002).map(|session| bundle(session, Vec::new())).collect());
    assert_eq!(
        [queues, schedules, expiries, sessions],
        [527_928_307, 2_553_219_004, 837_364_637, 1_886_382_251]
    );
    assert_eq!(MAX_OUTCOMES, 131_072);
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

impl Member {
    fn apply(&mut self, now: Millis, entry: &[u8]) {
        self.state.apply(entry, Duration::from_millis(now), &mut self.blobs).unwrap();
    }

    fn checkpoint(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.state.freeze()(&mut bytes).unwrap();
        bytes
    }

    /// Covers the blobs and the checkpoint, which includes the outcomes of each session's last bundle.
    fn checksum(&self) -> u32 {
        let mut bytes = self.checkpoint();
        postcard::to_extend(&self.blobs.payloads, &mut bytes).unwrap();
        crc32fast::hash(&bytes)
    }
}

impl Blobs for KeptBlobs {
    fn keep(&mut self, payload: usize) -> Option<u64> {
        if payload >= PAYLOADS {
            return None;
        }
        self.last += 1;
        self.payloads.insert(self.last, payload);
        Some(self.last)
    }

    fn release(&mut self, blob: u64) {
        assert!(self.payloads.remove(&blob).is_some(), "blob {blob} is released twice");
    }
}
