use std::{fs, sync::Arc};

use anyhow::Context;
use async_trait::async_trait;
use futures::StreamExt;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties, ExchangeKind,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions, ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions,
        QueueDeclareOptions, QueueDeleteOptions,
    },
    runtime::default_runtime,
    tcp::{OwnedIdentity, OwnedTLSConfig},
    types::{AMQPValue, FieldTable},
};

use crate::{
    certificates::Certificates,
    job::{SMALL, number_of, to_bytes},
    server::{
        self,
        rabbitmq::{RabbitMqServer, TlsFiles},
    },
    system::{self, Policy},
    tally::Tally,
};

/// The delivery mode of messages that are stored.
const PERSISTENT: u8 = 2;
/// Routes a message to the queue that its key names.
const DEFAULT_EXCHANGE: &str = "";
const TOPIC_EXCHANGE: &str = "events";

pub(crate) struct Broker {
    server: RabbitMqServer,
    pushing: Connection,
    working: Connection,
    /// The connections of further producers.
    producers: Vec<Connection>,
    /// The address of the first server.
    at: String,
    tls: Option<Certificates>,
    /// Two connections to another server than the first, if there is one.
    at_follower: Option<[Connection; 2]>,
    /// The type of its queues.
    kind: &'static str,
}

impl Broker {
    /// Starts so many servers as one cluster. The clients use the first, which also leads their queues.
    pub(crate) async fn start(
        kind: &'static str,
        members: usize,
        tls: Option<&Certificates>,
    ) -> anyhow::Result<Self> {
        let files =
            tls.map(|it| TlsFiles { ca: it.ca(), certificate: it.certificate(), key: it.key() });
        let (mut server, at) = RabbitMqServer::start(files)?;
        let pushing = connect(&at, tls).await?;
        let working = connect(&at, tls).await?;

        let mut at_follower = None;
        for _ in 1..members {
            // A server takes connections once it has joined.
            let at = server.add_node()?;
            at_follower = Some([connect(&at, tls).await?, connect(&at, tls).await?]);
        }
        let tls = tls.cloned();
        Ok(Self { server, pushing, working, producers: Vec::new(), at, tls, at_follower, kind })
    }
}

async fn connect(at: &str, tls: Option<&Certificates>) -> anyhow::Result<Connection> {
    server::connect(|| async {
        let config = tls.map(tls_config).transpose()?.unwrap_or_default();
        let properties = ConnectionProperties::default();
        Ok(Connection::connect_with_config(at, properties, config, default_runtime()?).await?)
    })
    .await
}

fn tls_config(files: &Certificates) -> std::io::Result<OwnedTLSConfig> {
    let identity =
        OwnedIdentity::PKCS8 { pem: fs::read(files.certificate())?, key: fs::read(files.key())? };
    Ok(OwnedTLSConfig {
        identity: Some(identity),
        cert_chain: Some(fs::read_to_string(files.ca())?),
    })
}

async fn confirming_channel(connection: &Connection) -> lapin::Result<Channel> {
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    Ok(channel)
}

/// Returns once all queues that get the message have stored it.
async fn publish(channel: &Channel, exchange: &str, key: &str, job: &[u8]) -> anyhow::Result<()> {
    let options = BasicPublishOptions::default();
    let how = BasicProperties::default().with_delivery_mode(PERSISTENT);
    let confirm = channel.basic_publish(exchange.into(), key.into(), options, job, how).await?;
    anyhow::ensure!(confirm.await?.is_ack(), "the server did not store a message");
    Ok(())
}

#[async_trait]
impl system::System for Broker {
    async fn queue(&self, name: &str, policy: Policy) -> anyhow::Result<Arc<dyn system::Queue>> {
        let pushing = confirming_channel(&self.pushing).await?;
        let working = confirming_channel(&self.working).await?;
        let options = QueueDeclareOptions { durable: true, ..Default::default() };
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString(self.kind.into()));
        if policy == Policy::OneAttempt {
            arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(0));
        }
        pushing.queue_declare(name.into(), options, arguments).await?;
        Ok(Arc::new(Queue { pushing, working, name: name.into(), policy }))
    }

    async fn producer(
        &mut self,
        name: &str,
        number: usize,
    ) -> anyhow::Result<Arc<dyn system::Queue>> {
        if number == self.producers.len() {
            self.producers.push(connect(&self.at, self.tls.as_ref()).await?);
        }

        let pushing = confirming_channel(&self.producers[number]).await?;
        let working = pushing.clone();
        Ok(Arc::new(Queue { pushing, working, name: name.into(), policy: Policy::Plain }))
    }

    async fn queue_and_leader(&self, name: &str) -> anyhow::Result<(Arc<dyn system::Queue>, u32)> {
        // The server at which a queue is declared leads it.
        self.queue(name, Policy::Plain).await?;

        let [pushing, working] = self.at_follower.as_ref().context("there is no follower")?;
        let pushing = confirming_channel(pushing).await?;
        let working = confirming_channel(working).await?;
        let queue = Queue { pushing, working, name: name.into(), policy: Policy::Plain };
        Ok((Arc::new(queue), self.server.first_process()?))
    }

    async fn topic(
        &self,
        name: &str,
        pattern: &str,
        queues: &[String],
    ) -> anyhow::Result<Box<dyn system::Topic>> {
        let channel = confirming_channel(&self.pushing).await?;
        let options = ExchangeDeclareOptions { durable: true, ..Default::default() };
        let arguments = FieldTable::default();
        channel
            .exchange_declare(TOPIC_EXCHANGE.into(), ExchangeKind::Topic, options, arguments)
            .await?;

        for queue in queues {
            let queue = queue.as_str().into();
            let options = QueueBindOptions::default();
            let arguments = FieldTable::default();
            channel
                .queue_bind(queue, TOPIC_EXCHANGE.into(), pattern.into(), options, arguments)
                .await?;
        }
        Ok(Box::new(Topic { channel, name: name.into() }))
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()> {
        self.server.stop().await
    }
}

struct Queue {
    pushing: Channel,
    working: Channel,
    name: String,
    policy: Policy,
}

#[async_trait]
impl system::Queue for Queue {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        publish(&self.pushing, DEFAULT_EXCHANGE, &self.name, &to_bytes(number, size)).await
    }

    /// Without the jobs that workers have in hand.
    async fn len(&self) -> anyhow::Result<u64> {
        let options = QueueDeclareOptions { passive: true, ..Default::default() };
        let name = self.name.as_str().into();
        let queue = self.pushing.queue_declare(name, options, FieldTable::default()).await?;
        Ok(queue.message_count().into())
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        let prefetch = if self.policy == Policy::Ordered { 1 } else { slots };
        self.working.basic_qos(prefetch, BasicQosOptions::default()).await?;
        let name = self.name.as_str().into();
        let options = BasicConsumeOptions::default();
        let consumer = self.working.basic_consume(name, "".into(), options, FieldTable::default());
        let mut incoming = consumer.await?.ready_chunks(prefetch.into());
        while !tally.is_complete() {
            let jobs = incoming.next().await.context("the server has gone")?;
            let jobs = jobs.into_iter().collect::<Result<Vec<_>, _>>()?;
            for job in &jobs {
                tally.record(number_of(&job.data)?);
            }
            if let Some(last) = jobs.last() {
                last.acker.ack(BasicAckOptions { multiple: true }).await?;
            }
        }
        // AMQP confirms no acknowledgement. It confirms this message, which follows them in the queue's log.
        publish(&self.working, DEFAULT_EXCHANGE, &self.name, &[0; SMALL]).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        self.pushing
            .queue_delete(self.name.as_str().into(), QueueDeleteOptions::default())
            .await?;
        self.working.close(200, "done".into()).await?;
        Ok(self.pushing.close(200, "done".into()).await?)
    }
}

struct Topic {
    channel: Channel,
    name: String,
}

#[async_trait]
impl system::Topic for Topic {
    async fn publish(&self, number: u64, size: usize) -> anyhow::Result<()> {
        publish(&self.channel, TOPIC_EXCHANGE, &self.name, &to_bytes(number, size)).await
    }

    async fn unsubscribe_all(&self) -> anyhow::Result<()> {
        let options = ExchangeDeleteOptions::default();
        self.channel.exchange_delete(TOPIC_EXCHANGE.into(), options).await?;
        Ok(self.channel.close(200, "done".into()).await?)
    }
}
