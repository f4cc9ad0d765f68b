use std::sync::Arc;

use async_trait::async_trait;
use redis::{
    AsyncConnectionConfig, Client, aio::MultiplexedConnection, cmd, pipe, streams::StreamReadReply,
};
use tempfile::TempDir;
use tokio::process::Child;

use crate::{
    server,
    system::{self, WORKER_PREFETCH, number_of, to_bytes},
};

pub(crate) const SERVER: &str = "redis-server";
/// The group of the workers, and its only consumer.
const GROUP: &str = "workers";
/// The field of an entry that has the job.
const JOB: &str = "job";

pub(crate) struct Server {
    server: Child,
    _dir: TempDir,
    at: String,
    connection: MultiplexedConnection,
}

impl Server {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let (port, dir) = (server::free_port()?.to_string(), tempfile::tempdir()?);
        let mut server = server::command(SERVER);
        server.args(["--bind", "127.0.0.1", "--port", &port, "--save", ""]);
        server.args(["--appendonly", "yes", "--appendfsync", "always"]);
        // Otherwise it would write all jobs anew while others are measured.
        server.args(["--auto-aof-rewrite-percentage", "0"]);
        let server = server.arg("--dir").arg(dir.path()).spawn()?;
        let at = format!("redis://127.0.0.1:{port}");
        let connection = connect(&at).await?;
        Ok(Self { server, _dir: dir, at, connection })
    }
}

async fn connect(at: &str) -> anyhow::Result<MultiplexedConnection> {
    let client = Client::open(at)?;
    // A worker waits for jobs for as long as it takes.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let attempt = || client.get_multiplexed_async_connection_with_config(&config);
    Ok(server::connect(attempt).await?)
}

#[async_trait]
impl system::System for Server {
    fn address(&self) -> String {
        self.at.clone()
    }

    async fn queue(&self, name: &str) -> anyhow::Result<Arc<dyn system::Queue>> {
        let mut connection = self.connection.clone();
        let mut create = cmd("XGROUP");
        create.arg("CREATE").arg(name).arg(GROUP).arg(0).arg("MKSTREAM");
        create.exec_async(&mut connection).await?;
        Ok(Arc::new(Queue { connection, name: name.into() }))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.server.kill().await?)
    }
}

struct Queue {
    connection: MultiplexedConnection,
    name: String,
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64) -> anyhow::Result<()> {
        let mut add = cmd("XADD");
        add.arg(&self.name).arg("*").arg(JOB).arg(to_bytes(number));
        Ok(add.exec_async(&mut self.connection.clone()).await?)
    }

    async fn len(&self) -> anyhow::Result<u64> {
        Ok(cmd("XLEN").arg(&self.name).query_async(&mut self.connection.clone()).await?)
    }
}

pub(crate) struct Worker {
    connection: MultiplexedConnection,
    queue: String,
}

impl Worker {
    pub(crate) async fn open(at: &str, queue: &str) -> anyhow::Result<Self> {
        Ok(Self { connection: connect(at).await?, queue: queue.into() })
    }
}

#[async_trait]
impl system::Worker for Worker {
    async fn work(&mut self) -> anyhow::Result<Vec<u64>> {
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP")
            .arg(GROUP)
            .arg("worker")
            .arg("COUNT")
            .arg(WORKER_PREFETCH)
            .arg("BLOCK")
            .arg(0);
        read.arg("STREAMS").arg(&self.queue).arg(">");
        let reply: StreamReadReply = read.query_async(&mut self.connection).await?;
        let entries: Vec<_> = reply.keys.into_iter().flat_map(|stream| stream.ids).collect();
        let ids: Vec<&str> = entries.iter().map(|entry| entry.id.as_str()).collect();
        let mut done = pipe();
        done.cmd("XACK").arg(&self.queue).arg(GROUP).arg(&ids);
        done.cmd("XDEL").arg(&self.queue).arg(&ids);
        done.exec_async(&mut self.connection).await?;
        let jobs = entries.iter().map(|entry| entry.get::<Vec<u8>>(JOB).unwrap_or_default());
        jobs.map(|job| number_of(&job)).collect()
    }

    async fn end(self: Box<Self>) -> anyhow::Result<()> {
        Ok(())
    }
}
