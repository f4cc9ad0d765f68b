use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use futures::{StreamExt, stream::ReadyChunks};
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties, Consumer,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions, QueueDeclareOptions,
    },
    types::{AMQPValue, FieldTable},
};

use crate::{
    server::{self, rabbitmq::RabbitMqServer},
    system::{self, WORKER_PREFETCH, number_of, to_bytes},
};

/// The delivery mode of messages that are stored.
const PERSISTENT: u8 = 2;

pub(crate) struct Broker {
    server: RabbitMqServer,
    at: String,
    connection: Connection,
    /// The type of its queues.
    kind: &'static str,
}

impl Broker {
    /// Starts so many servers as one cluster. The clients use the first, which also leads their queues.
    pub(crate) async fn start(kind: &'static str, members: usize) -> anyhow::Result<Self> {
        let (mut server, at) = RabbitMqServer::start()?;
        let connection = connect(&at).await?;
        for _ in 1..members {
            // A server takes connections once it has joined.
            connect(&server.add_node()?).await?.close(200, "joined".into()).await?;
        }
        Ok(Self { server, at, connection, kind })
    }
}

async fn connect(at: &str) -> lapin::Result<Connection> {
    server::connect(|| Connection::connect(at, ConnectionProperties::default())).await
}

#[async_trait]
impl system::System for Broker {
    fn address(&self) -> String {
        self.at.clone()
    }

    async fn queue(&self, name: &str) -> anyhow::Result<Arc<dyn system::Queue>> {
        let channel = self.connection.create_channel().await?;
        let options = QueueDeclareOptions { durable: true, ..Default::default() };
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString(self.kind.into()));
        channel.queue_declare(name.into(), options, arguments).await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(Arc::new(Queue { channel, name: name.into() }))
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()> {
        self.server.stop().await
    }
}

struct Queue {
    channel: Channel,
    name: String,
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64) -> anyhow::Result<()> {
        let (options, job) = (BasicPublishOptions::default(), to_bytes(number));
        let how = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let name = self.name.as_str().into();
        let confirm =
            self.channel.basic_publish("".into(), name, options, &job, how).await?.await?;
        anyhow::ensure!(confirm.is_ack(), "the server did not store a message");
        Ok(())
    }

    /// Without the jobs that workers have in hand.
    async fn len(&self) -> anyhow::Result<u64> {
        let options = QueueDeclareOptions { passive: true, ..Default::default() };
        let name = self.name.as_str().into();
        let queue = self.channel.queue_declare(name, options, FieldTable::default()).await?;
        Ok(queue.message_count().into())
    }
}

pub(crate) struct Worker {
    connection: Connection,
    incoming: ReadyChunks<Consumer>,
}

impl Worker {
    pub(crate) async fn open(at: &str, queue: &str) -> anyhow::Result<Self> {
        let connection = connect(at).await?;
        let channel = connection.create_channel().await?;
        channel.basic_qos(WORKER_PREFETCH, BasicQosOptions::default()).await?;
        let options = BasicConsumeOptions::default();
        let jobs = channel.basic_consume(queue.into(), "".into(), options, FieldTable::default());
        Ok(Self { connection, incoming: jobs.await?.ready_chunks(WORKER_PREFETCH.into()) })
    }
}

#[async_trait]
impl system::Worker for Worker {
    async fn work(&mut self) -> anyhow::Result<Vec<u64>> {
        let jobs = self.incoming.next().await.context("the server has gone")?;
        let jobs = jobs.into_iter().collect::<Result<Vec<_>, _>>()?;
        if let Some(last) = jobs.last() {
            last.acker.ack(BasicAckOptions { multiple: true }).await?;
        }
        jobs.iter().map(|job| number_of(&job.data)).collect()
    }

    async fn end(self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.connection.close(200, "done".into()).await?)
    }
}
