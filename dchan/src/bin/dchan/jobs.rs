//! `dchan jobs`: lists the cluster's queues and their jobs, and retries, discards, exports, pauses or deletes them.

use std::{collections::BTreeMap, time::SystemTime};

use anyhow::anyhow;
use dchan::{
    Addr, JobCounts, JobState, Namespace, Node, NodeId, Priority, QueueChange, QueueError,
    QueueJob, QueueStatus, StrandedJobs, internal,
};
use dchan_report::internal::{Style, Text};
use futures::future::{join, join_all};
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
    table::table,
    wait_report::report_while_waiting,
};

/// Runs `dchan jobs`.
pub(crate) async fn run(args: JobsArgs, stop: Stop) -> Result<Exit, Failure> {
    args.check().map_err(|reason| Failure::new(Exit::Usage, anyhow!(reason)))?;
    Text::set_style(Style::TextForms);
    let if_stopped = match args.export {
        true => "stopped: the export is incomplete",
        false => "stopped before it was done",
    };
    if let (Some(dir), Some(queue)) = (&args.from, &args.queue) {
        let exporter = Exporter::new(args.state.map(Into::into), &stop);
        return stop.interrupt(exporter.export_files(dir, queue), if_stopped).await?;
    }
    let node = start_viewer(&args.node, &stop).await?;
    if !has_quorum(&node) {
        warn!(target: TARGET, "{NO_LEADER}");
    }
    let mut asking = QueueQuery::new(&node);
    let shown = stop.interrupt(asking.show(&args, &stop), if_stopped).await;
    let failure = asking.failure();
    shut_down(node).await;
    let shown = shown?;
    if let Ok(text) = &shown {
        write_to_stdout(text.clone(), &stop).await?;
    }
    // What was not found may be on a node that has not answered.
    failure.map_or(shown.map(|_| Exit::Done), Err)
}

/// Asks the nodes that have queues, and collects their errors.
struct QueueQuery<'a> {
    node: &'a Node,
    /// The addresses of the nodes, as a silent one may leave the view.
    addrs: BTreeMap<NodeId, String>,
    /// The first error of each node.
    errors: BTreeMap<NodeId, QueueError>,
    /// What else is missing: the queues that are damaged or not open, and the stranded jobs if they are unknown.
    faults: Vec<String>,
    /// The queues on nodes that have left the cluster.
    stranded: Vec<StrandedJobs>,
}

/// The own queue of a node, or a replicated queue.
struct Found {
    /// The node with the queue, or its leader.
    node: NodeId,
    addr: String,
    status: QueueStatus,
}

/// The jobs of a queue in JSON. Fields are never renamed or removed, as programs read them.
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
    /// In words, such as `4 at once`.
    #[serde(skip_serializing_if = "String::is_empty")]
    limits: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_most: Option<u64>,
    /// What a replicated queue takes on each founder, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<u64>,
    #[serde(flatten)]
    jobs: JobCounts,
}

#[derive(Serialize)]
struct JobRow {
    id: String,
    queue: String,
    node: String,
    replicated: bool,
    state: JobState,
    attempts: u32,
    /// In seconds.
    age: u64,
    due_in: u64,
    reason: Option<String>,
    unique: Option<String>,
    /// This and the next two fields are left out where they have their defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in: Option<u64>,
    /// The job: a text as it is, and any other value as JSON.
    text: Option<String>,
}

impl<'a> QueueQuery<'a> {
    fn new(node: &'a Node) -> Self {
        let view = node.view().borrow().clone();
        let addrs = view.nodes.iter().map(|(id, entry)| (*id, entry.addr.to_string())).collect();
        Self { node, addrs, errors: BTreeMap::new(), faults: Vec::new(), stranded: Vec::new() }
    }

    /// Makes the changes that the arguments ask for, and returns what is to be shown.
    async fn show(&mut self, args: &JobsArgs, stop: &Stop) -> Result<String, Failure> {
        let (node, queue) = (self.node, args.queue.as_ref());
        if let Some(addr) = &args.forget {
            return forget(node, addr, queue).await;
        }
        if let Some(queue) = queue.filter(|_| args.replicate) {
            return replicate(node, queue).await;
        }
        if let Some(done) = job_control::run(node, args).await {
            return done;
        }
        let (mut found, stranded) = join(self.find(queue), find_stranded(node, queue)).await;
        match stranded {
            Ok(stranded) => self.stranded = stranded,
            Err(error) => {
                let text = format!(
                    "cannot ask any founder or keeper whether jobs are out of reach: {error}"
                );
                // A list is then incomplete, but a change is judged by the nodes that confirm it.
                if args.delete || change(args).is_some() {
                    warn!(target: TARGET, "{text}");
                } else {
                    self.faults.push(text);
                }
            }
        }
        let down = self.founders_down().await;
        let is_replicated = queue.is_some() && found.iter().any(|at| at.status.is_replicated);
        if is_replicated {
            self.excuse_silent_nodes();
        } else if args.delete || args.export {
            self.errors
                .extend(down.iter().map(|founder| (*founder, QueueError::FounderDown)));
        } else if change(args).is_none() || found.is_empty() {
            for addr in down.into_iter().map(|founder| self.addr(founder)) {
                warn!(target: TARGET, "the founder {addr} is down: if it stores queues, their jobs are not included");
            }
        }
        let Some(queue) = &args.queue else {
            return Ok(self.overview(&found, args.json));
        };
        if found.is_empty() {
            let queue = Quoted(queue.as_str());
            return Err(match self.stranded.is_empty() {
                true => Failure::new(Exit::NotAllTaken, anyhow!("no node has a queue {queue}")),
                false => Failure::new(
                    Exit::Broken,
                    anyhow!("the queue {queue} is only on nodes that are out of reach"),
                ),
            });
        }
        if args.delete {
            return Ok(self.delete(queue, &found).await);
        }
        if args.export {
            return self
                .export(queue, &found, Exporter::new(args.state.map(Into::into), stop))
                .await;
        }
        if let Some(change) = change(args) {
            let changed = match is_replicated {
                true => self.change_found(&found, &change).await?,
                false => self.change_everywhere(queue, &change).await,
            };
            return self.describe_change(&change, changed);
        }
        if let Some(group) = &args.group {
            self.stranded.clear();
            found.retain(|at| at.status.is_replicated);
            for at in &mut found {
                at.status.jobs = internal::unopened(node, queue)
                    .group(group)
                    .counts()
                    .await
                    .map_err(job_control::broken)?;
            }
        }
        let mut rows = Vec::new();
        for at in &found {
            let listed = self.list(at, args).await;
            rows.extend(self.note_of(at, listed).unwrap_or_default());
        }
        explain_unreadable(node, queue, &mut rows).await;
        if args.json {
            return Ok(json(&rows));
        }
        let mut text = self.overview(&found, false);
        if !rows.is_empty() {
            text.push('\n');
            text += &jobs_table(&rows);
        }
        Ok(text)
    }

    /// Finds open queues: all, or those with this name. Notes those that are damaged or not open.
    async fn find(&mut self, queue: Option<&Namespace>) -> Vec<Found> {
        let node = self.node;
        let ask = async |id| (id, internal::own_queues(node, id).try_status().await);
        let own = join_all(node.nodes_with_queues().into_iter().map(ask));
        let (mut all, replicated) = join(own, find_replicated(node)).await;
        all.extend(
            self.note_replicated(replicated)
                .flatten()
                .map(|(leader, queues)| (leader, Ok(queues))),
        );
        let mut found = Vec::new();
        for (id, queues) in all {
            let queues = self.note(id, queues).unwrap_or_default().into_iter();
            for status in queues.filter(|status| queue.is_none_or(|name| status.name == *name)) {
                if let Some(fault) = &status.fault {
                    let (addr, name) = (self.addr(id), Quoted(status.name.as_str()));
                    self.faults.push(format!("node {addr}: queue {name}: {}", Escaped(fault)));
                }
                if !status.is_closed {
                    found.push(Found { node: id, addr: self.addr(id), status });
                }
            }
        }
        found.sort_by(|a, b| (&a.status.name, &a.addr).cmp(&(&b.status.name, &b.addr)));
        found
    }

    /// The founders that have left the view. Most founders keep queues, and of other nodes nothing is known then.
    async fn founders_down(&mut self) -> Vec<NodeId> {
        // A membership without votes has none.
        let founders = self.node.founders().await.unwrap_or_default();
        self.addrs
            .extend(founders.iter().map(|founder| (founder.id, founder.addr.to_string())));
        founders
            .iter()
            .filter(|founder| !founder.listed)
            .map(|founder| founder.id)
            .collect()
    }

    /// Turns the errors of nodes that do not answer into warnings, as a replicated queue must be usable without them.
    fn excuse_silent_nodes(&mut self) {
        let is_silent = |error: &QueueError| matches!(error, QueueError::NoAnswer(_));
        for (node, _) in self.errors.iter().filter(|(_, error)| is_silent(error)) {
            warn!(target: TARGET, "node {} did not answer: if it has an own queue with this name, that one is not included", self.addr(*node));
        }
        self.errors.retain(|_, error| !is_silent(error));
    }

    fn is_complete(&self) -> bool {
        self.errors.is_empty() && self.faults.is_empty()
    }

    fn overview(&self, found: &[Found], as_json: bool) -> String {
        let stranded = self.stranded.iter().map(QueueRow::from);
        let mut rows: Vec<_> = found.iter().map(QueueRow::from).chain(stranded).collect();
        rows.sort_by(|a, b| (&a.queue, &a.addr).cmp(&(&b.queue, &b.addr)));
        match &rows[..] {
            _ if as_json => json(&rows),
            [] if self.is_complete() => "No node has a queue.\n".into(),
            [] => String::new(),
            rows => queues_table(rows),
        }
    }

    /// The jobs of a queue on one node. The table needs only their beginnings.
    async fn list(&self, at: &Found, args: &JobsArgs) -> Result<Vec<JobRow>, QueueError> {
        let store = at.store(self.node);
        let queue = &at.status.name;
        let mut rows = Vec::new();
        let states = match args.state {
            Some(state) => vec![state.into()],
            None => vec![JobState::Failed, JobState::Running, JobState::Delayed, JobState::Waiting],
        };
        for state in states {
            let mut jobs = Vec::new();
            while jobs.len() < args.count {
                let most = args.count - jobs.len();
                let page = match &args.group {
                    Some(group) => {
                        internal::unopened(self.node, queue)
                            .group(group)
                            .jobs(state, jobs.last(), most)
                            .await?
                    }
                    None => store.jobs(queue, state, jobs.last(), most).await?,
                };
                if page.is_empty() {
                    break;
                }
                jobs.extend(page);
            }
            for job in jobs {
                let text = if args.json {
                    let read = store.read(queue, job.id).await;
                    let text = |text: Text| String::from_utf8_lossy(&text).into_owned();
                    read.map(|message| message?.read::<Text>().ok().map(text))
                } else {
                    store.excerpt(queue, job.id).await
                };
                // A damaged job is listed with its reason.
                let text = match text {
                    Err(QueueError::Refused(_)) if job.state == JobState::Failed => None,
                    text => text?,
                };
                rows.push(row(at, job, text));
            }
        }
        Ok(rows)
    }

    /// Changes a queue on all nodes that may have it.
    async fn change_everywhere(
        &mut self,
        queue: &Namespace,
        change: &QueueChange,
    ) -> Option<usize> {
        let mut changed = 0;
        for (id, made) in self.node.change_queue(queue, change.clone()).await {
            // What counts is whether it has confirmed the change.
            self.errors.remove(&id);
            changed += self.note(id, made).unwrap_or_default();
        }
        Some(changed)
    }

    /// Changes the queues that were found. Returns `None` if none has confirmed the change. Fails if a restore
    /// refuses it before any has.
    async fn change_found(
        &mut self,
        found: &[Found],
        change: &QueueChange,
    ) -> Result<Option<usize>, Failure> {
        let mut changed = None;
        for at in found {
            let made = at.store(self.node).change(&at.status.name, change.clone()).await;
            if let Err(refusal @ QueueError::Refused(_)) = &made
                && at.status.restore.is_some()
                && changed.is_none()
            {
                return Err(change_failure(refusal.clone()));
            }
            if let Some(jobs) = self.note_of(at, made) {
                *changed.get_or_insert(0) += jobs;
            }
        }
        Ok(changed)
    }

    fn describe_change(
        &self,
        change: &QueueChange,
        changed: Option<usize>,
    ) -> Result<String, Failure> {
        let Some(changed) = changed else {
            return Ok(String::new());
        };
        let done = match change {
            QueueChange::Retry(Some(_)) | QueueChange::Discard(Some(_)) if changed == 0 => {
                let error = anyhow!("no such job, or the job is running");
                return Err(Failure::new(Exit::NotAllTaken, error));
            }
            QueueChange::Retry(_) => format!("{} requeued", count_jobs(changed)),
            QueueChange::Pause => "paused".into(),
            QueueChange::Resume => "resumed".into(),
            _ => format!("{} discarded", count_jobs(changed)),
        };
        Ok(self.line(&done))
    }

    async fn delete(&mut self, queue: &Namespace, found: &[Found]) -> String {
        let (mut jobs, mut is_deleted) = (0, false);
        for at in found {
            let deleted = at.store(self.node).delete(queue).await;
            if let Some(deleted) = self.note_of(at, deleted) {
                (jobs, is_deleted) = (jobs + deleted, true);
            }
        }
        if is_deleted {
            self.line(&format!("queue deleted, {} discarded", count_jobs(jobs)))
        } else {
            String::new()
        }
    }

    /// Exports the own queues of nodes first. A job that moves from one of them meanwhile is then in the replicated queue.
    async fn export(
        &mut self,
        queue: &Namespace,
        found: &[Found],
        mut exporter: Exporter<'_>,
    ) -> Result<String, Failure> {
        for at in found.iter().filter(|at| !at.status.is_replicated) {
            let exported = exporter.export(&at.store(self.node), queue).await?;
            self.note(at.node, exported);
        }
        let is_in_use = internal::has_replicated_queues(self.node).await;
        if self.note_replicated(is_in_use) == Some(true) {
            let exported = exporter.export(&QueueStore::replicated(self.node), queue).await?;
            self.note_replicated(exported);
        }
        let stranded = self.stranded.iter().map(StrandedJobs::count).fold(0, usize::saturating_add);
        if stranded > 0 {
            self.faults
                .push(format!("the export lacks {} (out of reach)", count_jobs(stranded)));
        }
        exporter.finish(self.is_complete()).await?;
        Ok(String::new())
    }

    /// Says what was done, and whether that holds for all nodes.
    fn line(&self, done: &str) -> String {
        if self.is_complete() {
            format!("{done}\n")
        } else {
            format!("{done}, but not on all nodes\n")
        }
    }

    /// Keeps the error of a node.
    fn note<T>(&mut self, node: NodeId, answer: Result<T, QueueError>) -> Option<T> {
        answer.map_err(|error| _ = self.errors.entry(node).or_insert(error)).ok()
    }

    /// Keeps an error of the replicated queues, which belongs to no node.
    fn note_replicated<T>(&mut self, answer: Result<T, QueueError>) -> Option<T> {
        answer
            .map_err(|error| self.faults.push(Escaped(&error.to_string()).to_string()))
            .ok()
    }

    fn note_of<T>(&mut self, at: &Found, answer: Result<T, QueueError>) -> Option<T> {
        if at.status.is_replicated {
            self.note_replicated(answer)
        } else {
            self.note(at.node, answer)
        }
    }

    fn addr(&self, node: NodeId) -> String {
        self.addrs.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// Names the nodes that have not answered, or have refused.
    fn failure(self) -> Option<Failure> {
        let said = |(node, error): (&NodeId, &QueueError)| match error {
            QueueError::NoAnswer(error) => {
                format!("node {} did not answer: {error}", self.addr(*node))
            }
            error => format!("node {}: {}", self.addr(*node), Escaped(&error.to_string())),
        };
        let lines: Vec<_> = self.errors.iter().map(said).chain(self.faults.clone()).collect();
        (!lines.is_empty()).then(|| Failure::new(Exit::Broken, anyhow!(lines.join("\nerror: "))))
    }
}

/// Returns the leader of the replicated queues and their status, if the cluster has any.
async fn find_replicated(node: &Node) -> Result<Option<(NodeId, Vec<QueueStatus>)>, QueueError> {
    let Some((leader, _)) = internal::copies(node).await? else {
        return Ok(None);
    };
    Ok(Some((leader, QueueStore::replicated(node).status().await?)))
}

/// Finds the jobs on nodes that have left the cluster, of all queues or of one, and warns of them.
async fn find_stranded(
    node: &Node,
    queue: Option<&Namespace>,
) -> Result<Vec<StrandedJobs>, QueueError> {
    let mut stranded = node.stranded_jobs().await?;
    stranded.retain(|jobs| queue.is_none_or(|name| jobs.queue == *name));
    let mut nodes = BTreeMap::<&str, usize>::new();
    for jobs in &stranded {
        let sum = nodes.entry(jobs.addr.as_str()).or_default();
        *sum = sum.saturating_add(jobs.count());
    }
    for (addr, jobs) in nodes {
        let (addr, jobs) = (Escaped(addr), count_jobs(jobs));
        warn!(target: TARGET, "the node {addr} has left the cluster, with {jobs} out of reach: start it again, or give up with `dchan jobs --forget {addr}`");
    }
    Ok(stranded)
}

async fn replicate(node: &Node, queue: &Namespace) -> Result<String, Failure> {
    let waiting = || "waits for running jobs to end, and for the others to move".into();
    match report_while_waiting(node.replicate_queue(queue), waiting).await {
        Ok(jobs) => Ok(format!("replicated, {} moved\n", count_jobs(jobs))),
        Err(error) => Err(Failure::new(Exit::Broken, anyhow!("{}", Escaped(&error.to_string())))),
    }
}

async fn forget(node: &Node, addr: &Addr, queue: Option<&Namespace>) -> Result<String, Failure> {
    match node.forget_stranded_jobs(addr, queue).await {
        Ok(0) => {
            Err(Failure::new(Exit::NotAllTaken, anyhow!("no jobs are out of reach on {addr}")))
        }
        Ok(jobs) => Ok(format!("{} forgotten\n", count_jobs(jobs))),
        Err(error) => {
            let error =
                anyhow!(error).context("cannot ask any founder or keeper to forget the jobs");
            Err(Failure::new(Exit::Broken, error))
        }
    }
}

impl Found {
    fn store<'a>(&self, node: &'a Node) -> QueueStore<'a> {
        if self.status.is_replicated {
            QueueStore::replicated(node)
        } else {
            QueueStore::local(node, self.node)
        }
    }
}

impl From<&Found> for QueueRow {
    fn from(found: &Found) -> Self {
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
            jobs: stranded.jobs,
        }
    }
}

fn queues_table(queues: &[QueueRow]) -> String {
    let head = ["QUEUE", "NODE", "WAITING", "DELAYED", "RUNNING", "FAILED", ""];
    let mut rows = vec![head.map(str::to_owned)];
    rows.extend(queues.iter().map(|row| {
        let JobCounts { waiting, delayed, running, failed, .. } = row.jobs;
        let [waiting, delayed, running, failed] =
            [waiting, delayed, running, failed].map(|count| count.to_string());
        let note = match row {
            QueueRow { out_of_reach: true, .. } => "out of reach",
            QueueRow { restoring: true, .. } => "restore unfinished",
            QueueRow { paused: true, .. } => "paused",
            _ => "",
        };
        let notes = [note, &row.limits].into_iter().filter(|note| !note.is_empty());
        let note = Escaped(&notes.collect::<Vec<_>>().join(", ")).to_string();
        let name = Escaped(&row.queue).to_string();
        let node = if row.replicated {
            "replicated".into()
        } else {
            row.addr.clone()
        };
        [name, node, waiting, delayed, running, failed, note]
    }));
    table(&rows)
}

fn row(at: &Found, job: QueueJob, text: Option<String>) -> JobRow {
    let age = age(job.pushed_at);
    JobRow {
        id: job.id.to_string(),
        queue: at.status.name.as_str().into(),
        node: at.node.to_string(),
        replicated: at.status.is_replicated,
        state: job.state,
        attempts: job.attempts,
        age,
        due_in: job.due_in.as_secs(),
        reason: job.reason,
        unique: job.unique,
        priority: (job.priority != Priority::Normal).then(|| job.priority.to_string()),
        group: job.group,
        expires_in: job.expires_in.map(|time| time.as_secs()),
        text,
    }
}

/// How long ago that was, in seconds.
#[expect(clippy::disallowed_methods, reason = "another process has read the same clock")]
pub(crate) fn age(then: SystemTime) -> u64 {
    SystemTime::now().duration_since(then).unwrap_or_default().as_secs()
}

fn jobs_table(rows: &[JobRow]) -> String {
    let head = ["JOB", "STATE", "ATTEMPTS", "AGE", "PAYLOAD", "REASON"].map(str::to_owned);
    let lines = rows.iter().map(|row| {
        let state = match row.state {
            JobState::Delayed => format!("in {}", time(row.due_in)),
            state => format!("{state:?}").to_lowercase(),
        };
        let reason = Escaped(row.reason.as_deref().unwrap_or_default()).to_string();
        let text = row.text.as_ref().map(|text| Excerpt(text.as_bytes()).to_string());
        let (id, attempts) = (row.id.clone(), row.attempts.to_string());
        [id, state, attempts, time(row.age), text.unwrap_or_default(), reason]
    });
    let lines: Vec<_> = [head].into_iter().chain(lines).collect();
    if rows.iter().all(|row| row.priority.is_none() && row.group.is_none()) {
        return table(&lines);
    }
    let options = rows.iter().map(|row| {
        [row.priority.as_deref().unwrap_or("normal"), row.group.as_deref().unwrap_or_default()]
    });
    let options = [["PRIORITY", "GROUP"]].into_iter().chain(options);
    let lines = lines.into_iter().zip(options).map(
        |([id, state, attempts, age, text, reason], options)| {
            let [priority, group] = options.map(|text| Escaped(text).to_string());
            [id, state, priority, group, attempts, age, text, reason]
        },
    );
    table(&lines.collect::<Vec<_>>())
}

/// A time in its largest unit.
pub(crate) fn time(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// The change that the arguments ask for.
fn change(args: &JobsArgs) -> Option<QueueChange> {
    let which = |jobs: &WhichJobs| match jobs {
        WhichJobs::AllFailed => None,
        WhichJobs::One(id) => Some(*id),
    };
    match (&args.retry, &args.discard) {
        (Some(jobs), _) => Some(QueueChange::Retry(which(jobs))),
        (_, Some(Discarded::Jobs(jobs))) => Some(QueueChange::Discard(which(jobs))),
        (_, Some(Discarded::All(state))) => Some(QueueChange::DiscardAll(*state)),
        _ if args.pause => Some(QueueChange::Pause),
        _ if args.resume => Some(QueueChange::Resume),
        _ => None,
    }
}

/// The number of jobs in words.
pub(crate) fn count_jobs(count: usize) -> String {
    plural::count(count as u64, "job")
}

pub(crate) fn json(value: &impl Serialize) -> String {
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

/// Replaces the reason of jobs that no worker can read by what a worker reports. The queue itself does not learn that.
async fn explain_unreadable(node: &Node, queue: &Namespace, rows: &mut [JobRow]) {
    let reasons = rows.iter_mut().filter_map(|row| row.reason.as_mut());
    let mut vague = reasons
        .filter(|reason| reason.starts_with("no free worker can read it"))
        .peekable();
    if vague.peek().is_none() {
        return;
    }
    let troubles = node.overview().next().await.troubles;
    let channel = format!("channel/{}", queue.as_str());
    if let Some(trouble) =
        troubles.iter().find(|it| it.kind == "unreadable" && it.on.contains(&channel))
    {
        vague.for_each(|reason| reason.clone_from(&trouble.why));
    }
}
