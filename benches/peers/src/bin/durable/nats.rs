use std::{process::Stdio, sync::Arc};

use anyhow::Context;
use async_nats::{
    Client,
    jetstream::{
        self,
        consumer::pull,
        stream::{Config, RetentionPolicy, StorageType, Stream},
    },
};
use async_trait::async_trait;
use futures::{StreamExt, stream::ReadyChunks};
use tempfile::TempDir;
use tokio::{io::AsyncWriteExt, process::Child};

use crate::{
    server,
    system::{self, WORKER_PREFETCH, number_of, to_bytes},
};

pub(crate) const SERVER: &str = "nats-server";

pub(crate) struct Server {
    server: Child,
    _dir: TempDir,
    at: String,
    client: Client,
}

impl Server {
    /// `sync_interval: always` needs version 2.10 or later.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let (port, dir) = (server::free_port()?, tempfile::tempdir()?);
        let mut server = server::command(SERVER);
        let mut server = server.args(["-c", "/dev/stdin"]).stdin(Stdio::piped()).spawn()?;
        let config = format!(
            "host: 127.0.0.1\nport: {port}\njetstream {{ store_dir: {:?}, sync_interval: always }}\n",
            dir.path()
        );
        server.stdin.take().context("no input")?.write_all(config.as_bytes()).await?;
        let at = format!("127.0.0.1:{port}");
        let client = server::connect(|| async_nats::connect(&at)).await?;
        Ok(Self { server, _dir: dir, at, client })
    }
}

#[async_trait]
impl system::System for Server {
    fn address(&self) -> String {
        self.at.clone()
    }

    async fn queue(&self, name: &str) -> anyhow::Result<Arc<dyn system::Queue>> {
        let context = jetstream::new(self.client.clone());
        let (storage, retention) = (StorageType::File, RetentionPolicy::WorkQueue);
        let subjects = vec![name.into()];
        let config =
            Config { name: name.into(), subjects, storage, retention, ..Config::default() };
        let stream = context.create_stream(config).await?;
        Ok(Arc::new(Queue { context, stream, name: name.into() }))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.server.kill().await?)
    }
}

struct Queue {
    context: jetstream::Context,
    stream: Stream,
    name: String,
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64) -> anyhow::Result<()> {
        self.context.publish(self.name.clone(), to_bytes(number).into()).await?.await?;
        Ok(())
    }

    async fn len(&self) -> anyhow::Result<u64> {
        Ok(self.stream.get_info().await?.state.messages)
    }
}

pub(crate) struct Worker {
    client: Client,
    incoming: ReadyChunks<pull::Stream>,
}

impl Worker {
    pub(crate) async fn open(at: &str, queue: &str) -> anyhow::Result<Self> {
        let client = server::connect(|| async_nats::connect(at)).await?;
        let stream = jetstream::new(client.clone()).get_stream(queue).await?;
        let durable_name = Some("workers".to_owned());
        let max_ack_pending = WORKER_PREFETCH.into();
        let config = pull::Config { durable_name, max_ack_pending, ..pull::Config::default() };
        let jobs = stream.create_consumer(config).await?.messages().await?;
        Ok(Self { client, incoming: jobs.ready_chunks(WORKER_PREFETCH.into()) })
    }
}

#[async_trait]
impl system::Worker for Worker {
    async fn work(&mut self) -> anyhow::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for job in self.incoming.next().await.context("the server has gone")? {
            let job = job?;
            job.ack().await.map_err(anyhow::Error::from_boxed)?;
            numbers.push(number_of(&job.payload)?);
        }
        Ok(numbers)
    }

    async fn end(self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.client.flush().await?)
    }
}
