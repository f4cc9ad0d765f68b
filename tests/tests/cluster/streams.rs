//! Streams between the nodes of a cluster. This file has the service that all tests use.

mod callers;
mod costs;
mod mismatches;
mod servers;

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use dchan_conformance::cluster::{Cluster, Kind, soon, until};
use dchan_core::{CallError, Faults, ItemError, ItemStream, Items, Node, Server, StreamClient};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const SERVICE: &str = "count";
const SECOND: Duration = Duration::from_secs(1);
/// The latency of one direction in a network with [`delay`].
const LATENCY: Duration = Duration::from_millis(50);

/// The number of an item, and its padding.
type Item = (u32, String);
type Client = StreamClient<Script, Item>;

/// A request, which says what its handler does.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Script {
    count: u32,
    padding: usize,
    /// What happens after how many items.
    event: Option<(u32, Event)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Event {
    /// The handler goes on once the test has opened the gate.
    WaitAtGate,
    Hang,
    Fail,
    Panic,
}

impl Script {
    fn of(count: u32) -> Self {
        Self { count, padding: 0, event: None }
    }

    fn endless() -> Self {
        Self::of(u32::MAX)
    }

    fn padded(self, padding: usize) -> Self {
        Self { padding, ..self }
    }

    fn after(self, items: u32, event: Event) -> Self {
        Self { event: Some((items, event)), ..self }
    }
}

/// The handlers of one server, and what they have done.
#[derive(Default)]
struct Handlers {
    gate: watch::Sender<bool>,
    begun: AtomicUsize,
    running: AtomicUsize,
    most_running: AtomicUsize,
    sent: AtomicUsize,
    errors: Mutex<Vec<ItemError>>,
}

impl Handlers {
    async fn serve(node: &Node, slots: usize) -> (Server, Arc<Self>) {
        let handlers = Arc::new(Self::default());
        let shared = handlers.clone();
        let handler = move |script, items| shared.clone().handle(script, items);
        (node.serve_stream(SERVICE, handler).at_once(slots).await.unwrap(), handlers)
    }

    async fn handle(self: Arc<Self>, script: Script, items: Items<Item>) -> Result<(), String> {
        let _running = Running::begin(&self);
        for number in 0..script.count {
            self.play_event(script, number).await?;
            if let Err(error) = items.send((number, " ".repeat(script.padding))).await {
                self.errors.lock().push(error.clone());
                return Err(error.to_string());
            }
            self.sent.fetch_add(1, SeqCst);
        }
        self.play_event(script, script.count).await
    }

    /// Does what the script says for the moment at which `sent` items are out.
    async fn play_event(&self, script: Script, sent: u32) -> Result<(), String> {
        let Some((_, event)) = script.event.filter(|(after, _)| *after == sent) else {
            return Ok(());
        };
        match event {
            Event::WaitAtGate => {
                self.gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
                Ok(())
            }
            Event::Hang => pending().await,
            Event::Fail => Err("on purpose".into()),
            Event::Panic => panic!("on purpose"),
        }
    }

    fn open_gate(&self) {
        self.gate.send_replace(true);
    }

    async fn wait_until_running(&self, count: usize) {
        let check = || match self.running.load(SeqCst) {
            running if running == count => Ok(()),
            running => Err(format!("{running} run instead of {count}")),
        };
        until("the handlers begin or end", check).await;
    }
}

/// Counts a handler until it ends or is cancelled.
struct Running<'a>(&'a Handlers);

impl<'a> Running<'a> {
    fn begin(handlers: &'a Handlers) -> Self {
        handlers.begun.fetch_add(1, SeqCst);
        let running = handlers.running.fetch_add(1, SeqCst) + 1;
        handlers.most_running.fetch_max(running, SeqCst);
        Self(handlers)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

/// Reads a stream, and checks that each item is the next one.
struct Reader {
    stream: ItemStream<Item>,
    count: u32,
}

impl Reader {
    fn new(stream: ItemStream<Item>) -> Self {
        Self { stream, count: 0 }
    }

    async fn call(client: &Client, script: Script) -> Self {
        Self::new(client.call(script).within(100 * SECOND).await.unwrap())
    }

    /// Reads an item, and returns whether there was one.
    async fn next(&mut self) -> Result<bool, CallError> {
        let Some((number, _)) = soon("an item or the end", self.stream.recv()).await? else {
            return Ok(false);
        };
        assert_eq!(number, self.count, "an item is missing or repeated");
        self.count += 1;
        Ok(true)
    }

    async fn take(&mut self, items: u32) {
        for _ in 0..items {
            assert_eq!(self.next().await, Ok(true), "after {} items", self.count);
        }
    }

    /// Reads to the end, and returns the number of all items with the error, if there is one.
    async fn finish(mut self) -> (u32, Result<(), CallError>) {
        let mut last = Ok(true);
        while last == Ok(true) {
            last = self.next().await;
        }

        assert_eq!(self.next().await, last, "the end stays the same");
        (self.count, last.map(drop))
    }
}

async fn client_of(node: &Node) -> Client {
    let client: Client = node.stream_client(SERVICE).await.unwrap();
    soon("a server", client.wait_for_servers(1)).await.unwrap();
    client
}

/// Checks that a stream of ten items is whole.
async fn assert_serves(client: &Client) {
    assert_eq!(Reader::call(client, Script::of(10)).await.finish().await, (10, Ok(())));
}

/// Starts a node for a test that waits until a peer is given up, which must be sooner in real time.
async fn impatient_node(cluster: &Cluster) -> Node {
    if cluster.kind == Kind::Memory {
        return cluster.node().await;
    }
    cluster.node_with(|config| config.times.lane = 5 * SECOND).await
}

fn delay(cluster: &Cluster) {
    cluster.set_faults(Faults { delay: LATENCY..LATENCY, ..Faults::default() });
}
