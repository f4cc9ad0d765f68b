//! The bytes of every file. Later releases must read them, and write the same until the version is raised.

use std::{collections::BTreeMap, io::Write};

use openraft::EntryPayload;

use super::{
    cluster::DIR,
    machine::Machine,
    toy::{Command, Toy, payload},
};
use crate::group::{
    GroupConfig, StoppedReplica,
    clock::Reading,
    disk::{
        blobs::BlobWriter,
        checkpoint::{Checkpoint, CheckpointWriter, Header},
        home::{Home, Knowledge},
        small_file::seal,
        writer::LogWriter,
    },
    types::{Batch, Data, Entry, GroupId, Host, Membership, StoredMembership, Vote, log_id},
};

const GROUP: GroupId = GroupId { epoch: 65_537, random: 0x1122_3344_5566_7788 };

fn header() -> Header {
    let nodes =
        [7, 8, 9].map(|member| (member, Host { node: member + 10, addr: format!("n{member}:1") }));
    let members = Membership::new(vec![[7].into(), [7, 8].into()], BTreeMap::from(nodes)).unwrap();
    let membership = StoredMembership::new(Some(log_id(1, 2)), members);
    Header {
        applied: Some(log_id(1, 3)),
        membership,
        time: 1000,
        is_established: true,
        next_blob: 5,
    }
}

fn entries() -> Vec<Entry> {
    let command = Command { add: vec![2, 3], remove: vec![] }.encode();
    let batch =
        Batch { time: 2000, command, payloads: vec![payload(2, 3), payload(3, 130)].into() };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Membership(header().membership.membership().clone()),
        EntryPayload::Normal(Data::Established),
        EntryPayload::Normal(Data::Batch(batch)),
    ];
    payloads
        .into_iter()
        .zip(4..)
        .map(|(payload, index)| Entry { log_id: log_id(2, index), payload })
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn write_files() -> std::io::Result<()> {
    let (home, clocks) =
        (Home::new(&GroupConfig::new(DIR.into())), Reading { time: 3000, wall: 1 << 50 });
    home.store(Knowledge::Known(GROUP))?;
    home.create_replica(|disk| {
        let mut log = LogWriter::create(disk, GROUP, 7, clocks)?;
        let mut checkpoint = CheckpointWriter::new(disk, &header())?;
        let toy = Toy { blobs: [(1, 4)].into(), added: 5 };
        checkpoint.state().unwrap().write_all(&postcard::to_vec(&toy).unwrap())?;
        let mut blobs = BlobWriter::new(disk.clone());
        checkpoint.place(4, blobs.write(&payload(1, 9), crc32fast::hash(&payload(1, 9)))?)?;
        blobs.finish()?;
        Checkpoint::publish(disk, &checkpoint.finish()?.0)?;
        log.vote(Vote::new_committed(1, 7))?;
        log.flush(clocks)?;
        log.purge(header().applied, None)?;
        log.append(&Entry { log_id: log_id(1, 4), payload: EntryPayload::Blank })?;
        log.vote(Vote::new(2, 8))?;
        log.truncate(4)?;
        entries().iter().try_for_each(|entry| log.append(entry).map(drop))?;
        log.roll()
    })
}

#[tokio::test]
async fn recorded_files_are_written_and_read() {
    let (machine, recorded) = (Machine::new(), include_str!("recorded/files.txt"));
    machine.process().enter(write_files).unwrap();
    let promised = Knowledge::Promised { ballot: 3, group: GROUP, member: 7 };
    let others = [("/promised", promised), ("/founding", Knowledge::Founding(GROUP))];
    let mut files = machine.files();
    files.retain(|path, _| !path.ends_with("lock"));
    files.extend(others.map(|(name, knowledge)| (name.into(), seal("group", &knowledge).unwrap())));
    let mut written = Vec::new();
    files
        .iter()
        .for_each(|(path, bytes)| writeln!(written, "{} {}", path.display(), hex(bytes)).unwrap());
    let written = String::from_utf8(written).unwrap();
    assert!(written == recorded, "the files are now:\n{written}");
    let lines = recorded.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
    machine.set_files(lines.map(|(path, bytes)| (path.into(), unhex(bytes))).collect());
    machine.process().enter(|| {
        let replica = StoppedReplica::<Toy>::open(DIR.as_ref()).unwrap();
        assert_eq!(
            (replica.state(), replica.damage()),
            (&Toy { blobs: [(1, 4), (2, 5), (3, 6)].into(), added: 7 }, None)
        );
        let blobs = [4, 5, 6].map(|blob| replica.read_blob(blob).unwrap().unwrap());
        assert_eq!(blobs, [payload(1, 9), payload(2, 3), payload(3, 130)]);
    });
}

#[test]
fn the_tag_of_a_member_names_its_group() {
    assert_eq!(GROUP.to_string(), "65537.1122334455667788");
    assert_eq!(GroupId::parse("65537.1122334455667788"), Some(GROUP));
}
