use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use redis::{
    AsyncConnectionConfig, Client, aio::MultiplexedConnection, cmd, pipe, streams::StreamReadReply,
};
use tempfile::TempDir;
use tokio::process::Child;

use crate::{
    job::{number_of, to_bytes},
    server,
    system::{self, Policy},
    tally::Tally,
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
    async fn queue(&self, name: &str, _: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        let mut connection = self.connection.clone();
        let mut create = cmd("XGROUP");
        create.arg("CREATE").arg(name).arg(GROUP).arg(0).arg("MKSTREAM");
        create.exec_async(&mut connection).await?;
        Ok(Arc::new(Queue { at: self.at.clone(), connection, name: name.into() }))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.server.kill().await?)
    }
}

struct Queue {
    at: String,
    connection: MultiplexedConnection,
    name: String,
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        let mut add = cmd("XADD");
        add.arg(&self.name).arg("*").arg(JOB).arg(to_bytes(number, size));
        Ok(add.exec_async(&mut self.connection.clone()).await?)
    }

    async fn len(&self) -> anyhow::Result<u64> {
        Ok(cmd("XLEN").arg(&self.name).query_async(&mut self.connection.clone()).await?)
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        let mut connection = connect(&self.at).await?;
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP")
            .arg(GROUP)
            .arg("worker")
            .arg("COUNT")
            .arg(slots)
            .arg("BLOCK")
            .arg(0);
        read.arg("STREAMS").arg(&self.name).arg(">");
        while !tally.is_complete() {
            let reply: StreamReadReply = read.query_async(&mut connection).await?;
            let mut ids = Vec::new();
            for entry in reply.keys.into_iter().flat_map(|stream| stream.ids) {
                let job: Vec<u8> = entry.get(JOB).context("an entry has no job")?;
                tally.record(number_of(&job)?);
                ids.push(entry.id);
            }
            let mut done = pipe();
            done.cmd("XACK").arg(&self.name).arg(GROUP).arg(&ids);
            done.cmd("XDEL").arg(&self.name).arg(&ids);
            done.exec_async(&mut connection).await?;
        }
        Ok(())
    }

    async fn clear(&self) -> anyhow::Result<()> {
        Ok(cmd("DEL").arg(&self.name).exec_async(&mut self.connection.clone()).await?)
    }
}
