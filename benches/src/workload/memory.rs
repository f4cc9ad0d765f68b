//! What links, channels and lanes take while nothing happens: all ends are in this process.

use std::{iter::zip, sync::Arc, time::Duration};

use anyhow::Context;
use dchan::{Client, Node, Receiver, Sender, StaticMembership, TryRecvError};
use futures::{
    future::{join_all, try_join_all},
    poll,
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{Msg, Point, clock, contender::Over, node, usage};

/// Nodes that are all linked to each other.
const NODES: usize = 16;

/// Channels, and then receivers of one channel, between two of them.
const MEASURED_COUNT: usize = 1000;

/// Calls that wait for their answers at the same time.
const OPEN_CALLS: usize = 20_000;

/// What is resident for each, at both ends, in KiB.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Memory {
    /// A link between two nodes, with one channel.
    pub(crate) link: f64,
    /// Another channel on a link.
    pub(crate) namespace: f64,
    /// Another receiver of a channel.
    pub(crate) lane: f64,
    /// Another service with an idle client.
    pub(crate) client: f64,
    /// A call that waits for its answer.
    pub(crate) call: f64,
    /// How often a thread wakes up for a link with a channel, at both ends, a second.
    pub(crate) wake_ups: f64,
}

pub(crate) async fn measure(channel: &Over, point: &Point) -> anyhow::Result<Memory> {
    let wake_ups = wake_ups(channel, point.secs).await?;
    let list = StaticMembership::new();
    let nodes = try_join_all((0..NODES).map(|_| start(channel, &list))).await?;
    let mut kept = Kept::default();
    let mut receivers = Vec::new();
    for node in &nodes {
        receivers.push(node.receiver(&format!("to.{}", node.id())).await?);
    }
    let before = usage::resident()?;
    for (at, node) in nodes.iter().enumerate() {
        for (peer, receiver) in zip(&nodes, &mut receivers).skip(at + 1) {
            kept.greet(node, &format!("to.{}", peer.id()), std::slice::from_mut(receiver))
                .await?;
        }
    }
    let pairs = NODES * (NODES - 1) / 2;
    let link = (usage::resident()? - before) / pairs as f64;

    let before = usage::resident()?;
    for number in 0..MEASURED_COUNT {
        let name = format!("name.{number}");
        let mut receiver = nodes[1].receiver(&name).await?;
        kept.greet(&nodes[0], &name, std::slice::from_mut(&mut receiver)).await?;
        receivers.push(receiver);
    }
    let namespace = (usage::resident()? - before) / MEASURED_COUNT as f64;

    let before = usage::resident()?;
    let open = |_| async { nodes[1].receiver("lanes").await };
    let mut lanes = try_join_all((0..MEASURED_COUNT).map(open)).await?;
    kept.greet(&nodes[0], "lanes", &mut lanes).await?;
    let lane = (usage::resident()? - before) / MEASURED_COUNT as f64;

    drop((receivers, lanes, kept));
    let client = idle_clients(&nodes).await?;
    let call = waiting_calls(&nodes).await?;
    try_join_all(nodes.into_iter().map(Node::shutdown)).await?;
    Ok(Memory { link, namespace, lane, client, call, wake_ups })
}

async fn idle_clients(nodes: &[Node]) -> anyhow::Result<f64> {
    let (before, mut kept) = (usage::resident()?, Vec::new());
    for number in 0..MEASURED_COUNT {
        let name = format!("service.{number}");
        let server = nodes[1].serve(&name, |message: Msg| async move { message }).await?;
        let client: Client<Msg, Msg> = nodes[0].client(&name).await?;
        client.call(Msg { id: 0, body: Vec::new() }).await?;
        kept.push((server, client));
    }
    Ok((usage::resident()? - before) / MEASURED_COUNT as f64)
}

async fn waiting_calls(nodes: &[Node]) -> anyhow::Result<f64> {
    let (come, mut all_come) = watch::channel(0);
    let handler = move |_: Msg| {
        come.send_modify(|come| *come += 1);
        std::future::pending::<()>()
    };
    let _server = nodes[1].serve("waits", handler).at_once(OPEN_CALLS).await?;
    let client: Client<Msg, ()> = nodes[0].client("waits").await?;
    client.wait_for_servers(1).await?;
    let (before, mut calls) = (usage::resident()?, Vec::with_capacity(OPEN_CALLS));
    for id in 0..OPEN_CALLS as u64 {
        let call = client.call(Msg { id, body: vec![0; 16] });
        let mut call = call.within(Duration::from_secs(3600));
        anyhow::ensure!(poll!(&mut call).is_pending(), "a call did not wait");
        calls.push(call);
        if id.is_multiple_of(32) {
            tokio::task::yield_now().await;
        }
    }
    // Those that wait for credit go on only when they are polled.
    let waiting = join_all(calls);
    tokio::select! {
        _ = waiting => anyhow::bail!("a call was answered"),
        come = timeout(node::PEER_TIMEOUT, all_come.wait_for(|come| *come == OPEN_CALLS)) => {
            come.context("some calls do not come")??;
            Ok((usage::resident()? - before) / OPEN_CALLS as f64)
        }
    }
}

/// Nothing but a pair of nodes is there, and nothing happens.
async fn wake_ups(channel: &Over, secs: f64) -> anyhow::Result<f64> {
    let list = StaticMembership::new();
    let nodes = [start(channel, &list).await?, start(channel, &list).await?];
    let mut receiver = nodes[1].receiver("idle").await?;
    let mut kept = Kept::default();
    kept.greet(&nodes[0], "idle", std::slice::from_mut(&mut receiver)).await?;
    // What comes with a beginning is over.
    sleep(Duration::from_secs(1)).await;
    let (began, before) = (clock::now(), usage::wake_ups()?);
    sleep(Duration::from_secs_f64(secs)).await;
    let woken = (usage::wake_ups()? - before) as f64 / (clock::now() - began);
    drop((receiver, kept));
    try_join_all(nodes.map(Node::shutdown)).await?;
    Ok(woken)
}

async fn start(channel: &Over, list: &Arc<StaticMembership>) -> anyhow::Result<Node> {
    let listen = node::any_addr()?;
    let builder = Node::builder(&listen).transport(channel.transport(&listen));
    Ok(builder.membership(list.member()).start().await?)
}

/// Senders that stay open.
#[derive(Default)]
struct Kept(Vec<Sender<Msg>>);

impl Kept {
    /// Opens a sender, and sends each receiver of the channel a message, which it takes.
    async fn greet(
        &mut self,
        from: &Node,
        name: &str,
        receivers: &mut [Receiver<Msg>],
    ) -> anyhow::Result<()> {
        let sender = from.sender(name).await?;
        sender.wait_for_receivers(receivers.len()).await?;
        // Until each has had one: at first, which lane has credit is chance.
        let mut without: Vec<_> = receivers.iter_mut().map(|receiver| (receiver, true)).collect();
        while without.iter().any(|(_, without)| *without) {
            for _ in 0..without.len() {
                let message = Msg { id: 0, body: Vec::new() };
                sender.send(message).await.map_err(|error| error.without_value())?;
            }
            let taken = take(&mut without);
            timeout(node::PEER_TIMEOUT, taken)
                .await
                .context("some messages do not come")??;
        }
        sender.flush().await?;
        let ledger = sender.ledger();
        anyhow::ensure!(ledger.balances() && ledger.taken == ledger.accepted, "{ledger}");
        self.0.push(sender);
        Ok(())
    }
}

/// Takes as many messages as there are receivers, and notes who got any.
async fn take(receivers: &mut [(&mut Receiver<Msg>, bool)]) -> anyhow::Result<()> {
    let mut left = receivers.len();
    while left > 0 {
        for (receiver, without) in &mut *receivers {
            match receiver.try_recv() {
                Ok(_) => (*without, left) = (false, left - 1),
                Err(TryRecvError::Empty) => {}
                Err(error) => return Err(error.into()),
            }
        }
        sleep(Duration::from_millis(1)).await;
    }
    // As many as were sent, and no more.
    for (receiver, _) in receivers {
        anyhow::ensure!(matches!(receiver.try_recv(), Err(TryRecvError::Empty)), "one too many");
    }
    Ok(())
}
