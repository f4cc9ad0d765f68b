//! The metric families of queues, workers and servers.

use std::{collections::BTreeMap, fmt::Display};

use super::text::{
    Kind::{self, Counter, Gauge},
    Label, Text,
};
use crate::{
    Durations, Metrics, Namespace, QueueLeaderMetrics, ReplicaMetrics, ServerMetrics, WorkerMetrics,
};

/// A queue, worker or server, with its labels.
type Labelled<'a, T> = (Vec<Label<'a>>, &'a T);

impl Text {
    /// Writes the throughput and the latencies of each durable queue.
    pub(super) fn queue_activity(&mut self, metrics: &Metrics) {
        let all = labelled(&metrics.queue_activity, leader(metrics).map(|led| &led.queue_activity));
        let help = "Time for which the oldest waiting job has been ready for a worker, or 0.";
        self.values(&all, ("dchan_oldest_waiting_job_seconds", Gauge, help), |q| {
            q.oldest_waiting.as_secs_f64()
        });
        let help = "1 if the queue is paused on this node, otherwise 0.";
        self.values(&all, ("dchan_paused_queues", Gauge, help), |q| u8::from(q.paused));
        let help = "Jobs added to the queue, excluding duplicates.";
        self.values(&all, ("dchan_jobs_pushed_total", Counter, help), |q| q.pushed);
        let help = "Pushes that were refused because the queue, the memory or the disk was full.";
        self.values(&all, ("dchan_pushes_failed_total", Counter, help), |q| q.pushes_failed);
        let help = "Jobs that a worker completed.";
        self.values(&all, ("dchan_jobs_done_total", Counter, help), |q| q.done);
        let help = "Jobs that failed permanently.";
        self.values(&all, ("dchan_jobs_failed_total", Counter, help), |q| q.failed);
        let help = "Attempts that failed, were refused or lost their worker.";
        self.values(&all, ("dchan_job_attempts_failed_total", Counter, help), |q| {
            q.attempts_failed
        });
        let help = "Time from when a job was ready until its attempt began (queue latency).";
        self.histograms(&all, ("dchan_job_wait_seconds", help), |q| Some(&q.waits));
        let help = "Time from the beginning of an attempt until its worker reported the outcome.";
        self.histograms(&all, ("dchan_job_run_seconds", help), |q| Some(&q.runs));
        self.dispatch(metrics);
    }

    /// Writes what only replicated queues have: cancellations, expiries, schedules, limits and priorities.
    fn dispatch(&mut self, metrics: &Metrics) {
        let none = BTreeMap::new();
        let all = labelled(&none, leader(metrics).map(|led| &led.queue_activity));
        let help = "Jobs that were cancelled, discarded or replaced.";
        self.values(&all, ("dchan_jobs_cancelled_total", Counter, help), |q| q.cancelled);
        let help = "Jobs that expired before they began.";
        self.values(&all, ("dchan_jobs_expired_total", Counter, help), |q| q.expired);
        let help = "Ticks of schedules that added a job.";
        self.values(&all, ("dchan_schedule_ticks_total", Counter, help), |q| q.ticks);
        let help =
            "Ticks that were skipped because the previous job was not over or the queue was full.";
        self.values(&all, ("dchan_schedule_ticks_skipped_total", Counter, help), |q| {
            q.ticks_skipped
        });
        let help = "Waiting jobs that only a limit of the queue keeps from beginning.";
        self.values(&all, ("dchan_held_back_jobs", Gauge, help), |q| q.held_back);

        let help = "Memory that the queue takes on each founder.";
        self.values(&all, ("dchan_queue_memory_bytes", Gauge, help), |q| q.memory);
        let help = "Size of the queue's jobs on the disk of each founder.";
        self.values(&all, ("dchan_queue_disk_bytes", Gauge, help), |q| q.disk);
        let name = "dchan_queue_max_jobs";
        self.family(name, Gauge, "Unfinished jobs at which a queue with a bound refuses pushes.");
        for (labels, queue) in &all {
            if let Some(bound) = queue.at_most {
                self.sample(name, labels, bound);
            }
        }

        let name = "dchan_oldest_waiting_job_by_priority_seconds";
        self.family(
            name,
            Gauge,
            "Time for which the oldest waiting job of a priority has been ready, or 0.",
        );
        for (labels, queue) in &all {
            for (priority, time) in ["high", "normal", "low"].iter().zip(queue.oldest_by_priority) {
                let labels = [&labels[..], &[label("priority", priority)]].concat();
                self.sample(name, &labels, time.as_secs_f64());
            }
        }
    }

    /// Writes the state of this node's copy of the replicated queues and, on their leader, of all copies.
    pub(super) fn replica(&mut self, replica: Option<&ReplicaMetrics>) {
        let member = Vec::from_iter(replica.map(|replica| (Vec::new(), replica)));
        let help = "1 if this node leads the replicated queues, otherwise 0.";
        self.values(&member, ("dchan_replica_leads", Gauge, help), |r| {
            u8::from(r.leader.is_some())
        });
        let help = "1 if this node knows a leader of the replicated queues, otherwise 0.";
        self.values(&member, ("dchan_replica_has_leader", Gauge, help), |r| u8::from(r.has_leader));
        let help = "1 if this node's copy of the replicated queues has a fault, otherwise 0.";
        self.values(&member, ("dchan_replica_fault", Gauge, help), |r| u8::from(r.fault.is_some()));
        let help =
            "1 if the disk under this node's copy has been slow for some seconds, otherwise 0.";
        self.values(&member, ("dchan_replica_slow_disk", Gauge, help), |r| {
            u8::from(r.slow_disk.is_some())
        });
        let help = "Time until an entry of the replicated queues was fsynced on this node.";
        self.histograms(&member, ("dchan_replica_write_seconds", help), |r| Some(&r.writes));
        let leader = replica.and_then(|replica| replica.leader.as_ref());
        let led = Vec::from_iter(leader.map(|led| (Vec::new(), led)));
        let help = "1 if the replicated queues refuse pushes for lack of disk space, otherwise 0.";
        self.values(&led, ("dchan_replicas_full", Gauge, help), |led| u8::from(led.full));
        self.capacities(leader);
        let help = "Copies of the replicated queues on the founders, by state.";
        self.family("dchan_replicas", Gauge, help);
        let Some(QueueLeaderMetrics { in_step, catching_up, missing, .. }) = leader else {
            return;
        };
        for (state, copies) in
            [("in_step", in_step), ("catching_up", catching_up), ("missing", missing)]
        {
            self.sample("dchan_replicas", &[label("state", &state)], copies);
        }
    }

    /// Writes how much memory and disk the replicated queues take, and how much they may take.
    fn capacities(&mut self, leader: Option<&QueueLeaderMetrics>) {
        let name = "dchan_replicas_used_bytes";
        self.family(name, Gauge, "Memory or disk that all replicated queues take on each founder.");
        if let Some(leader) = leader {
            self.sample(name, &[label("resource", &"memory")], leader.memory);
            self.sample(name, &[label("resource", &"disk")], leader.disk);
        }

        let name = "dchan_replicas_capacity_bytes";
        self.family(name, Gauge, "Memory or disk that all replicated queues may take.");
        if let Some(capacity) = leader.and_then(|leader| leader.memory_capacity) {
            self.sample(name, &[label("resource", &"memory")], capacity);
        }
        if let Some(capacity) = leader.and_then(|leader| leader.disk_capacity) {
            self.sample(name, &[label("resource", &"disk")], capacity);
        }
    }

    /// Writes the metrics of each worker. They are not summed by channel, because such a sum would decrease when one of
    /// the workers closes, which a counter must not.
    pub(super) fn workers<'a>(&mut self, workers: &'a [WorkerMetrics]) {
        let labels = |w: &'a WorkerMetrics| {
            vec![label("namespace", &w.namespace), label("receiver", &w.id.counter)]
        };
        let all: Vec<_> = workers.iter().map(|w| (labels(w), w)).collect();
        let help = "Jobs that the worker can run at once (concurrency).";
        self.values(&all, ("dchan_worker_slots", Gauge, help), |w| w.slots);
        let help = "Jobs that the worker is running.";
        self.values(&all, ("dchan_worker_running_jobs", Gauge, help), |w| w.running);
        let help = "Jobs that the worker completed.";
        self.values(&all, ("dchan_worker_jobs_done_total", Counter, help), |w| w.done);
        let help = "Attempts that the worker failed or refused.";
        self.values(&all, ("dchan_worker_attempts_failed_total", Counter, help), |w| {
            w.attempts_failed
        });
        let help = "Time that the worker took for an attempt, unless it has more than 64 slots.";
        self.histograms(&all, ("dchan_worker_job_seconds", help), |w| w.runs.as_ref());
    }

    /// Writes the metrics of each server.
    pub(super) fn servers<'a>(&mut self, servers: &'a [ServerMetrics]) {
        let labels = |s: &'a ServerMetrics| {
            vec![label("call", &s.service), label("receiver", &s.id.counter)]
        };
        let all: Vec<_> = servers.iter().map(|s| (labels(s), s)).collect();
        let help = "Calls that the server can handle at once (concurrency).";
        self.values(&all, ("dchan_server_slots", Gauge, help), |s| s.slots);
        let help = "Calls that the server is handling.";
        self.values(&all, ("dchan_server_running_calls", Gauge, help), |s| s.running);
        let help = "Calls without a reply, because the handler panicked or missed the deadline.";
        self.values(&all, ("dchan_server_calls_failed_total", Counter, help), |s| s.failed);
        let help = "Time that the handler took for an answered call.";
        self.histograms(&all, ("dchan_server_call_seconds", help), |s| Some(&s.answered));
    }

    /// Writes a family with one value for each of `all`.
    fn values<T, V: Display>(
        &mut self,
        all: &[Labelled<'_, T>],
        (name, kind, help): (&str, Kind, &str),
        value: impl Fn(&T) -> V,
    ) {
        self.family(name, kind, help);
        for (labels, one) in all {
            self.sample(name, labels, value(one));
        }
    }

    /// Writes a family with one histogram for each of `all` that has one.
    fn histograms<T>(
        &mut self,
        all: &[Labelled<'_, T>],
        (name, help): (&str, &str),
        durations: impl Fn(&T) -> Option<&Durations>,
    ) {
        self.family(name, Kind::Histogram, help);
        for (labels, one) in all {
            if let Some(durations) = durations(one) {
                self.durations(name, labels, durations);
            }
        }
    }
}

pub(super) fn leader(metrics: &Metrics) -> Option<&QueueLeaderMetrics> {
    metrics.replica.as_ref()?.leader.as_ref()
}

/// Labels a node's own queues, and the replicated ones that it leads. These have series of their own, because a counter
/// that included both queues of a name would decrease when the leader changes.
pub(super) fn labelled<'a, T>(
    own: &'a BTreeMap<Namespace, T>,
    replicated: Option<&'a BTreeMap<Namespace, T>>,
) -> Vec<Labelled<'a, T>> {
    let own = own.iter().map(|(name, one)| (vec![label("namespace", name)], one));
    let marked = |(name, one): (&'a Namespace, &'a T)| {
        (vec![label("namespace", name), label("replicated", &true)], one)
    };
    own.chain(replicated.into_iter().flatten().map(marked)).collect()
}

fn label<'a>(name: &'static str, value: &'a dyn Display) -> Label<'a> {
    (name, value)
}
