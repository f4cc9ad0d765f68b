//! NATS with a server of its own, which the first receiver starts. The server drops what a slow receiver
//! does not take, so receivers tell the sender how much they have taken, and it waits.

use std::{process::Stdio, time::Duration};

use anyhow::Context;
use async_nats::{Client, Subscriber};
use dchan_benches::{Caller, Calls, Contender, Msg, Ready, Setup, Side};
use futures::{StreamExt, future::BoxFuture};
use tokio::{io::AsyncWriteExt, process::Child, time::timeout};

use crate::{
    credit::Credit,
    server::{self, is_on_path},
};

const SERVER: &str = "nats-server";
/// The subjects there and back, and that of what receivers have taken.
const FORWARD_SUBJECT: &str = "there";
const RETURN_SUBJECT: &str = "back";
const TAKEN: &str = "taken";
/// How long a message may take to be taken.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long what is left may take to go.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Core NATS: publish, and a queue group of those who receive, or a plain subscription of each if all get everything.
pub(crate) struct Nats;

impl Contender for Nats {
    type Side = End;

    fn name(&self) -> &'static str {
        "nats"
    }

    fn help(&self) -> &'static str {
        "Core NATS, a queue group or subscribers that report what they have taken, as the server drops messages otherwise"
    }

    fn lacks(&self, setup: &Setup) -> Option<String> {
        if !is_on_path(SERVER) {
            return Some(format!("there is no {SERVER} on the PATH"));
        }
        (setup.senders > 1 && !setup.is_paced).then(|| "its credit is for one sender".to_owned())
    }

    fn broadcasts(&self) -> bool {
        true
    }

    async fn listen(&self, setup: &Setup, before: &[String], ready: Ready) -> anyhow::Result<End> {
        let (server, at) = match before {
            [] => start().await.map(|(server, at)| (Some(server), at))?,
            [at, ..] => (None, at.clone()),
        };
        let client = server::connect(|| async_nats::connect(&at)).await?;
        let incoming = match setup.to_all {
            true => client.subscribe(FORWARD_SUBJECT).await?,
            false => client.queue_subscribe(FORWARD_SUBJECT, "all".into()).await?,
        };
        round_trip(&client).await?;
        ready.say(at);
        let credit = match setup.both_ways || setup.is_paced {
            true => Credit::None,
            false => Credit::given(setup, before.len()),
        };
        Ok(End { server, client, out: RETURN_SUBJECT, incoming, credit })
    }

    async fn connect(&self, setup: &Setup, to: &[String]) -> anyhow::Result<End> {
        let client = server::connect(|| async_nats::connect(&to[0])).await?;
        let (from, credit) = match setup.both_ways || setup.is_paced {
            true => (RETURN_SUBJECT, Credit::None),
            false => (TAKEN, Credit::used(setup)),
        };
        let incoming = client.subscribe(from).await?;
        round_trip(&client).await?;
        Ok(End { server: None, client, out: FORWARD_SUBJECT, incoming, credit })
    }
}

/// The subject of calls.
const ASKED: &str = "asked";

impl Calls for Nats {
    type Caller = Asking;

    async fn answer(&self, ready: Ready, done: BoxFuture<'static, ()>) -> anyhow::Result<()> {
        let (mut server, at) = start().await?;
        let client = server::connect(|| async_nats::connect(&at)).await?;
        let mut asked = client.subscribe(ASKED).await?;
        round_trip(&client).await?;
        ready.say(at);
        let answering = async {
            while let Some(call) = asked.next().await {
                let to = call.reply.context("nobody waits for an answer")?;
                client.publish(to, Msg::decode(&call.payload)?.encode()?.into()).await?;
            }
            anyhow::bail!("the server has gone")
        };
        tokio::select! {
            failed = answering => failed,
            () = done => Ok(server.kill().await?),
        }
    }

    async fn caller(&self, to: &str) -> anyhow::Result<Asking> {
        Ok(Asking(server::connect(|| async_nats::connect(to)).await?))
    }
}

/// Makes calls over one connection.
#[derive(Clone)]
pub(crate) struct Asking(Client);

impl Caller for Asking {
    async fn call(&mut self, message: Msg) -> anyhow::Result<Msg> {
        let answer = self.0.request(ASKED, message.encode()?.into()).await?;
        Msg::decode(&answer.payload)
    }
}

async fn start() -> anyhow::Result<(Child, String)> {
    let port = server::free_port()?;
    let mut server = server::command(SERVER);
    let mut server = server.args(["-c", "/dev/stdin"]).stdin(Stdio::piped()).spawn()?;
    let config = format!("host: 127.0.0.1\nport: {port}\nmax_payload: 4MB\n");
    server.stdin.take().context("no input")?.write_all(config.as_bytes()).await?;
    Ok((server, format!("127.0.0.1:{port}")))
}

/// Waits until the server has all that was said before, subscriptions too: it takes what a client says in turn.
async fn round_trip(client: &Client) -> anyhow::Result<()> {
    let inbox = client.new_inbox();
    let mut echo = client.subscribe(inbox.clone()).await?;
    client.publish(inbox, "".into()).await?;
    echo.next().await.context("the server has gone").map(drop)
}

/// A client, and the server if this end has started it.
pub(crate) struct End {
    server: Option<Child>,
    client: Client,
    out: &'static str,
    incoming: Subscriber,
    credit: Credit,
}

impl Side for End {
    async fn send(&mut self, message: Msg) -> anyhow::Result<()> {
        while !self.credit.spend() {
            let taken = timeout(DELIVERY_TIMEOUT, self.incoming.next()).await;
            let taken = taken.context("nobody takes anything")?.context("the server has gone")?;
            self.credit.add(&taken.payload)?;
        }
        Ok(self.client.publish(self.out, message.encode()?.into()).await?)
    }

    async fn recv(&mut self) -> anyhow::Result<Option<Msg>> {
        let message = self.incoming.next().await.context("the server has gone")?;
        if let Some(report) = self.credit.take() {
            self.client.publish(TAKEN, report.into()).await?;
        }
        Msg::decode(&message.payload).map(Some)
    }

    async fn end(self) -> anyhow::Result<()> {
        // What is only in the socket is lost if the process ends with messages that it has not read. If the
        // server has gone, then everything was received: nobody stops it before.
        let _gone = timeout(CLOSE_TIMEOUT, round_trip(&self.client)).await;
        match self.server {
            Some(mut server) => Ok(server.kill().await?),
            None => Ok(()),
        }
    }
}
