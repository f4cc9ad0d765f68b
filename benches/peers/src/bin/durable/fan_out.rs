//! A topic and its subscribed queues, which the workloads fill as if they were one queue.

use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;

use crate::{
    system::{Policy, Queue, System, Topic},
    tally::Tally,
};

pub(crate) struct FanOut {
    topic: Box<dyn Topic>,
    queues: Vec<Arc<dyn Queue>>,
}

impl FanOut {
    pub(crate) async fn open(
        system: &dyn System,
        name: &str,
        subscribers: usize,
    ) -> anyhow::Result<Self> {
        let names: Vec<_> = (0..subscribers).map(|number| format!("{name}-{number}")).collect();
        let mut queues = Vec::new();
        for name in &names {
            queues.push(system.queue(name, Policy::Plain).await?);
        }

        let topic = system.topic("order.placed", "order.*", &names).await?;
        Ok(Self { topic, queues })
    }
}

#[async_trait]
impl Queue for FanOut {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        self.topic.publish(number, size).await
    }

    /// The length of each queue. It is an error if they differ.
    async fn len(&self) -> anyhow::Result<u64> {
        let (first, others) = self.queues.split_first().context("the topic has no subscriber")?;
        let len = first.len().await?;
        for queue in others {
            let other = queue.len().await?;
            anyhow::ensure!(other == len, "one subscriber has {len} events, and another {other}");
        }
        Ok(len)
    }

    async fn work(&self, _: u16, _: Tally) -> anyhow::Result<()> {
        anyhow::bail!("a worker belongs to a queue, not to a topic")
    }

    async fn clear(&self) -> anyhow::Result<()> {
        self.topic.unsubscribe_all().await?;
        for queue in &self.queues {
            queue.clear().await?;
        }
        Ok(())
    }
}
