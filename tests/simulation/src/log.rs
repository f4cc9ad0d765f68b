//! Puts the library's log lines into the history, next to the events of the process that wrote them.

use std::{
    fmt::{Debug, Write},
    sync::{Arc, OnceLock},
};

use futures::future::BoxFuture;
use tracing::{
    Level, Metadata, Subscriber,
    field::Field,
    span::{Attributes, Id, Record},
    subscriber::{SetGlobalDefaultError, set_global_default},
};

use crate::{history::Event, world::Process};

static LEVEL: OnceLock<Level> = OnceLock::new();

tokio::task_local! {
    static PROCESS: Arc<Process>;
}

/// Makes all later runs record the log lines of this level and above. This does not change what happens in a run.
///
/// # Errors
///
/// Fails if the program already has a subscriber for its log.
pub fn record_log(level: Level) -> Result<(), SetGlobalDefaultError> {
    set_global_default(ToHistory(*LEVEL.get_or_init(|| level)))
}

pub(crate) fn is_enabled() -> bool {
    LEVEL.get().is_some()
}

/// Attributes the log lines of a task to a process.
pub(crate) fn record_in(
    process: Arc<Process>,
    task: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(PROCESS.scope(process, task))
}

struct ToHistory(Level);

impl Subscriber for ToHistory {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.0 && metadata.target().starts_with("dchan")
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        // The watchdog of the runtime is a thread, and belongs to no process.
        let _ = PROCESS.try_with(|process| process.record(Event::Logged(line)));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
