//! The internal service through which each node reports its status, and the task that samples the node's counters.

use std::{sync::Arc, time::Duration};

use dchan_core::{
    CallError, Node, NodeId, OpenError,
    internal::{
        NodeService, detours, environment, metrics_of_used_peers, outages, refused_copies,
        slow_relays,
    },
};
use dchan_report::internal::{CommandReport, CopyReport, Report, SeenQueue, StallReport};
use futures::future::join;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    absences::Absences,
    losses::Losses,
    other_channels::bound_report,
    recorder::{Recorder, Seen},
};

/// How often a node samples its counters, so that rates are available as soon as a viewer connects.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES_PER_MINUTE: u32 = 6;

/// How long a report waits for the *excerpts* of jobs: the starts of their payloads, which are read from the disk.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// The queues on which a node reports. There are none without the feature `queue`.
pub(crate) struct ReportedQueues {
    #[cfg(feature = "queue")]
    pub(crate) replicated: Arc<dchan_jobs::internal::Replicated>,
}

/// Samples one node, and builds its reports.
struct Reporter {
    node: Node,
    /// Locked before the counters are read. If samples overtook each other, a counter would seem to have restarted.
    recorder: Arc<Mutex<Recorder>>,
    losses: Losses,
    absences: Absences,
    /// Held while excerpts are read, so that a disk that hangs takes only one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
    /// The same for the search for copies that were set aside.
    #[cfg(feature = "queue")]
    listing: Arc<tokio::sync::Mutex<()>>,
    #[cfg_attr(not(feature = "queue"), expect(dead_code, reason = "there are none"))]
    queues: ReportedQueues,
}

/// Starts the service and the sampling task. Both run until the node stops.
pub(crate) fn offer(node: &Node, queues: ReportedQueues) -> Result<(), OpenError> {
    let reporter = Arc::new(Reporter {
        node: node.that_lets_stop(),
        recorder: Arc::new(Mutex::new(Recorder::new(Instant::now()))),
        losses: Losses::default(),
        absences: Absences::default(),
        reading: Arc::default(),
        #[cfg(feature = "queue")]
        listing: Arc::default(),
        queues,
    });
    tokio::spawn(environment::task(reporter.clone().observe()));

    let reporter = Arc::downgrade(&reporter);
    node.serve_nodes(NodeService::Overview, move |(): ()| {
        let reporter = reporter.upgrade();
        async move {
            match reporter {
                Some(reporter) => reporter.report().await,
                None => Report::default(),
            }
        }
    })
}

/// Asks the node `at` for its report.
pub(super) async fn ask(node: &Node, at: NodeId, within: Duration) -> Result<Report, CallError> {
    node.ask_node(at, NodeService::Overview, (), within).await
}

impl Reporter {
    async fn report(self: Arc<Self>) -> Report {
        #[cfg(feature = "queue")]
        let (queues, set_aside) = join(self.detailed_queues(), self.set_aside()).await;
        #[cfg(not(feature = "queue"))]
        let queues = self.detailed_queues().await;
        let founders_down = self.absences.review(&self.node).await;

        let mut recorder = self.recorder.lock();
        let seen = self.see(queues);
        let certificates = seen.metrics.certificates;
        let mut report = recorder.report(Instant::now(), seen);
        drop(recorder);

        bound_report(&mut report);
        #[cfg(feature = "queue")]
        super::moves::add_to(&mut report, self.queues.replicated.moves());

        // The recorder fills only a part of the report. The other fields need no history of samples.
        let losses = self.losses.report();
        let wall_clock = dchan_report::internal::wall_clock();
        Report {
            stalls: self.stalls(),
            slow_relays: self.slow_relays(),
            copies: self.copies(),
            #[cfg(feature = "queue")]
            replica: self.queues.replicated.report(),
            #[cfg(feature = "queue")]
            is_set_aside_unknown: set_aside.is_none(),
            #[cfg(feature = "queue")]
            set_aside: set_aside.unwrap_or_default(),
            command: CommandReport::current(),
            founders_down,
            certificates,
            losses,
            wall_clock,
            ..report
        }
    }

    /// Reports the receivers that hold up this node's broadcasts, because they take no messages.
    fn stalls(&self) -> Vec<StallReport> {
        let mut reports = Vec::new();
        for (channel, _receiver, node, time) in self.node.stalled_broadcasts() {
            reports.push(StallReport {
                channel: channel.as_str().into(),
                node: self.addr_of(node),
                time: time.as_secs_f64(),
            });
        }
        reports
    }

    /// Reports the nodes that have passed this node's broadcasts on too slowly, as the channel and the relay's address.
    fn slow_relays(&self) -> Vec<(String, String)> {
        slow_relays(&self.node)
            .into_iter()
            .map(|(channel, relay)| (channel.as_str().into(), self.addr_of(relay)))
            .collect()
    }

    /// The address of a node, or its id if it is not in the view.
    fn addr_of(&self, node: NodeId) -> String {
        let view = self.node.view().borrow().clone();
        view.nodes
            .get(&node)
            .map_or_else(|| node.to_string(), |entry| entry.addr.to_string())
    }

    /// Reports the processes that this node has refused, because they have the id of a node in the view. They run on
    /// copies of that node's data directory, and have nothing to do with the copies of the replicated queues.
    fn copies(&self) -> Vec<CopyReport> {
        let view = self.node.view().borrow().clone();
        let reports = refused_copies(&self.node).into_iter().filter_map(|(id, addr)| {
            // At the same address, the refused process is an earlier or a later one of the same node.
            let listed = view.nodes.get(&id).filter(|listed| listed.addr != addr)?;
            Some(CopyReport { addr: addr.to_string(), of: listed.addr.to_string() })
        });
        reports.collect()
    }

    /// Records what the node sees, until it stops.
    async fn observe(self: Arc<Self>) {
        let observing = join(self.sample(), self.losses.watch(&self.node));
        #[cfg(feature = "queue")]
        let observing = join(observing, super::history_sync::run(&self.node, &self.recorder));

        tokio::select! {
            biased;
            () = self.node.closing() => {}
            _ = observing => {}
        }
    }

    /// Feeds the recorder at a fixed interval. Never returns.
    async fn sample(&self) {
        let begin = Instant::now();
        for step in 1.. {
            sleep_until(begin + SAMPLE_INTERVAL * step).await;
            self.absences.review(&self.node).await;

            let mut recorder = self.recorder.lock();
            let seen = self.see(self.queues(false));
            let now = Instant::now();

            if step % SAMPLES_PER_MINUTE == 0 {
                recorder.end_minute(now, seen);
            } else {
                // Only the recording matters here, so the report is dropped.
                recorder.report(now, seen);
            }
        }
    }

    /// Returns the queues with excerpts of their jobs, which come from the disk. If that is slow, it returns only counts.
    async fn detailed_queues(self: &Arc<Self>) -> Vec<SeenQueue> {
        let counted = self.queues(false);
        if counted.is_empty() {
            return counted;
        }

        let this = self.clone();
        read_in_time(&self.reading, move || this.queues(true)).await.unwrap_or(counted)
    }

    /// Reports the copies of the replicated queues that were set aside, or `None` if the disk is slow.
    #[cfg(feature = "queue")]
    async fn set_aside(&self) -> Option<Vec<(String, Option<u64>)>> {
        let Some(dir) = self.queues.replicated.dir() else {
            return Some(Vec::new());
        };

        let dir = dir.to_owned();
        read_in_time(&self.listing, move || super::set_aside::find(&dir)).await
    }

    /// Reads the node's present counters.
    fn see(&self, queues: Vec<SeenQueue>) -> Seen {
        let metrics = metrics_of_used_peers(&self.node);
        let activity = self.node.activity();
        Seen {
            metrics,
            outages: outages(&self.node),
            detours: detours(&self.node),
            activity,
            queues,
        }
    }

    /// Returns the queues, if this node leads them. With `details`, this reads excerpts of jobs from the disk.
    #[cfg(feature = "queue")]
    fn queues(&self, details: bool) -> Vec<SeenQueue> {
        self.queues.replicated.see(details)
    }

    #[cfg(not(feature = "queue"))]
    fn queues(&self, _details: bool) -> Vec<SeenQueue> {
        Vec::new()
    }
}

/// Reads from the disk on another thread, while it holds `turn`. Returns `None` after [`READ_TIMEOUT`].
async fn read_in_time<T: Send + 'static>(
    turn: &Arc<tokio::sync::Mutex<()>>,
    read: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let reading = async {
        // The guard moves into the thread, which goes on reading after this future has timed out.
        let guard = turn.clone().lock_owned().await;
        let thread = environment::spawn_reading(move || {
            let _guard = guard;
            read()
        });
        thread.await
    };
    timeout(READ_TIMEOUT, reading).await.ok()?.ok()
}
