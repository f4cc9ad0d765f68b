use dchan::{Node, Receiver, Worker};

use crate::Msg;

/// How many jobs a worker has at a time: as many as short ones want.
const WORKER_SLOTS: usize = 1000;

/// What takes the messages of a channel.
#[allow(clippy::large_enum_variant, reason = "each process has one")]
pub(super) enum Incoming {
    Receiver(Receiver<Msg>),
    /// It says of each message at once that it is done.
    Worker(Worker<Msg>),
}

impl Incoming {
    pub(super) async fn receiver(node: &Node, name: &str) -> anyhow::Result<Self> {
        Ok(Self::Receiver(node.receiver(name).await?))
    }

    pub(super) async fn worker(node: &Node, name: &str) -> anyhow::Result<Self> {
        Ok(Self::Worker(node.worker(name).at_once(WORKER_SLOTS).await?))
    }

    pub(super) async fn recv(&mut self) -> anyhow::Result<Option<Msg>> {
        match self {
            Self::Receiver(receiver) => Ok(receiver.recv().await?),
            Self::Worker(worker) => Ok(worker.recv().await?.map(|job| {
                let message = job.clone();
                job.done();
                message
            })),
        }
    }

    pub(super) async fn recv_while(
        &mut self,
        mut take: impl FnMut(&Msg) -> anyhow::Result<bool> + Send,
    ) -> anyhow::Result<()> {
        match self {
            Self::Receiver(receiver) => {
                while let Some(message) = receiver.recv().await? {
                    if !take(&message)? {
                        break;
                    }
                }
            }
            Self::Worker(worker) => {
                while let Some(job) = worker.recv().await? {
                    let more = take(&job)?;
                    job.done();
                    if !more {
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}
