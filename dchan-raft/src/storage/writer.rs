//! Group commit for the database: writes that arrive during a commit share the next transaction and its fsync.
//!
//! Each fsynced transaction gets the next number, which is stored in it and then in the *watermark*, a small file
//! beside the database. If the next start finds the database behind the watermark, an acknowledged write was lost.

use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, sync_channel},
    },
    thread,
    time::Duration,
};

use dchan_core::internal::environment;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use redb::{Database, Durability, WriteTransaction};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    DataDir,
    full_disk::FullDisk,
    tables::{
        LOG, META, PURGED, TRANSACTION, encode_value, entry_with_checksum, value_with_checksum,
    },
    watermark::AckWatermark,
};
use crate::{Writes, types::TypeConfig};

/// The maximum number of writes in one transaction, which is also the capacity of the queue.
const MAX_BATCH_WRITES: usize = 1024;

/// How long a dropped writer waits for its thread. An fsync takes longer only if the disk is failing.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

/// One write, with encoded values.
#[derive(Debug)]
pub(super) enum WriteOp {
    /// Values by name.
    Put(Vec<(&'static str, Vec<u8>)>),
    /// Log entries by index.
    Append(Vec<(u64, Vec<u8>)>),
    /// Removes this log entry and all later ones.
    Truncate(u64),
    /// Removes the log entry with this index and all earlier ones. The bytes are the encoded id of that entry, which is
    /// stored as `PURGED`.
    Purge(u64, Vec<u8>),
    /// Removes the whole log and the id of the last purged entry, and puts these values.
    Erase(Vec<(&'static str, Vec<u8>)>),
    /// Like `Put` for one value, but without an fsync, so a crash may undo it.
    PutUnsynced(&'static str, Vec<u8>),
}

/// Writes to the database, in the order in which the writes are submitted.
pub(super) struct Writer(Target);

/// Who performs the writes.
enum Target {
    /// Nothing is written: the store keeps its content in memory only.
    Memory,
    /// A dedicated thread. `queue` and `thread` are `None` only while the writer is dropped.
    Thread {
        queue: Option<mpsc::Sender<QueuedWrite>>,
        thread: Option<thread::JoinHandle<()>>,
        /// Disconnected when the thread has closed the database.
        ended: Mutex<Receiver<()>>,
        /// When the thread began its current transaction.
        busy_since: Arc<Mutex<Option<Instant>>>,
    },
    /// The task that submits a write, which blocks meanwhile.
    Inline(Box<Mutex<DatabaseWriter>>),
    /// In a simulation, a task stands in for the thread.
    Task(mpsc::Sender<QueuedWrite>),
}

/// The open database, which commits the writes.
struct DatabaseWriter {
    database: Database,
    watermark: AckWatermark,
    full_disk: Arc<FullDisk>,
    /// The number of the last fsynced transaction.
    transaction: u64,
    /// The first error. All later writes fail with it, because the state of the disk is unknown after a failed fsync.
    error: Option<String>,
}

struct QueuedWrite {
    op: WriteOp,
    completion: Completion,
}

/// What to notify when a write is on disk, or has failed.
enum Completion {
    Ignore,
    Reply(oneshot::Sender<io::Result<()>>),
    Raft(IOFlushed<TypeConfig>),
}

impl Completion {
    /// Reports to the caller of a write that it is on disk, or why it has failed.
    fn notify(self, result: io::Result<()>) {
        match self {
            Self::Ignore => {}
            // An error means that the caller no longer waits.
            Self::Reply(reply) => drop(reply.send(result)),
            Self::Raft(flushed) => flushed.io_completed(result),
        }
    }
}

impl Writer {
    /// Creates a writer for a database whose last fsynced transaction is `transaction`. Starts the writer thread,
    /// unless `writes` is [`Writes::Inline`]. The thread keeps `dir` locked until it has closed the database.
    pub(super) fn new(
        database: Database,
        watermark: AckWatermark,
        transaction: u64,
        writes: Writes,
        dir: Arc<DataDir>,
        full_disk: Arc<FullDisk>,
    ) -> io::Result<Self> {
        let writer = DatabaseWriter { database, watermark, full_disk, transaction, error: None };
        let target = match writes {
            Writes::Inline => Target::Inline(Box::new(Mutex::new(writer))),
            Writes::Thread if environment::current().is_some() => {
                let (queue, queued) = mpsc::channel(MAX_BATCH_WRITES);
                tokio::spawn(environment::task(writer.simulate(queued, dir)));
                Target::Task(queue)
            }
            Writes::Thread => spawn_thread(writer, dir)?,
        };
        Ok(Self(target))
    }

    /// A writer that accepts all writes, and writes nothing.
    pub(super) fn in_memory() -> Self {
        Self(Target::Memory)
    }

    /// For how long the current transaction has been waiting for the disk.
    pub(super) fn busy_for(&self) -> Option<Duration> {
        let Target::Thread { busy_since, .. } = &self.0 else {
            return None;
        };
        busy_since.lock().map(|since| since.elapsed())
    }

    /// Performs a write, and returns once it is fsynced.
    pub(super) async fn write(&self, op: WriteOp) -> io::Result<()> {
        let (reply, written) = oneshot::channel();
        self.submit(op, Completion::Reply(reply)).await?;
        written.await.map_err(|_| stopped())?
    }

    /// Writes one encoded value under its name, and returns once it is fsynced.
    pub(super) async fn put(&self, name: &'static str, value: Vec<u8>) -> io::Result<()> {
        self.write(WriteOp::Put(vec![(name, value)])).await
    }

    /// Queues a write and returns. `flushed` is notified when the write is fsynced or has failed.
    pub(super) async fn append(
        &self,
        op: WriteOp,
        flushed: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
        self.submit(op, Completion::Raft(flushed)).await
    }

    /// Queues a write that a crash may undo, and returns. If it fails, so do all later ones.
    pub(super) async fn queue(&self, op: WriteOp) -> io::Result<()> {
        self.submit(op, Completion::Ignore).await
    }

    /// Passes a write to the writer thread, or performs it inline if there is no such thread. An error means that the
    /// store has stopped. The result of the write itself goes to `completion`.
    async fn submit(&self, op: WriteOp, completion: Completion) -> io::Result<()> {
        match &self.0 {
            Target::Memory => {
                completion.notify(Ok(()));
                Ok(())
            }
            Target::Inline(writer) => {
                writer.lock().commit(vec![QueuedWrite { op, completion }]);
                Ok(())
            }
            Target::Task(queue) => {
                queue.send(QueuedWrite { op, completion }).await.map_err(|_| stopped())
            }
            Target::Thread { queue, .. } => {
                let queue = queue.as_ref().ok_or_else(stopped)?;
                queue.send(QueuedWrite { op, completion }).await.map_err(|_| stopped())
            }
        }
    }
}

impl Drop for Writer {
    /// Waits until the thread has closed the file and exited, which takes at most one fsync. If the disk hangs, this
    /// stops waiting, and the thread keeps the data directory locked until the disk responds or the process exits.
    fn drop(&mut self) {
        let Target::Thread { queue, thread, ended, .. } = &mut self.0 else {
            return;
        };

        // The thread ends when its queue is closed and empty. `join` has no timeout, so `ended` is awaited first.
        *queue = None;
        let waited = ended.get_mut().recv_timeout(DROP_TIMEOUT);
        if waited == Err(RecvTimeoutError::Timeout) {
            tracing::error!(
                "the disk of the data directory does not answer: the directory stays locked until it does, or the process ends"
            );
            return;
        }

        if let Some(thread) = thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that writes to the data directory has panicked");
        }
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            Target::Memory => "Writer(Memory)",
            Target::Thread { .. } => "Writer(Thread)",
            Target::Inline(_) => "Writer(Inline)",
            Target::Task(_) => "Writer(Task)",
        })
    }
}

/// Starts the thread that commits the writes.
fn spawn_thread(writer: DatabaseWriter, dir: Arc<DataDir>) -> io::Result<Target> {
    let (queue, queued) = mpsc::channel(MAX_BATCH_WRITES);
    let (ending, ended) = sync_channel(0);
    let busy_since = Arc::new(Mutex::new(None));

    let thread_busy_since = busy_since.clone();
    let thread = thread::Builder::new().name("dchan-raft-store".into()).spawn(move || {
        // These are dropped in reverse order: the database is closed, then the directory is released, and only then
        // does `ended` report the end.
        let _ending = ending;
        let _dir = dir;
        let mut writer = writer;
        writer.run(queued, &thread_busy_since);
    })?;

    let ended = Mutex::new(ended);
    Ok(Target::Thread { queue: Some(queue), thread: Some(thread), ended, busy_since })
}

impl DatabaseWriter {
    /// Commits queued writes until the queue is closed.
    fn run(
        &mut self,
        mut queued: mpsc::Receiver<QueuedWrite>,
        busy_since: &Mutex<Option<Instant>>,
    ) {
        while let Some(first) = queued.blocking_recv() {
            let writes = batch(first, &mut queued);
            *busy_since.lock() = Some(Instant::now());
            self.commit(writes);
            *busy_since.lock() = None;
        }
    }

    /// Like [`run`](Self::run), on a simulated disk. The directory stays locked until this ends.
    async fn simulate(mut self, mut queued: mpsc::Receiver<QueuedWrite>, _dir: Arc<DataDir>) {
        while let Some(first) = queued.recv().await {
            let writes = batch(first, &mut queued);
            if let Some(process) = environment::current()
                && needs_fsync(&writes)
            {
                tokio::time::sleep(process.disk_latency()).await;
            }
            self.commit(writes);
        }
    }

    /// Commits the writes in one transaction, and notifies their callers of the outcome. After the first failure, all
    /// later writes fail without being tried.
    fn commit(&mut self, writes: Vec<QueuedWrite>) {
        if self.error.is_none() {
            // A panic of the database becomes an error, because it would otherwise leave the callers waiting.
            let committed = catch_unwind(AssertUnwindSafe(|| self.transact(&writes)))
                .unwrap_or_else(|_| Err(io::Error::other("the database has panicked")));
            if let Err(error) = committed {
                tracing::error!(%error, "cannot write to the data directory");
                self.error = Some(error.to_string());
            }
        }

        for write in writes {
            let result = match &self.error {
                None => Ok(()),
                Some(error) => Err(io::Error::other(error.clone())),
            };
            write.completion.notify(result);
        }
    }

    /// Commits the writes in one numbered transaction, and fsyncs it. If none of the writes has to survive a crash,
    /// skips both the number and the fsync.
    fn transact(&mut self, writes: &[QueuedWrite]) -> io::Result<()> {
        if !needs_fsync(writes) {
            return self.write(writes, Durability::None, None).map_err(io::Error::other);
        }

        let number = self.transaction + 1;
        let encoded = encode_value(&number)?;
        self.write(writes, Durability::Immediate, Some(&encoded))
            .map_err(io::Error::other)?;
        self.transaction = number;

        // The watermark comes after the fsync, so it is never ahead of the database. It comes before the callers are
        // notified, so it covers all that was acknowledged.
        self.full_disk.retry(|| self.watermark.record(number))
    }

    /// Writes one transaction, with its encoded number if it has one.
    fn write(
        &self,
        writes: &[QueuedWrite],
        durability: Durability,
        number: Option<&[u8]>,
    ) -> Result<(), redb::Error> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(durability)?;

        for write in writes {
            perform(&transaction, &write.op)?;
        }
        if let Some(number) = number {
            put(&transaction, TRANSACTION, number)?;
        }

        transaction.commit()?;
        Ok(())
    }
}

/// Returns a write together with those that are queued behind it.
fn batch(first: QueuedWrite, queued: &mut mpsc::Receiver<QueuedWrite>) -> Vec<QueuedWrite> {
    let mut writes = vec![first];
    while writes.len() < MAX_BATCH_WRITES
        && let Ok(next) = queued.try_recv()
    {
        writes.push(next);
    }
    writes
}

fn needs_fsync(writes: &[QueuedWrite]) -> bool {
    writes.iter().any(|write| !matches!(write.op, WriteOp::PutUnsynced(..)))
}

/// Adds a write to a transaction.
fn perform(transaction: &WriteTransaction, op: &WriteOp) -> Result<(), redb::Error> {
    match op {
        WriteOp::Put(values) => {
            for (name, value) in values {
                put(transaction, name, value)?;
            }
        }
        WriteOp::PutUnsynced(name, value) => put(transaction, name, value)?,
        WriteOp::Append(entries) => {
            let mut log = transaction.open_table(LOG)?;
            for (index, entry) in entries {
                log.insert(index, entry_with_checksum(*index, entry).as_slice())?;
            }
        }
        WriteOp::Truncate(from) => transaction.open_table(LOG)?.retain_in(*from.., |_, _| false)?,
        WriteOp::Erase(values) => {
            transaction.open_table(LOG)?.retain(|_, _| false)?;
            transaction.open_table(META)?.remove(PURGED)?;
            for (name, value) in values {
                put(transaction, name, value)?;
            }
        }
        WriteOp::Purge(upto, purged) => {
            put(transaction, PURGED, purged)?;
            transaction.open_table(LOG)?.retain_in(..=*upto, |_, _| false)?;
        }
    }
    Ok(())
}

/// Writes a value to the table `META`, with its checksum.
fn put(transaction: &WriteTransaction, name: &str, value: &[u8]) -> Result<(), redb::Error> {
    let mut meta = transaction.open_table(META)?;
    meta.insert(name, value_with_checksum(name, value).as_slice())?;
    Ok(())
}

/// The error for a write after the thread that writes has ended.
fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the store has stopped")
}
