//! What all systems have in common.

use std::{fmt, ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use clap::ValueEnum;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use crate::{
    apalis,
    certificates::Certificates,
    cluster::Transport,
    founders::Founders,
    http,
    job::SMALL,
    nats, postgres, rabbitmq, redis,
    server::{is_on_path, rabbitmq::RabbitMqServer},
    tally::Tally,
    workload::Workload,
};

/// How many pushes are unconfirmed at most, where a system has no call for many jobs.
const PIPELINE: usize = 4096;
/// The jobs in one request, where a system has such a call.
const BATCH: u64 = 1000;
const BATCHES_AT_ONCE: usize = 4;

/// A server that runs, or a node with a disk.
#[async_trait]
pub(crate) trait System: Send + Sync {
    /// Makes a queue. Those of the previous run have been cleared, and the policy is that of a workload which the
    /// system [has](Name::has).
    async fn queue(&self, name: &str, policy: Policy) -> anyhow::Result<Arc<dyn Queue>>;

    /// Opens an existing queue for a further producer, which has a connection of its own. Their numbers rise from 0 on.
    async fn producer(&mut self, _name: &str, _number: usize) -> anyhow::Result<Arc<dyn Queue>> {
        anyhow::bail!("the system is not set up for several producers")
    }

    /// Makes a queue whose clients can do without its leader, and returns it with the id of the leader's process.
    async fn queue_and_leader(&self, _name: &str) -> anyhow::Result<(Arc<dyn Queue>, u32)> {
        anyhow::bail!("the system is not set up for a failover")
    }

    /// Makes a topic, and subscribes existing queues to a pattern that matches it.
    async fn topic(
        &self,
        _name: &str,
        _pattern: &str,
        _queues: &[String],
    ) -> anyhow::Result<Box<dyn Topic>> {
        anyhow::bail!("the system has no topics")
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()>;
}

/// When a system confirms a push, if it has the choice.
#[derive(Clone, Copy)]
pub(crate) enum Durability {
    /// After the fsync of a majority.
    Synced,
    /// As its default has it, which is before any fsync.
    Default,
}

/// How the jobs of a backlog are run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    Plain,
    /// No job is tried again.
    OneAttempt,
    /// A job begins once the previous one is done.
    Ordered,
}

#[async_trait]
pub(crate) trait Queue: Send + Sync {
    /// Returns once the job is stored.
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()>;

    /// Stores small jobs with the numbers from 0 on, as fast as the system can.
    async fn push_all(&self, jobs: u64) -> anyhow::Result<()> {
        let pushes = stream::iter(0..jobs).map(|number| self.push(number, SMALL));
        pushes.buffer_unordered(PIPELINE).try_collect().await
    }

    /// How many jobs are not done.
    async fn len(&self) -> anyhow::Result<u64>;

    /// Runs a worker until the tally is complete and the last outcome is committed.
    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()>;

    /// Runs jobs in turn, and returns how long after each one's end its pusher was told.
    async fn outcome_delays(&self, _jobs: u64) -> anyhow::Result<Vec<Duration>> {
        anyhow::bail!("the system does not tell of outcomes")
    }

    /// Removes the jobs, so that they do not burden later runs. The queue is not used again.
    async fn clear(&self) -> anyhow::Result<()>;
}

#[async_trait]
pub(crate) trait Topic: Send + Sync {
    /// Returns once all subscribed queues have stored the event.
    async fn publish(&self, number: u64, size: usize) -> anyhow::Result<()>;

    /// The topic is not used again.
    async fn unsubscribe_all(&self) -> anyhow::Result<()>;
}

/// Pushes the jobs with the numbers from 0 on, for a system that takes many in one request.
pub(crate) async fn push_in_batches<F: Future<Output = anyhow::Result<()>>>(
    jobs: u64,
    push: impl Fn(Range<u64>) -> F,
) -> anyhow::Result<()> {
    let firsts = stream::iter((0..jobs).step_by(BATCH as usize));
    let batches = firsts.map(|first| push(first..jobs.min(first + BATCH)));
    batches.buffer_unordered(BATCHES_AT_ONCE).try_collect().await
}

/// Runs an endless worker until it has had all jobs and the queue has none left.
pub(crate) async fn run_until_empty(
    worker: impl Future<Output = anyhow::Result<()>>,
    queue: &dyn Queue,
    tally: &Tally,
) -> anyhow::Result<()> {
    let emptied = async {
        tally.completed().await?;
        while queue.len().await? > 0 {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    };
    tokio::select! {
        result = emptied => result,
        result = worker => {
            result?;
            anyhow::bail!("the worker has ended early")
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Name {
    /// A classic queue, persistent messages, publisher confirms
    Rabbitmq,
    /// A quorum queue with one member
    RabbitmqQuorum,
    /// A work queue stream in files, `sync_interval: always`
    Nats,
    /// A stream with a group of consumers, `appendfsync always`
    Redis,
    /// A queue of dchan whose only founder is in the process that pushes
    #[value(name = "dchan-1")]
    Dchan1,
    /// The same, with pushes over HTTP
    DchanHttp,
    /// A queue of dchan with three founders
    #[value(name = "dchan-3")]
    Dchan3,
    /// The same over QUIC
    DchanQuic,
    /// The same over gRPC, with 9,970 subscriptions to other topics
    DchanSubscribed,
    /// A quorum queue with three members
    #[value(name = "rabbitmq-3")]
    Rabbitmq3,
    /// A work queue stream with three replicas, `sync_interval: always`
    #[value(name = "nats-3")]
    Nats3,
    /// The same with the default `sync_interval`
    NatsDefault,
    /// A stream with two replicas, `appendfsync always` and `WAITAOF`
    #[value(name = "redis-3")]
    Redis3,
    /// The same with `appendfsync everysec`, and without waiting
    RedisDefault,
    /// apalis on one PostgreSQL server
    Apalis,
    /// The same without `NOTIFY`, so that pushes can share an fsync
    ApalisPolling,
}

impl Name {
    pub(crate) const DEFAULT: [Self; 5] =
        [Self::Dchan3, Self::Rabbitmq3, Self::Nats3, Self::Apalis, Self::ApalisPolling];

    /// Whether it has a counterpart of a workload.
    pub(crate) fn has(self, workload: Workload) -> bool {
        match self {
            Self::Dchan1 | Self::Dchan3 | Self::DchanQuic | Self::DchanSubscribed => true,
            _ if workload.subscribers().is_some() => {
                matches!(self, Self::Rabbitmq | Self::RabbitmqQuorum | Self::Rabbitmq3)
            }
            _ if workload == Workload::Outcome => false,
            Self::RabbitmqQuorum
            | Self::Rabbitmq3
            | Self::Nats
            | Self::Nats3
            | Self::NatsDefault => true,
            Self::Rabbitmq => workload.policy() != Policy::OneAttempt,
            Self::Apalis | Self::ApalisPolling => workload.policy() != Policy::Ordered,
            Self::Redis | Self::Redis3 | Self::RedisDefault => workload.policy() == Policy::Plain,
            // Each push needs a connection of its own.
            Self::DchanHttp => matches!(
                workload,
                Workload::Push1
                    | Workload::Begin
                    | Workload::Through
                    | Workload::Push64
                    | Workload::PushLarge
            ),
        }
    }

    /// Why it cannot run here, if it cannot.
    pub(crate) fn lacks(self, needs_tls: bool) -> Option<String> {
        let missing =
            |server| (!is_on_path(server)).then(|| format!("there is no {server} on the PATH"));
        match self {
            Self::Dchan1 | Self::DchanHttp if needs_tls => Some("it is not set up for TLS".into()),
            Self::Dchan1 | Self::DchanHttp => None,
            Self::Dchan3 | Self::DchanQuic | Self::DchanSubscribed => None,
            Self::Rabbitmq | Self::RabbitmqQuorum | Self::Rabbitmq3 => RabbitMqServer::lacks(),
            Self::Nats | Self::Nats3 | Self::NatsDefault => missing(nats::SERVER),
            Self::Redis | Self::Redis3 | Self::RedisDefault => missing(redis::SERVER),
            Self::Apalis | Self::ApalisPolling => {
                missing(postgres::SERVER).or_else(|| missing(postgres::INIT))
            }
        }
    }

    pub(crate) async fn start(self, tls: Option<&Certificates>) -> anyhow::Result<Box<dyn System>> {
        Ok(match self {
            Self::Rabbitmq => Box::new(rabbitmq::Broker::start("classic", 1, tls).await?),
            Self::RabbitmqQuorum => Box::new(rabbitmq::Broker::start("quorum", 1, tls).await?),
            Self::Rabbitmq3 => Box::new(rabbitmq::Broker::start("quorum", 3, tls).await?),
            Self::Nats => Box::new(nats::Server::start(1, Durability::Synced, tls).await?),
            Self::Nats3 => Box::new(nats::Server::start(3, Durability::Synced, tls).await?),
            Self::NatsDefault => Box::new(nats::Server::start(3, Durability::Default, tls).await?),
            Self::Dchan1 => Box::new(Founders::one(None).await?),
            Self::DchanHttp => Box::new(Founders::one(Some(http::TOKEN)).await?),
            Self::Dchan3 => Box::new(Founders::three(Transport::Grpc, tls).await?),
            Self::DchanQuic => Box::new(Founders::three(Transport::Quic, tls).await?),
            Self::DchanSubscribed => Box::new(Founders::three_with_subscriptions(tls).await?),
            Self::Redis => Box::new(redis::Server::start(1, Durability::Synced, tls).await?),
            Self::Redis3 => Box::new(redis::Server::start(3, Durability::Synced, tls).await?),
            Self::RedisDefault => {
                Box::new(redis::Server::start(3, Durability::Default, tls).await?)
            }
            Self::Apalis => Box::new(apalis::Database::start(tls).await?),
            Self::ApalisPolling => Box::new(apalis::Database::without_notify(tls).await?),
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}
