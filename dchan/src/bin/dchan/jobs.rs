//! `dchan jobs`: lists the cluster's queues and their jobs, and retries, discards, exports, pauses or deletes them.
//!
//! One name can stand for several queues: a *local* queue on the disk of each of several nodes, and the *replicated*
//! queue of the founders. The command works with those that it can reach, prints the result, and then fails if any
//! could not be asked. *Stranded* jobs are in the local queues of nodes that have left the cluster; users know them as
//! out of reach.
//!
//! - A *keeper* is a node that stores local queues for nodes without a disk. The library calls the local queues on a
//!   node's disk its *own* queues.
//! - A queue is *open* unless its node has failed to open it. The jobs of a *closed* one are neither counted nor
//!   delivered.
//! - A *change* is a retry, a discard, a pause or a resume.
//! - Most failures to ask a queue do not end the command. Each is *recorded*: as the *error* of a node, or else as a
//!   *fault*, which is only a text. `into_failure` reports both at the end.

use std::{collections::BTreeMap, time::SystemTime};

use anyhow::anyhow;
use dchan::{
    Addr, JobCounts, JobState, Namespace, Node, NodeId, Priority, QueueChange, QueueError,
    QueueJob, QueueStatus, StrandedJobs, internal,
};
use dchan_report::internal::{Style, Text};
use futures::{
    StreamExt,
    future::{join, join_all},
    stream,
};
use serde::Serialize;
use tracing::warn;

use crate::{
    args::{Discarded, JobsArgs, ShownState, WhichJobs},
    escape::{Escaped, Excerpt, Quoted},
    exit::{Exit, Failure},
    export::Exporter,
    job_control,
    log::TARGET,
    node::{NO_LEADER, has_quorum, shut_down, start_viewer},
    output::write_to_stdout,
    plural,
    queue_store::QueueStore,
    schedule::change_failure,
    stop::Stop,
    subscriptions::{self, SubscriptionRow},
    table::{table, table_of_columns},
    wait_report::report_while_waiting,
};

/// The beginning of the reason that a queue gives for a job that no worker could read.
const UNREADABLE_REASON: &str = "no free worker can read it";
/// How many queues are asked for their subscriptions at a time.
const MAX_QUERIES: usize = 16;

/// Runs `dchan jobs`.
pub(crate) async fn run(args: JobsArgs, stop: Stop) -> Result<Exit, Failure> {
    // Where a payload is shown as JSON, its uuids and addresses are strings. This holds for the whole process.
    Text::set_style(Style::TextForms);
    let if_stopped = if args.export {
        "stopped: the export is incomplete"
    } else {
        "stopped before it was done"
    };

    // An export from files needs no cluster.
    if let (Some(dir), Some(queue)) = (&args.from, &args.queue) {
        let exporter = Exporter::new(args.state.map(Into::into), &stop);
        return stop.interrupt(exporter.export_files(dir, queue), if_stopped).await?;
    }

    let node = start_viewer(&args.node, &stop).await?;
    if !has_quorum(&node) {
        warn!(target: TARGET, "{NO_LEADER}");
    }

    let mut query = QueueQuery::new(&node);
    let finished = stop.interrupt(query.run(&args, &stop), if_stopped).await;
    let incomplete = query.into_failure();
    shut_down(node).await;

    let result = finished?;
    if let Ok(text) = &result {
        write_to_stdout(text.clone(), &stop).await?;
    }

    // This failure takes precedence, because a queue or job that was not found may be on a node that has not answered.
    if let Some(failure) = incomplete {
        return Err(failure);
    }
    result.map(|_| Exit::Done)
}

/// Asks the nodes that have queues, and collects their errors.
struct QueueQuery<'a> {
    node: &'a Node,
    /// The addresses of the nodes. They are copied at the start, because a node that does not answer may leave the view.
    addrs: BTreeMap<NodeId, String>,
    /// The first error of each node.
    errors: BTreeMap<NodeId, QueueError>,
    /// The other reasons why the result is incomplete, such as damaged queues and errors of the replicated queues.
    faults: Vec<String>,
    /// The queues on nodes that have left the cluster.
    stranded: Vec<StrandedJobs>,
}

/// The local queue of one node, or a replicated queue.
struct FoundQueue {
    /// The node that stores the local queue, or the leader of the replicated queues.
    node: NodeId,
    addr: String,
    status: QueueStatus,
}

/// A queue and its job counts, in the table and in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct QueueRow {
    queue: String,
    node: String,
    addr: String,
    paused: bool,
    /// The queue has only a part of its backup so far.
    restoring: bool,
    /// The node has left the cluster, and the counts are its last ones.
    out_of_reach: bool,
    /// The founders replicate the queue, and the node is its leader.
    replicated: bool,
    /// The limits in words, such as `4 at once`.
    #[serde(skip_serializing_if = "String::is_empty")]
    limits: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_most: Option<u64>,
    /// What a replicated queue takes on each founder, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions: Vec<SubscriptionRow>,
    #[serde(flatten)]
    jobs: JobCounts,
}

/// A job, in the table and in JSON. Times are in seconds.
#[derive(Serialize)]
struct JobRow {
    id: String,
    queue: String,
    node: String,
    replicated: bool,
    state: JobState,
    attempts: u32,
    age: u64,
    due_in: u64,
    reason: Option<String>,
    unique: Option<String>,
    /// This and the next five fields are left out where they have their defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The batch of which the job is a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    batch: Option<String>,
    /// The batch for whose end the job waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    after_batch: Option<String>,
    /// The job: a text as it is, and any other value as JSON.
    text: Option<String>,
}

impl<'a> QueueQuery<'a> {
    fn new(node: &'a Node) -> Self {
        let view = node.view().borrow().clone();
        let addrs = view.nodes.iter().map(|(id, entry)| (*id, entry.addr.to_string())).collect();
        Self { node, addrs, errors: BTreeMap::new(), faults: Vec::new(), stranded: Vec::new() }
    }

    /// Does what the arguments ask for, and returns the text to print.
    async fn run(&mut self, args: &JobsArgs, stop: &Stop) -> Result<String, Failure> {
        // These options need no search for the queues.
        if let Some(addr) = &args.forget {
            return forget(self.node, addr, args.queue.as_ref()).await;
        }
        if args.replicate
            && let Some(name) = &args.queue
        {
            return replicate(self.node, name).await;
        }
        // This handles the options that only a replicated queue has, such as `--cancel` and `--wait`.
        if let Some(result) = job_control::run(self.node, args).await {
            return result;
        }

        let found = self.find_with_stranded(args).await;
        self.judge_absent_nodes(args, &found).await;

        let Some(name) = &args.queue else {
            return Ok(self.overview(&found, args.json).await);
        };
        if found.is_empty() {
            return Err(self.not_found(name));
        }

        if args.delete {
            return Ok(self.delete(name, &found).await);
        }
        if args.export {
            let exporter = Exporter::new(args.state.map(Into::into), stop);
            return self.export(name, &found, exporter).await;
        }
        if let Some(change) = requested_change(args) {
            return self.change(name, &found, &change).await;
        }
        self.show_jobs(name, found, args).await
    }

    /// Finds the open queues that the arguments name, and records their stranded jobs.
    async fn find_with_stranded(&mut self, args: &JobsArgs) -> Vec<FoundQueue> {
        let node = self.node;
        let only = args.queue.as_ref();
        let (found, stranded) = join(self.find(only), find_stranded(node, only)).await;

        match stranded {
            Ok(stranded) => self.stranded = stranded,
            Err(error) => {
                let text = format!(
                    "cannot ask any founder or keeper whether jobs are out of reach: {error}"
                );
                // A list is then incomplete, but a change is judged by the nodes that confirm it.
                if args.delete || requested_change(args).is_some() {
                    warn!(target: TARGET, "{text}");
                } else {
                    self.faults.push(text);
                }
            }
        }
        found
    }

    /// Finds the open queues: all, or `only` those with one name. Records a fault for each that is damaged or not open.
    async fn find(&mut self, only: Option<&Namespace>) -> Vec<FoundQueue> {
        let node = self.node;
        let asking = node.nodes_with_queues().into_iter().map(|id| async move {
            let answer = internal::own_statuses(node, id).await;
            (id, answer)
        });
        let (mut answers, replicated) = join(join_all(asking), find_replicated(node)).await;

        // The replicated queues are listed under their leader.
        let replicated = self.record_replicated(replicated).flatten();
        if let Some((leader, statuses)) = replicated {
            answers.push((leader, Ok(statuses)));
        }

        let mut found = Vec::new();
        for (id, answer) in answers {
            let statuses = self.record_local(id, answer).unwrap_or_default();
            for status in statuses {
                if only.is_some_and(|name| status.name != *name) {
                    continue;
                }

                if let Some(fault) = &status.fault {
                    let addr = self.addr(id);
                    let name = Quoted(status.name.as_str());
                    self.faults.push(format!("node {addr}: queue {name}: {}", Escaped(fault)));
                }
                if !status.is_closed {
                    found.push(FoundQueue { node: id, addr: self.addr(id), status });
                }
            }
        }

        found.sort_by(|a, b| (&a.status.name, &a.addr).cmp(&(&b.status.name, &b.addr)));
        found
    }

    /// Decides whether absent nodes make the command fail, or only cause a warning. A *silent* node is in the view, and
    /// the search has recorded that it did not answer. A founder that is *down* has left the view, so it was not asked.
    async fn judge_absent_nodes(&mut self, args: &JobsArgs, found: &[FoundQueue]) {
        let founders_down = self.founders_down().await;

        if args.queue.is_some() && includes_replicated(found) {
            self.excuse_silent_nodes();
            return;
        }

        // A deletion or an export would miss the local queue that such a founder may have.
        if args.delete || args.export {
            for founder in founders_down {
                self.errors.insert(founder, QueueError::FounderDown);
            }
            return;
        }

        // For a change that is going to be made, `Node::change_queue` decides whether these founders matter.
        if requested_change(args).is_some() && !found.is_empty() {
            return;
        }

        for founder in founders_down {
            let addr = self.addr(founder);
            warn!(target: TARGET, "the founder {addr} is down: if it stores queues, their jobs are not included");
        }
    }

    /// Returns the founders that have left the view, and records the addresses of all founders.
    ///
    /// Founders are the only nodes that are known while they are down, and most of them store queues.
    async fn founders_down(&mut self) -> Vec<NodeId> {
        // An error means that the membership has no voters, or that the node has stopped.
        let founders = self.node.founders().await.unwrap_or_default();

        let mut down = Vec::new();
        for founder in founders {
            self.addrs.insert(founder.id, founder.addr.to_string());
            if !founder.listed {
                down.push(founder.id);
            }
        }
        down
    }

    /// Turns the errors of nodes that do not answer into warnings, as a replicated queue must be usable without them.
    fn excuse_silent_nodes(&mut self) {
        let is_silent = |error: &QueueError| matches!(error, QueueError::NoAnswer(_));
        for (node, _) in self.errors.iter().filter(|(_, error)| is_silent(error)) {
            warn!(target: TARGET, "node {} did not answer: if it has an own queue with this name, that one is not included", self.addr(*node));
        }
        self.errors.retain(|_, error| !is_silent(error));
    }

    /// Returns the failure for a name of which no open queue was found.
    fn not_found(&self, name: &Namespace) -> Failure {
        let name = Quoted(name.as_str());
        if self.stranded.is_empty() {
            return Failure::new(Exit::Incomplete, anyhow!("no node has a queue {name}"));
        }

        let error = anyhow!("the queue {name} is only on nodes that are out of reach");
        Failure::new(Exit::Broken, error)
    }

    /// Returns whether no error or fault has been recorded so far.
    fn is_complete(&self) -> bool {
        self.errors.is_empty() && self.faults.is_empty()
    }

    /// Lists the queues that were found and those that are stranded, with their job counts and subscriptions.
    async fn overview(&mut self, found: &[FoundQueue], as_json: bool) -> String {
        let mut rows: Vec<_> = found.iter().map(QueueRow::from).collect();
        let listed = add_subscriptions(self.node, found, &mut rows).await;
        self.record_replicated(listed);

        rows.extend(self.stranded.iter().map(QueueRow::from));
        rows.sort_by(|a, b| (&a.queue, &a.addr).cmp(&(&b.queue, &b.addr)));

        if as_json {
            to_json(&rows)
        } else if !rows.is_empty() {
            queues_table(&rows) + &subscriptions_table(&rows)
        } else if self.is_complete() {
            "No node has a queue.\n".into()
        } else {
            // A node that has not answered may have a queue.
            String::new()
        }
    }

    /// Lists the jobs of the queues that were found. As text, the list follows the job counts of these queues.
    async fn show_jobs(
        &mut self,
        name: &Namespace,
        mut found: Vec<FoundQueue>,
        args: &JobsArgs,
    ) -> Result<String, Failure> {
        if let Some(group) = &args.group {
            // Only a replicated queue has groups. The group's counts are shown in place of the queue's.
            self.stranded.clear();
            found.retain(|queue| queue.status.is_replicated);
            for queue in &mut found {
                // `unopened` is a handle that does not create the queue.
                let counts = internal::unopened(self.node, name).group(group).counts().await;
                queue.status.jobs = counts.map_err(job_control::queue_failure)?;
            }
        }

        let mut rows = Vec::new();
        for queue in &found {
            let answer = self.job_rows(queue, args).await;
            if let Some(listed) = self.record(queue, answer) {
                rows.extend(listed);
            }
        }
        explain_unreadable(self.node, name, &mut rows).await;

        if args.json {
            return Ok(to_json(&rows));
        }
        let mut text = self.overview(&found, false).await;
        if !rows.is_empty() {
            text.push('\n');
            text += &jobs_table(&rows);
        }
        Ok(text)
    }

    /// Lists the jobs of one queue with their payloads.
    async fn job_rows(
        &self,
        queue: &FoundQueue,
        args: &JobsArgs,
    ) -> Result<Vec<JobRow>, QueueError> {
        let store = queue.store(self.node);
        let name = &queue.status.name;
        let states = match args.state {
            Some(state) => vec![state.into()],
            None => vec![JobState::Failed, JobState::Running, JobState::Delayed, JobState::Waiting],
        };

        let mut rows = Vec::new();
        for state in states {
            let jobs = self.jobs_in_state(&store, name, state, args).await?;
            for job in jobs {
                // The table shows only the beginning of a payload.
                let payload = if args.json {
                    read_payload(&store, name, &job).await
                } else {
                    store.excerpt(name, job.id).await
                };
                let text = match payload {
                    Ok(text) => text,
                    // A damaged job cannot be read. It is listed without its payload, and has its reason.
                    Err(QueueError::Refused(_)) if job.state == JobState::Failed => None,
                    Err(error) => return Err(error),
                };
                rows.push(JobRow::new(queue, job, text));
            }
        }
        Ok(rows)
    }

    /// Fetches up to `--count` jobs in one state, page by page.
    async fn jobs_in_state(
        &self,
        store: &QueueStore<'_>,
        name: &Namespace,
        state: JobState,
        args: &JobsArgs,
    ) -> Result<Vec<QueueJob>, QueueError> {
        let mut jobs = Vec::new();
        while jobs.len() < args.count {
            let after = jobs.last();
            let most = args.count - jobs.len();
            let page = match &args.group {
                Some(group) => {
                    internal::unopened(self.node, name)
                        .group(group)
                        .jobs(state, after, most)
                        .await?
                }
                None => store.jobs(name, state, after, most).await?,
            };
            if page.is_empty() {
                break;
            }
            jobs.extend(page);
        }
        Ok(jobs)
    }

    /// Makes a change, and says what it has done.
    async fn change(
        &mut self,
        name: &Namespace,
        found: &[FoundQueue],
        change: &QueueChange,
    ) -> Result<String, Failure> {
        // Without a replicated queue, even nodes on which the search found nothing get the change. With one, it goes
        // only to the queues that were found, so that absent nodes cannot make it fail.
        if !includes_replicated(found) {
            let changed = self.change_everywhere(name, change).await;
            return self.describe_change(change, changed);
        }

        match self.change_found(found, change).await? {
            Some(changed) => self.describe_change(change, changed),
            // The recorded errors say why no queue has confirmed the change.
            None => Ok(String::new()),
        }
    }

    /// Changes a queue on all nodes that may have it, and returns the number of jobs that have changed.
    async fn change_everywhere(&mut self, name: &Namespace, change: &QueueChange) -> usize {
        let mut changed = 0;
        for (id, answer) in self.node.change_queue(name, change.clone()).await {
            // Only the node's answer to the change counts, so its error from the search is dropped.
            self.errors.remove(&id);
            if let Some(jobs) = self.record_local(id, answer) {
                changed += jobs;
            }
        }
        changed
    }

    /// Changes the queues that were found, and returns the number of jobs that have changed, or `None` if no queue has
    /// confirmed the change. Fails if a queue that is being restored refuses the change before another has made it.
    async fn change_found(
        &mut self,
        found: &[FoundQueue],
        change: &QueueChange,
    ) -> Result<Option<usize>, Failure> {
        let mut changed = None;
        for queue in found {
            let answer = queue.store(self.node).change(&queue.status.name, change.clone()).await;
            if let Err(refusal @ QueueError::Refused(_)) = &answer
                && queue.status.restore.is_some()
                && changed.is_none()
            {
                return Err(change_failure(refusal.clone()));
            }

            if let Some(jobs) = self.record(queue, answer) {
                changed = Some(changed.unwrap_or(0) + jobs);
            }
        }
        Ok(changed)
    }

    /// Says what a change of `changed` jobs has done. Fails if the change was for one job, and did not find it.
    fn describe_change(&self, change: &QueueChange, changed: usize) -> Result<String, Failure> {
        let done = match change {
            QueueChange::Retry(Some(_)) if changed == 0 => {
                let error = anyhow!("no such job, or the job is running or waits for a batch");
                return Err(Failure::new(Exit::Incomplete, error));
            }
            QueueChange::Discard(Some(_)) if changed == 0 => {
                let error = anyhow!("no such job, or the job is running");
                return Err(Failure::new(Exit::Incomplete, error));
            }
            QueueChange::Retry(_) => format!("{} requeued", count_jobs(changed)),
            QueueChange::Pause => "paused".into(),
            QueueChange::Resume => "resumed".into(),
            _ => format!("{} discarded", count_jobs(changed)),
        };
        Ok(self.summary(&done))
    }

    /// Deletes the queues that were found, and says what was done. The text is empty if no queue has confirmed.
    async fn delete(&mut self, name: &Namespace, found: &[FoundQueue]) -> String {
        let mut discarded = 0;
        let mut is_any_deleted = false;
        for queue in found {
            let answer = queue.store(self.node).delete(name).await;
            if let Some(jobs) = self.record(queue, answer) {
                discarded += jobs;
                is_any_deleted = true;
            }
        }

        if !is_any_deleted {
            return String::new();
        }
        self.summary(&format!("queue deleted, {} discarded", count_jobs(discarded)))
    }

    /// Writes the jobs of all queues with this name to stdout. There is nothing else to print, so the text is empty.
    async fn export(
        &mut self,
        name: &Namespace,
        found: &[FoundQueue],
        mut exporter: Exporter<'_>,
    ) -> Result<String, Failure> {
        // The local queues come first, so that a job that moves to the replicated queue meanwhile is not missed.
        for queue in found.iter().filter(|queue| !queue.status.is_replicated) {
            let exported = exporter.export(&queue.store(self.node), name).await?;
            self.record_local(queue.node, exported);
        }

        // Such a move may have created the replicated queue since the search, so `found` does not decide this.
        let answer = internal::has_replicated_queues(self.node).await;
        let has_replicated_queues = self.record_replicated(answer).unwrap_or(false);
        if has_replicated_queues {
            let exported = exporter.export(&QueueStore::replicated(self.node), name).await?;
            self.record_replicated(exported);
        }

        let stranded = self.stranded.iter().map(StrandedJobs::count).fold(0, usize::saturating_add);
        if stranded > 0 {
            let fault = format!("the export lacks {} (out of reach)", count_jobs(stranded));
            self.faults.push(fault);
        }

        exporter.finish(self.is_complete()).await?;
        Ok(String::new())
    }

    /// Says what was done, and whether that holds for all nodes.
    fn summary(&self, done: &str) -> String {
        if self.is_complete() {
            format!("{done}\n")
        } else {
            format!("{done}, but not on all nodes\n")
        }
    }

    /// Returns the answer of a node, or records its error unless the node has an error already.
    fn record_local<T>(&mut self, node: NodeId, answer: Result<T, QueueError>) -> Option<T> {
        match answer {
            Ok(value) => Some(value),
            Err(error) => {
                self.errors.entry(node).or_insert(error);
                None
            }
        }
    }

    /// Returns an answer of the replicated queues, or records its error as a fault, because it belongs to no single node.
    fn record_replicated<T>(&mut self, answer: Result<T, QueueError>) -> Option<T> {
        match answer {
            Ok(value) => Some(value),
            Err(error) => {
                self.faults.push(Escaped(&error.to_string()).to_string());
                None
            }
        }
    }

    /// Returns the answer of a queue of either kind, or records its error.
    fn record<T>(&mut self, queue: &FoundQueue, answer: Result<T, QueueError>) -> Option<T> {
        if queue.status.is_replicated {
            self.record_replicated(answer)
        } else {
            self.record_local(queue.node, answer)
        }
    }

    /// Returns the address of a node, or its id if the address is unknown.
    fn addr(&self, node: NodeId) -> String {
        self.addrs.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// Returns a failure with all recorded errors and faults, or `None` if there are none.
    fn into_failure(self) -> Option<Failure> {
        if self.is_complete() {
            return None;
        }

        let mut lines = Vec::new();
        for (node, error) in &self.errors {
            let addr = self.addr(*node);
            let line = match error {
                QueueError::NoAnswer(error) => format!("node {addr} did not answer: {error}"),
                error => format!("node {addr}: {}", Escaped(&error.to_string())),
            };
            lines.push(line);
        }
        lines.extend(self.faults);

        // `Failure::report` puts `error: ` only before the first line.
        Some(Failure::new(Exit::Broken, anyhow!(lines.join("\nerror: "))))
    }
}

fn includes_replicated(found: &[FoundQueue]) -> bool {
    found.iter().any(|queue| queue.status.is_replicated)
}

/// Fills in the subscriptions of the queues that have any. `rows` has a row for each of `found`, in the same order.
async fn add_subscriptions(
    node: &Node,
    found: &[FoundQueue],
    rows: &mut [QueueRow],
) -> Result<(), QueueError> {
    let mut asking = Vec::new();
    for (queue, row) in found.iter().zip(rows) {
        if queue.status.subscriptions > 0 {
            asking.push(async move { (row, subscriptions::list(node, &queue.status.name).await) });
        }
    }

    let mut answers = stream::iter(asking).buffer_unordered(MAX_QUERIES);
    while let Some((row, answer)) = answers.next().await {
        row.subscriptions = answer?;
    }
    Ok(())
}

/// Reads the whole payload of a job as text. Returns `None` if the job is gone, or cannot be shown as text.
async fn read_payload(
    store: &QueueStore<'_>,
    name: &Namespace,
    job: &QueueJob,
) -> Result<Option<String>, QueueError> {
    let Some(message) = store.read(name, job.id).await? else {
        return Ok(None);
    };
    let text = message.read::<Text>().ok();
    Ok(text.map(|text| String::from_utf8_lossy(&text).into_owned()))
}

/// Returns the leader of the replicated queues and their status, if the cluster has any.
async fn find_replicated(node: &Node) -> Result<Option<(NodeId, Vec<QueueStatus>)>, QueueError> {
    let Some((leader, _)) = internal::copies(node).await? else {
        return Ok(None);
    };
    let statuses = QueueStore::replicated(node).status().await?;
    Ok(Some((leader, statuses)))
}

/// Finds the jobs on nodes that have left the cluster, of all queues or of one, and warns of them.
async fn find_stranded(
    node: &Node,
    queue: Option<&Namespace>,
) -> Result<Vec<StrandedJobs>, QueueError> {
    let mut stranded = node.stranded_jobs().await?;
    stranded.retain(|jobs| queue.is_none_or(|name| jobs.queue == *name));

    // The log has one warning for each node, however many queues it has.
    let mut jobs_by_addr = BTreeMap::<&str, usize>::new();
    for jobs in &stranded {
        let sum = jobs_by_addr.entry(jobs.addr.as_str()).or_default();
        *sum = sum.saturating_add(jobs.count());
    }
    for (addr, count) in jobs_by_addr {
        let addr = Escaped(addr);
        let jobs = count_jobs(count);
        warn!(target: TARGET, "the node {addr} has left the cluster, with {jobs} out of reach: start it again, or give up with `dchan jobs --forget {addr}`");
    }

    Ok(stranded)
}

/// Runs `--replicate`: moves the jobs of the local queues with this name into the replicated queue.
async fn replicate(node: &Node, queue: &Namespace) -> Result<String, Failure> {
    let moving = report_while_waiting(node.replicate_queue(queue), || {
        "waits for running jobs to end, and for the others to move".into()
    });
    let jobs = moving.await.map_err(job_control::queue_failure)?;
    Ok(format!("replicated, {} moved\n", count_jobs(jobs)))
}

/// Runs `--forget`: makes the cluster stop reporting the stranded jobs of the node at `addr`.
async fn forget(node: &Node, addr: &Addr, queue: Option<&Namespace>) -> Result<String, Failure> {
    match node.forget_stranded_jobs(addr, queue).await {
        Ok(0) => Err(Failure::new(Exit::Incomplete, anyhow!("no jobs are out of reach on {addr}"))),
        Ok(jobs) => Ok(format!("{} forgotten\n", count_jobs(jobs))),
        Err(error) => {
            let error =
                anyhow!(error).context("cannot ask any founder or keeper to forget the jobs");
            Err(Failure::new(Exit::Broken, error))
        }
    }
}

impl FoundQueue {
    /// Returns the handle through which this queue is asked.
    fn store<'a>(&self, node: &'a Node) -> QueueStore<'a> {
        if self.status.is_replicated {
            QueueStore::replicated(node)
        } else {
            QueueStore::local(node, self.node)
        }
    }
}

impl From<&FoundQueue> for QueueRow {
    fn from(found: &FoundQueue) -> Self {
        Self {
            queue: found.status.name.as_str().into(),
            node: found.node.to_string(),
            addr: found.addr.clone(),
            paused: found.status.is_paused,
            restoring: found.status.restore.is_some_and(|restore| !restore.is_whole),
            out_of_reach: false,
            replicated: found.status.is_replicated,
            limits: found.status.limits.clone(),
            at_most: found.status.at_most,
            memory: found.status.is_replicated.then_some(found.status.memory),
            disk: found.status.is_replicated.then_some(found.status.disk),
            subscriptions: Vec::new(),
            jobs: found.status.jobs,
        }
    }
}

impl From<&StrandedJobs> for QueueRow {
    fn from(stranded: &StrandedJobs) -> Self {
        Self {
            queue: stranded.queue.as_str().into(),
            node: stranded.node.to_string(),
            addr: stranded.addr.to_string(),
            paused: false,
            restoring: false,
            out_of_reach: true,
            replicated: false,
            limits: String::new(),
            at_most: None,
            memory: None,
            disk: None,
            subscriptions: Vec::new(),
            jobs: stranded.jobs,
        }
    }
}

impl QueueRow {
    /// Returns the cells of this queue's row in [`queues_table`].
    fn cells(&self) -> [String; 7] {
        let node = if self.replicated {
            "replicated"
        } else {
            self.addr.as_str()
        };

        let mut notes = Vec::new();
        if self.out_of_reach {
            notes.push("out of reach");
        } else if self.restoring {
            notes.push("restore unfinished");
        } else if self.paused {
            notes.push("paused");
        }
        if !self.limits.is_empty() {
            notes.push(self.limits.as_str());
        }

        [
            Escaped(&self.queue).to_string(),
            node.to_owned(),
            self.jobs.waiting.to_string(),
            self.jobs.delayed.to_string(),
            self.jobs.running.to_string(),
            self.jobs.failed.to_string(),
            Escaped(&notes.join(", ")).to_string(),
        ]
    }
}

fn queues_table(queues: &[QueueRow]) -> String {
    let head = ["QUEUE", "NODE", "WAITING", "DELAYED", "RUNNING", "FAILED", ""];
    let mut rows = vec![head.map(str::to_owned)];
    rows.extend(queues.iter().map(QueueRow::cells));
    table(&rows)
}

/// Returns the table of subscriptions after an empty line, or nothing if no queue has any.
fn subscriptions_table(queues: &[QueueRow]) -> String {
    if queues.iter().all(|queue| queue.subscriptions.is_empty()) {
        return String::new();
    }

    let mut rows = vec![subscriptions::HEAD.map(str::to_owned)];
    for queue in queues {
        rows.extend(queue.subscriptions.iter().map(|row| row.cells(&queue.queue)));
    }
    format!("\n{}", table(&rows))
}

impl JobRow {
    fn new(queue: &FoundQueue, job: QueueJob, text: Option<String>) -> Self {
        let priority = match job.priority {
            Priority::Normal => None,
            priority => Some(priority.to_string()),
        };

        Self {
            id: job.id.to_string(),
            queue: queue.status.name.as_str().into(),
            node: queue.node.to_string(),
            replicated: queue.status.is_replicated,
            state: job.state,
            attempts: job.attempts,
            age: seconds_since(job.pushed_at),
            due_in: job.due_in.as_secs(),
            reason: job.reason,
            unique: job.unique,
            priority,
            group: job.group,
            expires_in: job.expires_in.map(|time| time.as_secs()),
            topic: job.topic,
            batch: job.batch.map(|id| id.to_string()),
            after_batch: job.after_batch.map(|id| id.to_string()),
            text,
        }
    }

    /// Returns the cells of this job's row in [`jobs_table`].
    fn cells(&self) -> [String; 10] {
        let state = match self.state {
            _ if self.after_batch.is_some() => "after batch".into(),
            JobState::Delayed => format!("in {}", format_seconds(self.due_in)),
            state => format!("{state:?}").to_lowercase(),
        };
        let payload = match &self.text {
            Some(text) => Excerpt(text.as_bytes()).to_string(),
            None => String::new(),
        };

        [
            self.id.clone(),
            state,
            Escaped(self.priority.as_deref().unwrap_or("normal")).to_string(),
            Escaped(self.group.as_deref().unwrap_or_default()).to_string(),
            Escaped(self.topic.as_deref().unwrap_or_default()).to_string(),
            self.batch.as_ref().or(self.after_batch.as_ref()).cloned().unwrap_or_default(),
            self.attempts.to_string(),
            format_seconds(self.age),
            payload,
            Escaped(self.reason.as_deref().unwrap_or_default()).to_string(),
        ]
    }
}

fn jobs_table(jobs: &[JobRow]) -> String {
    let head = [
        "JOB", "STATE", "PRIORITY", "GROUP", "TOPIC", "BATCH", "ATTEMPTS", "AGE", "PAYLOAD",
        "REASON",
    ];
    let mut rows = vec![head.map(str::to_owned)];
    rows.extend(jobs.iter().map(JobRow::cells));

    let is_shown = head.map(|column| match column {
        "PRIORITY" | "GROUP" => {
            jobs.iter().any(|job| job.priority.is_some() || job.group.is_some())
        }
        "TOPIC" => jobs.iter().any(|job| job.topic.is_some()),
        "BATCH" => jobs.iter().any(|job| job.batch.is_some() || job.after_batch.is_some()),
        _ => true,
    });
    table_of_columns(&rows, is_shown)
}

/// Returns the seconds since `then`, or 0 if that is in the future.
#[expect(clippy::disallowed_methods, reason = "another process has read the same clock")]
pub(crate) fn seconds_since(then: SystemTime) -> u64 {
    SystemTime::now().duration_since(then).unwrap_or_default().as_secs()
}

/// Formats a duration in the largest unit of which it has at least two, such as `90s` or `3h`.
pub(crate) fn format_seconds(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Returns the change that the arguments ask for, if any.
fn requested_change(args: &JobsArgs) -> Option<QueueChange> {
    match (&args.retry, &args.discard) {
        (Some(jobs), _) => Some(QueueChange::Retry(job_id(jobs))),
        (_, Some(Discarded::Jobs(jobs))) => Some(QueueChange::Discard(job_id(jobs))),
        (_, Some(Discarded::All(state))) => Some(QueueChange::DiscardAll(*state)),
        _ if args.pause => Some(QueueChange::Pause),
        _ if args.resume => Some(QueueChange::Resume),
        _ => None,
    }
}

/// Returns the job as a [`QueueChange`] names it, where `None` stands for all failed jobs.
fn job_id(jobs: &WhichJobs) -> Option<dchan::JobId> {
    match jobs {
        WhichJobs::AllFailed => None,
        WhichJobs::One(id) => Some(*id),
    }
}

/// The number of jobs in words.
pub(crate) fn count_jobs(count: usize) -> String {
    plural::count(count as u64, "job")
}

/// Formats a value as indented JSON that ends with a newline.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    // Texts and numbers can always be written.
    serde_json::to_string_pretty(value).unwrap_or_default() + "\n"
}

impl From<ShownState> for JobState {
    fn from(state: ShownState) -> Self {
        match state {
            ShownState::Waiting => Self::Waiting,
            ShownState::Delayed => Self::Delayed,
            ShownState::Running => Self::Running,
            ShownState::Failed => Self::Failed,
        }
    }
}

/// Gives the jobs that no worker can read a more precise reason. The queue does not learn why a worker cannot read a job,
/// but the worker reports that to the overview.
async fn explain_unreadable(node: &Node, queue: &Namespace, rows: &mut [JobRow]) {
    let vague_reasons: Vec<&mut String> = rows
        .iter_mut()
        .filter_map(|row| row.reason.as_mut())
        .filter(|reason| reason.starts_with(UNREADABLE_REASON))
        .collect();
    if vague_reasons.is_empty() {
        return;
    }

    // A trouble is a problem that `dchan top` would show. `on` names what it concerns, and `why` its cause.
    let troubles = node.overview().next().await.troubles;
    let channel = format!("channel/{}", queue.as_str());
    let trouble = troubles
        .iter()
        .find(|trouble| trouble.kind == "unreadable" && trouble.on.contains(&channel));
    let Some(trouble) = trouble else {
        return;
    };

    for reason in vague_reasons {
        reason.clone_from(&trouble.why);
    }
}
