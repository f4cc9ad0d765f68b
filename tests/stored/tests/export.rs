//! Compares a queue with the export in which 0.8 has said what it holds.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, SystemTime},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use dchan::{JobId, JobState, Node, Priority, QueueJob, core::StoredMessage};
use serde::Deserialize;

use crate::support::{FAR, Mail, all_jobs, next, open, recorded, until_async};

/// The jobs of a queue, in their order.
pub(crate) struct Export(Vec<Line>);

#[derive(Debug, Deserialize)]
struct Line {
    #[serde(with = "dchan::hex_id")]
    id: JobId,
    state: JobState,
    attempts: u32,
    reason: Option<String>,
    due_in_ms: u64,
    unique: Option<String>,
    priority: Option<String>,
    group: Option<String>,
    expires_in_ms: Option<u64>,
    topic: Option<String>,
    pushed_at: String,
    headers: BTreeMap<String, String>,
    schema: String,
    value: String,
}

impl Export {
    /// Reads a file below `directories/0.8.0`.
    pub(crate) fn read(path: &str) -> Self {
        let text = fs::read_to_string(recorded("0.8.0").join(path)).unwrap();
        let lines: Vec<Line> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(!lines.is_empty(), "{path} has no jobs");
        Self(lines)
    }

    /// Puts the jobs in the order of their ids. An export of both kinds of queue has the local one first.
    pub(crate) fn sorted_by_id(mut self) -> Self {
        self.0.sort_by_key(|line| line.id);
        self
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Asserts that a queue has exactly these jobs, in this order.
    pub(crate) async fn assert_listed(&self, node: &Node, name: &str) {
        let queue = open::<Mail>(node, name).await;
        let jobs = all_jobs(&queue).await;
        let found: Vec<_> = jobs.iter().map(|job| job.id).collect();
        let expected: Vec<_> = self.0.iter().map(|line| line.id).collect();
        assert_eq!(found, expected, "{name}");

        for (job, line) in jobs.iter().zip(&self.0) {
            line.assert_describes(job);
            assert_eq!(queue.read(job.id).await.unwrap(), Some(line.content()));
        }
    }

    /// Asserts that a worker gets each job once, with its content and headers. That empties the queue.
    pub(crate) async fn assert_delivered(&self, node: &Node, name: &str) {
        let queue = open::<Mail>(node, name).await;
        until_async("no job is running", async || queue.counts().await.unwrap().running == 0).await;
        queue.select().state(JobState::Failed).retry().await.unwrap();
        queue.select().retrying().run_now().await.unwrap();
        queue.select().scheduled().run_now().await.unwrap();

        let mut left: BTreeMap<_, _> = self.0.iter().map(|line| (line.id, line)).collect();
        let mut worker = node.worker::<Mail>(name).await.unwrap();
        while !left.is_empty() {
            let job = next(&mut worker).await;
            let line = left.remove(&job.id()).expect("the job is exported, and comes once");
            let headers = job.headers().iter().map(|(key, value)| (key.into(), value.into()));
            assert_eq!(BTreeMap::from_iter(headers), line.headers);
            assert_eq!(*job, line.content());
            job.done();
        }
        until_async("the queue is empty", async || all_jobs(&queue).await.is_empty()).await;
    }
}

impl Line {
    fn assert_describes(&self, job: &QueueJob) {
        let context = format!("expected {self:?}, found {job:?}");
        assert_eq!(job.unique, self.unique, "{context}");
        assert_eq!(job.priority, self.priority(), "{context}");
        assert_eq!(job.group, self.group, "{context}");
        assert_eq!(job.topic, self.topic, "{context}");
        assert_eq!(job.pushed_at, self.pushed_at(), "{context}");
        assert_eq!(job.expires_in > Some(FAR), self.expires_in_ms.is_some(), "{context}");

        // The worker of a running job has ended with the recording. The tests say what becomes of such a job.
        if self.state == JobState::Running {
            return;
        }
        assert_eq!(job.state, self.state, "{context}");
        assert_eq!(job.attempts, self.attempts, "{context}");
        assert_eq!(job.reason, self.reason, "{context}");
        assert_eq!(job.due_in > FAR, Duration::from_millis(self.due_in_ms) > FAR, "{context}");
    }

    fn priority(&self) -> Priority {
        match self.priority.as_deref() {
            None => Priority::Normal,
            Some("high") => Priority::High,
            Some("low") => Priority::Low,
            Some(other) => panic!("{other} is no priority"),
        }
    }

    fn pushed_at(&self) -> SystemTime {
        let time: jiff::Timestamp = self.pushed_at.parse().unwrap();
        time.try_into().unwrap()
    }

    fn content(&self) -> Mail {
        let schema = BASE64_STANDARD.decode(&self.schema).unwrap().into();
        let value = BASE64_STANDARD.decode(&self.value).unwrap().into();
        StoredMessage { schema, value }.read().unwrap()
    }
}
