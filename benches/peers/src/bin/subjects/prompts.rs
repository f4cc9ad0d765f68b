//! Lets an instance ask another to publish at once, as a client does that subscribes at one and then posts to another.
//!
//! The request goes around the system under test, through a Unix socket, which the injected delay does not slow.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio::net::UnixDatagram;

const MAX_BYTES: usize = 128;

/// Asks for the first message of a new room.
#[derive(Serialize, Deserialize)]
pub(crate) struct Prompt {
    pub(crate) room: u64,
    /// When its instance began to subscribe.
    pub(crate) since: f64,
}

pub(crate) struct Prompts {
    /// Has a socket for each instance, named by its number.
    directory: PathBuf,
    socket: UnixDatagram,
}

impl Prompts {
    pub(crate) fn bind(directory: PathBuf, instance: u64) -> std::io::Result<Self> {
        let socket = UnixDatagram::bind(directory.join(instance.to_string()))?;
        Ok(Self { directory, socket })
    }

    pub(crate) async fn send(&self, instance: u64, prompt: Prompt) -> anyhow::Result<()> {
        let path = self.directory.join(instance.to_string());
        self.socket.send_to(&serde_json::to_vec(&prompt)?, path).await?;
        Ok(())
    }

    pub(crate) async fn recv(&self) -> anyhow::Result<Prompt> {
        let mut bytes = [0; MAX_BYTES];
        let length = self.socket.recv(&mut bytes).await?;
        Ok(serde_json::from_slice(&bytes[..length])?)
    }
}
