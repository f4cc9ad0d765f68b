//! What a relay tells its log and its metrics.

use std::{sync::Arc, time::Duration};

use dchan_core::{LogLimit, Node, OutboxMetrics, internal::QueueHost};
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::{TARGET, database::Parked, holds::Holds, pass::Summary};

pub(crate) struct Status<'a> {
    node: &'a Node,
    /// What logs and metrics call the outbox.
    name: String,
    /// The relays of one node for one table share these.
    metrics: Arc<Mutex<OutboxMetrics>>,
    log: LogLimit,
    /// The fault of this relay.
    fault: Option<String>,
    /// The fault that a reader of the log believes it to have.
    logged_fault: Option<String>,
}

impl<'a> Status<'a> {
    pub(crate) fn new(node: &'a Node, name: String) -> Self {
        Self {
            node,
            metrics: QueueHost(node).outbox_metrics(&name),
            name,
            log: LogLimit::default(),
            fault: None,
            logged_fault: None,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Reports under this name from now on.
    pub(crate) fn rename(&mut self, name: String) {
        if name == self.name {
            return;
        }

        let fault = self.fault.clone();
        self.end_fault();
        self.metrics = QueueHost(self.node).outbox_metrics(&name);
        self.name = name;
        if let Some(fault) = fault {
            self.set_fault(fault);
        }
    }

    pub(crate) fn set_fault(&mut self, fault: String) {
        self.metrics.lock().fault = Some(fault.clone());
        self.fault = Some(fault);
    }

    /// Leaves the fault of another relay in the metrics, which this one must not hide.
    pub(crate) fn end_fault(&mut self) {
        if let Some(own) = self.fault.take() {
            self.metrics.lock().fault.take_if(|shown| *shown == own);
        }
    }

    /// Brings the log up to date with the fault, now or in a later call.
    pub(crate) fn log_fault(&mut self) {
        if self.fault == self.logged_fault {
            return;
        }

        // A fault after good news is never held back, so that good news is not the last word for a relay that is stopped.
        // The limit on the good news then bounds both.
        let is_due = match (&self.logged_fault, &self.fault) {
            (None, _) => true,
            (Some(_), Some(_)) => self.log.pass("fault").is_some(),
            (Some(_), None) => self.log.pass("recovery").is_some(),
        };
        if !is_due {
            return;
        }

        let outbox = &self.name;
        match &self.fault {
            Some(fault) => {
                warn!(target: TARGET, outbox, fault, "no row is relayed, and the relay keeps trying");
            }
            None => info!(target: TARGET, outbox, "the relay goes on"),
        }
        self.logged_fault.clone_from(&self.fault);
    }

    /// Reports an age before its round is over, which may take long or fail.
    pub(crate) fn raise_oldest(&self, age: Duration) {
        let mut metrics = self.metrics.lock();
        metrics.oldest = metrics.oldest.max(age);
    }

    pub(crate) fn set_oldest(&self, age: Duration) {
        self.metrics.lock().oldest = age;
    }

    pub(crate) fn set_parked(&self, parked: Parked) {
        let mut metrics = self.metrics.lock();
        metrics.failed = parked.failed;
        metrics.failure = parked.failure;
    }

    /// Logs each hold once. One that the limit holds back is logged by a later call.
    pub(crate) fn set_holds(&self, holds: &mut Holds) {
        self.metrics.lock().held = holds.report();

        holds.announce(|destination, reason| {
            let is_due = self.log.pass("held").is_some();
            if is_due {
                warn!(target: TARGET, outbox = self.name, destination, reason, "rows must wait");
            }
            is_due
        });
    }

    pub(crate) fn on_unreadable(&self, rows: u64, error: &str) {
        if self.log.pass("error").is_some() {
            warn!(target: TARGET, outbox = self.name, rows, error, "rows cannot be pushed, and stay until their `error` is cleared");
        }
    }

    pub(crate) fn on_pass(&self, summary: &Summary) {
        self.log_pass(summary);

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
}

impl Drop for Status<'_> {
    fn drop(&mut self) {
        self.end_fault();
    }
}
