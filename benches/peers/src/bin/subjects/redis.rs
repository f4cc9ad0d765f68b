//! Redis' pub/sub, with one server. With RESP3, one connection both publishes and subscribes.
//!
//! The client has no streams for single channels, so a table passes each message on to its subscription.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
};

use dchan_benches::Msg;
use futures::{StreamExt, stream};
use redis::{
    AsyncConnectionConfig, Client, IntoConnectionInfo, Pipeline, PushInfo, PushKind, Value,
    aio::MultiplexedConnection, io::tcp::TcpSettings,
};
use tokio::{process::Child, sync::mpsc, task::JoinSet};

use crate::{
    bus::{Bus, Event, Events},
    server,
};

/// How many messages can wait for one subscription.
const CAPACITY: usize = 1024;
/// How many pipelines can wait for their replies.
const MAX_PIPELINES: usize = 256;

/// Returns the server and its address. It stores nothing.
pub(crate) fn start_server() -> anyhow::Result<(Child, String)> {
    let port = server::free_port()?.to_string();
    let mut command = server::command("redis-server");
    command.args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--appendonly", "no"]);
    Ok((command.spawn()?, format!("127.0.0.1:{port}")))
}

pub(crate) struct Redis {
    address: String,
    connection: MultiplexedConnection,
    subscriptions: Subscriptions,
    pipelines: tokio::sync::Mutex<JoinSet<redis::RedisResult<()>>>,
}

pub(crate) async fn connect(address: String) -> anyhow::Result<Redis> {
    let target = format!("redis://{address}/?protocol=resp3").into_connection_info()?;
    let client = Client::open(target.set_tcp_settings(TcpSettings::default().set_nodelay(true)))?;

    let subscriptions = Subscriptions::default();
    let table = subscriptions.clone();
    let config = AsyncConnectionConfig::new()
        .set_response_timeout(None)
        .set_push_sender(move |push| table.deliver(push));
    let attempt = || client.get_multiplexed_async_connection_with_config(&config);
    let connection = server::connect(attempt).await?;
    Ok(Redis { address, connection, subscriptions, pipelines: Default::default() })
}

impl Bus for Redis {
    fn address(&self) -> String {
        self.address.clone()
    }

    async fn subscribe(&self, subject: String) -> anyhow::Result<Events> {
        let (sender, mut payloads) = mpsc::channel(CAPACITY);
        self.subscriptions.lock().insert(subject.clone().into_bytes(), sender);
        unless_dropped(self.connection.clone().subscribe(subject).await)?;

        let payloads = stream::poll_fn(move |cx| payloads.poll_recv(cx));
        Ok(payloads.map(|payload| Msg::decode(&payload).map(Event::Message)).boxed())
    }

    async fn unsubscribe(&self, subject: String) -> anyhow::Result<()> {
        self.subscriptions.lock().remove(subject.as_bytes());
        unless_dropped(self.connection.clone().unsubscribe(subject).await)
    }

    async fn publish(&self, batch: Vec<(String, Msg)>) -> anyhow::Result<()> {
        let mut pipeline = Pipeline::with_capacity(batch.len());
        for (subject, message) in batch {
            pipeline.publish(subject, message.encode()?).ignore();
        }

        let mut pipelines = self.pipelines.lock().await;
        if pipelines.len() >= MAX_PIPELINES
            && let Some(oldest) = pipelines.join_next().await
        {
            unless_dropped(oldest?)?;
        }
        let mut connection = self.connection.clone();
        pipelines.spawn(async move { pipeline.exec_async(&mut connection).await });
        Ok(())
    }
}

/// The server drops a subscriber that is too far behind. That is no error of the run, in which messages are then missing.
fn unless_dropped(result: redis::RedisResult<()>) -> anyhow::Result<()> {
    match result {
        Err(error) if error.is_connection_dropped() => Ok(()),
        result => Ok(result?),
    }
}

/// The senders to the subscriptions, by channel.
type Table = HashMap<Vec<u8>, mpsc::Sender<Vec<u8>>>;

#[derive(Clone, Default)]
struct Subscriptions(Arc<Mutex<Table>>);

impl Subscriptions {
    /// Fails if the subscription is full or has ended. The client goes on, and the message counts as missing.
    fn deliver(&self, push: PushInfo) -> Result<(), ()> {
        if push.kind != PushKind::Message {
            return Ok(());
        }

        let Ok([Value::BulkString(channel), Value::BulkString(payload)]) =
            <[Value; 2]>::try_from(push.data)
        else {
            return Err(());
        };
        self.lock().get(&channel).ok_or(())?.try_send(payload).map_err(drop)
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("nothing panics under this lock")
    }
}
