//! Receives one snapshot at a time. A new offer replaces the transfer before it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::group::{
    disk::checkpoint::Header,
    store::{
        Store,
        transfer::{Incoming, Part, Received},
    },
    types::{TARGET, Vote},
};

/// How long an incomplete snapshot is kept after its last part.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Receiver {
    store: Arc<Store>,
    /// Only blocking jobs wait for this lock.
    transfer: Arc<Mutex<Option<Transfer>>>,
    /// Whether a snapshot that cannot be loaded has been logged. The leader sends it again and again.
    has_warned: AtomicBool,
    /// Whether the last offer was refused for lack of room. Only the first refusal in a row is logged.
    is_full: AtomicBool,
}

struct Transfer {
    id: u64,
    vote: Vote,
    parts: u64,
    incoming: Incoming,
    updated: Instant,
}

impl Receiver {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self { store, transfer: Arc::default(), has_warned: false.into(), is_full: false.into() }
    }

    /// Begins a transfer of `size` bytes. Returns `false` if the disk has no room for it.
    pub(super) async fn begin(
        &self,
        id: u64,
        vote: Vote,
        header: Header,
        size: u64,
    ) -> io::Result<bool> {
        let (disk, transfer) = (self.store.disk.clone(), self.transfer.clone());
        let begin = move || {
            let mut transfer = transfer.lock();
            *transfer = None;
            disk.collect()?;
            if disk.free() < size.saturating_add(2 * disk.last_reserve()) {
                return Ok(false);
            }
            let incoming = Incoming::new(&disk, header, size)?;
            *transfer = Some(Transfer { id, vote, parts: 0, incoming, updated: Instant::now() });
            Ok(true)
        };
        let has_room = self.store.disk.run(begin).await?;
        let was_full = self.is_full.swap(!has_room, Relaxed);
        if !has_room && !was_full {
            warn!(target: TARGET, "this node has no room for a snapshot of the replicated queues: `dchan founders` shows how much it needs");
        }
        Ok(has_room)
    }

    /// Stores a part. An error ends the transfer.
    pub(super) async fn add(&self, id: u64, number: u64, part: Part) -> io::Result<()> {
        let slot = self.transfer.clone();
        let add = move || {
            let mut slot = slot.lock();
            let mut transfer = take(&mut slot, id, number)?;
            transfer.incoming.add(&part)?;
            *slot = Some(Transfer { parts: number + 1, updated: Instant::now(), ..transfer });
            Ok(())
        };
        self.store.disk.run(add).await
    }

    /// Checks a snapshot that has this number of parts, and returns it with the vote of its sender.
    pub(super) async fn finish(&self, id: u64, parts: u64) -> io::Result<(Vote, Box<Received>)> {
        let (slot, state_type) = (self.transfer.clone(), self.store.state_type);
        let finish = move || {
            let transfer = take(&mut slot.lock(), id, parts)?;
            Ok((transfer.vote, Box::new(transfer.incoming.finish(state_type)?)))
        };
        let loaded = self.store.disk.run(finish).await;
        if let Err(error) = &loaded
            && error.kind() == io::ErrorKind::Unsupported
            && !self.has_warned.swap(true, Relaxed)
        {
            warn!(target: TARGET, %error, "this node cannot catch up with the replicated queues: start the version of dchan that their leader runs");
        }
        loaded
    }

    /// Gives up a transfer whose sender has gone silent.
    pub(super) fn expire(&self) {
        if let Some(mut transfer) = self.transfer.try_lock() {
            transfer.take_if(|transfer| transfer.updated.elapsed() > TIMEOUT);
        }
    }
}

fn take(slot: &mut Option<Transfer>, id: u64, parts: u64) -> io::Result<Transfer> {
    let transfer = slot.take_if(|transfer| transfer.id == id && transfer.parts == parts);
    transfer.ok_or_else(|| io::Error::other("the part does not belong to the present snapshot"))
}
