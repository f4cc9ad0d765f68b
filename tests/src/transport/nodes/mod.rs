//! Rules for whole nodes over the transport.

mod killable;
mod routed;
mod site;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use dchan_core::{Node, Receiver, Sender};
use futures::future::{try_join, try_join_all};

use super::TransportFixture;
use crate::{
    bounded::eventually,
    failure::{Failure, Outcome, ensure},
};
use site::{FOUNDERS, STEP_TIMEOUT, Site, step};

/// The number of messages on a channel. It exceeds the receiver's capacity, so that credit must flow back.
const MESSAGES: usize = 1000;
const CAPACITY: usize = 200;
/// The size of a message that takes many frames.
const LARGE_BYTES: usize = 1 << 20;
/// More channels than the 1,024 streams that multiplexers often allow.
const CHANNELS: usize = 1500;
/// The number of concurrent calls.
const CALLS: u64 = 200;

/// C-START-1: Three founders form a cluster by Raft. A further node joins it, and leaves it gracefully.
pub async fn c_start_1(fixture: &dyn TransportFixture) -> Outcome {
    let site = Site::new(fixture).await?;
    let founders = site.start_founders().await?;

    let newcomer = site.start(FOUNDERS).await?;
    eventually("all founders list the new node", || all_list(&founders, FOUNDERS + 1)).await?;

    step("a node shuts down", newcomer.shutdown_within(STEP_TIMEOUT)).await?;
    eventually("no founder lists the node that left", || all_list(&founders, FOUNDERS)).await?;
    site.end(&founders)
}

fn all_list(nodes: &[Node], count: usize) -> bool {
    nodes.iter().all(|node| node.view().borrow().nodes.len() == count)
}

/// C-CHANNEL-1: Channels deliver small and large messages once and in order, in both directions at the same time.
pub async fn c_channel_1(fixture: &dyn TransportFixture) -> Outcome {
    let site = Site::new(fixture).await?;
    let nodes = site.start_founders().await?;

    let there = channel_works(&nodes[0], &nodes[1], "there");
    let back = channel_works(&nodes[1], &nodes[0], "back");
    try_join(there, back).await?;
    site.end(&nodes)
}

async fn channel_works(from: &Node, to: &Node, name: &str) -> Outcome {
    let (sender, mut receiver) = open_channel(from, to, name).await?;

    let sending = async {
        for number in 0..MESSAGES {
            step("a message is sent", sender.send(message(number))).await?;
        }
        step("all messages are acknowledged", sender.flush()).await
    };
    let receiving = async {
        for number in 0..MESSAGES {
            let arrived = step("a message arrives", receiver.recv()).await?;
            ensure!(
                arrived == Some(message(number)),
                "message {number} is damaged or out of order"
            );
        }
        Outcome::Ok(())
    };
    try_join(sending, receiving).await?;
    Ok(())
}

async fn open_channel(
    from: &Node,
    to: &Node,
    name: &str,
) -> Outcome<(Sender<Bytes>, Receiver<Bytes>)> {
    let receiver = step("a receiver opens", to.receiver(name).capacity(CAPACITY)).await?;
    let sender = step("a sender opens", from.sender(name)).await?;
    Ok((sender, receiver))
}

/// Returns a message that repeats its number. The one in the middle of a run is large.
fn message(number: usize) -> Bytes {
    let unit = number.to_le_bytes();
    let repeats = if number == MESSAGES / 2 {
        LARGE_BYTES / unit.len()
    } else {
        1
    };
    unit.repeat(repeats).into()
}

/// C-CHANNEL-2: 1,500 channels between two nodes are open at once, and each carries a message.
pub async fn c_channel_2(fixture: &dyn TransportFixture) -> Outcome {
    let site = Site::new(fixture).await?;
    let nodes = site.start_founders().await?;

    let names: Vec<String> = (0..CHANNELS).map(|number| format!("channel-{number}")).collect();
    let mut opening = Vec::new();
    for name in &names {
        opening.push(open_channel(&nodes[0], &nodes[1], name));
    }

    let using = async {
        let mut channels = try_join_all(opening).await?;
        for (number, (sender, _)) in channels.iter_mut().enumerate() {
            step("a message is sent", sender.send(message(number))).await?;
        }
        for (number, (_, receiver)) in channels.iter_mut().enumerate() {
            let arrived = step("a message arrives", receiver.recv()).await?;
            ensure!(arrived == Some(message(number)), "channel {number} has another's message");
        }
        site.end(&nodes)
    };
    using
        .await
        .map_err(|failure| failure.when("each channel needed a lane: see T-LANES-2"))
}

/// C-CALL-1: Concurrent calls reach their server once and in order, and each gets its own answer.
pub async fn c_call_1(fixture: &dyn TransportFixture) -> Outcome {
    let site = Site::new(fixture).await?;
    let nodes = site.start_founders().await?;

    calls_work(&nodes[0], &nodes[1]).await?;
    site.end(&nodes)
}

async fn calls_work(from: &Node, to: &Node) -> Outcome {
    // The transport decides in which order requests arrive, and not in which order the handlers' futures run. So each
    // request is counted before its future, and the answer has the call's number and that count.
    let arrived = Arc::new(AtomicU64::new(0));
    let handler = move |number: u64| {
        let position = arrived.fetch_add(1, Ordering::Relaxed);
        async move { (number, position) }
    };
    let _server = step("a server opens", to.serve("count", handler)).await?;
    let client = step("a client opens", from.client::<u64, (u64, u64)>("count")).await?;
    step("the client finds its server", client.wait_for_servers(1)).await?;

    // A call is made when it is first polled. Tokio's budget must not postpone that for some of them.
    let mut calls = Vec::new();
    for number in 0..CALLS {
        calls.push(step("a call is answered", client.call(number).within(STEP_TIMEOUT)));
    }
    let answers = tokio::task::unconstrained(try_join_all(calls)).await?;

    for (number, (echo, position)) in (0..).zip(answers) {
        ensure!(echo == number, "call {number} got the answer of call {echo}");
        ensure!(position == number, "call {number} arrived out of order, after {position} others");
    }
    Ok(())
}

/// C-KILL-1: When the leader is killed, the others elect a new one, and the job that it held moves to another worker
/// without waiting for `Times::lane`. After a restart, it takes part in channels and calls again.
///
/// The node is killed within this process: it drops its listener and its connections without a goodbye.
pub async fn c_kill_1(fixture: &dyn TransportFixture) -> Outcome {
    let site = Site::new(fixture).await?;
    let mut nodes = site.start_founders().await?;

    let place = leader(&nodes).await?;
    let victim = nodes.remove(place);
    job_outlives_its_worker(&site, victim, &nodes[0], &nodes[1]).await?;

    let restarted = site.start(place).await?;
    channel_works(&nodes[0], &restarted, "again").await?;
    calls_work(&restarted, &nodes[1]).await?;

    nodes.push(restarted);
    site.end(&nodes)
}

/// Returns the place of the node that the first one regards as the leader.
async fn leader(nodes: &[Node]) -> Outcome<usize> {
    let mut view = nodes[0].view();
    let elected = view.wait_for(|view| view.leader.is_some());
    let leader = step("a leader is elected", elected).await?.leader;

    let place = nodes.iter().position(|node| Some(node.id()) == leader);
    place.ok_or_else(|| Failure(format!("the leader {leader:?} is no founder")))
}

async fn job_outlives_its_worker(
    site: &Site,
    victim: Node,
    producer: &Node,
    survivor: &Node,
) -> Outcome {
    let mut first = step("a worker opens", victim.worker::<u64>("jobs")).await?;
    let jobs = step("a sender opens", producer.sender::<u64>("jobs").at_least_once()).await?;
    step("a job is sent", jobs.send(7)).await?;

    let _held = step("the job arrives", first.recv()).await?;
    site.kill(&victim);

    // Opening a worker changes the view, which needs a new leader.
    let opening = survivor.worker::<u64>("jobs");
    let mut second = step("a worker opens after the leader was killed", opening).await?;
    let moved = step("the job of a killed worker moves: see T-DIAL-4", second.recv()).await?;
    ensure!(moved.as_deref() == Some(&7), "the second worker did not get the job");
    Ok(())
}
