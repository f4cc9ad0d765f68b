use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::Context;
use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use redis::{
    AsyncConnectionConfig, Client, ClientTlsConfig, IntoConnectionInfo, Pipeline, TlsCertificates,
    aio::MultiplexedConnection, cmd, io::tcp::TcpSettings, pipe, streams::StreamReadReply,
};
use tempfile::TempDir;
use tokio::{process::Child, sync::Semaphore};

use crate::{
    certificates::Certificates,
    job::{SMALL, number_of, to_bytes},
    server,
    system::{self, Durability, Policy},
    tally::Tally,
};

pub(crate) const SERVER: &str = "redis-server";
/// The group of the workers, and its only consumer.
const GROUP: &str = "workers";
/// The field of an entry that has the job.
const JOB: &str = "job";
/// `WAITAOF` blocks its connection, so each push that waits needs one of its own.
const POOL_SIZE: usize = 512;
/// The timeout of each `WAITAOF`.
const WAIT_MILLIS: u32 = 10;

/// A primary and its replicas.
pub(crate) struct Server {
    servers: Vec<Child>,
    _dir: TempDir,
    client: Client,
    connection: MultiplexedConnection,
    /// If pushes wait for the fsync of a replica.
    pool: Option<Arc<Pool>>,
}

impl Server {
    /// Starts so many servers, of which the first is the primary. `WAITAOF` needs version 7.2 or later.
    pub(crate) async fn start(
        count: usize,
        durability: Durability,
        tls: Option<&Certificates>,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = server::free_ports::<3>()?;
        let mut servers = Vec::new();
        for &port in &ports[..count] {
            servers.push(spawn(port, ports[0], dir.path(), durability, tls)?);
        }

        let client = client(ports[0], tls)?;
        let connection = connect(&client).await?;
        server::connect(|| expect_replicas(connection.clone(), count - 1)).await?;

        let pool = match durability {
            Durability::Synced if count > 1 => Some(Arc::new(Pool::open(&client).await?)),
            _ => None,
        };
        Ok(Self { servers, _dir: dir, client, connection, pool })
    }
}

fn spawn(
    port: u16,
    primary: u16,
    dir: &Path,
    durability: Durability,
    tls: Option<&Certificates>,
) -> anyhow::Result<Child> {
    let dir = dir.join(port.to_string());
    fs::create_dir(&dir)?;

    let fsync = match durability {
        Durability::Synced => "always",
        Durability::Default => "everysec",
    };
    let mut server = server::command(SERVER);
    server.args(["--bind", "127.0.0.1", "--save", ""]).arg("--dir").arg(dir);
    server.args(["--appendonly", "yes", "--appendfsync", fsync]);
    // Otherwise it would write all jobs anew while others are measured.
    server.args(["--auto-aof-rewrite-percentage", "0"]);
    server.args(["--repl-diskless-sync-delay", "0"]);

    if let Some(files) = tls {
        server.args(["--port", "0", "--tls-port", &port.to_string(), "--tls-replication", "yes"]);
        server.arg("--tls-ca-cert-file").arg(files.ca());
        server.arg("--tls-cert-file").arg(files.certificate());
        server.arg("--tls-key-file").arg(files.key());
    } else {
        server.args(["--port", &port.to_string()]);
    }
    if port != primary {
        server.args(["--replicaof", "127.0.0.1", &primary.to_string()]);
    }
    Ok(server.spawn()?)
}

fn client(port: u16, tls: Option<&Certificates>) -> anyhow::Result<Client> {
    let scheme = if tls.is_some() { "rediss" } else { "redis" };
    // By default, this client would hold small requests back until earlier ones are acknowledged.
    let target = format!("{scheme}://127.0.0.1:{port}")
        .into_connection_info()?
        .set_tcp_settings(TcpSettings::default().set_nodelay(true));
    let Some(files) = tls else {
        return Ok(Client::open(target)?);
    };

    let own = ClientTlsConfig {
        client_cert: fs::read(files.certificate())?,
        client_key: fs::read(files.key())?,
    };
    let root_cert = Some(fs::read(files.ca())?);
    Ok(Client::build_with_tls(target, TlsCertificates { client_tls: Some(own), root_cert })?)
}

async fn connect(client: &Client) -> anyhow::Result<MultiplexedConnection> {
    // A worker waits for jobs for as long as it takes.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let attempt = || client.get_multiplexed_async_connection_with_config(&config);
    Ok(server::connect(attempt).await?)
}

async fn expect_replicas(mut primary: MultiplexedConnection, count: usize) -> anyhow::Result<()> {
    let info: String = cmd("INFO").arg("replication").query_async(&mut primary).await?;
    let online = info.matches("state=online").count();
    anyhow::ensure!(online == count, "{online} of {count} replicas are online");
    Ok(())
}

#[async_trait]
impl system::System for Server {
    async fn queue(&self, name: &str, _: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        let mut connection = self.connection.clone();
        let mut create = cmd("XGROUP");
        create.arg("CREATE").arg(name).arg(GROUP).arg(0).arg("MKSTREAM");
        create.exec_async(&mut connection).await?;

        let client = self.client.clone();
        Ok(Arc::new(Queue { client, connection, pool: self.pool.clone(), name: name.into() }))
    }

    async fn producer(&mut self, name: &str, _: usize) -> anyhow::Result<Arc<dyn system::Queue>> {
        let client = self.client.clone();
        let connection = connect(&client).await?;
        Ok(Arc::new(Queue { client, connection, pool: self.pool.clone(), name: name.into() }))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        for server in &mut self.servers {
            server.kill().await?;
        }
        Ok(())
    }
}

/// The connections for writes that wait until a majority has them on its disks.
struct Pool {
    idle: Mutex<Vec<MultiplexedConnection>>,
    /// One for each idle connection.
    permits: Semaphore,
}

impl Pool {
    async fn open(client: &Client) -> anyhow::Result<Self> {
        let connections = stream::iter(0..POOL_SIZE).map(|_| connect(client)).buffered(16);
        let idle = Mutex::new(connections.try_collect().await?);
        Ok(Self { idle, permits: Semaphore::new(POOL_SIZE) })
    }

    /// Returns once the primary and one replica have synced the writes.
    async fn write(&self, writes: Pipeline) -> anyhow::Result<()> {
        let _permit = self.permits.acquire().await?;
        let connection = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut connection = connection.context("a failed write has taken its connection along")?;

        // A replica that is asked before its fsync reports that fsync only with its next heartbeat, up to a second later. So
        // `WAITAOF` is not in the pipeline of the writes, and asks again.
        writes.exec_async(&mut connection).await?;
        let mut wait = cmd("WAITAOF");
        wait.arg(1).arg(1).arg(WAIT_MILLIS);
        loop {
            let (primaries, replicas): (u32, u32) = wait.query_async(&mut connection).await?;
            if primaries > 0 && replicas > 0 {
                break;
            }
        }

        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        Ok(())
    }
}

struct Queue {
    client: Client,
    connection: MultiplexedConnection,
    pool: Option<Arc<Pool>>,
    name: String,
}

impl Queue {
    async fn add(&self, numbers: std::ops::Range<u64>, size: usize) -> anyhow::Result<()> {
        let mut writes = pipe();
        for number in numbers {
            writes.cmd("XADD").arg(&self.name).arg("*").arg(JOB).arg(to_bytes(number, size));
        }
        self.write(writes).await
    }

    async fn write(&self, writes: Pipeline) -> anyhow::Result<()> {
        match &self.pool {
            Some(pool) => pool.write(writes).await,
            None => Ok(writes.exec_async(&mut self.connection.clone()).await?),
        }
    }
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        self.add(number..number + 1, size).await
    }

    async fn push_all(&self, jobs: u64) -> anyhow::Result<()> {
        system::push_in_batches(jobs, |numbers| self.add(numbers, SMALL)).await
    }

    async fn len(&self) -> anyhow::Result<u64> {
        Ok(cmd("XLEN").arg(&self.name).query_async(&mut self.connection.clone()).await?)
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        let mut connection = connect(&self.client).await?;
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP").arg(GROUP).arg("worker");
        read.arg("COUNT").arg(slots).arg("BLOCK").arg(0);
        read.arg("STREAMS").arg(&self.name).arg(">");

        // The acknowledgements of a batch travel with the next read, which saves a round trip and an fsync.
        let mut commands = pipe();
        while !tally.is_complete() {
            commands.add_command(read.clone());
            let (reply,): (StreamReadReply,) = commands.query_async(&mut connection).await?;

            let mut ids = Vec::new();
            for entry in reply.keys.into_iter().flat_map(|stream| stream.ids) {
                let job: Vec<u8> = entry.get(JOB).context("an entry has no job")?;
                tally.record(number_of(&job)?);
                ids.push(entry.id);
            }

            commands = pipe();
            commands.cmd("XACK").arg(&self.name).arg(GROUP).arg(&ids).ignore();
            commands.cmd("XDEL").arg(&self.name).arg(&ids).ignore();
        }

        self.write(commands).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        Ok(cmd("DEL").arg(&self.name).exec_async(&mut self.connection.clone()).await?)
    }
}
