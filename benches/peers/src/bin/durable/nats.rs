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
    servers: Vec<Child>,
    _dir: TempDir,
    at: String,
    client: Client,
}

impl Server {
    /// Starts so many servers as one cluster. `sync_interval: always` needs version 2.10 or later.
    pub(crate) async fn start(count: usize) -> anyhow::Result<Self> {
        let (dir, mut servers) = (tempfile::tempdir()?, Vec::new());
        let ports = server::free_ports::<6>()?;
        let (for_clients, for_routes) = (&ports[..count], &ports[3..3 + count]);
        let routes: Vec<_> =
            for_routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        for (port, route) in for_clients.iter().zip(for_routes) {
            let store = dir.path().join(port.to_string());
            let mut config = format!(
                "server_name: s{port}\nhost: 127.0.0.1\nport: {port}\n\
                 jetstream {{ store_dir: {store:?}, sync_interval: always }}\n"
            );
            if count > 1 {
                config += &format!(
                    "cluster {{ name: bench, listen: \"127.0.0.1:{route}\", routes: {routes:?} }}\n"
                );
            }
            let mut server = server::command(SERVER);
            let mut server = server.args(["-c", "/dev/stdin"]).stdin(Stdio::piped()).spawn()?;
            server.stdin.take().context("no input")?.write_all(config.as_bytes()).await?;
            servers.push(server);
        }
        let at = format!("127.0.0.1:{}", ports[0]);
        let client = server::connect(|| async_nats::connect(&at)).await?;
        Ok(Self { servers, _dir: dir, at, client })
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
        let num_replicas = self.servers.len();
        let config = Config {
            name: name.into(),
            subjects,
            storage,
            retention,
            num_replicas,
            ..Config::default()
        };
        // A new cluster elects a leader first.
        let stream = server::connect(|| context.create_stream(config.clone())).await?;
        Ok(Arc::new(Queue { context, stream, name: name.into() }))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        for server in &mut self.servers {
            server.kill().await?;
        }
        Ok(())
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
