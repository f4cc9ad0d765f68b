//! Records a node's own rates and an hour of history. The node keeps them, so that all viewers see the same numbers.
//!
//! A *sample* is one reading of the node's counters (`Seen`). One is taken at fixed intervals, and one for each report.
//! A `Counter` keeps the samples of the last minute, and gives rates. An `Hour` keeps one value for each of the last 60
//! minutes. A *series* is the counters and hours of one thing, and is dropped with that thing.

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
    history::History,
    jitter::Jitter,
    series::{Counter, Hour},
};

/// What a node sees of itself at one moment.
pub(super) struct Seen {
    pub(super) metrics: Metrics,
    /// The peers from which nothing arrives.
    pub(super) outages: BTreeMap<NodeId, Outage>,
    /// The peers that are reached through a relay, because the direct connection has broken.
    pub(super) detours: BTreeSet<NodeId>,
    pub(super) activity: Vec<ReceiverActivity>,
    pub(super) queues: Vec<SeenQueue>,
}

/// Remembers what a node has seen of itself.
pub(super) struct Recorder {
    /// When the previous sample was taken. A counter that appears for the first time was 0 then.
    last_sample: Instant,
    /// Set only during [`Self::end_minute`]: the sample that is being recorded also goes into the history of the hour.
    ends_minute: bool,
    /// For each peer, the total number of connections that have ended in a fault.
    cuts: BTreeMap<NodeId, Hour>,
    jitter: BTreeMap<NodeId, Jitter>,
    senders: BTreeMap<SendersKey, SendersSeries>,
    receivers: BTreeMap<ReceiverId, ReceiverSeries>,
    queues: BTreeMap<String, QueueSeries>,
    pub(super) history: History,
}

/// Identifies the senders of a channel, or the clients of a service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SendersKey {
    is_service: bool,
    name: String,
}

struct SendersSeries {
    accepted: Counter,
    taken: Counter,
    /// The backlog: messages without an outcome, and sends that wait for credit.
    open: Hour,
    /// The running total of the messages that were given up.
    failed: Hour,
}

/// Counts the jobs of a worker, the calls of a server, or the messages of a plain receiver, which has only `done`.
struct ReceiverSeries {
    done: Counter,
    failed: Counter,
    calls: CallSeries,
}

struct QueueSeries {
    pushed: Counter,
    done: Counter,
}

/// The latencies of a server's calls.
#[derive(Default)]
struct CallSeries {
    /// The histogram of all answered calls when the last full minute began.
    at_minute_start: Vec<u64>,
    /// The histogram of all answered calls when the last full minute ended.
    at_minute_end: Vec<u64>,
    /// The 99th percentile of each minute, in microseconds.
    p99: Hour,
}

impl Recorder {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_sample: now,
            ends_minute: false,
            cuts: BTreeMap::new(),
            jitter: BTreeMap::new(),
            senders: BTreeMap::new(),
            receivers: BTreeMap::new(),
            queues: BTreeMap::new(),
            history: History::new(now),
        }
    }

    /// Records what the node sees at the end of a minute.
    pub(super) fn end_minute(&mut self, now: Instant, seen: Seen) {
        self.ends_minute = true;
        self.report(now, seen);
        self.ends_minute = false;
    }

    /// Records what the node sees, and returns the part of its report that follows from that.
    pub(super) fn report(&mut self, now: Instant, seen: Seen) -> Report {
        let Seen { metrics, outages, detours, activity, queues } = seen;
        self.record_history(now, &metrics);

        let mut report = Report {
            version: env!("CARGO_PKG_VERSION").into(),
            uptime: metrics.uptime.as_secs_f64(),
            has_leader: metrics.list.status.quorum,
            fault: metrics.list.status.fault.clone(),
            lacks_vote: metrics.list.status.lacks_vote,
            links: self.links(now, &metrics, &outages, &detours),
            senders: self.senders(now, &metrics),
            queues: self.queues(now, queues),
            outboxes: metrics.outboxes.clone(),
            ..Report::default()
        };

        let open: BTreeSet<_> = activity.iter().map(|receiver| receiver.id).collect();
        self.receivers.retain(|id, _| open.contains(id));
        for receiver in activity {
            self.add_receiver(now, receiver, &mut report);
        }

        self.last_sample = now;
        report
    }

    /// Brings the last hour of the queues up to date.
    pub(super) fn record_history(&mut self, now: Instant, metrics: &Metrics) {
        match metrics.replica.as_ref().and_then(|replica| replica.leader.as_ref()) {
            Some(leader) => self.history.record(now, &leader.queues, &leader.queue_activity),
            None => self.history.advance(now),
        }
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

        let mut links = Vec::new();
        for (id, peer) in &metrics.peers {
            let faults = peer.cuts.iter().filter(|(reason, _)| is_fault(reason));
            let total_cuts: u64 = faults.map(|(_, cuts)| cuts).sum();
            let cuts = self.cuts.entry(*id).or_default();
            if self.ends_minute {
                cuts.end_minute(total_cuts);
            }

            let jitter = self.jitter.entry(*id).or_insert_with(|| Jitter::new(self.last_sample));
            jitter.record(now, &peer.round_trips.histogram);

            // A peer that has shut down gracefully does not count as silent until this node dials it again.
            let outage = outages.get(id).filter(|outage| outage.is_awaited || !outage.has_left);
            links.push(LinkReport {
                node: *id,
                is_up: peer.up && !peer.suspect,
                silent: outage.and(peer.silent).map(|silent| silent.as_secs_f64()),
                round_trip: peer.round_trips.smoothed.map(|time| time.as_secs_f64() * 1000.0),
                cuts: cuts.growth_within_hour(total_cuts),
                is_awaited: outage.is_some_and(|outage| outage.is_awaited),
                is_detoured: detours.contains(id),
                has_jitter: jitter.is_high(peer.round_trips.min),
            });
        }
        links
    }

    fn senders(&mut self, now: Instant, metrics: &Metrics) -> Vec<SendersReport> {
        let with_senders = metrics.namespaces.iter().filter(|(_, channel)| channel.senders > 0);
        let all: BTreeMap<_, _> =
            with_senders.map(|(name, channel)| (SendersKey::of(name), channel)).collect();

        self.senders.retain(|key, _| all.contains_key(key));
        all.into_iter().map(|(key, channel)| self.sender(now, key, channel)).collect()
    }

    fn sender(
        &mut self,
        now: Instant,
        key: SendersKey,
        channel: &NamespaceMetrics,
    ) -> SendersReport {
        let SendersKey { is_service, name } = key.clone();
        let since = self.last_sample;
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
            failed: series.failed.growth_within_hour(ledger.dropped.failed),
        }
    }

    /// Adds a receiver, worker or server to the report.
    fn add_receiver(&mut self, now: Instant, receiver: ReceiverActivity, report: &mut Report) {
        let since = self.last_sample;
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
            ActivityKind::Server { service, places, running, calls, serves_streams } => {
                series.done.record(now, calls.answered.iter().sum());
                series.failed.record(now, calls.failed);
                if self.ends_minute {
                    series.calls.end_minute(&calls);
                }

                report.servers.push(ServerReport {
                    service,
                    serves_streams,
                    places,
                    running,
                    answered: series.done.per_second(),
                    failed: series.failed.per_second(),
                    times: series.calls.last_minute(&calls),
                    past: series.calls.p99.values(),
                });
            }
            // `ActivityKind` is non-exhaustive, and a report has no place for other kinds.
            _ => {}
        }
    }

    fn queues(&mut self, now: Instant, queues: Vec<SeenQueue>) -> Vec<QueueReport> {
        let open: BTreeSet<_> = queues.iter().map(|queue| &queue.report.name).collect();
        self.queues.retain(|name, _| open.contains(name));

        let since = self.last_sample;
        let mut reports = Vec::new();
        for SeenQueue { mut report, pushed, done } in queues {
            let series = self.queues.entry(report.name.clone()).or_insert_with(|| QueueSeries {
                pushed: Counter::new(since),
                done: Counter::new(since),
            });
            series.pushed.record(now, pushed);
            series.done.record(now, done);
            report.pushed = series.pushed.per_second();
            report.done = series.done.per_second();

            self.history.add_to(&mut report);
            reports.push(report);
        }
        reports
    }
}

impl SendersKey {
    fn of(channel: &Namespace) -> Self {
        // The channel of a service has a prefix, which reports omit.
        match channel.as_str().strip_prefix(Namespace::SERVICE) {
            Some(service) => Self { is_service: true, name: service.to_owned() },
            None => Self { is_service: false, name: channel.as_str().to_owned() },
        }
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
}

impl CallSeries {
    fn end_minute(&mut self, calls: &CallCounts) {
        let times = calls_since(&self.at_minute_end, calls);
        // A minute without calls is recorded as 0.
        self.p99.end_minute(percentile(&times, 0.99).unwrap_or(0));

        std::mem::swap(&mut self.at_minute_start, &mut self.at_minute_end);
        self.at_minute_end.clone_from(&calls.answered);
    }

    /// The calls since the beginning of the last full minute.
    fn last_minute(&self, calls: &CallCounts) -> Vec<(u64, u64)> {
        calls_since(&self.at_minute_start, calls)
    }
}

/// The last failed attempts of a worker. Only those since its last completed job need their reasons.
fn failures(worker: &WorkerActivity) -> Vec<FailureReport> {
    let mut reports = Vec::new();
    for (index, failure) in worker.recent_failures.iter().enumerate() {
        let newer_failures = (worker.recent_failures.len() - 1 - index) as u64;
        let is_in_streak = newer_failures < worker.failed_in_row;
        reports.push(FailureReport {
            job: failure.job,
            reason: is_in_streak.then(|| failure.reason.as_ref().into()),
            is_deliberate: failure.is_deliberate,
        });
    }
    reports
}

/// Returns the calls that were answered since the histogram was `before`. Each pair is a bucket that is not empty: its
/// upper bound in microseconds, and its number of calls.
fn calls_since(before: &[u64], calls: &CallCounts) -> Vec<(u64, u64)> {
    let mut times = Vec::new();
    for (bucket, total) in calls.answered.iter().enumerate() {
        // `before` is empty in a server's first minutes.
        let count = total.saturating_sub(before.get(bucket).copied().unwrap_or(0));
        if count > 0 {
            times.push((CallCounts::limit(bucket).as_micros() as u64, count));
        }
    }
    times
}

/// Returns the time that this share of the calls stays below, or `None` if there are no calls. `times` has the upper
/// bound and the number of calls of each bucket, the fastest first.
pub(super) fn percentile(times: &[(u64, u64)], share: f64) -> Option<u64> {
    let all: u64 = times.iter().map(|(_, count)| count).sum();
    let mut rank = (all as f64 * share).ceil().max(1.0) as u64;

    for &(limit, count) in times {
        if rank <= count {
            return Some(limit);
        }
        rank -= count;
    }
    None
}

/// Whether connections that end for that reason are a fault. All are, except those that were closed gracefully or
/// superseded by a newer connection. `docs/internals/attacks.md` lists the reasons.
fn is_fault(reason: &str) -> bool {
    !matches!(reason, "closed" | "superseded")
}
