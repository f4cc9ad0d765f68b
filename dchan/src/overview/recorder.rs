//! Records a node's own rates and an hour of history. The node keeps them, so that all viewers see the same numbers.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::{
    ActivityKind, CallCounts, Metrics, Namespace, NamespaceMetrics, NodeId, ReceiverActivity,
    ReceiverId, WorkerActivity, internal::Outage,
};
use dchan_report::internal::{
    FailureReport, LinkReport, QueueReport, ReceiverReport, Report, SeenQueue, SendersReport,
    ServerReport, WorkerReport,
};
use tokio::time::Instant;

use super::{
    jitter::Jitter,
    series::{Counter, Hour},
};

/// What a node sees of itself at one moment.
pub(super) struct Seen {
    pub(super) metrics: Metrics,
    pub(super) outages: BTreeMap<NodeId, Outage>,
    pub(super) detours: BTreeSet<NodeId>,
    pub(super) activity: Vec<ReceiverActivity>,
    pub(super) queues: Vec<SeenQueue>,
}

/// Remembers what a node has seen of itself.
pub(super) struct Recorder {
    /// When it was asked last: what is new was 0 then.
    last: Instant,
    /// A minute ends with this call.
    ends_minute: bool,
    cuts: BTreeMap<NodeId, Hour>,
    jitter: BTreeMap<NodeId, Jitter>,
    senders: BTreeMap<(bool, String), SendersSeries>,
    receivers: BTreeMap<ReceiverId, ReceiverSeries>,
    /// By name, and by whether the queue is replicated.
    queues: BTreeMap<(String, bool), QueueSeries>,
}

struct SendersSeries {
    accepted: Counter,
    taken: Counter,
    open: Hour,
    failed: Hour,
}

/// Of a worker: its jobs that are done or failed. Of a server: its calls. Of a plain receiver, messages are done.
struct ReceiverSeries {
    done: Counter,
    failed: Counter,
    calls: CallSeries,
}

struct QueueSeries {
    pushed: Counter,
    done: Counter,
    waiting: Hour,
}

/// The calls of a server by the time that they took.
#[derive(Default)]
struct CallSeries {
    /// All at the end of the last two minutes.
    before: [Vec<u64>; 2],
    slowest: Hour,
}

impl Recorder {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last: now,
            ends_minute: false,
            cuts: BTreeMap::new(),
            jitter: BTreeMap::new(),
            senders: BTreeMap::new(),
            receivers: BTreeMap::new(),
            queues: BTreeMap::new(),
        }
    }

    /// Records what the node sees at the end of a minute.
    pub(super) fn end_minute(&mut self, now: Instant, seen: Seen) {
        self.ends_minute = true;
        self.report(now, seen);
        self.ends_minute = false;
    }

    /// Records what the node sees, and returns what it says of itself.
    pub(super) fn report(&mut self, now: Instant, seen: Seen) -> Report {
        let Seen { metrics, outages, detours, activity, queues } = seen;
        let mut report = Report {
            version: env!("CARGO_PKG_VERSION").into(),
            uptime: metrics.uptime.as_secs_f64(),
            has_leader: metrics.list.status.quorum,
            fault: metrics.list.status.fault.clone(),
            lacks_vote: metrics.list.status.lacks_vote,
            links: self.links(now, &metrics, &outages, &detours),
            senders: self.senders(now, &metrics),
            queues: self.queues(now, queues),
            queue_faults: (metrics.queue_faults.iter())
                .map(|(queue, fault)| (queue.as_str().into(), fault.clone()))
                .collect(),
            ..Report::default()
        };
        let open: BTreeSet<_> = activity.iter().map(|receiver| receiver.id).collect();
        self.receivers.retain(|id, _| open.contains(id));
        activity
            .into_iter()
            .for_each(|receiver| self.receiver(now, receiver, &mut report));
        self.last = now;
        report
    }

    fn links(
        &mut self,
        now: Instant,
        metrics: &Metrics,
        outages: &BTreeMap<NodeId, Outage>,
        detours: &BTreeSet<NodeId>,
    ) -> Vec<LinkReport> {
        self.cuts.retain(|id, _| metrics.peers.contains_key(id));
        self.jitter.retain(|id, _| metrics.peers.contains_key(id));
        let links = metrics.peers.iter().map(|(id, peer)| {
            let total = peer.cuts.iter().filter(|(why, _)| is_fault(why)).map(|(_, cuts)| cuts);
            let (total, hour) = (total.sum(), self.cuts.entry(*id).or_default());
            if self.ends_minute {
                hour.end_minute(total);
            }
            // A node that has shut down is not silent until somebody calls it again.
            let outage = outages.get(id).filter(|outage| outage.is_awaited || !outage.has_left);
            let silent = outage.and(peer.silent).map(|silent| silent.as_secs_f64());
            let is_awaited = outage.map(|outage| outage.is_awaited);
            let round_trip = peer.round_trips.smoothed.map(|time| time.as_secs_f64() * 1000.0);
            let is_up = peer.up && !peer.suspect;
            let jitter = self.jitter.entry(*id).or_insert_with(|| Jitter::new(self.last));
            jitter.record(now, &peer.round_trips.histogram);
            LinkReport {
                node: *id,
                is_up,
                silent,
                round_trip,
                cuts: hour.grown_to(total),
                is_awaited,
                is_detoured: detours.contains(id),
                has_jitter: jitter.is_high(peer.round_trips.min),
            }
        });
        links.collect()
    }

    fn senders(&mut self, now: Instant, metrics: &Metrics) -> Vec<SendersReport> {
        let with_senders = metrics.namespaces.iter().filter(|(_, channel)| channel.senders > 0);
        let all: BTreeMap<_, _> = with_senders
            .map(|(name, channel)| {
                // The name of a service, as metrics show it, is without what tells it from a channel.
                let service = name.as_str().strip_prefix(Namespace::SERVICE);
                ((service.is_some(), service.unwrap_or(name.as_str()).to_owned()), channel)
            })
            .collect();
        self.senders.retain(|key, _| all.contains_key(key));
        all.into_iter().map(|(key, channel)| self.sender(now, key, channel)).collect()
    }

    fn sender(
        &mut self,
        now: Instant,
        key: (bool, String),
        channel: &NamespaceMetrics,
    ) -> SendersReport {
        let (is_service, name) = key.clone();
        let since = self.last;
        let series = self.senders.entry(key).or_insert_with(|| SendersSeries {
            accepted: Counter::new(since),
            taken: Counter::new(since),
            open: Hour::default(),
            failed: Hour::default(),
        });
        let ledger = &channel.ledger;
        series.accepted.record(now, ledger.accepted);
        series.taken.record(now, ledger.taken);
        let open = ledger.in_flight + channel.waiting as u64;
        if self.ends_minute {
            series.open.end_minute(open);
            series.failed.end_minute(ledger.dropped.failed);
        }
        SendersReport {
            name,
            is_service,
            accepted: series.accepted.per_second(),
            taken: series.taken.per_second(),
            open,
            past: series.open.values(),
            failed: series.failed.grown_to(ledger.dropped.failed),
        }
    }

    /// Adds a receiver, worker or server to the report.
    fn receiver(&mut self, now: Instant, receiver: ReceiverActivity, report: &mut Report) {
        let since = self.last;
        let series = self.receivers.entry(receiver.id).or_insert_with(|| ReceiverSeries {
            done: Counter::new(since),
            failed: Counter::new(since),
            calls: CallSeries::default(),
        });
        let channel = receiver.namespace.as_str().to_owned();
        match receiver.kind {
            ActivityKind::Receiver { taken } => {
                series.done.record(now, taken);
                let taken = series.done.per_minute();
                report.receivers.push(ReceiverReport { channel, taken });
            }
            ActivityKind::Worker(worker) => {
                report.workers.push(series.worker(now, channel, worker));
            }
            ActivityKind::Server { service, places, running, calls } => {
                let (answered, failed) = series.calls(now, &calls);
                if self.ends_minute {
                    series.calls.end_minute(&calls);
                }
                report.servers.push(ServerReport {
                    service,
                    places,
                    running,
                    answered,
                    failed,
                    times: series.calls.last_minute(&calls),
                    past: series.calls.slowest.values(),
                });
            }
            // Of a later version.
            _ => {}
        }
    }

    fn queues(&mut self, now: Instant, queues: Vec<SeenQueue>) -> Vec<QueueReport> {
        let key = |report: &QueueReport| (report.name.clone(), report.is_replicated);
        let open: BTreeSet<_> = queues.iter().map(|queue| key(&queue.report)).collect();
        self.queues.retain(|key, _| open.contains(key));
        let since = self.last;
        let reports = queues.into_iter().map(|SeenQueue { report, pushed, done }| {
            let series = self.queues.entry(key(&report)).or_insert_with(|| QueueSeries {
                pushed: Counter::new(since),
                done: Counter::new(since),
                waiting: Hour::default(),
            });
            series.pushed.record(now, pushed);
            series.done.record(now, done);
            if self.ends_minute {
                series.waiting.end_minute(report.counts.waiting as u64);
            }
            let (pushed, done) = (series.pushed.per_second(), series.done.per_second());
            QueueReport { pushed, done, past: series.waiting.values(), ..report }
        });
        reports.collect()
    }
}

impl ReceiverSeries {
    fn worker(&mut self, now: Instant, channel: String, worker: WorkerActivity) -> WorkerReport {
        self.done.record(now, worker.done);
        self.failed.record(now, worker.failed);
        WorkerReport {
            channel,
            failures: failures(&worker),
            places: worker.places,
            running: worker.running,
            oldest: worker.oldest.map(|(job, age)| (job, age.as_secs_f64())),
            done: self.done.per_minute(),
            failed: self.failed.per_minute(),
            failed_in_row: worker.failed_in_row,
            last_failure: worker.last_failure.as_deref().unwrap_or_default().into(),
            unreadable: worker.unreadable.as_deref().map(String::from),
        }
    }

    /// Records the calls of a server. Returns how many are answered and fail each second.
    fn calls(&mut self, now: Instant, calls: &CallCounts) -> (f64, f64) {
        self.done.record(now, calls.answered.iter().sum());
        self.failed.record(now, calls.failed);
        (self.done.per_second(), self.failed.per_second())
    }
}

impl CallSeries {
    fn end_minute(&mut self, calls: &CallCounts) {
        let times = since(&self.before[1], calls);
        self.slowest.end_minute(percentile(&times, 0.99).unwrap_or(0));
        self.before.swap(0, 1);
        self.before[1].clone_from(&calls.answered);
    }

    /// The calls since the beginning of the last full minute.
    fn last_minute(&self, calls: &CallCounts) -> Vec<(u64, u64)> {
        since(&self.before[0], calls)
    }
}

/// The last failed attempts of a worker. Only those since its last completed job need their reasons.
fn failures(worker: &WorkerActivity) -> Vec<FailureReport> {
    let newer = (0..worker.recent_failures.len() as u64).rev();
    let reports = worker.recent_failures.iter().zip(newer).map(|(failure, newer)| FailureReport {
        job: failure.job,
        reason: (newer < worker.failed_in_row).then(|| failure.reason.as_ref().into()),
        is_deliberate: failure.is_deliberate,
    });
    reports.collect()
}

/// The calls since the counts were `before`: the limit of the times in microseconds, and how many.
fn since(before: &[u64], calls: &CallCounts) -> Vec<(u64, u64)> {
    let before = before.iter().copied().chain(std::iter::repeat(0));
    let new = calls
        .answered
        .iter()
        .zip(before)
        .map(|(now, before)| now.saturating_sub(before));
    let limit = |bucket| CallCounts::limit(bucket).as_micros() as u64;
    let times = new.enumerate().filter(|(_, count)| *count > 0);
    times.map(|(bucket, count)| (limit(bucket), count)).collect()
}

/// The time that this share of calls stays below. `times`: in order, with how many took so long. `None` without calls.
pub(super) fn percentile(times: &[(u64, u64)], share: f64) -> Option<u64> {
    let all: u64 = times.iter().map(|(_, count)| count).sum();
    let mut rest = (all as f64 * share).ceil().max(1.0) as u64;
    let is_reached = |(_, count): &&(u64, u64)| {
        let is_reached = rest <= *count;
        rest = rest.saturating_sub(*count);
        is_reached
    };
    times.iter().find(is_reached).map(|(limit, _)| *limit)
}

/// Whether connections that end for that reason are a fault. See `docs/internals/attacks.md`.
fn is_fault(reason: &str) -> bool {
    !matches!(reason, "closed" | "superseded")
}
