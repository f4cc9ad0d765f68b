//! The metric families of queues, workers and servers.

use std::collections::BTreeMap;

use super::text::{Labelled, Text, counter, gauge, histogram, label, with_label};
use crate::{
    Metrics, Namespace, QueueLeaderMetrics, ReplicaMetrics, ServerMetrics, WorkerMetrics,
    base::retry::Cause,
};

/// The values of the label `priority`, in the order of `QueueActivity::oldest_by_priority`.
const PRIORITIES: [&str; 3] = ["high", "normal", "low"];

impl Text {
    /// Writes the number of jobs in each state for each durable queue.
    pub(super) fn job_counts(&mut self, metrics: &Metrics) {
        let queues = labelled_queues(leader(metrics).map(|leader| &leader.queues));

        let family = gauge("dchan_waiting_jobs", "Jobs that are ready for a worker.");
        self.values(family, &queues, |jobs| jobs.waiting);

        let family =
            gauge("dchan_delayed_jobs", "Jobs that wait for their time, a retry or a batch.");
        self.values(family, &queues, |jobs| jobs.delayed);

        let family = gauge("dchan_running_jobs", "Jobs that a worker holds.");
        self.values(family, &queues, |jobs| jobs.running);

        let family = gauge("dchan_failed_jobs", "Jobs that have failed permanently.");
        self.values(family, &queues, |jobs| jobs.failed);
    }

    /// Writes the throughput and the latencies of each durable queue.
    pub(super) fn queue_activity(&mut self, metrics: &Metrics) {
        let queues = labelled_queues(leader(metrics).map(|leader| &leader.queue_activity));

        let family = gauge(
            "dchan_oldest_waiting_job_seconds",
            "Time for which the oldest waiting job has been ready for a worker, or 0.",
        );
        self.values(family, &queues, |queue| queue.oldest_waiting.as_secs_f64());

        let family = gauge("dchan_paused_queues", "1 if the queue is paused, otherwise 0.");
        self.values(family, &queues, |queue| u8::from(queue.paused));

        let family =
            counter("dchan_jobs_pushed_total", "Jobs added to the queue, excluding duplicates.");
        self.values(family, &queues, |queue| queue.pushed);

        let family = counter(
            "dchan_pushes_failed_total",
            "Pushes that were refused because the queue, the memory or the disk was full.",
        );
        self.values(family, &queues, |queue| queue.pushes_failed);

        let family = counter("dchan_jobs_done_total", "Jobs that a worker completed.");
        self.values(family, &queues, |queue| queue.done);

        let family = counter("dchan_jobs_failed_total", "Jobs that failed permanently.");
        self.values(family, &queues, |queue| queue.failed);

        let family = counter(
            "dchan_job_attempts_failed_total",
            "Attempts that failed, were refused or lost their worker.",
        );
        self.values(family, &queues, |queue| queue.attempts_failed);

        let family = histogram(
            "dchan_job_wait_seconds",
            "Time from when a job was ready until its attempt began (queue latency).",
        );
        self.histograms(family, &queues, |queue| Some(&queue.waits));

        let family = histogram(
            "dchan_job_run_seconds",
            "Time from the beginning of an attempt until its worker reported the outcome.",
        );
        self.histograms(family, &queues, |queue| Some(&queue.runs));
    }

    /// Writes the reruns, cancellations, expiries, schedules, limits and priorities of each queue.
    pub(super) fn queue_details(&mut self, metrics: &Metrics) {
        let queues = labelled_queues(leader(metrics).map(|leader| &leader.queue_activity));

        let family =
            counter("dchan_job_reruns_total", "Times that a job had to run again, by cause.");
        self.begin(family);
        for queue in &queues {
            // Each cause has a sample from the start, so that a rate shows its first occurrence.
            for cause in Cause::OF_RERUNS.map(Cause::name) {
                let labels = with_label(&queue.labels, label("cause", &cause));
                let reruns = queue.metrics.reruns.get(cause).copied().unwrap_or(0);
                self.sample(family.name, &labels, reruns);
            }
        }

        let family = counter(
            "dchan_jobs_cancelled_total",
            "Jobs that were cancelled, discarded or replaced.",
        );
        self.values(family, &queues, |queue| queue.cancelled);

        let family = counter("dchan_jobs_expired_total", "Jobs that expired before they began.");
        self.values(family, &queues, |queue| queue.expired);

        let family = counter("dchan_schedule_ticks_total", "Ticks of schedules that added a job.");
        self.values(family, &queues, |queue| queue.ticks);

        let family = counter(
            "dchan_schedule_ticks_skipped_total",
            "Ticks that were skipped because the previous job was not over or the queue was full.",
        );
        self.values(family, &queues, |queue| queue.ticks_skipped);

        let family = gauge(
            "dchan_held_back_jobs",
            "Waiting jobs that only a limit of the queue keeps from beginning.",
        );
        self.values(family, &queues, |queue| queue.held_back);

        let family =
            gauge("dchan_queue_memory_bytes", "Memory that the queue takes on each founder.");
        self.values(family, &queues, |queue| queue.memory);

        let family = gauge(
            "dchan_queue_disk_bytes",
            "Size of the queue's jobs on the disk of each founder.",
        );
        self.values(family, &queues, |queue| queue.disk);

        let family = gauge(
            "dchan_queue_max_jobs",
            "Unfinished jobs at which a queue with a bound refuses pushes.",
        );
        self.optional_values(family, &queues, |queue| queue.at_most);

        let family = gauge(
            "dchan_oldest_waiting_job_by_priority_seconds",
            "Time for which the oldest waiting job of a priority has been ready, or 0.",
        );
        self.begin(family);
        for queue in &queues {
            for (priority, waited) in PRIORITIES.into_iter().zip(queue.metrics.oldest_by_priority) {
                let labels = with_label(&queue.labels, label("priority", &priority));
                self.sample(family.name, &labels, waited.as_secs_f64());
            }
        }
    }

    /// Writes the publishes to each topic, and the subscriptions of each queue that has any.
    pub(super) fn topics(&mut self, metrics: &Metrics) {
        let nothing = QueueLeaderMetrics::default();
        let leader = leader(metrics).unwrap_or(&nothing);

        let family = counter(
            "dchan_publishes_total",
            "Events that were published to the topic. Topics beyond 200 are summed under *.",
        );
        self.values(family, &labelled_topics(&leader.publishes), |count| *count);

        let family = counter(
            "dchan_publishes_unrouted_total",
            "Events that reached no queue, because the topic had no subscriber.",
        );
        self.values(family, &labelled_topics(&leader.unrouted_publishes), |count| *count);

        let mut subscribers = labelled_queues(Some(&leader.queue_activity));
        subscribers.retain(|queue| queue.metrics.subscriptions > 0);

        let family = gauge("dchan_subscriptions", "Patterns that the queue is subscribed to.");
        self.values(family, &subscribers, |queue| queue.subscriptions);

        // This is no counter, because it decreases when a subscription is removed.
        let family = gauge(
            "dchan_missed_events",
            "Events that the queue's present subscriptions have missed because it was full.",
        );
        self.values(family, &subscribers, |queue| queue.missed_events);
    }

    /// Writes the number of batches. Their ids are no labels, because there is no end to them.
    pub(super) fn batches(&mut self, metrics: &Metrics) {
        let leader = leader(metrics);

        let family = gauge("dchan_batches", "Batches that the founders store, by state.");
        self.begin(family);
        if let Some(leader) = leader {
            self.sample(family.name, &[label("state", &"unfinished")], leader.unfinished_batches);
            self.sample(family.name, &[label("state", &"ended")], leader.ended_batches);
        }

        let family = gauge(
            "dchan_oldest_idle_batch_seconds",
            "Longest time for which a batch has been open without unfinished members, or 0.",
        );
        self.begin(family);
        if let Some(leader) = leader {
            self.sample(family.name, &[], leader.oldest_idle_batch.as_secs_f64());
        }
    }

    /// Writes the state of this node's copy of the replicated queues. Without a copy, the families have no samples.
    pub(super) fn replica(&mut self, replica: Option<&ReplicaMetrics>) {
        let replica = replica.map(Labelled::bare);

        let family = gauge(
            "dchan_replica_leads",
            "1 if this node leads the replicated queues, otherwise 0.",
        );
        self.values(family, replica.as_slice(), |replica| u8::from(replica.leader.is_some()));

        let family = gauge(
            "dchan_replica_has_leader",
            "1 if this node knows a leader of the replicated queues, otherwise 0.",
        );
        self.values(family, replica.as_slice(), |replica| u8::from(replica.has_leader));

        let family = gauge(
            "dchan_replica_fault",
            "1 if this node's replica of the queues has a fault, otherwise 0.",
        );
        self.values(family, replica.as_slice(), |replica| u8::from(replica.fault.is_some()));

        let family = gauge(
            "dchan_replica_slow_disk",
            "1 if the disk under this node's replica has been slow for some seconds, otherwise 0.",
        );
        self.values(family, replica.as_slice(), |replica| u8::from(replica.slow_disk.is_some()));

        let family = histogram(
            "dchan_replica_write_seconds",
            "Time until an entry of the replicated queues was fsynced on this node.",
        );
        self.histograms(family, replica.as_slice(), |replica| Some(&replica.writes));
    }

    /// Writes how much memory and disk the replicated queues take and may take, and the states of all their copies.
    /// The families have samples only on the leader.
    pub(super) fn all_replicas(&mut self, metrics: &Metrics) {
        let leader = leader(metrics);

        let family = gauge(
            "dchan_replicas_full",
            "1 if the replicated queues refuse pushes for lack of disk space, otherwise 0.",
        );
        self.begin(family);
        if let Some(leader) = leader {
            self.sample(family.name, &[], u8::from(leader.full));
        }

        let family = gauge(
            "dchan_replicas_used_bytes",
            "Memory or disk that all replicated queues take on each founder.",
        );
        self.begin(family);
        if let Some(leader) = leader {
            self.sample(family.name, &[label("resource", &"memory")], leader.memory);
            self.sample(family.name, &[label("resource", &"disk")], leader.disk);
        }

        let family = gauge(
            "dchan_replicas_capacity_bytes",
            "Memory or disk that all replicated queues may take.",
        );
        self.begin(family);
        if let Some(capacity) = leader.and_then(|leader| leader.memory_capacity) {
            self.sample(family.name, &[label("resource", &"memory")], capacity);
        }
        if let Some(capacity) = leader.and_then(|leader| leader.disk_capacity) {
            self.sample(family.name, &[label("resource", &"disk")], capacity);
        }

        let family = gauge("dchan_replicas", "Replicas of the queues on the founders, by state.");
        self.begin(family);
        if let Some(leader) = leader {
            self.sample(family.name, &[label("state", &"in_step")], leader.in_step);
            self.sample(family.name, &[label("state", &"catching_up")], leader.catching_up);
            self.sample(family.name, &[label("state", &"missing")], leader.missing);
        }
    }

    /// Writes the metrics of each worker. They are not summed by channel, because such a sum would decrease when one of
    /// the workers closes, which a counter must not.
    pub(super) fn workers(&mut self, metrics: &[&WorkerMetrics]) {
        let mut workers = Vec::new();
        for &worker in metrics {
            let labels =
                vec![label("namespace", &worker.namespace), label("receiver", &worker.id.counter)];
            workers.push(Labelled { labels, metrics: worker });
        }

        let family =
            gauge("dchan_worker_slots", "Jobs that the worker can run at once (concurrency).");
        self.values(family, &workers, |worker| worker.slots);

        let family = gauge("dchan_worker_running_jobs", "Jobs that the worker is running.");
        self.values(family, &workers, |worker| worker.running);

        let family = counter("dchan_worker_jobs_done_total", "Jobs that the worker completed.");
        self.values(family, &workers, |worker| worker.done);

        let family = counter(
            "dchan_worker_attempts_failed_total",
            "Attempts that the worker failed or refused.",
        );
        self.values(family, &workers, |worker| worker.attempts_failed);

        let family = histogram(
            "dchan_worker_job_seconds",
            "Time that the worker took for an attempt. With more than 64 slots, only a sample.",
        );
        self.histograms(family, &workers, |worker| worker.runs.as_ref());
    }

    /// Writes the metrics of each server.
    pub(super) fn servers(&mut self, metrics: &[&ServerMetrics]) {
        let mut servers = Vec::new();
        for &server in metrics {
            let labels =
                vec![label("call", &server.service), label("receiver", &server.id.counter)];
            servers.push(Labelled { labels, metrics: server });
        }

        let family =
            gauge("dchan_server_slots", "Calls that the server can handle at once (concurrency).");
        self.values(family, &servers, |server| server.slots);

        let family = gauge("dchan_server_running_calls", "Calls that the server is handling.");
        self.values(family, &servers, |server| server.running);

        let family = counter(
            "dchan_server_calls_failed_total",
            "Calls whose handler panicked or missed the deadline, and streams that failed.",
        );
        self.values(family, &servers, |server| server.failed);

        let family = histogram(
            "dchan_server_call_seconds",
            "Time that the handler took for an answered call or a whole stream.",
        );
        self.histograms(family, &servers, |server| Some(&server.answered));
    }
}

/// Returns what this node reports as the leader of the replicated queues, or `None` if it is not their leader.
fn leader(metrics: &Metrics) -> Option<&QueueLeaderMetrics> {
    metrics.replica.as_ref()?.leader.as_ref()
}

/// Labels the queues of the leader. Other nodes have none. Users' dashboards and alerts select by both labels.
fn labelled_queues<T>(queues: Option<&BTreeMap<Namespace, T>>) -> Vec<Labelled<'_, T>> {
    let mut labelled = Vec::new();
    for (name, metrics) in queues.into_iter().flatten() {
        let labels = vec![label("namespace", name), label("replicated", &true)];
        labelled.push(Labelled { labels, metrics });
    }
    labelled
}

/// Labels each count with its topic.
fn labelled_topics(counts: &BTreeMap<String, u64>) -> Vec<Labelled<'_, u64>> {
    let mut labelled = Vec::new();
    for (name, metrics) in counts {
        let labels = vec![label("topic", name)];
        labelled.push(Labelled { labels, metrics });
    }
    labelled
}
