//! The loop of a relay: connects, polls the table, and tells how that goes.
//!
//! A *round* gives each destination that has rows a turn. That is one pass, unless they are many or their rows are large.

use std::time::Duration;

use dchan_core::{Node, internal::retry::ExponentialBackoff};
use dchan_jobs::internal::{OrderedPusher, Replicated};
use tokio::{sync::watch, time::Instant};
use tracing::warn;

use crate::{
    TARGET,
    connection::{Connection, Server, Settings},
    database::{Database, Head, Turn},
    fault::Fault,
    holds::Holds,
    pass::{Pass, Summary},
    relays::{Relays, Responder},
    status::Status,
    table::Table,
};

/// The most destinations in one pass.
const MAX_DESTINATIONS: usize = 1000;
/// Up to this many rows with errors are counted in each pass.
const FEW_ERRORS: u64 = 100;
/// How often they are counted if they are more.
const COUNT_PERIOD: Duration = Duration::from_secs(2);

/// The pause after a fault.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(100), longest: Duration::from_secs(2) };

/// Where a relay reads, and how often.
pub(crate) struct Source {
    pub(crate) settings: Settings,
    pub(crate) table: Table,
    pub(crate) poll: Duration,
}

pub(crate) struct Relay<'a> {
    source: &'a Source,
    pusher: OrderedPusher<'a>,
    holds: Holds,
    /// A graceful shutdown waits for this receiver, so that the rows which are pushed are also deleted.
    stopping: watch::Receiver<bool>,
    status: Status<'a>,
    responder: Responder<'a>,
    next_count: Instant,
    recovery: Recovery,
}

/// What a relay remembers of its faults.
struct Recovery {
    /// The number of faults since the last whole round.
    faults: u32,
    last_server: Option<Server>,
    /// The server that last left a statement unanswered.
    suspect: Option<Server>,
    /// The last push has failed. A pass that leaves its rows to another relay does not show that this is over.
    cannot_push: bool,
    /// No search finds some rows, as they have no destination. The others are relayed all the same.
    has_stray_rows: bool,
}

/// What a round has found.
struct Round {
    /// Another round should follow at once.
    has_backlog: bool,
    /// No pass was left to another relay.
    had_lock: bool,
}

impl Source {
    /// Returns what logs and metrics call the outbox. Two roles can mean different tables by one name, so it includes the
    /// schema once that is known.
    fn name(&self, schema: Option<&str>) -> String {
        let database = self.settings.database();
        let table = &self.table.name;
        match schema {
            Some(schema) if schema != "public" && !self.table.has_schema() => {
                format!("{database}/{schema}.{table}")
            }
            _ => format!("{database}/{table}"),
        }
    }

    /// A variable that is not followed may be why the relay finds no server, role or table.
    fn with_warning(&self, fault: Fault) -> Fault {
        match (fault, self.settings.warning()) {
            (Fault::Database(text), Some(warning)) => Fault::Database(format!("{text}; {warning}")),
            (fault, _) => fault,
        }
    }
}

impl<'a> Relay<'a> {
    pub(crate) fn new(
        node: &'a Node,
        replicated: &'a Replicated,
        relays: &'a Relays,
        source: &'a Source,
    ) -> Self {
        Self {
            source,
            pusher: OrderedPusher::new(replicated.client()),
            holds: Holds::default(),
            stopping: replicated.stopping(),
            status: Status::new(node, source.name(None)),
            responder: relays.join(),
            next_count: Instant::now(),
            recovery: Recovery {
                faults: 0,
                last_server: None,
                suspect: None,
                cannot_push: false,
                has_stray_rows: false,
            },
        }
    }

    /// Returns when the node begins to shut down.
    pub(crate) async fn run(mut self) {
        if let Some(warning) = self.source.settings.warning() {
            warn!(target: TARGET, outbox = self.status.name(), "{warning}");
        }

        while let Err(fault) = self.run_connected().await {
            self.status.set_fault(fault.to_string());
            self.status.log_fault();
            self.responder.set_working_on(None);
            self.responder.answer();

            if matches!(fault, Fault::Silent(_)) {
                self.recovery.suspect = self.recovery.last_server.take();
            }

            self.recovery.faults = self.recovery.faults.saturating_add(1);
            let pause = BACKOFF.after(self.recovery.faults);
            self.pause_until(Instant::now() + pause).await;
        }
    }

    /// Relays through one connection, until a fault or the shutdown.
    async fn run_connected(&mut self) -> Result<(), Fault> {
        self.responder.begin();
        let Some(connected) = unless_stopping(self.stopping.clone(), self.connect()).await else {
            return Ok(());
        };
        let database = connected.map_err(|fault| self.source.with_warning(fault))?;
        self.report_work();

        match self.poll(&database).await {
            Err(Fault::Closed) => Err(database.into_connection().cause_of_end().await),
            ended => ended,
        }
    }

    async fn connect(&mut self) -> Result<Database<'a>, Fault> {
        let source = self.source;
        let suspect = self.recovery.suspect.as_ref();
        let connection = Connection::to_primary(&source.settings, suspect).await?;
        self.recovery.last_server = Some(connection.server.clone());

        let database = Database::new(connection, &source.table).await?;
        self.status.rename(source.name(database.schema()));
        database.try_statements().await?;
        Ok(database)
    }

    async fn poll(&mut self, database: &Database<'_>) -> Result<(), Fault> {
        while !*self.stopping.borrow() {
            let next_poll = Instant::now() + self.source.poll;
            if self.responder.begin() {
                self.holds.end_pauses();
                self.next_count = Instant::now();
            }

            let round = match self.round(database).await {
                Err(Fault::Encoding(error)) => {
                    self.park_unreadable(database, error).await?;
                    continue;
                }
                round => round?,
            };
            self.on_round(&round);

            if !round.has_backlog {
                self.pause_until(next_poll).await;
            }
        }
        Ok(())
    }

    async fn round(&mut self, database: &Database<'_>) -> Result<Round, Fault> {
        let mut after = String::new();
        let mut oldest = Duration::ZERO;
        let mut round = Round { has_backlog: false, had_lock: true };
        loop {
            let turn = database.begin().await?;
            if Instant::now() >= self.next_count {
                self.review_parked(database, turn).await?;
            }

            // A relay without the lock looks at the table too, so that it reports the rows which a frozen one holds up.
            let heads = database.heads(&after, MAX_DESTINATIONS).await?;
            oldest = heads.iter().map(|head| head.age).fold(oldest, Duration::max);
            self.status.raise_oldest(oldest);

            let summary = self.finish_pass(database, &heads, turn).await?;
            round.has_backlog |= summary.has_backlog();
            round.had_lock &= !summary.lacked_lock;

            let is_complete = summary.heads == heads.len() && heads.len() < MAX_DESTINATIONS;
            if is_complete || *self.stopping.borrow() {
                self.status.set_oldest(oldest);
                return Ok(round);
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

        self.recovery.has_stray_rows = parked.has_stray_rows;
        self.status.set_parked(parked);
        Ok(())
    }

    /// Gives an error to each row with a text that the database cannot send, and that would fail every pass.
    async fn park_unreadable(&self, database: &Database<'_>, error: String) -> Result<(), Fault> {
        let rows = database.park_unreadable().await?;
        if rows == 0 {
            return Err(Fault::Encoding(error));
        }

        self.status.on_unreadable(rows, &error);
        self.responder.on_move();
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
            Summary { heads: heads.len(), lacked_lock: true, ..Summary::default() }
        };
        if turn.has_lock || heads.is_empty() {
            self.recovery.cannot_push = summary.fault.is_some();
        }

        database.commit().await?;
        self.on_pass(&summary);
        match summary.fault.take() {
            Some(fault) => Err(fault),
            None => Ok(summary),
        }
    }

    fn on_pass(&mut self, summary: &Summary) {
        self.status.on_pass(summary);
        if summary.has_progressed() {
            self.responder.on_move();
        }

        // A row that cannot be deleted is a fault, until another row shows that the cause does not stop them all.
        if summary.has_deleted() {
            if summary.fault.is_none() && !self.recovery.has_stray_rows {
                self.status.end_fault();
            }
        } else if let Some(reason) = &summary.newly_undeletable {
            self.status.set_fault(reason.clone());
        }
    }

    fn on_round(&mut self, round: &Round) {
        self.recovery.faults = 0;
        self.holds.expire(self.source.poll);
        self.status.set_holds(&mut self.holds);

        // The fault of a row that cannot be deleted lasts as long as its hold.
        let is_held = self.status.fault().is_some_and(|fault| self.holds.has_reason(fault));
        if self.recovery.has_stray_rows {
            self.status.set_fault(Fault::NoDestination.to_string());
        } else if !self.recovery.cannot_push && !is_held {
            self.status.end_fault();
        }
        self.status.log_fault();

        self.report_work();
        if round.had_lock {
            self.responder.answer();
        }
    }

    fn report_work(&self) {
        let is_working = self.status.fault().is_none();
        self.responder.set_working_on(is_working.then(|| self.status.name()));
    }

    async fn pause_until(&self, end: Instant) {
        unless_stopping(self.stopping.clone(), self.responder.pause_until(end)).await;
    }
}

async fn unless_stopping<T>(
    mut stopping: watch::Receiver<bool>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        _ = stopping.wait_for(|is_stopping| *is_stopping) => None,
        result = work => Some(result),
    }
}
