//! Logs the reason when a command has to wait.

use std::{pin::pin, time::Duration};

use tracing::info;

use crate::log::TARGET;

/// How long a command waits before it logs the reason.
pub(crate) const REPORT_AFTER: Duration = Duration::from_secs(2);
/// How many reasons are logged, at most.
const MAX_REASONS: usize = 10;

/// Waits for a future. If that takes long, logs the reason, and later each new one, up to [`MAX_REASONS`].
pub(crate) async fn report_while_waiting<T>(
    awaited: impl IntoFuture<Output = T>,
    describe_wait: impl Fn() -> String,
) -> T {
    let mut awaited = pin!(awaited.into_future());
    let mut reported = Vec::new();

    while reported.len() < MAX_REASONS {
        if let Ok(done) = tokio::time::timeout(REPORT_AFTER, &mut awaited).await {
            return done;
        }

        let reason = describe_wait();
        if !reported.contains(&reason) {
            info!(target: TARGET, "{reason}");
            reported.push(reason);
        }
    }

    awaited.await
}
