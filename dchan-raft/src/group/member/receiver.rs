//! Receives one snapshot at a time.
//!
//! The leader *offers* a snapshot, sends its numbered parts in order, and then asks for it to be installed. All of that
//! is one *transfer*. A new offer replaces the transfer before it.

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
    types::Vote,
};

/// How long an incomplete snapshot is kept after its last part.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct SnapshotReceiver {
    store: Arc<Store>,
    /// Held while the disk is used, so only blocking tasks may wait for this lock.
    transfer: Arc<Mutex<Option<Transfer>>>,
    /// Whether a snapshot that cannot be loaded has been logged. The leader sends it again and again.
    has_warned: AtomicBool,
    /// Whether the last offer was refused for lack of space. Only the first refusal in a row is logged.
    is_full: AtomicBool,
}

/// The answer to an offer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OfferOutcome {
    Accepted,
    NoSpace,
}

struct Transfer {
    id: u64,
    /// The vote of the leader that sends the snapshot.
    vote: Vote,
    /// The number of parts that have arrived, which is also the number of the next one.
    parts: u64,
    incoming: Incoming,
    /// When the offer or the last part has arrived.
    updated: Instant,
}

impl SnapshotReceiver {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self { store, transfer: Arc::default(), has_warned: false.into(), is_full: false.into() }
    }

    /// Begins a transfer of `size` bytes, if the disk has space for it.
    pub(super) async fn begin(
        &self,
        id: u64,
        vote: Vote,
        header: Header,
        size: u64,
    ) -> io::Result<OfferOutcome> {
        let disk = self.store.disk.clone();
        let slot = self.transfer.clone();
        let task = move || {
            // The files of an earlier transfer are deleted first, so that their space counts as free. The snapshot must
            // leave free twice the `last_reserve`, the space that only the log may use.
            let mut slot = slot.lock();
            *slot = None;
            disk.delete_unused_files()?;
            if disk.free() < size.saturating_add(2 * disk.last_reserve()) {
                return Ok(OfferOutcome::NoSpace);
            }

            let incoming = Incoming::new(&disk, header, size)?;
            *slot = Some(Transfer { id, vote, parts: 0, incoming, updated: Instant::now() });
            Ok(OfferOutcome::Accepted)
        };
        let outcome = self.store.disk.run(task).await?;

        let is_full = outcome == OfferOutcome::NoSpace;
        let was_full = self.is_full.swap(is_full, Relaxed);
        if is_full && !was_full {
            warn!(
                "this node has no room for a snapshot of the replicated queues: `dchan founders` shows how much it needs"
            );
        }
        Ok(outcome)
    }

    /// Stores the next part. If that fails, the transfer ends. A part that is not the next one is only refused.
    pub(super) async fn add(&self, id: u64, number: u64, part: Part) -> io::Result<()> {
        let slot = self.transfer.clone();
        let task = move || {
            let mut slot = slot.lock();
            let mut transfer = take_transfer(&mut slot, id, number)?;
            transfer.incoming.add(&part)?;
            *slot = Some(Transfer { parts: number + 1, updated: Instant::now(), ..transfer });
            Ok(())
        };
        self.store.disk.run(task).await
    }

    /// Ends the transfer, if so many parts have arrived. Fsyncs the snapshot, checks that it can be loaded, and returns
    /// it with the vote of its sender. It is not installed yet.
    pub(super) async fn finish(&self, id: u64, parts: u64) -> io::Result<(Vote, Box<Received>)> {
        let slot = self.transfer.clone();
        let state_type = self.store.state_type;
        let task = move || {
            let transfer = take_transfer(&mut slot.lock(), id, parts)?;
            let received = transfer.incoming.finish(state_type)?;
            Ok((transfer.vote, Box::new(received)))
        };
        let loaded = self.store.disk.run(task).await;

        if let Err(error) = &loaded
            && error.kind() == io::ErrorKind::Unsupported
        {
            let has_warned = self.has_warned.swap(true, Relaxed);
            if !has_warned {
                warn!(%error, "this node cannot catch up with the replicated queues: start the version of dchan that their leader runs");
            }
        }
        loaded
    }

    /// Gives up a transfer whose sender has gone silent.
    pub(super) fn expire(&self) {
        // This runs on the runtime, and must not wait for a task. A transfer that a task works on is not silent anyway.
        let Some(mut slot) = self.transfer.try_lock() else {
            return;
        };
        if slot.as_ref().is_some_and(|transfer| transfer.updated.elapsed() > TIMEOUT) {
            *slot = None;
        }
    }
}

/// Takes the transfer out of `slot` if it has this id, and has got this number of parts.
fn take_transfer(slot: &mut Option<Transfer>, id: u64, parts: u64) -> io::Result<Transfer> {
    let transfer = slot.take_if(|transfer| transfer.id == id && transfer.parts == parts);
    transfer.ok_or_else(|| io::Error::other("the part does not belong to the present snapshot"))
}
