//! The random program that every process runs. It uses only the public API, and records what it does and sees.
//!
//! Each module is one feature. While the run is active, its ends open and close all the time. After that, *steady*
//! consumers that behave well stay open in every process, so that all work can end.

mod backups;
mod batches;
mod calls;
mod claims;
mod conversions;
mod deletions;
mod imports;
mod message;
mod monitor;
mod moves;
mod outbox;
mod overload;
mod private_channels;
mod receivers;
mod refreshes;
mod replicated;
mod senders;
mod singleton;
mod streams;
mod subjects;
mod subscriptions;
mod tags;
mod tasks;
mod topics;
mod troubles;
mod workers;

use std::{error::Error, ops::Deref, sync::Arc, time::Duration};

use dchan::{Node, internal::queue_client};
use tokio::time::{Instant, sleep_until, timeout_at};

pub(crate) use self::{
    monitor::{count_lost, measure},
    troubles::check as check_overview,
};
use crate::{
    history::{End, EndId, Event, MessageId},
    plan::{ChannelPlan, Feature, Plan},
    random::chance,
    world::{Process, World},
};

/// A steady receiver has read and reported everything after this time without traffic.
pub(crate) const QUIET_TIME: Duration = Duration::from_millis(1500);

/// Starts the program in a process whose node has just started.
pub(crate) fn start(app: &App) {
    if let Some(commands) = app.plan().bundle_len() {
        queue_client(&app.node).shorten_bundles(commands);
    }

    monitor::start(app);
    tags::start(app);
    for channel in app.channels() {
        senders::start(&channel);
        receivers::start(&channel);
        workers::start(&channel);
        replicated::start(&channel);
    }
    calls::start(app);
    private_channels::start(app);
    streams::start(app);
    subscriptions::start(app);
    subjects::start(app);
    imports::start(app);
    conversions::start(app);
    tasks::start(app);
    singleton::start(app);
    overload::start(app);
    topics::start(app);
    batches::start(app);
    outbox::start(app);
    refreshes::start(app);
    backups::start(app);
    deletions::start(app);
    claims::start(app);
    moves::start(app);
}

/// Describes messages that a node has accepted and that have no outcome yet.
pub(crate) fn backlog(plan: &Plan, node: &Node) -> Option<String> {
    // A channel without sends has receivers that may miss and are never read. Their copies stay in flight.
    let channels = plan.channels.iter().filter(|channel| channel.has_sends);
    for name in channels
        .flat_map(|channel| [Some(channel.name), channel.dead_letters])
        .flatten()
    {
        let ledger = node.ledger(name);
        if ledger.in_flight > 0 {
            return Some(format!("channel {name} has {ledger}"));
        }
    }
    None
}

/// Records the final state of a process, after all work has ended.
pub(crate) fn conclude(app: App) {
    monitor::conclude(&app);
    tasks::conclude(&app);
    singleton::conclude(&app);
    overload::conclude(&app);
    topics::conclude(&app);
    batches::conclude(&app);
    outbox::conclude(&app);
    refreshes::conclude(&app);
    claims::conclude(&app);
    moves::conclude(&app);
    streams::conclude(&app);
    for channel in app.channels() {
        receivers::conclude(&channel);
        replicated::conclude(&channel);
    }
}

/// Formats an error with all its causes.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// The program's handle to its process. Cloning it is cheap.
#[derive(Clone)]
pub(crate) struct App {
    world: Arc<World>,
    process: Arc<Process>,
    node: Node,
}

/// An [`App`] together with one of the plan's channels.
#[derive(Clone)]
struct Channel {
    app: App,
    number: usize,
}

impl App {
    pub(crate) fn new(world: Arc<World>, process: Arc<Process>, node: Node) -> Self {
        Self { world, process, node }
    }

    fn plan(&self) -> &Plan {
        &self.world.plan
    }

    fn channels(&self) -> impl Iterator<Item = Channel> {
        (0..self.plan().channels.len()).map(|number| Channel { app: self.clone(), number })
    }

    fn record(&self, event: Event) {
        self.process.record(event);
    }

    fn next_id(&self) -> MessageId {
        MessageId(self.world.history.next_number())
    }

    /// Records that an end is open, and returns its id.
    fn opened(&self, channel: &'static str, end: End) -> EndId {
        let id = EndId(self.world.history.next_number());
        self.record(Event::Opened(id, channel, end));
        id
    }

    /// Returns the value of an operation that may fail only because the node is stopping.
    fn expect<T, E: Error + 'static>(&self, what: &str, result: Result<T, E>) -> Option<T> {
        result.inspect_err(|error| self.on_error(what, error)).ok()
    }

    fn on_error(&self, what: &str, error: &(dyn Error + 'static)) {
        // A node whose Raft storage has failed cannot open channels.
        let now = measure(&self.process, &self.node);
        if self.process.node.lock().is_some() && !now.has_fault {
            self.record(Event::Unexpected(format!("{what}: {}", describe(error))));
        }
    }

    /// Whether the program should still start new work.
    fn is_active(&self) -> bool {
        Instant::now() < self.world.calm_at()
    }

    /// Whether a new end has the previous version of the message type.
    fn is_old(&self) -> bool {
        self.plan().uses(Feature::ChangedTypes, 0.4)
    }

    /// Returns a random time up to `millis` from now, but not after the end of the active time.
    fn deadline(&self, millis: u64) -> Instant {
        (Instant::now() + self.plan().up_to(millis)).min(self.world.calm_at())
    }

    /// Waits for up to `millis`, and returns whether the program is still active.
    async fn pause(&self, millis: u64) -> bool {
        sleep_until(self.deadline(millis)).await;
        self.is_active()
    }

    /// Cancels an operation at the end of the active time.
    async fn while_active<T>(&self, operation: impl IntoFuture<Output = T>) -> Option<T> {
        timeout_at(self.world.calm_at(), operation).await.ok()
    }

    /// Waits until a steady consumer opens: either at once, or when the active time is over.
    async fn steady_start(&self, at_once: bool) {
        if !at_once && chance(0.8) {
            sleep_until(self.world.calm_at()).await;
        }
    }

    /// Runs one session after another while the program is active, with pauses of up to `millis` before each.
    fn repeat<F>(&self, what: String, millis: u64, session: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = Option<()>> + Send + 'static,
    {
        let app = self.clone();
        self.process.spawn_work(what, async move {
            while app.pause(millis).await {
                session().await;
            }
        });
    }
}

impl Channel {
    fn own(&self) -> &ChannelPlan {
        &self.plan().channels[self.number]
    }

    fn name(&self) -> &'static str {
        self.own().name
    }
}

impl Deref for Channel {
    type Target = App;

    fn deref(&self) -> &App {
        &self.app
    }
}
