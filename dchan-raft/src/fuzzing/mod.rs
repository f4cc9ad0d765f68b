//! Entry points that feed arbitrary bytes to this crate's parsers, for the fuzzers in `fuzz/` and the test that replays
//! their findings. Also provides a membership on a simulated disk. Not part of the public API.

mod seeds;

use std::{fmt::Debug, sync::Arc};

use bytes::Bytes;
use dchan_core::{
    Addr, Boot, Change, ClusterId, Incarnation, Namespace, NodeEntry, NodeId, ReceiverId, Version,
    View, internal::fuzzing::Input,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use crate::{
    DataDir, NewError, RaftConfig, RaftMembership,
    network::{
        Assembled, Envelope, Request, Response, SnapshotAssembly, SnapshotChunk, ViewUpdate,
        validate,
    },
    storage::{self, ReplicatedState, is_valid_snapshot},
    telemetry::Telemetry,
    types::{Command, CommandId, SnapshotMeta, Vote, decode, encode},
    views::DecodedUpdate,
};

pub use seeds::seeds;

pub use crate::group::fuzzing::{group_messages, group_seeds};

/// Creates a membership whose database file is accessed through a wrapper, for example to simulate a failing disk.
///
/// # Errors
///
/// The same as [`RaftMembership::new`].
pub fn on_disk<B: redb::StorageBackend>(
    dir: DataDir,
    config: RaftConfig,
    wrap: impl FnOnce(redb::backends::FileBackend) -> B,
) -> Result<RaftMembership, NewError> {
    let backend = wrap(storage::backend(&dir)?);
    RaftMembership::with_backend(dir, config, backend)
}

const CLUSTER: ClusterId = ClusterId(1);

/// Decodes arbitrary bytes as a request, a response, snapshot chunks or snapshot content. Panics if the result violates
/// an invariant.
pub fn raft_payloads(data: &[u8]) {
    let mut input = Input::new(data);
    match input.byte() % 4 {
        0 => check_request(input.rest()),
        1 => {
            if let Some(response) = round_trip::<Response>(input.rest()) {
                // It must not panic, whatever the result.
                let _ = validate::response(&response, validate::TERM_AND_INDEX_LIMIT);
            }
        }
        2 => check_chunks(&mut input),
        _ => check_snapshot(input.rest()),
    }
}

/// Checks what the code relies on once a request is validated.
fn check_request(bytes: &[u8]) {
    let Some(Envelope { request, .. }) = round_trip::<Envelope>(bytes) else {
        return;
    };
    let from = NodeId(1);
    if validate::request(from, &request, validate::TERM_AND_INDEX_LIMIT).is_err() {
        return;
    }
    match request {
        Request::Append(rpc) => {
            let first = rpc.prev_log_id.map_or(0, |prev| prev.index + 1);
            for (index, entry) in (first..).zip(&rpc.entries) {
                assert_eq!(entry.log_id.index, index);
            }
        }
        Request::Propose(command) => drop(command.decode_changes()),
        Request::Bootstrap(initial) => {
            let founders = &initial.founders;
            assert_eq!(initial.includes(from), founders.values().any(|id| *id == from));
            assert!(initial.voters().len() <= founders.len());
        }
        Request::Snapshot(chunk) => {
            let (slot, now) = (&mut None, Instant::now());
            drop(SnapshotAssembly::add_chunk(slot, from, chunk, 1 << 20, now));
        }
        Request::ViewChanged(update) => check_update(&update),
        _ => {}
    }
}

/// Checks that an update leaves a sound view that is not older.
fn check_update(update: &ViewUpdate) {
    let mut view = Arc::new(View::of_cluster(CLUSTER));
    let whole = update.whole.as_ref().map(|whole| &whole.data[..]);
    let Ok(decoded) = DecodedUpdate::decode(Some(CLUSTER), update, whole) else {
        return;
    };
    let is_new = decoded.apply_to(&mut view);
    assert!(view.is_sound() && (view.version > Version(0)) == is_new);
}

/// Decodes a value, and checks that it stays the same when it is encoded and decoded again.
fn round_trip<T: Serialize + DeserializeOwned + Debug>(bytes: &[u8]) -> Option<T> {
    let value = decode::<T>(bytes).ok()?;
    let again = encode(&value).expect("what was decoded");
    let same = decode::<T>(&again).expect("what was encoded");
    assert_eq!(format!("{value:?}"), format!("{same:?}"));
    Some(value)
}

/// Assembles snapshots from the chunks of two nodes, and checks the size of those that are completed.
fn check_chunks(input: &mut Input<'_>) {
    let limit = 1 << (4 + input.byte() % 12);
    let (mut slot, mut have) = (None, 0);
    let mut total = input.number() % (2 * limit as u64);
    while !input.is_empty() {
        let offset = input.near(have);
        if offset == 0 {
            total = input.near(total);
        }
        let len = input.near(total.saturating_sub(have).min(64)) % 512;
        let data = Bytes::from(vec![7; len as usize]);
        let from = NodeId(u64::from(input.byte() > 240));
        let meta = SnapshotMeta::default();
        let chunk = SnapshotChunk { vote: Vote::new(1, 1), meta, total, offset, data };
        match SnapshotAssembly::add_chunk(&mut slot, from, chunk, limit, Instant::now()) {
            Assembled::Incomplete => have = offset + len,
            Assembled::Complete(_, complete) => {
                assert_eq!(complete.snapshot.len() as u64, total);
                assert!(complete.snapshot.len() <= limit && slot.is_none());
                have = 0;
            }
            Assembled::Invalid(_) => {}
        }
    }
}

/// Checks that the view of a valid snapshot is empty once all nodes are removed.
fn check_snapshot(bytes: &[u8]) {
    if !is_valid_snapshot(bytes, Some(CLUSTER)) {
        return;
    }
    let mut view = round_trip::<ReplicatedState>(bytes).expect("a valid snapshot").view;
    for id in view.nodes.keys().copied().collect::<Vec<_>>() {
        let removal = Change::NodeGone { id, incarnation: Incarnation(u64::MAX) };
        view.apply(&[removal]);
    }
    assert!(view.nodes.is_empty() && view.receivers.is_empty());
}

/// Applies arbitrary changes in arbitrary order. Panics if the view becomes inconsistent, or if two nodes that apply
/// the same changes end up with different views.
pub fn view_changes(data: &[u8]) {
    let mut input = Input::new(data);
    let mut states = [ReplicatedState::new(CLUSTER), ReplicatedState::new(CLUSTER)];
    let mut sequence = 0;
    while !input.is_empty() {
        let mut changes: Vec<Change> =
            (0..1 + input.byte() % 4).map(|_| any_change(&mut input)).collect();
        let (node, is_junk) = (NodeId(u64::from(input.byte() % 4)), input.byte() > 240);
        sequence = input.near(sequence + 1) % (1 << 40);
        let encoded = if is_junk {
            let junk = Bytes::copy_from_slice(input.bytes(64));
            // Junk may happen to be valid.
            changes = decode(&junk).unwrap_or_default();
            junk
        } else {
            encode(&changes).expect("changes")
        };
        let id = CommandId { node, boot: Boot(1), first_incarnation: 1, sequence };
        let command = Command { id, changes: encoded };
        let before = states[0].view.clone();
        states.iter_mut().for_each(|state| state.apply(&command, &Telemetry::default()));
        let [one, other] = &states;
        assert_eq!(one.view, other.view);
        assert!(one.view.is_sound(), "{:?}", one.view);
        check_progress(&before, &one.view, &changes);
    }
    let snapshot = encode(&states[0]).expect("a state");
    assert!(is_valid_snapshot(&snapshot, Some(CLUSTER)));
    let decoded = round_trip::<ReplicatedState>(&snapshot).expect("a state");
    assert_eq!(decoded.view, states[0].view);
}

/// Checks that a changed view has a later version, and that no node has an older incarnation unless it was removed.
fn check_progress(before: &View, after: &View, changes: &[Change]) {
    assert!(after.version >= before.version);
    if after.version == before.version {
        assert_eq!(before, after);
    }
    let removes =
        |change: &Change, node| matches!(change, Change::NodeGone { id, .. } if *id == node);
    let is_removed = |id| changes.iter().any(|change| removes(change, id));
    for (id, entry) in &before.nodes {
        match after.nodes.get(id) {
            Some(now) => assert!(is_removed(*id) || now.incarnation >= entry.incarnation),
            None => assert!(is_removed(*id), "{id} is lost"),
        }
    }
}

/// Any change. There are few nodes, boots and names, so that several changes concern the same ones.
fn any_change(input: &mut Input<'_>) -> Change {
    let kind = input.byte();
    let node = NodeId(u64::from(input.byte() % 4));
    let boot = Boot(u64::from(input.byte() % 6));
    let namespace = if input.flag() { "a" } else { "b" };
    let namespace = Namespace::new(namespace).expect("a name");
    let receiver = ReceiverId { boot, counter: u64::from(input.byte() % 3) };
    let incarnation = Incarnation(input.near(u64::from(kind >> 4)));
    match kind % 4 {
        0 => {
            let addr: Addr = "127.0.0.1:1".parse().expect("an address");
            let entry = NodeEntry { addr, boot, incarnation, tags: Default::default() };
            Change::Node { id: node, entry }
        }
        1 => Change::Receiver { namespace, id: receiver, node },
        2 => Change::ReceiverGone { namespace, id: receiver },
        _ => Change::NodeGone { id: node, incarnation },
    }
}
