use std::{collections::BTreeMap, process::Stdio, sync::Arc, time::Duration};

use anyhow::Context;
use async_nats::{
    Client, ConnectOptions,
    jetstream::{
        self,
        consumer::pull,
        stream::{Config, RetentionPolicy, StorageType, Stream},
    },
};
use async_trait::async_trait;
use futures::StreamExt;
use tempfile::TempDir;
use tokio::{
    io::AsyncWriteExt,
    process::Child,
    time::{Instant, sleep},
};

use crate::{
    certificates::Certificates,
    job::{number_of, to_bytes},
    server,
    system::{self, Durability, Policy},
    tally::Tally,
};

pub(crate) const SERVER: &str = "nats-server";
/// With slow fsyncs, the last of many pushes waits longer than the client would by default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the server tells a waiting worker that it is there, in a failover. The worker pulls again if it misses two.
const FAILOVER_HEARTBEAT: Duration = Duration::from_millis(250);

pub(crate) struct Server {
    /// By their names, which are their ports.
    servers: BTreeMap<String, Child>,
    _dir: TempDir,
    client: Client,
    options: ConnectOptions,
}

impl Server {
    /// Starts so many servers as one cluster. `sync_interval: always` needs version 2.10 or later.
    pub(crate) async fn start(
        count: usize,
        durability: Durability,
        tls: Option<&Certificates>,
    ) -> anyhow::Result<Self> {
        let sync = match durability {
            Durability::Synced => ", sync_interval: always",
            Durability::Default => "",
        };
        let dir = tempfile::tempdir()?;
        let mut servers = BTreeMap::new();
        let ports = server::free_ports::<6>()?;
        let (for_clients, for_routes) = (&ports[..count], &ports[3..3 + count]);
        let routes: Vec<_> =
            for_routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        let tls_config = tls.map(tls_config).unwrap_or_default();
        for (port, route) in for_clients.iter().zip(for_routes) {
            let store = dir.path().join(port.to_string());
            let mut config = format!(
                "server_name: \"{port}\"\nhost: 127.0.0.1\nport: {port}\n\
                 jetstream {{ store_dir: {store:?}{sync} }}\n{tls_config}"
            );
            if count > 1 {
                config += &format!(
                    "cluster {{ name: bench, listen: \"127.0.0.1:{route}\", routes: {routes:?}\n{tls_config}}}\n"
                );
            }
            let mut server = server::command(SERVER);
            let mut server = server.args(["-c", "/dev/stdin"]).stdin(Stdio::piped()).spawn()?;
            server.stdin.take().context("no input")?.write_all(config.as_bytes()).await?;
            servers.insert(port.to_string(), server);
        }
        let at = format!("127.0.0.1:{}", ports[0]);
        let options = tls.map(tls_options).unwrap_or_default();
        let client = server::connect(|| options.clone().connect(&at)).await?;
        Ok(Self { servers, _dir: dir, client, options })
    }

    /// Returns the name of the stream's leader.
    async fn create_stream(&self, name: &str) -> anyhow::Result<String> {
        let config = Config {
            name: name.into(),
            subjects: vec![name.into()],
            storage: StorageType::File,
            retention: RetentionPolicy::WorkQueue,
            num_replicas: self.servers.len(),
            ..Config::default()
        };

        // A new cluster elects a leader first.
        let context = jetstream::new(self.client.clone());
        let stream = server::connect(|| context.create_stream(config.clone())).await?;
        Ok(self.leader_of(&stream))
    }

    fn leader_of(&self, stream: &Stream) -> String {
        let leader = stream.cached_info().cluster.clone().and_then(|cluster| cluster.leader);
        leader.unwrap_or_else(|| self.client.server_info().server_name)
    }

    /// Connects the pusher and the worker of a stream to one server.
    async fn open(&self, name: &str, policy: Policy, port: &str) -> anyhow::Result<Queue> {
        let context = self.connect(port).await?;
        let stream = self.connect(port).await?.get_stream(name).await?;
        Ok(Queue { context, stream, name: name.into(), policy, expects_failover: false })
    }

    async fn connect(&self, port: &str) -> anyhow::Result<jetstream::Context> {
        let client = self.options.clone().connect(format!("127.0.0.1:{port}")).await?;
        let mut context = jetstream::new(client);
        context.set_timeout(REQUEST_TIMEOUT);
        Ok(context)
    }
}

fn tls_config(files: &Certificates) -> String {
    let (ca, certificate, key) = (files.ca(), files.certificate(), files.key());
    format!(
        "tls {{ ca_file: {ca:?}, cert_file: {certificate:?}, key_file: {key:?}, verify: true }}\n"
    )
}

fn tls_options(files: &Certificates) -> ConnectOptions {
    ConnectOptions::new()
        .require_tls(true)
        .add_root_certificates(files.ca())
        .add_client_certificate(files.certificate(), files.key())
}

#[async_trait]
impl system::System for Server {
    async fn queue(&self, name: &str, policy: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        // The clients save a hop at the stream's leader.
        let leader = self.create_stream(name).await?;
        Ok(Arc::new(self.open(name, policy, &leader).await?))
    }

    async fn producer(&mut self, name: &str, _: usize) -> anyhow::Result<Arc<dyn system::Queue>> {
        let stream = jetstream::new(self.client.clone()).get_stream(name).await?;
        Ok(Arc::new(self.open(name, Policy::Plain, &self.leader_of(&stream)).await?))
    }

    async fn queue_and_leader(&self, name: &str) -> anyhow::Result<(Arc<dyn system::Queue>, u32)> {
        let leader = self.create_stream(name).await?;
        let follower = self.servers.keys().find(|server| **server != leader);
        let queue = self
            .open(name, Policy::Plain, follower.context("there is no follower")?)
            .await?;

        let process = self.servers.get(&leader).and_then(Child::id);
        let queue = Queue { expects_failover: true, ..queue };
        Ok((Arc::new(queue), process.context("the leader has ended")?))
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        for server in self.servers.values_mut() {
            server.kill().await?;
        }
        Ok(())
    }
}

struct Queue {
    context: jetstream::Context,
    /// On the worker's connection.
    stream: Stream,
    name: String,
    policy: Policy,
    expects_failover: bool,
}

impl Queue {
    async fn run_worker(&self, slots: u16, tally: &Tally) -> anyhow::Result<()> {
        let durable_name = Some("workers".to_owned());
        let mut config = pull::Config { durable_name, ..pull::Config::default() };
        match self.policy {
            Policy::Plain => {}
            Policy::OneAttempt => config.max_deliver = 1,
            Policy::Ordered => config.max_ack_pending = 1,
        }
        let consumer = self.stream.create_consumer(config).await?;

        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let mut pulls = consumer.stream().max_messages_per_batch(slots.into());
            if self.expects_failover {
                pulls = pulls.heartbeat(FAILOVER_HEARTBEAT);
            }

            let mut jobs = pulls.messages().await?;
            let error = loop {
                match jobs.next().await.context("the consumer has ended")? {
                    Ok(job) => {
                        tally.record(number_of(&job.payload)?);
                        job.ack().await.map_err(anyhow::Error::from_boxed)?;
                    }
                    Err(error) => break error,
                }
            };

            // A pull also fails until this server knows the leader of the new consumer.
            let is_early = tally.times().is_empty() && Instant::now() < deadline;
            if !is_early && !self.expects_failover {
                return Err(error.into());
            }
            eprintln!("JetStream's worker pulls again: {error}");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        self.context
            .publish(self.name.clone(), to_bytes(number, size).into())
            .await?
            .await?;
        Ok(())
    }

    /// A work queue removes a message once its acknowledgement is committed.
    async fn len(&self) -> anyhow::Result<u64> {
        Ok(self.stream.get_info().await?.state.messages)
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        system::run_until_empty(self.run_worker(slots, &tally), self, &tally).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        let status = self.context.delete_stream(&self.name).await?;
        anyhow::ensure!(status.success, "the stream was not deleted");
        Ok(())
    }
}
