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
    database::{Database, Head, Turn},
    fault::Fault,
    holds::Holds,
    pass::{Pass, Summary},
    table::Table,
    url::Url,
};

/// The most destinations in one pass.
const MAX_DESTINATIONS: usize = 1000;
/// Up to this many rows with errors are counted in each pass.
const FEW_ERRORS: u64 = 100;
/// How often they are counted if they are more.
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
            let turn = database.begin().await?;
            if Instant::now() >= self.next_count {
                self.review_parked(database, turn).await?;
            }

            // A relay without the lock looks at the table too, so that it reports the rows which a frozen one holds up.
            let heads = database.heads(&after, MAX_DESTINATIONS).await?;
            oldest = heads.iter().map(|head| head.age).fold(oldest, Duration::max);
            self.raise_oldest(oldest);

            let summary = self.finish_pass(database, &heads, turn).await?;
            has_backlog |= summary.has_backlog();

            let is_complete = summary.heads == heads.len() && heads.len() < MAX_DESTINATIONS;
            if is_complete || *self.stopping.borrow() {
                self.metrics.lock().oldest = oldest;
                return Ok(has_backlog);
            }
            after.clone_from(&heads[summary.heads - 1].destination);
        }
    }

    /// Counts the rows with errors, and releases those that are passed over only because of an empty text.
    async fn review_parked(&mut self, database: &Database<'_>, turn: Turn) -> Result<(), Fault> {
        let mut parked = database.count_parked().await?;

        let has_blanks = parked.blank_errors > 0 || parked.has_blank_queue;
        let mut cleared = 0;
        if has_blanks && turn.has_lock {
            cleared = database.clear_blanks().await?;
            if cleared == 0 && parked.blank_errors > 0 {
                parked.failed += parked.blank_errors;
                parked.failure = Some(
                    "an empty text, which a lock or a trigger keeps the relay from clearing".into(),
                );
            }
        }

        if cleared == 0 && parked.failed > FEW_ERRORS {
            self.next_count = Instant::now() + COUNT_PERIOD;
        }

        let mut metrics = self.metrics.lock();
        metrics.failed = parked.failed;
        metrics.failure = parked.failure;
        Ok(())
    }

    /// Relays the rows from these heads on if this relay has the lock, and commits.
    async fn finish_pass(
        &mut self,
        database: &Database<'_>,
        heads: &[Head],
        turn: Turn,
    ) -> Result<Summary, Fault> {
        let mut summary = if turn.has_lock {
            Pass::new(database, &mut self.pusher, &mut self.holds)
                .run(turn, heads, &self.stopping)
                .await?
        } else {
            Summary { heads: heads.len(), ..Summary::default() }
        };
        if turn.has_lock || heads.is_empty() {
            self.cannot_push = summary.fault.is_some();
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
        self.log_pass(summary);

        // A row that cannot be deleted is a fault, until another row shows that the cause does not stop them all.
        if summary.has_deleted() {
            if summary.fault.is_none() {
                self.end_fault();
            }
        } else if let Some(reason) = &summary.newly_undeletable {
            self.on_fault(reason.clone());
        }

        let mut metrics = self.metrics.lock();
        metrics.relayed += summary.relayed;
        metrics.duplicates += summary.duplicates();
    }

    fn log_pass(&self, summary: &Summary) {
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

        if let Some(id) = summary.rounded.first()
            && self.log.pass("rounded").is_some()
        {
            let rows = summary.rounded.len();
            warn!(target: TARGET, outbox, rows, %id, "numbers in `job` were rounded to floats of 64 bits: write them as strings to keep all digits");
        }

        // The founders keep no content for a remembered id, so a repeat cannot be told from another job with that id.
        if let Some(id) = summary.taken_ids.first()
            && self.log.pass("taken id").is_some()
        {
            let rows = summary.taken_ids.len();
            warn!(target: TARGET, outbox, rows, %id, "rows have added no job, as their `id` was taken: unless they are repeats, give each row its own");
        }
        if let Some(id) = summary.taken_keys.first()
            && self.log.pass("taken key").is_some()
        {
            let rows = summary.taken_keys.len();
            info!(target: TARGET, outbox, rows, %id, "rows have added no job, as their `unique_key` or `id` was taken");
        }
    }

    fn on_round(&mut self) {
        self.pause_after_fault = FIRST_PAUSE;
        self.holds.expire(self.poll);

        self.metrics.lock().held = self.holds.report();

        // The fault of a row that cannot be deleted lasts as long as its hold.
        let fault = self.metrics.lock().fault.clone();
        if !self.cannot_push && fault.is_some_and(|fault| !self.holds.has_reason(&fault)) {
            self.end_fault();
        }
    }

    fn end_fault(&self) {
        if self.metrics.lock().fault.take().is_some() {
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
