//! The writer of a store in a simulation: a task that takes the same steps as the writer thread,
//! and waits in virtual time.

use std::sync::Arc;

use dchan_core::internal::environment::Environment;
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{sleep, timeout},
};

use super::{IDLE_TIMEOUT, MAX_SYNC_DELAY, Shared};

pub(super) struct WriterTask {
    environment: Arc<dyn Environment>,
    runtime: Handle,
    woken: Notify,
}

impl WriterTask {
    pub(super) fn new(environment: Arc<dyn Environment>) -> Self {
        Self { environment, runtime: Handle::current(), woken: Notify::new() }
    }

    /// Starts the task for the store that owns `self`.
    pub(super) fn spawn(&self, shared: Arc<Shared>) {
        let working = async move {
            if let Some(task) = &shared.task {
                task.work(&shared).await;
            }
        };
        self.runtime.spawn(self.environment.clone().adopt(Box::pin(working)));
    }

    pub(super) fn wake(&self) {
        self.woken.notify_one();
    }

    /// The counterpart of [`Shared::work`].
    async fn work(&self, shared: &Shared) {
        let mut has_written = false;
        while has_written || self.wait_for_work(shared).await {
            self.wait_for_batch(shared).await;
            sleep(self.environment.disk_latency()).await;
            if shared.inbox.lock().is_closing {
                return shared.wait_until_closed();
            }
            let (pushes, _) = shared.take_batch(&mut shared.inbox.lock());
            has_written = !pushes.is_empty();
            shared.turn(pushes);
        }
    }

    /// The counterpart of [`Shared::wait_for_work`].
    async fn wait_for_work(&self, shared: &Shared) -> bool {
        let is_idle = || shared.is_idle(&shared.inbox.lock());
        while is_idle() {
            if timeout(IDLE_TIMEOUT, self.woken.notified()).await.is_err() && is_idle() {
                shared.release_files();
                shared.inbox.lock().has_thread = false;
                return false;
            }
        }
        true
    }

    /// Waits as [`Shared::next_batch`] does.
    async fn wait_for_batch(&self, shared: &Shared) {
        while shared.inbox.lock().is_empty() {
            if timeout(MAX_SYNC_DELAY, self.woken.notified()).await.is_err() {
                return;
            }
        }
    }
}
