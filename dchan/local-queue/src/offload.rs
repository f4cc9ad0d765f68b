//! Runs disk work in tokio's blocking pool, so that a disk that hangs blocks no thread of the runtime.

use std::{future::pending, panic::resume_unwind, sync::Arc};

use dchan_core::internal::environment;
use tokio::{sync::Mutex, task::JoinHandle};

/// Runs one read and one write at a time, each in the order of the calls. A disk that hangs therefore takes two
/// threads, however many callers wait or give up.
///
/// Work that has begun goes on if its future is dropped.
#[derive(Default)]
pub(crate) struct Offload {
    reading: Arc<Mutex<()>>,
    writing: Arc<Mutex<()>>,
}

impl Offload {
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = self.reading.clone().lock_owned().await;
        let reading = environment::spawn_reading(move || {
            let _turn = turn;
            work()
        });
        joined(reading).await
    }

    pub(crate) async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = self.writing.clone().lock_owned().await;
        let writing = environment::spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        joined(writing).await
    }
}

/// Waits for the result of blocking work, and passes its panic on.
pub(crate) async fn joined<T>(work: JoinHandle<T>) -> T {
    match work.await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops the caller next.
        Err(_) => pending().await,
    }
}
