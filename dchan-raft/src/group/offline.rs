//! Work on the replica of a stopped node: reading it, salvaging it, and its part in the recovery of a cluster.
//!
//! A *salvage* makes a new replica of what can still be read of a sole voter's damaged replica. A *recovery* makes an intact
//! replica the only voter, when the other founders are lost (rule `raft-recovery`).
//!
//! The recovered replica is in a new *epoch*, a number that each recovery raises, and replicas of earlier epochs never run
//! again. A replica's *mark* is a small file that pairs the group's time with this machine's wall clock. To *set a replica
//! aside* is to rename its directory.

use std::{
    collections::BTreeMap,
    io,
    marker::PhantomData,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use dchan_core::{
    Addr, NodeId,
    internal::{environment, files::DirLock, fs},
};
use openraft::{EntryPayload, LogIdOptionExt};

use super::{
    clock::Reading,
    config::GroupConfig,
    disk::{
        Disk,
        blobs::{BlobIndex, BlobReader, BlobWriter},
        checkpoint::{Checkpoint, CheckpointWriter, Contents, Header},
        failure::split_damage,
        home::{Aside, DIR_NAME, Home, Knowledge},
        small_file::Fsync,
        writer::LogWriter,
    },
    state_machine::{Blobs, Frozen, StateMachine, StateType},
    store::{Stored, applied::Applied, recent_blobs::RecentBlobs},
    types::{Data, Entry, GroupId, Host, Membership, StoredMembership, Vote, log_id},
};

/// The number of terms that a salvage skips, because the votes of later terms may be among the lost records.
const SKIPPED_TERMS: u64 = 1 << 16;

/// A replica that no member uses, with the state after its whole log, including entries that may not be committed.
///
/// Its methods block. None of them changes the replica, except [`salvage`](Self::salvage).
pub struct StoppedReplica<S> {
    replayed: Replayed,
    state: PhantomData<fn() -> S>,
}

/// The part of a [`StoppedReplica`] that does not depend on the type of the state.
struct Replayed {
    /// The group's directory, which a replica that was set aside does not have.
    home: Option<Home>,
    /// Keeps a member from starting on the directory.
    read_lock: Option<DirLock>,
    disk: Arc<Disk>,
    group: GroupId,
    /// The latest term of a vote or an entry.
    term: u64,
    /// The time of the group when the replica was read, in microseconds.
    time: u64,
    applied: Applied,
    blobs: BlobIndex,
    damage: Option<String>,
}

impl<S: StateMachine> StoppedReplica<S> {
    /// Reads the replica in the directory of a stopped member, or one of the replicas that were set aside in it. A damaged
    /// log is read up to the damage.
    ///
    /// # Errors
    ///
    /// Fails if the member is running, if there is no replica, or if its identity or its checkpoint is damaged.
    pub fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self { replayed: Replayed::read(dir, StateType::of::<S>())?, state: PhantomData })
    }

    /// Returns the state.
    pub fn state(&self) -> &S {
        self.replayed.applied.state.typed()
    }

    /// Returns the time of the group, as far as this machine's wall clock tells how long the replica has been stopped.
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.replayed.time)
    }

    /// Returns why the state may lack entries that the replica has had.
    pub fn damage(&self) -> Option<&str> {
        self.replayed.damage.as_deref()
    }

    /// Reads a blob and verifies its checksum. Returns `None` if there is no such blob.
    ///
    /// # Errors
    ///
    /// Fails if the blob is damaged or cannot be read. Other blobs may still be intact.
    pub fn read_blob(&self, blob: u64) -> io::Result<Option<Bytes>> {
        let Replayed { blobs, disk, .. } = &self.replayed;
        let Some(place) = blobs.places().get(blob) else {
            return Ok(None);
        };

        let file = disk.file(place.file)?;
        let bytes = place.read(disk, &file)?;
        Ok(Some(bytes.into()))
    }

    /// Replaces the replica of a sole voter by a new one with what could be read, and sets the old one aside. Returns the
    /// numbers of the blobs that are lost. To the state, they look as if they had been released.
    ///
    /// # Errors
    ///
    /// Fails if the group has other voters, whose replicas may be better, or if the disk cannot be written.
    pub fn salvage(self) -> io::Result<Vec<u64>> {
        self.replayed.salvage()
    }
}

impl Replayed {
    fn read(dir: &Path, state_type: StateType) -> io::Result<Self> {
        let config = GroupConfig::new(dir.into());
        let home = Home::new(&config);

        // `dir` is either the group's directory, which has the replica in it, or itself a replica that was set aside.
        let is_home = home.has_replica()?;
        let read_lock = if is_home { home.lock_to_read()? } else { None };
        let disk = if is_home {
            home.disk()
        } else {
            Disk::new(config.dir, Fsync(true), config.segment)
        };

        let Stored { scan, contents: Contents { header, state, mut blobs }, .. } =
            Stored::read(&disk, state_type)?;

        let first_unapplied = header.applied.next_index();
        let mut applied = Applied::new(header, state);
        for slot in scan.slots.iter().filter(|slot| slot.id.index >= first_unapplied) {
            let entry = slot.read_entry(&disk)?;
            applied.apply(&entry, Some(slot), &mut blobs, &mut RecentBlobs::default())?;
        }

        let term_of_vote = scan.meta.vote.map_or(0, |vote| vote.leader_id.term);
        let term_of_log = applied.header.applied.map_or(0, |last| last.leader_id.term);
        Ok(Self {
            home: is_home.then_some(home),
            read_lock,
            disk,
            group: scan.meta.group,
            term: term_of_vote.max(term_of_log),
            time: scan.mark.clocks.extrapolate().max(applied.header.time),
            applied,
            blobs,
            damage: scan.damage.map(|error| error.to_string()),
        })
    }

    fn salvage(mut self) -> io::Result<Vec<u64>> {
        let home = self.home.take().ok_or_else(|| refused("this copy has been set aside"))?;
        let host = self.sole_voter()?;

        // A learner may have entries that are lost here, so the new replica is that of another group.
        let group = GroupId { random: environment::unpredictable(), ..self.group };

        // Creating the replica takes the lock for writing, so the lock for reading must be given up.
        self.read_lock = None;

        let mut lost = Vec::new();
        home.create_replica(|disk| {
            lost = self.write_salvaged(disk, group, host)?;

            // Windows cannot rename a directory while a file in it is open.
            drop(self);

            // The old replica makes way only once the new one is complete. If the process ends before the new one has
            // taken its place, `Home::open` does that.
            home.set_aside(Aside::Damaged)?;
            Ok(())
        })?;
        home.store(Knowledge::Known(group))?;
        Ok(lost)
    }

    /// Returns the node of the group's only voter. Fails if there is not exactly one.
    fn sole_voter(&self) -> io::Result<Host> {
        let members = &self.applied.header.membership;
        let voters: Vec<_> = members.voter_ids().collect();
        let host = match voters[..] {
            [] => return Err(refused("nothing is left of this copy")),
            [voter] => members.get_node(&voter).cloned(),
            _ => None,
        };
        host.ok_or_else(|| refused("the group has other voters: use one of their copies"))
    }

    /// Writes a new replica whose checkpoint has the state and the intact blobs. Returns the other blobs.
    fn write_salvaged(&self, disk: &Arc<Disk>, group: GroupId, host: Host) -> io::Result<Vec<u64>> {
        let member = environment::unpredictable();
        let term = self.term + SKIPPED_TERMS;

        // The checkpoint ends with a made-up entry, whose configuration has the new member as the only voter.
        let last = Some(log_id(term, self.applied.header.applied.next_index()));
        let membership =
            StoredMembership::new(last, Membership::from(BTreeMap::from([(member, host)])));
        let header = Header { applied: last, membership, ..self.applied.header.clone() };

        // The log is empty, and begins after that entry.
        let mut log = LogWriter::create(disk, group, member, Reading::at(self.time))?;
        log.vote(Vote::new(term, member))?;
        log.flush(Reading::at(self.time))?;
        log.purge(last, None)?;

        let mut checkpoint = CheckpointWriter::new(disk, &header)?;
        let frozen = self.applied.state.freeze_any();
        if let Some(section) = checkpoint.state() {
            frozen(section)?;
        }

        let mut old_files = BlobReader::new(self.disk.clone());
        let mut new_files = BlobWriter::new(disk.clone());
        let mut lost = Vec::new();
        for (blob, place) in self.blobs.places().iter() {
            match split_damage(old_files.read(*place))? {
                Ok(bytes) => {
                    let new_place = new_files.write(bytes, place.checksum)?;
                    checkpoint.place(blob, new_place)?;
                }
                Err(_damage) => lost.push(blob),
            }
        }

        new_files.finish()?;
        let (temporary, _handle) = checkpoint.finish()?;

        // This comes last, because the checkpoint tells `Home::open` that the replica is complete.
        Checkpoint::publish(disk, &temporary)?;
        Ok(lost)
    }
}

/// Returns the error for a replica that a salvage is not meant for.
fn refused(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

/// What the data directory of a survivor has of the replicated queues.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SurvivingQueues {
    /// It has no replica of them. The cluster starts without replicated queues.
    Absent,
    /// It has an intact replica. The best one has the highest `epoch`, then `last_term`, and then `last_index`.
    Intact {
        /// The epoch of the replica, which each earlier recovery has raised.
        epoch: u32,
        /// The Raft term of the last log entry.
        last_term: u64,
        /// The index of the last log entry.
        last_index: u64,
    },
    /// Its replica is damaged, for this reason. The cluster starts without replicated queues, and sets the replica aside.
    Damaged(String),
}

/// The group's part in the recovery of a cluster. Its caller has locked the data directory.
#[derive(Debug)]
pub(crate) struct GroupRecovery {
    home: Home,
    pub(crate) found: SurvivingQueues,
    /// When an intact replica got its last change.
    pub(crate) changed_at: Option<SystemTime>,
}

impl GroupRecovery {
    /// Reads and verifies the replica in a data directory, if it has one. Blocks.
    pub(crate) fn open(data_dir: &Path) -> io::Result<Self> {
        let home = Home::new(&GroupConfig::new(data_dir.join(DIR_NAME)));
        if !fs::try_exists(&home.path)? || !home.has_replica()? {
            return Ok(Self { home, found: SurvivingQueues::Absent, changed_at: None });
        }

        let (found, changed_at) = match split_damage(examine(&home.disk()))? {
            Ok(examined) => examined,
            Err(damage) => (SurvivingQueues::Damaged(damage.to_string()), None),
        };
        Ok(Self { home, found, changed_at })
    }

    /// Makes an intact replica the sole voter in `epoch`, with its whole log. Blocks.
    ///
    /// The replica moves to the epoch first, and from then on it does not run until the membership is in that epoch too.
    /// So the membership must be recovered afterwards, and it is safe to repeat both after a crash.
    pub(crate) fn run(&self, epoch: u32, node: NodeId, addr: &Addr) -> io::Result<()> {
        let SurvivingQueues::Intact { last_term, .. } = self.found else {
            return Ok(());
        };

        // This locks the group's directory. `resume` then cuts off a torn end of the log, as a start would.
        self.home.prepare()?;
        let disk = self.home.disk();
        let mut stored = Stored::read(&disk, StateType::of::<Skipped>())?;
        stored.check(&disk)?;
        let mut log = stored.resume(&disk)?;

        log.set_epoch(epoch)?;
        let group = log.meta().group;
        let member = log.meta().member;
        self.home.store(Knowledge::Known(group))?;

        // The log gets the entry that a leader of the next term would append to remove all other members.
        let term_of_vote = log.meta().vote.map_or(0, |vote| vote.leader_id.term);
        let term = term_of_vote.max(last_term) + 1;
        let voters = Membership::from(BTreeMap::from([(member, Host::new(node, addr))]));
        let entry = Entry {
            log_id: log_id(term, stored.scan.last().next_index()),
            payload: EntryPayload::Membership(voters),
        };
        log.vote(Vote::new(term, member))?;
        log.append(&entry)?;
        log.flush(stored.scan.mark.clocks)?;
        log.mark.sync()
    }
}

/// Verifies a replica and the blobs of its checkpoint. Returns where the replica ends, and when it got its last change.
fn examine(disk: &Arc<Disk>) -> io::Result<(SurvivingQueues, Option<SystemTime>)> {
    let mut stored = Stored::read(disk, StateType::of::<Skipped>())?;
    stored.check(disk)?;

    let mut reader = BlobReader::new(disk.clone());
    for (_, place) in stored.contents.blobs.places().iter() {
        reader.read(*place)?;
    }

    // The checkpoint can be ahead of the log, if the replica has stopped just after it has installed a snapshot.
    let ends = [stored.scan.last(), stored.contents.header.applied];
    let found = match ends.into_iter().flatten().max_by_key(|last| last.index) {
        None => SurvivingQueues::Absent,
        Some(last) => SurvivingQueues::Intact {
            epoch: stored.scan.meta.group.epoch,
            last_term: last.leader_id.term,
            last_index: last.index,
        },
    };
    Ok((found, last_change(disk, &stored)?))
}

/// Returns the time of the last batch by this member's wall clock, or `None` if there has been none.
fn last_change(disk: &Disk, stored: &Stored) -> io::Result<Option<SystemTime>> {
    let mut time = stored.contents.header.time;
    for slot in stored.scan.slots.iter().rev() {
        let entry = slot.read_entry(disk)?;
        if let EntryPayload::Normal(Data::Batch(batch)) = entry.payload {
            time = time.max(batch.time);
            break;
        }
    }
    // Without any batch, the header still has its initial time.
    if time == 0 {
        return Ok(None);
    }

    // Entries have the time of the group, which the mark pairs with the wall clock.
    let clocks = stored.scan.mark.clocks;
    let wall = clocks.wall.saturating_add(time).saturating_sub(clocks.time);
    Ok(SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(wall)))
}

/// Stands in for the state where only the log matters. It verifies the bytes of a checkpoint, and keeps none.
#[derive(Default)]
struct Skipped;

impl StateMachine for Skipped {
    type Output = ();

    fn apply(&mut self, _: &[u8], _: Duration, _: &mut dyn Blobs) -> io::Result<()> {
        Err(io::Error::other("the state was skipped"))
    }

    fn freeze(&self) -> Frozen {
        Box::new(|_| Err(io::Error::other("the state was skipped")))
    }

    fn load(from: &mut dyn io::Read) -> io::Result<Self> {
        io::copy(from, &mut io::sink())?;
        Ok(Self)
    }
}
