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

/// Lets commands wait for what the system is short of: files, memory or processes.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// When the last shortage was logged. Locked by the command that tries again, for which others wait.
    reported: Mutex<Option<Instant>>,
}

impl Shortage {
    /// Calls `start`, and repeats that for as long as it fails by a shortage. Logs that it waits. Returns the last error
    /// when `given_up` returns.
    pub(super) async fn outwait<T>(
        &self,
        mut start: impl FnMut() -> io::Result<T>,
        given_up: impl Future<Output = ()>,
    ) -> io::Result<T> {
        let error = match start() {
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
            () = given_up => Err(error),
        }
    }
}

/// Whether a process may start later, as this error passes: no files, memory or processes are left, or a program is
/// being written.
fn is_shortage(error: &io::Error) -> bool {
    let passing = [Errno::AGAIN, Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::TXTBSY];
    Errno::from_io_error(error).is_some_and(|error| passing.contains(&error))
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
        assert_eq!(shortage.outwait(fails(9, Errno::MFILE), pending()).await.unwrap(), 9);
        let missing = shortage.outwait(fails(9, Errno::NOENT), pending()).await.unwrap_err();
        assert_eq!((missing.kind(), calls.load(Ordering::Relaxed)), (io::ErrorKind::NotFound, 1));
        let given_up = shortage.outwait(fails(u32::MAX, Errno::NOMEM), ready(())).await;
        assert_eq!(given_up.unwrap_err().kind(), io::ErrorKind::OutOfMemory);
    }
}
