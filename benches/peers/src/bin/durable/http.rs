//! Pushes over dchan's HTTP API, with one connection for each task.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{job::Mail, system::Queue, tally::Tally};

pub(crate) const TOKEN: &str = "0123456789abcdef";

pub(crate) struct Pusher {
    at: SocketAddr,
    /// The head of a request, without its length.
    head: String,
    idle: Mutex<Vec<TcpStream>>,
    /// The same queue through the library, which does all but push.
    queue: Arc<dyn Queue>,
}

impl Pusher {
    pub(crate) fn new(at: SocketAddr, name: &str, queue: Arc<dyn Queue>) -> Self {
        let head = format!(
            "POST /queues/{name}/jobs HTTP/1.1\r\nhost: {at}\r\nauthorization: Bearer {TOKEN}\r\n\
             content-type: application/json"
        );
        Self { at, head, idle: Mutex::default(), queue }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<TcpStream>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Queue for Pusher {
    async fn push(&self, number: u64, size: usize) -> anyhow::Result<()> {
        let idle = self.idle().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => TcpStream::connect(self.at).await?,
        };
        let body = serde_json::to_string(&Mail::new(number, size))?;
        let request = format!("{}\r\ncontent-length: {}\r\n\r\n{body}", self.head, body.len());
        connection.write_all(request.as_bytes()).await?;
        let mut answer = Vec::with_capacity(1024);
        while !answer.ends_with(b"}\n") {
            anyhow::ensure!(connection.read_buf(&mut answer).await? > 0, "the answer has no end");
        }
        anyhow::ensure!(answer.starts_with(b"HTTP/1.1 201"), "{}", answer.escape_ascii());
        self.idle().push(connection);
        Ok(())
    }

    async fn len(&self) -> anyhow::Result<u64> {
        self.queue.len().await
    }

    async fn work(&self, slots: u16, tally: Tally) -> anyhow::Result<()> {
        self.queue.work(slots, tally).await
    }

    async fn clear(&self) -> anyhow::Result<()> {
        self.queue.clear().await
    }
}
