//! The queues of dchan.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use async_trait::async_trait;
use dchan::{JobEnd, Node, QueueChange, ReplicatedQueue, Topic};
use futures::future::try_join_all;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::{
    certificates::Certificates,
    cluster::{Cluster, Transport},
    dchan::{run_worker, unfinished},
    http,
    job::{Mail, SMALL},
    system::{self, Policy},
    tally::Tally,
};

/// How long a job runs whose outcome is awaited, so that the wait begins before the job ends.
const JOB_TIME: Duration = Duration::from_millis(30);
/// With the 30 of the largest workload, these are the most subscriptions that a cluster can have.
const OTHER_SUBSCRIPTIONS: usize = 9970;
/// How many queues share the other subscriptions.
const OTHER_QUEUES: usize = 100;

/// A node that pushes, one that works, and the founders that keep their queues.
pub(crate) struct Founders {
    pushing: Node,
    working: Node,
    /// The further nodes that push.
    producers: Vec<Node>,
    storage: Storage,
}

enum Storage {
    /// The node that pushes is the only founder.
    Here(TempDir),
    Apart(Cluster),
}

impl Founders {
    /// Starts one founder, in the process that pushes. With a token, the pushes go through its HTTP API.
    pub(crate) async fn one(token: Option<&str>) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut builder = Node::builder("127.0.0.1:0").data_dir(dir.path());
        if let Some(token) = token {
            builder = builder.http("127.0.0.1:0").http_token(token);
        }
        let pushing = builder.start().await?;
        let founders = [pushing.addr().to_string()];
        let working = Node::builder("127.0.0.1:0").founders(&founders).join().start().await?;
        Ok(Self { pushing, working, producers: Vec::new(), storage: Storage::Here(dir) })
    }

    /// Starts three founders in processes of their own.
    pub(crate) async fn three(
        transport: Transport,
        tls: Option<&Certificates>,
    ) -> anyhow::Result<Self> {
        let cluster = Cluster::start(transport, tls)?;
        let pushing = cluster.join().await?;
        let working = cluster.join().await?;
        Ok(Self { pushing, working, producers: Vec::new(), storage: Storage::Apart(cluster) })
    }

    /// Starts three founders with many subscriptions that match no topic of the workloads.
    pub(crate) async fn three_with_subscriptions(
        tls: Option<&Certificates>,
    ) -> anyhow::Result<Self> {
        let founders = Self::three(Transport::Grpc, tls).await?;
        let queues = (0..OTHER_QUEUES).map(|queue| subscribe_to_others(&founders.pushing, queue));
        try_join_all(queues).await?;
        Ok(founders)
    }
}

/// Opens the queue with this number, with its share of the other subscriptions.
async fn subscribe_to_others(node: &Node, queue: usize) -> anyhow::Result<()> {
    let name = format!("other-{queue}");
    let mut open = node.jobs::<Mail>(&name);
    for number in (queue..OTHER_SUBSCRIPTIONS).step_by(OTHER_QUEUES) {
        // Two of three patterns match the first part of the workloads' topic.
        let pattern = match number % 3 {
            0 => format!("order.other-{number}"),
            1 => format!("*.other-{number}"),
            _ => format!("other-{number}.>"),
        };
        open = open.subscribe(&pattern);
    }
    open.await?;
    Ok(())
}

#[async_trait]
impl system::System for Founders {
    async fn queue(&self, name: &str, policy: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        let open = self.pushing.jobs(name);
        let queue = match policy {
            Policy::Plain => open.await?,
            Policy::OneAttempt => open.attempts(1).await?,
            Policy::Ordered => open.at_once_per_group(1).await?,
        };
        let working = self.working.clone();
        let mails = Arc::new(Mails { name: name.into(), queue, policy, working });
        Ok(match self.pushing.http_addr() {
            Some(at) => Arc::new(http::Pusher::new(at, name, mails)),
            None => mails,
        })
    }

    async fn producer(
        &mut self,
        name: &str,
        number: usize,
    ) -> anyhow::Result<Arc<dyn system::Queue>> {
        let Storage::Apart(cluster) = &self.storage else {
            anyhow::bail!("only the founder itself pushes");
        };
        if number == self.producers.len() {
            self.producers.push(cluster.join().await?);
        }

        let queue = self.producers[number].jobs(name).await?;
        let working = self.working.clone();
        Ok(Arc::new(Mails { name: name.into(), queue, policy: Policy::Plain, working }))
    }

    async fn queue_and_leader(&self, name: &str) -> anyhow::Result<(Arc<dyn system::Queue>, u32)> {
        let Storage::Apart(cluster) = &self.storage else {
            anyhow::bail!("there is no follower");
        };
        let queue = self.queue(name, Policy::Plain).await?;

        let replicas = dchan::internal::replicas(&self.pushing).await?;
        let (leader, _) = replicas.context("the queues have no leader")?;
        let view = self.pushing.view().borrow().clone();
        let address = view.nodes.get(&leader).context("the leader has left")?.addr.to_string();
        Ok((queue, cluster.process_at(&address).context("the leader has ended")?))
    }

    async fn topic(
        &self,
        name: &str,
        pattern: &str,
        queues: &[String],
    ) -> anyhow::Result<Box<dyn system::Topic>> {
        let mut subscribers = Vec::new();
        for queue in queues {
            subscribers.push(self.pushing.jobs(queue).subscribe(pattern).await?);
        }

        let topic = self.pushing.topic(name).await?;
        Ok(Box::new(Events { topic, pattern: pattern.into(), subscribers }))
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()> {
        try_join_all(self.producers.into_iter().map(Node::shutdown)).await?;
        self.working.shutdown().await?;
        self.pushing.shutdown().await?;
        match self.storage {
            Storage::Here(dir) => Ok(dir.close()?),
            Storage::Apart(mut cluster) => cluster.kill().await,
        }
    }
}

struct Mails {
    name: String,
    queue: ReplicatedQueue<Mail>,
    policy: Policy,
    working: Node,
}

#[async_trait]
impl system::Queue for Mails {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        self.queue.push(Mail::new(number, size)).await?;
        Ok(())
    }

    async fn push_all(&self, jobs: u64) -> anyhow::Result<()> {
        let mut push = self.queue.push_all((0..jobs).map(|number| Mail::new(number, SMALL)));
        if self.policy == Policy::Ordered {
            push = push.group("one");
        }
        push.await?;
        Ok(())
    }

    /// The leader counts a job until its outcome is committed.
    async fn len(&self) -> anyhow::Result<u64> {
        Ok(unfinished(&self.queue.counts().await?))
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        let worker = run_worker(&self.working, &self.name, slots, tally.clone());
        system::run_until_empty(worker, self, &tally).await
    }

    async fn outcome_delays(&self, jobs: u64) -> anyhow::Result<Vec<Duration>> {
        let mut worker = self.working.worker::<Mail>(&self.name).await?;
        let mut delays = Vec::new();
        for number in 0..jobs {
            let id = self.queue.push(Mail::new(number, SMALL)).await?.id();
            let wait = async {
                let end = self.queue.outcome(id).await?;
                anyhow::ensure!(end == JobEnd::Done, "a job has ended as {end:?}");
                Ok(Instant::now())
            };
            let run = async {
                let job = worker.recv().await?.context("the node has stopped")?;
                sleep(JOB_TIME).await;
                let ended = Instant::now();
                job.done();
                anyhow::Ok(ended)
            };
            let (known, ended) = tokio::try_join!(wait, run)?;
            delays.push(known - ended);
        }
        Ok(delays)
    }

    async fn clear(&self) -> anyhow::Result<()> {
        self.queue.change(QueueChange::DiscardAll(None)).await?;
        Ok(())
    }
}

struct Events {
    topic: Topic<Mail>,
    pattern: String,
    subscribers: Vec<ReplicatedQueue<Mail>>,
}

#[async_trait]
impl system::Topic for Events {
    async fn publish(&self, number: u64, size: usize) -> anyhow::Result<()> {
        let reached = self.topic.publish(Mail::new(number, size)).await?.queues();
        let expected = self.subscribers.len();
        anyhow::ensure!(reached == expected, "an event is in {reached} queues, not {expected}");
        Ok(())
    }

    async fn unsubscribe_all(&self) -> anyhow::Result<()> {
        for queue in &self.subscribers {
            anyhow::ensure!(queue.unsubscribe(&self.pattern).await?, "a subscription is lost");
        }
        Ok(())
    }
}
