//! A lock per job id and per unique key, so that a push with copies is only deduplicated against
//! acknowledged jobs.

use std::{collections::HashSet, pin::pin, sync::Arc};

use dchan_core::JobId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The ids and keys of the pushes in progress.
#[derive(Default)]
pub(crate) struct Claims {
    taken: Mutex<Taken>,
    released: Notify,
}

#[derive(Default)]
struct Taken {
    ids: HashSet<JobId>,
    keys: HashSet<Box<str>>,
}

/// A guard that blocks other pushes with the same id or key until it is dropped.
pub(crate) struct Claim {
    claims: Arc<Claims>,
    id: JobId,
    key: Option<Box<str>>,
}

impl Claims {
    /// Waits until no other push holds the id or the key, and locks both. Cancel-safe.
    pub(crate) async fn claim(self: &Arc<Self>, id: JobId, key: Option<Box<str>>) -> Claim {
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            if self.taken.lock().take(id, key.as_deref()) {
                return Claim { claims: self.clone(), id, key };
            }
            released.await;
        }
    }
}

impl Taken {
    /// Locks both the id and the key, or neither. Returns whether it locked them.
    fn take(&mut self, id: JobId, key: Option<&str>) -> bool {
        let is_free = !self.ids.contains(&id) && key.is_none_or(|key| !self.keys.contains(key));
        if is_free {
            self.ids.insert(id);
            self.keys.extend(key.map(Box::from));
        }
        is_free
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut taken = self.claims.taken.lock();
        taken.ids.remove(&self.id);
        if let Some(key) = &self.key {
            taken.keys.remove(key);
        }
        drop(taken);
        self.claims.released.notify_waiters();
    }
}
