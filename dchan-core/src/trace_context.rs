//! The task-local trace context, in the format of the W3C `traceparent` header. The task's messages and calls propagate
//! it.

use std::{
    future::Future,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::future::Either;

use crate::Headers;

/// The key of the header that carries the trace context.
const TRACEPARENT_KEY: &str = "traceparent";
/// The maximum length of a `traceparent` header, several times what W3C defines today. Calls from peers may carry
/// longer values.
const MAX_TRACEPARENT_BYTES: usize = 256;

tokio::task_local! {
    /// `None` if an inner scope has cleared the trace context of an outer scope.
    static CURRENT: Option<String>;
}

/// Set once any task of this process has had a trace context or may have spans. Until then, sends skip the lookup.
static IS_USED: AtomicBool = AtomicBool::new(false);

/// Runs `work` with a trace context, which propagates to the messages and calls that it sends.
///
/// Messages get the `traceparent` header, and calls join the trace, provided that `work` sends them from the same task.
/// `traceparent` has the format of the W3C header, and typically comes from the job that is being processed. With
/// `None`, the work belongs to no trace.
///
/// The handler of a [server](crate::Node::serve) does not need this function, because it already runs in the trace of
/// its call.
///
/// ```
/// # use dchan_core::{Sender, Worker};
/// # type Error = Box<dyn std::error::Error>;
/// # async fn example(mut orders: Worker<String>, invoices: Sender<String>) -> Result<(), Error> {
/// while let Some(order) = orders.recv().await? {
///     let trace = order.headers().get("traceparent");
///     // The invoice is in the trace of its order.
///     dchan_core::in_trace(trace, invoices.send(format!("for {}", *order))).await?;
///     order.done();
/// }
/// # Ok(()) }
/// ```
pub fn in_trace<F: Future>(
    traceparent: Option<&str>,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    if traceparent.is_none() && !is_used() {
        return Either::Left(work);
    }
    begin_use();
    Either::Right(CURRENT.scope(traceparent.map(String::from), work))
}

/// Like [`in_trace`], for synchronous work.
pub(crate) fn in_trace_sync<R>(traceparent: Option<&str>, work: impl FnOnce() -> R) -> R {
    if traceparent.is_none() && !is_used() {
        return work();
    }
    begin_use();
    CURRENT.sync_scope(traceparent.map(String::from), work)
}

/// Whether messages and calls of this process may belong to a trace.
#[inline]
pub(crate) fn is_used() -> bool {
    IS_USED.load(Ordering::Relaxed)
}

/// Makes [`is_used`] true: messages and calls may belong to a trace from now on.
pub(crate) fn begin_use() {
    IS_USED.store(true, Ordering::Relaxed);
}

/// Adds the current task's trace context, if it has one, to headers that have none. Returns whether the headers now
/// have a trace context.
#[cold]
pub(crate) fn add_to(headers: &mut Headers) -> bool {
    if of(headers).is_none()
        && let Some(trace) = current().filter(|trace| is_short(trace))
    {
        set(headers, &trace);
    }
    of(headers).is_some()
}

/// Returns the trace context in `headers`.
pub(crate) fn of(headers: &Headers) -> Option<&str> {
    headers.get(TRACEPARENT_KEY)
}

/// Sets the trace context in `headers`. The value must be [short enough](is_short).
pub(crate) fn set(headers: &mut Headers, traceparent: &str) {
    headers.set(TRACEPARENT_KEY, traceparent);
}

/// Returns whether a trace context is short enough for a header.
pub(crate) fn is_short(traceparent: &str) -> bool {
    traceparent.len() <= MAX_TRACEPARENT_BYTES
}

/// Returns the trace context of the current task.
pub(crate) fn current() -> Option<String> {
    CURRENT.try_with(Clone::clone).ok().flatten()
}
