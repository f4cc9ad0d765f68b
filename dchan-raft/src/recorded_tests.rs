//! The bytes that the membership stores, as the first release (commit d53dd5f) has written them.
//!
//! A test that fails here means that this version cannot read the data of earlier ones. Correct the code, not the bytes.
//! If a type of openraft has changed, define a type of our own for what is stored.

use std::{collections::BTreeSet, fmt::Debug, fs, sync::Arc};

use bytes::Bytes;
use dchan_core::{
    Addr, Boot, Change, ClusterId, Incarnation, Namespace, NodeEntry, NodeId, ReceiverId,
};
use openraft::{BasicNode, EntryPayload, Membership, vote::leader_id_std::CommittedLeaderId};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    DataDir, Writes,
    storage::{self, ReplicatedState, Store, checksum, watermark},
    telemetry::Telemetry,
    types::{
        Command, CommandId, Entry, InitialCluster, LogId, SnapshotMeta, StoredMembership, Vote,
        decode, encode,
    },
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(hex: &str) -> Vec<u8> {
    let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// How a value and its recorded bytes differ; `None` if each is encoded or decoded to the other.
fn differs<T: Serialize + DeserializeOwned + Debug>(value: T, recorded: &str) -> Option<String> {
    let encoded = hex(&encode(&value).unwrap());
    if encoded != recorded {
        return Some(format!("{value:?}\n  is {encoded}\n not {recorded}\n"));
    }
    let found = format!("{:?}", decode::<T>(&unhex(recorded)));
    let expected = format!("Ok({value:?})");
    (found != expected).then(|| format!("{recorded}\n  is {found}\n not {expected}\n"))
}

fn assert_same(differences: impl IntoIterator<Item = Option<String>>) {
    let differences: String = differences.into_iter().flatten().collect();
    assert!(differences.is_empty(), "\n{differences}");
}

fn id(index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId { term: 300 }, index }
}

fn vote() -> Vote {
    Vote::new_committed(300, 0xfedc_ba98_7654_3210)
}

fn addr(host: u8) -> Addr {
    format!("10.0.0.{host}:7001").parse().unwrap()
}

fn initial_cluster() -> InitialCluster {
    let founders = (1..=3).map(|node| (addr(node), NodeId(node.into()))).collect();
    InitialCluster { cluster: ClusterId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef), founders }
}

fn changes() -> [Change; 4] {
    let entry = NodeEntry {
        addr: addr(1),
        boot: Boot(0x0f1e_2d3c),
        incarnation: Incarnation(2),
        tags: [("rack".to_owned(), "a".to_owned())].into_iter().collect(),
    };
    let namespace = Namespace::new("orders").unwrap();
    let receiver = |counter| ReceiverId { boot: Boot(0x0f1e_2d3c), counter };
    [
        Change::Node { id: NodeId(1), entry },
        Change::Receiver { namespace: namespace.clone(), id: receiver(1), node: NodeId(1) },
        Change::ReceiverGone { namespace, id: receiver(2) },
        Change::NodeGone { id: NodeId(2), incarnation: Incarnation(9) },
    ]
}

fn command() -> Command {
    let id =
        CommandId { node: NodeId(1), boot: Boot(0x0f1e_2d3c), first_incarnation: 2, sequence: 5 };
    Command::new(id, &changes()).unwrap()
}

fn state() -> ReplicatedState {
    let mut state = ReplicatedState::new(ClusterId(7));
    state.apply(&command(), &Telemetry::default());
    state
}

/// The voters while node 4 replaces node 3, and a learner.
fn joint_membership() -> Membership<u64, BasicNode> {
    let nodes = (1..=5).map(|node| (node, BasicNode::new(addr(node as u8))));
    let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
    Membership::new(configs, nodes.collect::<std::collections::BTreeMap<_, _>>()).unwrap()
}

fn meta() -> SnapshotMeta {
    let last_membership = StoredMembership::new(Some(id(1)), initial_cluster().voters().into());
    SnapshotMeta { last_log_id: Some(id(400)), last_membership }
}

#[test]
fn changes_and_the_content_of_snapshots() {
    assert_same([
        differs(
            changes(),
            "00010d31302e302e302e313a37303031bcdaf8780201047261636b016102066f7264657273bcdaf878010103066f7264657273bcdaf87802010209",
        ),
        differs(
            command(),
            "01bcdaf87802053c0400010d31302e302e302e313a37303031bcdaf8780201047261636b016102066f7264657273bcdaf878010103066f7264657273bcdaf87802010209",
        ),
        differs(
            state(),
            "01010701010d31302e302e302e313a37303031bcdaf8780201047261636b016101066f7264657273bcdaf8780101010101066f7264657273bcdaf87801010102bcdaf87805",
        ),
        differs(ReplicatedState::default(), "000000000000"),
    ]);
}

#[test]
fn records_of_the_database() {
    let entry = |payload| Entry { log_id: id(400), payload };
    assert_same([
        differs(Vote::new(300, 7), "ac02010700"),
        differs(vote(), "ac020190e4d0b287d3aeeefe0101"),
        differs(Some(id(400)), "01ac029003"),
        differs(None::<LogId>, "00"),
        differs(Some(initial_cluster().cluster), "01ef9bafcdf8acd19181deb7de9af1d9a2a302"),
        differs(
            Some(initial_cluster()),
            "01ef9bafcdf8acd19181deb7de9af1d9a2a302030d31302e302e302e313a37303031010d31302e302e302e323a37303031020d31302e302e302e333a3730303103",
        ),
        differs(None::<InitialCluster>, "00"),
        differs(addr(1), "0d31302e302e302e313a37303031"),
        differs(1000u64, "e807"),
        differs(entry(EntryPayload::Blank), "ac02900300"),
        differs(
            entry(EntryPayload::Normal(command())),
            "ac0290030101bcdaf87802053c0400010d31302e302e302e313a37303031bcdaf8780201047261636b016102066f7264657273bcdaf878010103066f7264657273bcdaf87802010209",
        ),
        differs(
            entry(EntryPayload::Membership(initial_cluster().voters().into())),
            "ac02900302010301020303010d31302e302e302e313a37303031020d31302e302e302e323a37303031030d31302e302e302e333a37303031",
        ),
        differs(
            entry(EntryPayload::Membership(joint_membership())),
            "ac0290030202030102030301020405010d31302e302e302e313a37303031020d31302e302e302e323a37303031030d31302e302e302e333a37303031040d31302e302e302e343a37303031050d31302e302e302e353a37303031",
        ),
    ]);
    // Each record has a checksum.
    assert_eq!(
        hex(&checksum::append(b"vote", encode(&vote()).unwrap().into())),
        "ac020190e4d0b287d3aeeefe01012e46bd66"
    );
}

#[tokio::test]
async fn files_beside_the_database() {
    let path = tempfile::tempdir().unwrap();
    let file = |name: &str| path.path().join(name);
    fs::write(file("identity"), "000000000000fedc 7 e583eb39\n").unwrap();
    fs::write(file("format"), "1").unwrap();
    fs::write(file("raft.mark"), watermark::initial_bytes()).unwrap();
    let dir = Arc::new(DataDir::open(path.path()).unwrap());
    assert_eq!((dir.node_id(), dir.incarnation()), (NodeId(0xfedc), Incarnation(8)));
    let identity = fs::read_to_string(file("identity")).unwrap();
    assert_eq!(identity, "000000000000fedc 8 753cf6a8\n");
    let store = Store::open(dir.clone(), Writes::Inline, storage::backend(&dir).unwrap()).unwrap();
    store.snapshots().save(meta(), Bytes::from_static(b"a list")).await.unwrap();
    let snapshot = hex(&fs::read(file("snapshot")).unwrap());
    assert_eq!(
        snapshot,
        "01ac02900301ac0201010301020303010d31302e302e302e313a37303031020d31302e302e302e323a37303031030d31302e302e302e333a37303031000661206c69737443f9c807"
    );
    // The number of the last transaction, in each of two slots.
    let watermark = fs::read(file("raft.mark")).unwrap();
    let slot = [&unhex("0000000000000000d737fc3f")[..], &[0; 500]].concat();
    assert_eq!(hex(&watermark), hex(&[&slot[..], &slot].concat()));
}

#[test]
fn a_new_directory_has_the_same_format() {
    let dir = DataDir::temporary().unwrap();
    assert_eq!(fs::read_to_string(dir.path().join("format")).unwrap(), "1");
}
