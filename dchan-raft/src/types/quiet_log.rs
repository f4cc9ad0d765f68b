//! Keeps openraft out of the application's log.
//!
//! openraft warns ten times a second while a founder is down, and this crate logs what matters itself. A library cannot
//! change the application's filter, so openraft runs under a subscriber that passes everything else on.

use futures::future::Either;
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber, dispatcher,
    instrument::WithSubscriber,
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::{Interest, NoSubscriber},
};
use tracing_core::span::Current;

/// The subscriber under which one node runs openraft, or none if the application's own will do.
#[derive(Clone, Debug)]
pub(crate) struct QuietLog(Option<Dispatch>);

/// The application's subscriber, without the events and spans of openraft.
struct WithoutOpenraft(Dispatch);

impl QuietLog {
    /// Wraps the current subscriber, unless it asks for the debug lines of openraft. Call this once for each node, as it
    /// makes `tracing` evaluate all filters again.
    pub(crate) fn new() -> Self {
        let current = dispatcher::get_default(Dispatch::clone);
        // Without any subscriber, `tracing` can pass events to the crate `log`. Setting one would end that.
        if current.is::<NoSubscriber>() || tracing::enabled!(target: "openraft", Level::DEBUG) {
            return Self(None);
        }
        Self(Some(Dispatch::new(WithoutOpenraft(current))))
    }

    /// Returns the quiet log under which the caller runs, for a task that it spawns.
    pub(crate) fn inherited() -> Self {
        let current = dispatcher::get_default(Dispatch::clone);
        if current.is::<WithoutOpenraft>() {
            Self(Some(current))
        } else {
            Self(None)
        }
    }

    /// Runs a future that calls openraft.
    pub(crate) fn around<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        match &self.0 {
            Some(quiet) => Either::Left(future.with_subscriber(quiet.clone())),
            None => Either::Right(future),
        }
    }
}

fn is_of_openraft(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with("openraft")
}

impl Subscriber for WithoutOpenraft {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_of_openraft(metadata) {
            return Interest::never();
        }
        self.0.register_callsite(metadata)
    }

    /// `tracing` takes the highest level of all subscribers, and the application's is among them.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !is_of_openraft(metadata) && self.0.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        self.0.event(event);
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.0.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.0.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.0.record_follows_from(span, follows);
    }

    fn enter(&self, span: &Id) {
        self.0.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.0.exit(span);
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.0.clone_span(span)
    }

    fn try_close(&self, span: Id) -> bool {
        self.0.try_close(span)
    }

    fn current_span(&self) -> Current {
        self.0.current_span()
    }
}
