use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use dchan::{Node, Queue};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::system::{self, SIZE, WORKER_PREFETCH};

/// A job as a program would have one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Mail {
    number: u64,
    to: String,
    text: String,
}

impl Mail {
    pub(crate) fn new(number: u64) -> Self {
        let to = "ann@example.org".to_owned();
        let text = "x".repeat(SIZE - size_of::<u64>() - to.len());
        Self { number, to, text }
    }
}

/// A node that keeps queues on its disk, in the process that pushes.
pub(crate) struct Home {
    node: Node,
    _dir: TempDir,
}

impl Home {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let node = Node::builder("127.0.0.1:0").data_dir(dir.path()).start().await?;
        Ok(Self { node, _dir: dir })
    }
}

#[async_trait]
impl system::System for Home {
    fn address(&self) -> String {
        self.node.addr().to_string()
    }

    async fn queue(&self, name: &str) -> anyhow::Result<Arc<dyn system::Queue>> {
        Ok(Arc::new(Mails(self.node.queue(name).await?)))
    }

    async fn stop(self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.node.shutdown().await?)
    }
}

struct Mails(Queue<Mail>);

#[async_trait]
impl system::Queue for Mails {
    async fn push(&self, number: u64) -> anyhow::Result<()> {
        self.0.push(Mail::new(number)).await?;
        Ok(())
    }

    async fn len(&self) -> anyhow::Result<u64> {
        let jobs = self.0.counts();
        Ok((jobs.waiting + jobs.delayed + jobs.running + jobs.failed) as u64)
    }
}

pub(crate) struct Worker {
    node: Node,
    mails: dchan::Worker<Mail>,
}

impl Worker {
    pub(crate) async fn open(at: &str, queue: &str) -> anyhow::Result<Self> {
        let node = Node::builder("127.0.0.1:0").founders(at.split(',')).join().start().await?;
        let mails = node.worker(queue).at_once(WORKER_PREFETCH.into()).await?;
        Ok(Self { node, mails })
    }
}

#[async_trait]
impl system::Worker for Worker {
    async fn work(&mut self) -> anyhow::Result<Vec<u64>> {
        let mail = self.mails.recv().await?.context("the node has stopped")?;
        let number = mail.number;
        mail.done();
        Ok(vec![number])
    }

    async fn end(self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.node.shutdown().await?)
    }
}
