//! Opening workers, setting what happens to failed jobs, and finishing jobs at shutdown.

use std::{fmt, future::IntoFuture, marker::PhantomData, sync::Arc};

use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{
    Inner, Node,
    guard::NodeGuard,
    open::{CAPACITY, Opening},
};
use crate::{
    Namespace, NamespaceError,
    channel::{OpenError, Worker},
    lane::Volume,
    router::{AttemptRules, Policy, Router},
};

/// Options of a new worker. Await it to open the worker.
#[must_use = "a worker is opened when this is awaited"]
pub struct OpenWorker<T> {
    guard: Arc<NodeGuard>,
    name: Result<Namespace, NamespaceError>,
    capacity: Volume,
    message: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for OpenWorker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenWorker").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a worker when the result is awaited: a receiver whose messages are [jobs](crate::Job), which are processed
    /// until they are reported as done. It has one job at a time, unless [`at_once`](OpenWorker::at_once) says
    /// otherwise.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future opens nothing. If the worker is in the membership view already, it is removed.
    pub fn worker<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenWorker<T> {
        OpenWorker {
            guard: self.guard.clone(),
            name: Namespace::new(name),
            capacity: Volume::new(1, CAPACITY.bytes),
            message: PhantomData,
        }
    }
}

impl<T> OpenWorker<T> {
    /// Sets how many jobs the worker may have, including those in flight: 1 to 100,000. Other numbers are set to the
    /// nearest of these. Default 1. Use more for short jobs: with one, each waits for a round trip.
    ///
    /// If the process dies, all of these jobs count as started: see [`attempts`](crate::OpenSender::attempts).
    pub fn at_once(mut self, jobs: usize) -> Self {
        self.capacity.messages = jobs.max(1) as u64;
        self
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for OpenWorker<T> {
    type Output = Result<Worker<T>, OpenError>;
    type IntoFuture = Opening<Worker<T>>;

    /// Creates the inbox, and waits until the membership has registered the worker.
    fn into_future(self) -> Self::IntoFuture {
        self.guard.inner().clone().opening(async move {
            let inner = self.guard.inner().clone();
            inner.tell_of_jobs()?;
            let inbox = inner.add_inbox(self.name?, self.capacity, false)?;
            inbox.with(|core| {
                core.work(self.capacity);
                core.remember_in(inner.shared.finished_jobs.of_queue(&inbox.namespace));
            });
            let worker = Worker::new(inbox.clone(), self.guard, self.capacity.messages);
            // If this is cancelled, dropping the worker removes it from the membership view.
            inner.register(&inbox).await?;
            Ok(worker)
        })
    }
}

impl Inner {
    /// Sets what happens to failed messages of a channel. Fails if another sender on this node has set something else.
    /// Holds the router of the dead letter channel until this channel's router is removed.
    pub(super) fn set_policy(
        self: &Arc<Self>,
        router: &Arc<Router>,
        rules: AttemptRules,
        dead_letters: Option<Namespace>,
    ) -> Result<(), OpenError> {
        if let Some(policy) = router.policy.get() {
            let same = policy.is(&rules, dead_letters.as_ref());
            return if same { Ok(()) } else { Err(conflict(router)) };
        }
        let dead_letters = dead_letters.map(|name| self.acquire_router(name)).transpose()?;
        router.policy.set(Policy { rules, dead_letters }).map_err(|lost| {
            self.release_dead_letter_router(&lost);
            conflict(router)
        })
    }

    /// Releases the router of the dead letter channel.
    pub(super) fn release_dead_letter_router(self: &Arc<Self>, policy: &Policy) {
        if let Some(letters) = &policy.dead_letters {
            self.release(letters);
        }
    }

    /// Closes all workers in this process, and has them removed from the membership view. They return the jobs in their
    /// inboxes. Waits until the other jobs are settled, and up to `times.silence` until the sending nodes know it.
    /// Senders and plain receivers still work, so that jobs can send their results.
    pub(super) async fn finish_work(&self) {
        let workers: Vec<_> = self
            .inboxes()
            .into_iter()
            .filter(|inbox| inbox.with(|core| core.is_worker()))
            .collect();
        for inbox in &workers {
            inbox.return_jobs();
            self.registered.lock().remove(&inbox.id);
            self.request_unregister(inbox);
        }
        for inbox in &workers {
            inbox.has_no_jobs().await;
        }
        // A sending node that is gone confirms nothing. Others do at once, or when their connection is back.
        let confirmed = join_all(workers.iter().map(|inbox| inbox.work_is_over()));
        let _unconfirmed = timeout(self.shared.config.times.silence, confirmed).await;
    }
}

/// The error for a channel that was opened in this node before, with other settings for failed messages.
fn conflict(router: &Router) -> OpenError {
    OpenError::Conflict { channel: router.namespace.clone() }
}
