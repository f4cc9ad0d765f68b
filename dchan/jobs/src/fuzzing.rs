//! Entry points that feed arbitrary bytes to the replicated queues, for the fuzzers in `fuzz/` and the test that replays
//! their findings. Not part of the public API.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dchan_core::{decode, internal::fuzzing::Input};
use dchan_raft::internal::{Blobs, MAX_ENTRY, StateMachine};

use crate::{
    base::content,
    leader::fuzzing::propose,
    protocol::{Answer, Request},
    state::{Phase, State},
};

/// A state with a job in each phase, and the entry that has led to it.
const CHECKPOINT: &[u8] = include_bytes!("state/recorded-1/checkpoint.bin");
const EXTENDED_ENTRY: &[u8] = include_bytes!("state/recorded-1/extended-entry.bin");
const EXTENDED_CHECKPOINT: &[u8] = include_bytes!("state/recorded-1/extended-checkpoint.bin");
const ENTRY: &[u8] = include_bytes!("state/recorded-1/entry.bin");
/// Valid requests of each kind, as one line of JSON each.
const REQUESTS: &str = include_str!("fuzzing/requests.jsonl");
/// Exceeds the numbers of the blobs in that state.
const FIRST_BLOB: u64 = 100;

/// Has a leader commit arbitrary requests, and decodes the same bytes as answers. Each message follows a byte for the
/// time that passes and for the disk, and two bytes for its length. Panics if the state becomes inconsistent.
pub fn queue_requests(data: &[u8]) {
    let (mut input, mut member) = (Input::new(data), Member::recorded());
    while !input.is_empty() {
        let (step, len) = (input.byte(), u16::from_le_bytes([input.byte(), input.byte()]));
        let rest = input.rest();
        let (message, rest) = rest.split_at(rest.len().min(len.into()));
        input = Input::new(rest);
        member.now += Duration::from_secs(step.into());
        drop(decode::<Answer>(message));
        // `step` is the seconds that pass. Its highest values also stand for full disks.
        let proposed = decode(message)
            .and_then(|request| propose(&member.state, request, step > 240, member.now));
        let Some((command, payloads)) = proposed else {
            continue;
        };
        assert!(command.len() + payloads.iter().map(Bytes::len).sum::<usize>() <= MAX_ENTRY);
        payloads.iter().for_each(|payload| drop(content::decode(payload)));
        assert!(member.apply(&command, payloads.len()), "the leader's own entry is malformed");
    }
    member.check();
}

/// Gives a follower arbitrary bytes as an entry or as a snapshot, as the first byte says. Panics if an entry leaves
/// the state inconsistent.
pub fn queue_entries(data: &[u8]) {
    let (mut input, mut member) = (Input::new(data), Member::recorded());
    if input.flag() {
        // The jobs of a snapshot may name any blobs, so only what follows from it must not panic.
        let Ok(state) = State::load(&mut input.rest()) else {
            return;
        };
        (member.state, member.blobs.live) = (state, None);
        member.apply(ENTRY, 4);
    } else {
        member.apply(input.rest(), 4);
        member.check();
    }
}

/// Returns the seed corpus: valid inputs, each with the name of its fuzz target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let requests: Vec<_> = REQUESTS.lines().map(frame).collect();
    let messages = [requests.concat()].into_iter().chain(requests);
    let entries = [
        (0, ENTRY),
        (1, CHECKPOINT),
        (0, EXTENDED_ENTRY),
        (1, EXTENDED_CHECKPOINT),
        (0, include_bytes!("state/recorded-2/entry.bin")),
        (1, include_bytes!("state/recorded-2/checkpoint.bin")),
    ];
    let entries = entries.map(|(kind, seed)| ("queue_entries", [&[kind], seed].concat()));
    messages.map(|seed| ("queue_requests", seed)).chain(entries).collect()
}

/// Encodes a line of [`REQUESTS`] for [`queue_requests`].
fn frame(json: &str) -> Vec<u8> {
    let request: Request = serde_json::from_str(json).expect("a request");
    let bytes = postcard::to_vec(&request).expect("a valid message");
    [&[1][..], &(bytes.len() as u16).to_le_bytes(), &bytes].concat()
}

/// A member without files.
struct Member {
    state: State,
    blobs: CheckedBlobs,
    now: Duration,
}

struct CheckedBlobs {
    /// The number of payloads in the entry that is being applied.
    payloads: usize,
    next: u64,
    /// `None` if it is unknown which blobs the state has.
    live: Option<BTreeSet<u64>>,
}

impl Member {
    fn recorded() -> Self {
        let state = State::load(&mut { CHECKPOINT }).expect("the recorded checkpoint");
        let live = Some((0..FIRST_BLOB).collect());
        let blobs = CheckedBlobs { payloads: 0, next: FIRST_BLOB, live };
        Self { state, blobs, now: Duration::from_secs(6) }
    }

    /// Returns whether the entry was understood.
    fn apply(&mut self, command: &[u8], payloads: usize) -> bool {
        self.blobs.payloads = payloads;
        self.state.apply(command, self.now, &mut self.blobs).is_ok()
    }

    /// Checks that the indexes find each job, that its content exists, and that a checkpoint restores the state.
    fn check(&self) {
        let jobs = self.state.jobs();
        for queue in self.state.queues_after(None) {
            for phase in Phase::ALL {
                for number in jobs.in_phase(queue, phase, 0) {
                    let job = jobs.get(number).expect("an indexed job");
                    assert_eq!((job.queue, job.phase), (queue, phase));
                    assert_eq!(jobs.by_id(queue, job.id()), Some((number, job)));
                    if let Some(key) = job.unique().filter(|_| phase != Phase::Failed) {
                        assert_eq!(jobs.by_key(queue, key), Some((number, job)));
                    }
                    let is_live = |blob| self.blobs.live.iter().all(|live| live.contains(&blob));
                    assert!(job.blobs(number).all(is_live));
                }
            }
        }
        let written = checkpoint(&self.state);
        let loaded = State::load(&mut &written[..]).expect("its own checkpoint");
        assert!(checkpoint(&loaded) == written);
    }
}

fn checkpoint(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.freeze()(&mut bytes).expect("writing into memory");
    bytes
}

impl Blobs for CheckedBlobs {
    fn keep(&mut self, payload: usize) -> Option<u64> {
        let blob = (payload < self.payloads).then_some(self.next)?;
        self.next += 1;
        self.live.as_mut().map(|live| live.insert(blob));
        Some(blob)
    }

    fn release(&mut self, blob: u64) {
        let was_live = self.live.as_mut().is_none_or(|live| live.remove(&blob));
        assert!(was_live, "blob {blob} is released twice");
    }
}
