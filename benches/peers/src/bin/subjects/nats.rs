//! Core NATS, with one server. The client gathers publishes and writes them together.

use anyhow::Context;
use async_nats::Client;
use dchan_benches::Msg;
use futures::StreamExt;
use tokio::process::Child;

use crate::{
    bus::{Bus, Event, Events},
    server,
};

/// Returns the server and its address.
pub(crate) fn start_server() -> anyhow::Result<(Child, String)> {
    let port = server::free_port()?.to_string();
    let mut command = server::command("nats-server");
    let server = command.args(["--addr", "127.0.0.1", "--port", &port]).spawn()?;
    Ok((server, format!("127.0.0.1:{port}")))
}

pub(crate) struct Nats {
    address: String,
    client: Client,
}

pub(crate) async fn connect(address: String) -> anyhow::Result<Nats> {
    let client = server::connect(|| async_nats::connect(&address)).await?;
    Ok(Nats { address, client })
}

impl Bus for Nats {
    fn address(&self) -> String {
        self.address.clone()
    }

    async fn subscribe(&self, subject: String) -> anyhow::Result<Events> {
        let messages = self.client.subscribe(subject).await?;
        Ok(messages
            .map(|message| Msg::decode(&message.payload).map(Event::Message))
            .boxed())
    }

    /// The server handles a client's commands in order, so a message to itself comes after its subscriptions.
    async fn settle(&self) -> anyhow::Result<()> {
        let inbox = self.client.new_inbox();
        let mut echo = self.client.subscribe(inbox.clone()).await?;
        self.client.publish(inbox, "".into()).await?;
        echo.next().await.context("the server has gone").map(drop)
    }

    async fn publish(&self, batch: Vec<(String, Msg)>) -> anyhow::Result<()> {
        for (subject, message) in batch {
            self.client.publish(subject, message.encode()?.into()).await?;
        }
        Ok(())
    }
}
