//! The task-local trace context, in the format of the W3C headers `traceparent` and `tracestate`. The task's messages
//! and calls propagate it.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::future::Either;

use crate::Headers;

const TRACEPARENT_KEY: &str = "traceparent";
const TRACESTATE_KEY: &str = "tracestate";
/// The maximum length of a `traceparent` header, several times what W3C defines today. Calls from peers may carry
/// longer values.
const MAX_TRACEPARENT_BYTES: usize = 256;
/// The maximum length of a `tracestate` header, which is the least that W3C asks a system to propagate.
const MAX_TRACESTATE_BYTES: usize = 512;
/// Entries longer than this are the first to be removed from a `tracestate` that is too long.
const LONG_ENTRY_BYTES: usize = 128;
/// The maximum number of entries in a valid `tracestate`.
const MAX_ENTRIES: usize = 32;

tokio::task_local! {
    /// `None` if an inner scope has cleared the trace context of an outer scope.
    static CURRENT: Option<Arc<TraceContext>>;
}

/// Set once any task of this process has had a trace context or may have spans. Until then, sends skip the lookup.
static IS_USED: AtomicBool = AtomicBool::new(false);

/// The values of the two W3C headers.
#[derive(Debug)]
pub(crate) struct TraceContext {
    /// The value of `traceparent`.
    pub(crate) parent: String,
    /// The value of `tracestate`. It is never empty, and has at most [`MAX_TRACESTATE_BYTES`].
    pub(crate) state: Option<String>,
}

impl TraceContext {
    /// Creates a context, and shortens a `tracestate` that is too long.
    pub(crate) fn new(parent: String, state: Option<&str>) -> Arc<Self> {
        let state = state.map(truncate).filter(|state| !state.is_empty());
        Arc::new(Self { parent, state })
    }

    /// Returns whether the context is short enough for headers.
    pub(crate) fn is_short(&self) -> bool {
        self.parent.len() <= MAX_TRACEPARENT_BYTES
    }

    /// Sets the context in `headers`. It must be [short enough](Self::is_short).
    pub(crate) fn set_in(&self, headers: &mut Headers) {
        headers.set(TRACEPARENT_KEY, &self.parent);
        self.set_state_in(headers);
    }

    /// Sets only `tracestate` in `headers`, for a call, whose request has a field for `traceparent`.
    pub(crate) fn set_state_in(&self, headers: &mut Headers) {
        if let Some(state) = &self.state {
            headers.set(TRACESTATE_KEY, state);
        }
    }
}

/// Runs `work` with a trace context, which propagates to the messages and calls that it sends.
///
/// Messages get the `traceparent` header, and calls join the trace, provided that `work` sends them from the same task.
/// `traceparent` has the format of the W3C header, and typically comes from the job that is being processed. With
/// `None`, the work belongs to no trace.
///
/// The handler of a [server](crate::Node::serve) does not need this function, because it already runs in the trace of
/// its call. Use [`in_trace_with_state`] to propagate `tracestate` as well.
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
    in_trace_with_state(traceparent, None, work)
}

/// Like [`in_trace`], and also propagates the W3C `tracestate` header, which holds data of tracing vendors.
///
/// `tracestate` is ignored without a `traceparent`. If it exceeds 512 bytes, whole entries are removed from it.
pub fn in_trace_with_state<F: Future>(
    traceparent: Option<&str>,
    tracestate: Option<&str>,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    let trace = traceparent.map(|parent| TraceContext::new(parent.into(), tracestate));
    in_context(trace, work)
}

/// Like [`in_trace`], with a context that exists already.
pub(crate) fn in_context<F: Future>(
    trace: Option<Arc<TraceContext>>,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    // Even `None` needs a scope, to hide the context of an outer scope, unless no task has ever had a context.
    if trace.is_none() && !is_used() {
        return Either::Left(work);
    }

    begin_use();
    Either::Right(CURRENT.scope(trace, work))
}

/// Like [`in_context`], for synchronous work.
pub(crate) fn in_context_sync<R>(trace: Option<Arc<TraceContext>>, work: impl FnOnce() -> R) -> R {
    if trace.is_none() && !is_used() {
        return work();
    }

    begin_use();
    CURRENT.sync_scope(trace, work)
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
    if parent_of(headers).is_none()
        && let Some(trace) = current()
        && trace.is_short()
    {
        trace.set_in(headers);
    }
    parent_of(headers).is_some()
}

/// Returns the header `traceparent`.
pub(crate) fn parent_of(headers: &Headers) -> Option<&str> {
    headers.get(TRACEPARENT_KEY)
}

/// Returns the header `tracestate`.
pub(crate) fn state_of(headers: &Headers) -> Option<&str> {
    headers.get(TRACESTATE_KEY)
}

/// Returns the trace context of the current task.
pub(crate) fn current() -> Option<Arc<TraceContext>> {
    CURRENT.try_with(Clone::clone).ok().flatten()
}

/// Shortens a `tracestate` as W3C Trace Context prescribes: it removes long entries first, and then those at the end.
fn truncate(state: &str) -> String {
    if state.len() <= MAX_TRACESTATE_BYTES {
        return state.into();
    }

    let mut entries: Vec<&str> = state
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
        .take(MAX_ENTRIES)
        .collect();

    while joined_len(&entries) > MAX_TRACESTATE_BYTES {
        let last_long = entries.iter().rposition(|entry| entry.len() > LONG_ENTRY_BYTES);
        let last = entries.len() - 1;
        entries.remove(last_long.unwrap_or(last));
    }
    entries.join(",")
}

/// Returns the length of the entries when they are joined with commas.
fn joined_len(entries: &[&str]) -> usize {
    let commas = entries.len().saturating_sub(1);
    entries.iter().map(|entry| entry.len()).sum::<usize>() + commas
}
