//! What all systems have in common.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use clap::ValueEnum;

use crate::{
    dchan,
    founders::Founders,
    http, nats, rabbitmq, redis,
    server::{is_on_path, rabbitmq::RabbitMqServer},
};

/// The bytes of a job.
pub(crate) const SIZE: usize = 100;
/// How many jobs a worker has in hand at most.
pub(crate) const WORKER_PREFETCH: u16 = 1000;

/// A server that runs, or a node with a disk.
#[async_trait]
pub(crate) trait System: Send + Sync {
    /// Where workers reach it.
    fn address(&self) -> String;

    /// Makes a queue.
    async fn queue(&self, name: &str) -> anyhow::Result<Arc<dyn Queue>>;

    async fn stop(self: Box<Self>) -> anyhow::Result<()>;
}

#[async_trait]
pub(crate) trait Queue: Send + Sync {
    /// Returns once the job is stored.
    async fn push(&self, number: u64) -> anyhow::Result<()>;

    /// How many jobs are not done.
    async fn len(&self) -> anyhow::Result<u64>;
}

#[async_trait]
pub(crate) trait Worker: Send {
    /// Waits for jobs, says that they are done, and returns their numbers.
    async fn work(&mut self) -> anyhow::Result<Vec<u64>>;

    /// Returns once the system knows which jobs are done.
    async fn end(self: Box<Self>) -> anyhow::Result<()>;
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Name {
    /// A queue on the disk of the process that pushes
    Dchan,
    /// A classic queue, persistent messages, publisher confirms
    Rabbitmq,
    /// A quorum queue with one member
    RabbitmqQuorum,
    /// A work queue stream in files, `sync_interval: always`
    Nats,
    /// A stream with a group of consumers, `appendfsync always`
    Redis,
    /// A replicated queue whose only founder is in the process that pushes
    #[value(name = "dchan-1")]
    Dchan1,
    /// The same, with pushes over HTTP
    DchanHttp,
    /// A replicated queue with three founders
    #[value(name = "dchan-3")]
    Dchan3,
    /// A quorum queue with three members
    #[value(name = "rabbitmq-3")]
    Rabbitmq3,
    /// A work queue stream with three replicas, `sync_interval: always`
    #[value(name = "nats-3")]
    Nats3,
}

impl Name {
    /// The systems with one disk.
    pub(crate) const ALL: [Self; 5] =
        [Self::Dchan, Self::Rabbitmq, Self::RabbitmqQuorum, Self::Nats, Self::Redis];

    /// Why it cannot run here, if it cannot.
    pub(crate) fn lacks(self) -> Option<String> {
        let missing =
            |server| (!is_on_path(server)).then(|| format!("there is no {server} on the PATH"));
        match self {
            Self::Dchan | Self::Dchan1 | Self::DchanHttp | Self::Dchan3 => None,
            Self::Rabbitmq | Self::RabbitmqQuorum | Self::Rabbitmq3 => RabbitMqServer::lacks(),
            Self::Nats | Self::Nats3 => missing(nats::SERVER),
            Self::Redis => missing(redis::SERVER),
        }
    }

    pub(crate) async fn start(self) -> anyhow::Result<Box<dyn System>> {
        Ok(match self {
            Self::Dchan => Box::new(dchan::Home::start().await?),
            Self::Rabbitmq => Box::new(rabbitmq::Broker::start("classic", 1).await?),
            Self::RabbitmqQuorum => Box::new(rabbitmq::Broker::start("quorum", 1).await?),
            Self::Rabbitmq3 => Box::new(rabbitmq::Broker::start("quorum", 3).await?),
            Self::Nats => Box::new(nats::Server::start(1).await?),
            Self::Nats3 => Box::new(nats::Server::start(3).await?),
            Self::Dchan1 => Box::new(Founders::one(None).await?),
            Self::DchanHttp => Box::new(Founders::one(Some(http::TOKEN)).await?),
            Self::Dchan3 => Box::new(Founders::three().await?),
            Self::Redis => Box::new(redis::Server::start().await?),
        })
    }

    /// Opens a worker of a queue.
    pub(crate) async fn worker(self, at: &str, queue: &str) -> anyhow::Result<Box<dyn Worker>> {
        Ok(match self {
            Self::Dchan | Self::Dchan1 | Self::DchanHttp | Self::Dchan3 => {
                Box::new(dchan::Worker::open(at, queue).await?)
            }
            Self::Rabbitmq | Self::RabbitmqQuorum | Self::Rabbitmq3 => {
                Box::new(rabbitmq::Worker::open(at, queue).await?)
            }
            Self::Nats | Self::Nats3 => Box::new(nats::Worker::open(at, queue).await?),
            Self::Redis => Box::new(redis::Worker::open(at, queue).await?),
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}

/// The job with this number, for systems that take bytes.
pub(crate) fn to_bytes(number: u64) -> Vec<u8> {
    let mut job = number.to_le_bytes().to_vec();
    job.resize(SIZE, b'x');
    job
}

pub(crate) fn number_of(job: &[u8]) -> anyhow::Result<u64> {
    anyhow::ensure!(job.len() == SIZE, "a job has {} bytes, not {SIZE}", job.len());
    Ok(u64::from_le_bytes(job[..8].try_into()?))
}
