//! Retries starting a command while the system is temporarily out of resources.

use std::{io, time::Duration};

use rustix::io::Errno;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::log::TARGET;

/// How often to try again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How often to log what is short, at most.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Lets commands wait while the system is short of file descriptors, memory or processes.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// When a shortage was last logged. A command holds this lock while it retries, so the others queue up behind it.
    reported: Mutex<Option<Instant>>,
}

impl Shortage {
    /// Calls `start`, and repeats that for as long as it fails by a shortage. Logs that it waits. If `given_up` returns
    /// before, fails with the error of the first call.
    pub(super) async fn retry<T>(
        &self,
        mut start: impl FnMut() -> io::Result<T>,
        given_up: impl Future<Output = ()>,
    ) -> io::Result<T> {
        let first_error = match start() {
            Err(error) if is_shortage(&error) => error,
            started => return started,
        };

        let retrying = async {
            let mut reported = self.reported.lock().await;
            loop {
                match start() {
                    Err(error) if is_shortage(&error) => {
                        if reported.is_none_or(|last| last.elapsed() > REPORT_INTERVAL) {
                            warn!(target: TARGET, "waits to start a command: {error}");
                            *reported = Some(Instant::now());
                        }
                    }
                    started => return started,
                }
                sleep(RETRY_INTERVAL).await;
            }
        };

        tokio::select! {
            started = retrying => started,
            () = given_up => Err(first_error),
        }
    }
}

/// Whether an error is transient: no file descriptors, memory or processes are left, or the program's file is being
/// written.
fn is_shortage(error: &io::Error) -> bool {
    let transient = [Errno::AGAIN, Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::TXTBSY];
    Errno::from_io_error(error).is_some_and(|error| transient.contains(&error))
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        sync::atomic::{AtomicU32, Ordering},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_shortage_is_waited_for() {
        let shortage = Shortage::default();
        let calls = AtomicU32::new(0);
        let fails = |times, errno: Errno| {
            calls.store(0, Ordering::Relaxed);
            let calls = &calls;
            move || match calls.fetch_add(1, Ordering::Relaxed) {
                call if call < times => Err(errno.into()),
                call => Ok(call),
            }
        };
        assert_eq!(shortage.retry(fails(9, Errno::MFILE), pending()).await.unwrap(), 9);
        let missing = shortage.retry(fails(9, Errno::NOENT), pending()).await.unwrap_err();
        assert_eq!((missing.kind(), calls.load(Ordering::Relaxed)), (io::ErrorKind::NotFound, 1));
        let given_up = shortage.retry(fails(u32::MAX, Errno::NOMEM), ready(())).await;
        assert_eq!(given_up.unwrap_err().kind(), io::ErrorKind::OutOfMemory);
    }
}
