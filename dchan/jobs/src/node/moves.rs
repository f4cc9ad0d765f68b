//! What the tasks that move the local queues of a node share, with each other and with the node.

use std::collections::BTreeMap;

use dchan_report::internal::MoveReport;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

#[derive(Default)]
pub(crate) struct Moves {
    /// By their directories.
    reports: Mutex<BTreeMap<String, MoveReport>>,
    /// Held while a log is replayed or a page is on its way, so that many queues do not take that memory at once.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) task: TaskTracker,
}

impl Moves {
    pub(crate) fn publish(&self, report: MoveReport) {
        self.reports.lock().insert(report.dir.clone(), report);
    }

    pub(crate) fn forget(&self, dir: &str) {
        self.reports.lock().remove(dir);
    }

    pub(super) fn reports(&self) -> Vec<MoveReport> {
        self.reports.lock().values().cloned().collect()
    }

    /// Waits until no file is in use. Call it after the node has stopped.
    pub(super) async fn closed(&self) {
        self.task.close();
        self.task.wait().await;
    }
}
