//! A process's part in a run.

use std::{io, sync::Arc};

use anyhow::Context;
use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::{
    Calls, Contender, Contenders, Point, Ready, Workload,
    args::Role,
    contender::{self, Streams},
    node,
    report::{self, Report},
    trial, workload,
};

/// Plays a part to its end, and tells the driver.
pub(crate) async fn play(contenders: Contenders, role: Role) -> anyhow::Result<()> {
    match role {
        Role::Receive { point, before } => {
            let ready = Ready::new(|addr| println!("ready {addr}"));
            receive(&contenders, &point, &before, ready).await?.with_usage()?.print()
        }
        Role::Send { point, to, number } => {
            send(&contenders, &point, &to, number).await?.with_usage()?.print()
        }
        Role::Both { point } => {
            let player = contenders.get(&point.contender)?.player();
            let [sent, received] = both(player, point).await?;
            sent.print()?;
            received.with_usage()?.print()
        }
        Role::Node { point, listen, founders } => {
            let channel = contenders.get(&point.contender)?.channel()?;
            node::obey(channel, &listen, &founders).await?.with_usage()?.print()
        }
        Role::Memory { point } => {
            let channel = contenders.get(&point.contender)?.channel()?;
            report::print(&workload::memory::measure(channel, &point).await?)
        }
    }
}

async fn receive(
    contenders: &Contenders,
    point: &Point,
    before: &[String],
    ready: Ready,
) -> anyhow::Result<Report> {
    let known = contenders.get(&point.contender)?;
    if let Some(calls) = known.calls_for(point.workload) {
        calls.answer(ready, Box::pin(end_of_stdin())).await?;
        return Ok(Report::default());
    }
    match point.workload {
        Workload::Namespaces => workload::namespaces::receive(point, known.channel()?, ready).await,
        _ => known.player().receive(point, before, ready).await,
    }
}

async fn send(
    contenders: &Contenders,
    point: &Point,
    to: &[String],
    number: u64,
) -> anyhow::Result<Report> {
    let known = contenders.get(&point.contender)?;
    if let Some(calls) = known.calls_for(point.workload) {
        return calls.ask(point, to.first().context("there is no server")?).await;
    }
    match point.workload {
        Workload::Namespaces => workload::namespaces::send(point, known.channel()?, to).await,
        Workload::BesideIdle => workload::beside_idle::send(point, known.channel()?, to).await,
        Workload::Tracked => {
            let side = known.channel()?.connect(&point.setup(), to).await?;
            workload::tracked::send(point, side).await
        }
        _ => known.player().send(point, to, number).await,
    }
}

/// Waits until the driver has nothing more to say.
async fn end_of_stdin() {
    let (says, said) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        let _ended = io::copy(&mut io::stdin().lock(), &mut io::sink());
        drop(says);
    });
    let _ended = said.await;
}

/// Makes some calls within this process.
pub(crate) async fn try_calls(
    player: Arc<dyn CallPlayer>,
    point: &Point,
) -> anyhow::Result<Report> {
    let ((says, said), (done, is_done)) = (oneshot::channel(), oneshot::channel::<()>());
    let ready = Ready::new(|addr| drop(says.send(addr)));
    let is_done = Box::pin(async move { drop(is_done.await) });
    let answering = player.clone();
    let answered = tokio::spawn(async move { answering.answer(ready, is_done).await });
    let Ok(addr) = said.await else {
        return answered.await?.and_then(|()| anyhow::bail!("the server was never ready"));
    };
    let asked = player.ask(point, &addr).await?;
    drop(done);
    answered.await??;
    Ok(asked)
}

/// A sender and a receiver in one process, each in a task.
pub(crate) async fn both(player: Arc<dyn Player>, point: Point) -> anyhow::Result<[Report; 2]> {
    let (says, said) = oneshot::channel();
    // If nobody listens any more, then the other side has failed and tells why.
    let ready = Ready::new(|addr| drop(says.send(addr)));
    let (receiver, receivers_point) = (player.clone(), point.clone());
    let received =
        tokio::spawn(async move { receiver.receive(&receivers_point, &[], ready).await });
    let Ok(addr) = said.await else {
        return received.await?.and_then(|_| anyhow::bail!("the receiver was never ready"));
    };
    let sent = tokio::spawn(async move { player.send(&point, &[addr], 0).await });
    let (sent, received) = tokio::try_join!(sent, received)?;
    Ok([sent?, received?])
}

/// A [`Contender`] whose ends may be of any type.
#[async_trait]
pub(crate) trait Player: Send + Sync {
    /// Why it cannot run that, if it cannot.
    fn lacks(&self, point: &Point) -> Option<String>;
    /// Receives to the end.
    async fn receive(
        &self,
        point: &Point,
        before: &[String],
        ready: Ready,
    ) -> anyhow::Result<Report>;
    /// Sends to the end, as the sender of that number.
    async fn send(&self, point: &Point, to: &[String], number: u64) -> anyhow::Result<Report>;
    /// Carries some messages in each shape that it can have.
    async fn try_shapes(self: Arc<Self>) -> anyhow::Result<()>;
}

/// [`Calls`] or [`Streams`] whose caller may be of any type.
#[async_trait]
pub(crate) trait CallPlayer: Send + Sync {
    /// Answers until `done`.
    async fn answer(&self, ready: Ready, done: BoxFuture<'static, ()>) -> anyhow::Result<()>;
    /// Asks to the end.
    async fn ask(&self, point: &Point, to: &str) -> anyhow::Result<Report>;
}

#[async_trait]
impl<C: Calls> CallPlayer for C {
    async fn answer(&self, ready: Ready, done: BoxFuture<'static, ()>) -> anyhow::Result<()> {
        Calls::answer(self, ready, done).await
    }

    async fn ask(&self, point: &Point, to: &str) -> anyhow::Result<Report> {
        if !point.workload.takes_turns() {
            return workload::calls::ask(point, self.caller(to).await?).await;
        }

        let mut callers = Vec::new();
        for _ in 0..point.setup().senders {
            callers.push(self.caller(to).await?);
        }
        workload::turns::ask(point, callers).await
    }
}

/// Plays the streams of a contender, which may have calls as well.
pub(crate) struct StreamPlayer<S>(pub(crate) Arc<S>);

#[async_trait]
impl<S: Streams> CallPlayer for StreamPlayer<S> {
    async fn answer(&self, ready: Ready, done: BoxFuture<'static, ()>) -> anyhow::Result<()> {
        self.0.serve_streams(ready, done).await
    }

    async fn ask(&self, point: &Point, to: &str) -> anyhow::Result<Report> {
        workload::streams::ask(point, self.0.stream_caller(to).await?).await
    }
}

/// The part of what carries no messages.
pub(crate) enum Only {
    Calls,
    Streams,
}

#[async_trait]
impl Player for Only {
    fn lacks(&self, point: &Point) -> Option<String> {
        match self {
            Self::Calls if !point.workload.makes_calls() => Some("it has only calls".to_owned()),
            Self::Streams if !point.workload.reads_streams() => {
                Some("it has only streams".to_owned())
            }
            _ => (point.setup().senders > 1).then(|| "it has one caller".to_owned()),
        }
    }

    async fn receive(&self, _: &Point, _: &[String], _: Ready) -> anyhow::Result<Report> {
        anyhow::bail!("it carries no messages")
    }

    async fn send(&self, _: &Point, _: &[String], _: u64) -> anyhow::Result<Report> {
        anyhow::bail!("it carries no messages")
    }

    async fn try_shapes(self: Arc<Self>) -> anyhow::Result<()> {
        Ok(())
    }
}

#[async_trait]
impl<C: Contender> Player for C {
    fn lacks(&self, point: &Point) -> Option<String> {
        contender::lacks(self, &point.setup())
    }

    async fn receive(
        &self,
        point: &Point,
        before: &[String],
        ready: Ready,
    ) -> anyhow::Result<Report> {
        workload::receive(point, self.listen(&point.setup(), before, ready).await?).await
    }

    async fn send(&self, point: &Point, to: &[String], number: u64) -> anyhow::Result<Report> {
        let setup = point.setup();
        if !point.workload.takes_turns() {
            return workload::send(point, self.connect(&setup, to).await?, number).await;
        }

        let mut sides = Vec::new();
        for _ in 0..setup.senders {
            sides.push(self.connect(&setup, to).await?);
        }
        workload::turns::send(point, sides).await
    }

    async fn try_shapes(self: Arc<Self>) -> anyhow::Result<()> {
        trial::carry(self).await
    }
}
