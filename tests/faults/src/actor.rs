//! A node that does what it is told, and tells what happens.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use dchan_conformance::cluster::{Entry, Message, PATIENCE, message};
use dchan_core::{CallError, ItemError, Items, Node, NodeId, RecvError, Sender, StreamClient};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::words::{Order, Said, Seen, StreamState};

/// Bytes of padding in a message.
const PADDING: usize = 40;

/// The service of the streams.
const NUMBERS: &str = "numbers";
/// How long the handler of a stream waits after each item.
const ITEM_PAUSE: Duration = Duration::from_millis(10);

/// Whoever hears what an actor says.
pub type Say = Arc<dyn Fn(Said) + Send + Sync>;

/// Does what it is told until there are no more orders.
pub async fn perform(node: Node, mut orders: mpsc::Receiver<Order>, say: Say) {
    say(Said::Started(node.id()));
    let mut tasks = JoinSet::new();
    tasks.spawn(follow(node.clone(), say.clone()));
    tasks.spawn(follow_links(node.clone(), say.clone()));
    let (mut senders, mut flows) = (HashMap::new(), HashMap::new());
    while let Some(order) = orders.recv().await {
        let done = match order {
            Order::Receive { namespace, capacity, pause_micros } => {
                let pause = Duration::from_micros(pause_micros);
                tasks.spawn(receive(node.clone(), namespace, capacity, pause, say.clone()));
                Ok(())
            }
            Order::Halt { handle } => {
                halt(flows.remove(&handle), handle, &say).await;
                Ok(())
            }
            Order::Ledger { namespace } => {
                say(Said::Ledger(namespace.clone(), node.ledger(&namespace)));
                Ok(())
            }
            Order::Queued { namespace } => {
                let metrics = node.metrics();
                let known = metrics.namespaces.iter().find(|(name, _)| name.as_str() == namespace);
                say(Said::Queued(namespace, known.map_or(0, |(_, known)| known.queued)));
                Ok(())
            }
            Order::ServeStreams => {
                tasks.spawn(tell_failure(serve_streams(node.clone(), say.clone()), say.clone()));
                Ok(())
            }
            Order::ReadStream { count, item_within_millis } => {
                let within = Duration::from_millis(item_within_millis);
                let reading = read_stream(node.clone(), count, within, say.clone());
                tasks.spawn(tell_failure(reading, say.clone()));
                Ok(())
            }
            Order::Send { namespace, handle, count, pause_micros } => {
                sender(&node, &mut senders, &namespace).await.map(|sender| {
                    let pause = Duration::from_micros(pause_micros);
                    let flow = send(sender, handle, count, pause, say.clone());
                    flows.insert(handle, AbortOnDropHandle::new(tokio::spawn(flow)));
                })
            }
        };
        if let Err(error) = done {
            say(Said::Failed(format!("{error:#}")));
        }
    }
}

/// The sender of a namespace: the same one each time, whatever has happened meanwhile.
async fn sender(
    node: &Node,
    senders: &mut HashMap<String, Sender<Message>>,
    namespace: &str,
) -> anyhow::Result<Sender<Message>> {
    if let Some(known) = senders.get(namespace) {
        return Ok(known.clone());
    }
    let sender = node.sender::<Message>(namespace).await.context("open a sender")?;
    senders.insert(namespace.into(), sender.clone());
    Ok(sender)
}

async fn follow(node: Node, say: Say) {
    let mut view = node.view();
    // The membership lives as long as the node does.
    drop(node);
    loop {
        let seen = Seen::from(&**view.borrow_and_update());
        say(Said::View(seen));
        if view.changed().await.is_err() {
            return;
        }
    }
}

async fn follow_links(node: Node, say: Say) {
    let mut links = node.links();
    drop(node);
    let mut before = None;
    loop {
        let linked: BTreeSet<NodeId> = {
            let links = links.borrow_and_update();
            links.iter().filter(|(_, link)| link.alive).map(|(id, _)| *id).collect()
        };
        // Round trips change all the time.
        if before.as_ref() != Some(&linked) {
            say(Said::Linked(linked.clone()));
            before = Some(linked);
        }
        if links.changed().await.is_err() {
            return;
        }
    }
}

async fn receive(node: Node, namespace: String, capacity: usize, pause: Duration, say: Say) {
    // A message counts as taken when the next one is asked for: by then it was told.
    let opening = node.receiver::<Message>(&namespace).capacity(capacity).settle_on_next();
    let mut receiver = match opening.await {
        Ok(receiver) => receiver,
        Err(error) => return say(Said::Failed(format!("cannot open {namespace}: {error}"))),
    };
    say(Said::Opened(namespace, receiver.id()));
    loop {
        match receiver.recv_delivery().await {
            Ok(Some(delivery)) => say(Said::Received(Entry::of(&delivery))),
            Ok(None) | Err(RecvError::NodeStopped) => return,
            Err(error) => say(Said::Failed(format!("recv: {error}"))),
        }
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

async fn send(sender: Sender<Message>, handle: u32, count: u64, pause: Duration, say: Say) {
    for number in 0..count {
        if let Err(error) = sender.send(message(handle, number, PADDING)).await {
            return say(Said::Failed(format!("send: {}", error.without_value())));
        }
        // Nothing is awaited before this: what was accepted is told, also by a flow that is aborted.
        say(Said::Accepted(handle, number));
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

async fn halt(flow: Option<AbortOnDropHandle<()>>, handle: u32, say: &Say) {
    if let Some(flow) = flow {
        flow.abort();
        // Over, or aborted: both are as asked.
        let _over = flow.await;
    }
    say(Said::Halted(handle));
}

async fn tell_failure(task: impl Future<Output = anyhow::Result<()>>, say: Say) {
    if let Err(error) = task.await {
        say(Said::Failed(format!("{error:#}")));
    }
}

async fn serve_streams(node: Node, say: Say) -> anyhow::Result<()> {
    let say_of_handlers = say.clone();
    let handler = move |count, items| send_numbers(count, items, say_of_handlers.clone());
    let mut server = node.serve_stream(NUMBERS, handler).at_once(1).await?;

    // The list has a server as a receiver, and this node has no other.
    let view = node.view().borrow().clone();
    for ((name, id), _) in view.receivers.iter().filter(|(_, owner)| **owner == node.id()) {
        say(Said::Opened(name.to_string(), *id));
    }
    say(Said::Stream(StreamState::Idle));
    server.closed().await;
    Ok(())
}

async fn send_numbers(count: u64, items: Items<u64>, say: Say) -> Result<(), ItemError> {
    say(Said::Stream(StreamState::Running));
    let _ended = IdleWhenDropped(say);
    for number in 0..count {
        items.send(number).await?;
        sleep(ITEM_PAUSE).await;
    }
    Ok(())
}

/// Tells of the end of a handler, which may be cancelled.
struct IdleWhenDropped(Say);

impl Drop for IdleWhenDropped {
    fn drop(&mut self) {
        (self.0)(Said::Stream(StreamState::Idle));
    }
}

/// Reads a stream, and fails if an item is missing or repeated.
async fn read_stream(node: Node, count: u64, within: Duration, say: Say) -> anyhow::Result<()> {
    let client: StreamClient<u64, u64> = node.stream_client(NUMBERS).await?;
    client.wait_for_servers(1).await?;
    let mut numbers = client.call(count).within(PATIENCE).item_within(within).await?;

    let mut next = 0;
    let end = loop {
        let number = match numbers.recv().await {
            Ok(Some(number)) => number,
            Ok(None) => break StreamState::Whole,
            Err(CallError::ItemTimedOut { .. }) => break StreamState::Stalled,
            Err(CallError::ServerLost) => break StreamState::Lost,
            Err(error) => return Err(error.into()),
        };
        ensure!(number == next, "a stream has {number} instead of {next}");
        if next == 0 {
            say(Said::Stream(StreamState::Running));
        }
        next += 1;
    };

    ensure!(end != StreamState::Whole || next == count, "a stream ends after {next} of {count}");
    say(Said::Stream(end));
    Ok(())
}
