//! Replicated queues of dchan.

use std::{path::PathBuf, sync::Arc};

use async_trait::async_trait;
use dchan::{Node, ReplicatedQueue};
use tempfile::TempDir;
use tokio::process::Child;

use crate::{dchan::Mail, http, server, system};

/// What the process of a founder was started for.
#[derive(clap::Args)]
pub(crate) struct Found {
    listen: String,
    dir: PathBuf,
    founders: Vec<String>,
}

impl Found {
    /// Runs a founder until the process is killed.
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        let builder = Node::builder(self.listen).founders(self.founders);
        let _node = builder.data_dir(self.dir).start().await?;
        std::future::pending().await
    }
}

/// A node that pushes, and the founders that keep its queues.
pub(crate) struct Founders {
    node: Node,
    /// The address of a founder.
    at: String,
    processes: Vec<Child>,
    _dir: TempDir,
}

impl Founders {
    /// Starts one founder, in the process that pushes. With a token, the pushes go through its HTTP API.
    pub(crate) async fn one(token: Option<&str>) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut builder = Node::builder("127.0.0.1:0").data_dir(dir.path());
        if let Some(token) = token {
            builder = builder.http("127.0.0.1:0").http_token(token);
        }
        let node = builder.start().await?;
        Ok(Self { at: node.addr().to_string(), node, processes: Vec::new(), _dir: dir })
    }

    /// Starts three founders in processes of their own. The node that pushes has no disk.
    pub(crate) async fn three() -> anyhow::Result<Self> {
        let (dir, mut processes) = (tempfile::tempdir()?, Vec::new());
        let founders = server::free_ports::<3>()?.map(|port| format!("127.0.0.1:{port}"));
        for (number, listen) in founders.iter().enumerate() {
            let mut command = server::command(std::env::current_exe()?);
            command.args(["found", listen]).arg(dir.path().join(number.to_string()));
            processes.push(command.args(&founders).spawn()?);
        }
        let node = Node::builder("127.0.0.1:0").founders(&founders).join().start().await?;
        Ok(Self { node, at: founders.join(","), processes, _dir: dir })
    }
}

#[async_trait]
impl system::System for Founders {
    fn address(&self) -> String {
        self.at.clone()
    }

    async fn queue(&self, name: &str) -> anyhow::Result<Arc<dyn system::Queue>> {
        let queue = Arc::new(Mails(self.node.jobs(name).await?));
        Ok(match self.node.http_addr() {
            Some(at) => Arc::new(http::Pusher::new(at, name, queue)),
            None => queue,
        })
    }

    async fn stop(mut self: Box<Self>) -> anyhow::Result<()> {
        self.node.shutdown().await?;
        for process in &mut self.processes {
            process.kill().await?;
        }
        Ok(())
    }
}

struct Mails(ReplicatedQueue<Mail>);

#[async_trait]
impl system::Queue for Mails {
    async fn push(&self, number: u64) -> anyhow::Result<()> {
        self.0.push(Mail::new(number)).await?;
        Ok(())
    }

    async fn len(&self) -> anyhow::Result<u64> {
        let jobs = self.0.counts().await?;
        Ok((jobs.waiting + jobs.delayed + jobs.running + jobs.failed) as u64)
    }
}
