//! The loop of a relay: connects, polls the table, and tells how that goes.
//!
//! A *round* gives each destination that has rows a turn. That is one pass, unless they are many or their rows are large.

use std::{sync::Arc, time::Duration};

use dchan_core::{LogLimit, Node, OutboxMetrics, internal::QueueHost};
use dchan_jobs::internal::{OrderedPusher, Replicated};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tracing::{info, warn};

use crate::{
    TARGET,
    database::{Database, Head},
    fault::Fault,
    holds::Holds,
    pass::{Pass, Summary},
    table::Table,
    url::Url,
};

/// The most destinations in one pass.
const MAX_DESTINATIONS: usize = 1000;
/// How often the rows with errors are counted.
const COUNT_PERIOD: Duration = Duration::from_secs(2);

/// The range of the pause after a fault, which doubles while the faults go on.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

pub(crate) struct Relay<'a> {
    /// What logs and metrics call the outbox.
    name: String,
    poll: Duration,
    pusher: OrderedPusher<'a>,
    holds: Holds,
    /// A graceful shutdown waits for this receiver, so that the rows which are pushed are also deleted.
    stopping: watch::Receiver<bool>,
    metrics: Arc<Mutex<OutboxMetrics>>,
    log: LogLimit,
    next_count: Instant,
    pause_after_fault: Duration,
    /// The last push has failed. A pass that leaves its rows to another relay does not show that this is over.
    cannot_push: bool,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(
        node: &Node,
        replicated: &'a Replicated,
        name: String,
        poll: Duration,
    ) -> Self {
        Self {
            metrics: QueueHost(node).outbox_metrics(&name),
            name,
            poll,
            pusher: OrderedPusher::new(replicated.client()),
            holds: Holds::default(),
            stopping: replicated.stopping(),
            log: LogLimit::default(),
            next_count: Instant::now(),
            pause_after_fault: FIRST_PAUSE,
            cannot_push: false,
        }
    }

    /// Returns when the node begins to shut down.
    pub(crate) async fn run(mut self, url: &Url, table: &Table) {
        while let Err(fault) = self.run_connected(url, table).await {
            self.on_fault(fault.to_string());

            let pause = self.pause_after_fault;
            self.pause_after_fault = LONGEST_PAUSE.min(2 * pause);
            self.unless_stopping(sleep_until(Instant::now() + pause)).await;
        }
    }

    /// Relays through one connection, until a fault or the shutdown.
    async fn run_connected(&mut self, url: &Url, table: &Table) -> Result<(), Fault> {
        let Some(connected) = self.unless_stopping(Database::connect(url, table)).await else {
            return Ok(());
        };
        let database = connected?;

        while !*self.stopping.borrow() {
            let next_poll = Instant::now() + self.poll;
            let has_backlog = self.round(&database).await?;
            self.on_round();

            if !has_backlog {
                self.unless_stopping(sleep_until(next_poll)).await;
            }
        }
        Ok(())
    }

    /// Returns whether another round should follow at once.
    async fn round(&mut self, database: &Database<'_>) -> Result<bool, Fault> {
        let mut after = String::new();
        let mut oldest = Duration::ZERO;
        let mut has_backlog = false;
        loop {
            database.begin().await?;
            let has_lock = database.try_lock().await?;

            // A relay without the lock looks at the table too, so that it reports the rows which a frozen one holds up.
            let heads = database.heads(&after, MAX_DESTINATIONS).await?;
            oldest = heads.iter().map(|head| head.age).fold(oldest, Duration::max);
            self.raise_oldest(oldest);

            let summary = self.finish_pass(database, &heads, has_lock).await?;
            has_backlog |= summary.has_backlog();

            let is_complete = summary.heads == heads.len() && heads.len() < MAX_DESTINATIONS;
            if is_complete || *self.stopping.borrow() {
                self.metrics.lock().oldest = oldest;
                return Ok(has_backlog);
            }
            after.clone_from(&heads[summary.heads - 1].destination);
        }
    }

    /// Relays the rows from these heads on if this relay has the lock, and commits.
    async fn finish_pass(
        &mut self,
        database: &Database<'_>,
        heads: &[Head],
        has_lock: bool,
    ) -> Result<Summary, Fault> {
        let mut summary = if has_lock {
            Pass::new(database, &mut self.pusher, &mut self.holds)
                .run(heads, &self.stopping)
                .await?
        } else {
            Summary { heads: heads.len(), ..Summary::default() }
        };
        if has_lock || heads.is_empty() {
            self.cannot_push = summary.fault.is_some();
        }

        if Instant::now() >= self.next_count {
            let (failed, failure) = database.count_errors().await?;
            self.next_count = Instant::now() + COUNT_PERIOD;

            let mut metrics = self.metrics.lock();
            metrics.failed = failed;
            metrics.failure = failure;
        }

        database.commit().await?;
        self.on_pass(&summary);
        match summary.fault.take() {
            Some(fault) => Err(fault),
            None => Ok(summary),
        }
    }

    async fn unless_stopping<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.stopping.wait_for(|is_stopping| *is_stopping) => None,
            result = work => Some(result),
        }
    }

    /// Reports an age before its round is over, which may take long or fail.
    fn raise_oldest(&self, age: Duration) {
        let mut metrics = self.metrics.lock();
        metrics.oldest = metrics.oldest.max(age);
    }

    fn on_pass(&self, summary: &Summary) {
        let outbox = &self.name;
        if let Some((number, error)) = summary.errors.first()
            && self.log.pass("error").is_some()
        {
            let rows = summary.errors.len();
            warn!(target: TARGET, outbox, rows, number, error, "rows cannot be pushed, and stay until their `error` is cleared");
        }
        for (destination, reason) in &summary.newly_held {
            if self.log.pass("held").is_some() {
                warn!(target: TARGET, outbox, destination, reason, "rows must wait");
            }
        }

        let mut metrics = self.metrics.lock();
        metrics.relayed += summary.relayed;
        metrics.duplicates += summary.duplicates;
    }

    fn on_round(&mut self) {
        self.pause_after_fault = FIRST_PAUSE;
        self.holds.expire(self.poll);

        let mut metrics = self.metrics.lock();
        metrics.held = self.holds.report();
        if !self.cannot_push && metrics.fault.take().is_some() {
            info!(target: TARGET, outbox = self.name, "the relay goes on");
        }
    }

    fn on_fault(&self, fault: String) {
        let earlier = self.metrics.lock().fault.replace(fault.clone());
        if earlier.as_ref() != Some(&fault) && self.log.pass("fault").is_some() {
            warn!(target: TARGET, outbox = self.name, fault, "no row is relayed, and the relay keeps trying");
        }
    }
}
