//! A key-value store with quorum reads and writes, built on scatter-gather calls. It runs on three
//! nodes, and one of them shuts down partway through. Each write and each read must reach two of
//! the three servers, so every read includes at least one server that has the newest value.
//!
//!     cargo run --release --example store
//!
//! Limitations:
//!
//! - The servers keep their entries in memory only. A stopped server must not rejoin without its
//!   entries, because its empty replies would count towards a quorum.
//! - The number of servers is fixed.
//! - A failed write may have reached some servers, and a later read may return its value.
//! - There is no atomic read-modify-write. Of two concurrent writes, one wins.

#![allow(clippy::print_stdout, reason = "this is what it is for")]

use std::{collections::HashMap, sync::Arc};

use dchan::{Client, Node, OpenError, QuorumError, Server};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

type Error = Box<dyn std::error::Error + Send + Sync>;

const SERVERS: usize = 3;
const WRITES: u64 = 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Request {
    Read { key: String },
    Write { key: String, entry: Entry },
}

/// A versioned value. Entries are ordered by version and then by value, so all servers pick the
/// same winner if two writers choose the same version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Entry {
    version: u64,
    value: Option<u64>,
}

/// Starts a server that replies to each request with its newest entry for the key.
async fn serve(node: &Node) -> Result<Server, OpenError> {
    let entries = Arc::new(Mutex::new(HashMap::<String, Entry>::new()));
    let handler = move |request| {
        let entries = entries.clone();
        async move {
            let mut entries = entries.lock().await;
            match request {
                Request::Read { key } => entries.get(&key).copied().unwrap_or_default(),
                Request::Write { key, entry } => {
                    let newest = entries.entry(key).or_default();
                    *newest = entry.max(*newest);
                    *newest
                }
            }
        }
    };
    node.serve("store", handler).await
}

struct Store(Client<Request, Entry>);

impl Store {
    async fn open(node: &Node) -> Result<Self, Error> {
        let servers = node.client("store").await?;
        servers.wait_for_servers(SERVERS).await?;
        Ok(Self(servers))
    }

    async fn read(&self, key: &str) -> Result<Option<u64>, QuorumError<Entry>> {
        let entry = self.ask(Request::Read { key: key.into() }).await?;
        if entry.value.is_some() {
            // Read repair: the writer may not have reached a majority yet. Writing the entry back
            // ensures that no later read returns an older one.
            self.ask(Request::Write { key: key.into(), entry }).await?;
        }
        Ok(entry.value)
    }

    async fn write(&self, key: &str, value: u64) -> Result<(), QuorumError<Entry>> {
        let newest = self.ask(Request::Read { key: key.into() }).await?;
        let entry = Entry { version: newest.version + 1, value: Some(value) };
        self.ask(Request::Write { key: key.into(), entry }).await?;
        Ok(())
    }

    /// Sends the request to all servers, and returns the newest entry among the first majority to
    /// reply.
    async fn ask(&self, request: Request) -> Result<Entry, QuorumError<Entry>> {
        let is_read = matches!(request, Request::Read { .. });
        let mut call = self.0.call_all(request).out_of(SERVERS);
        if is_read {
            // A slow server must still get each write, but reads that nobody waits for would
            // only put it further behind.
            call = call.cancel_rest();
        }

        let answers = call.majority().await?;
        Ok(answers.into_iter().map(|(_, entry)| entry).max().unwrap_or_default())
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    // One node founds the cluster, and the others join it.
    let first = Node::builder("127.0.0.1:0").cluster("store").start().await?;
    let join = || Node::builder("127.0.0.1:0").cluster("store").peers([first.addr()]).join();
    let (second, third) = (join().start().await?, join().start().await?);
    let servers = [serve(&first).await?, serve(&second).await?, serve(&third).await?];
    let (one, two) = (Store::open(&first).await?, Store::open(&second).await?);

    let stopping = async {
        let mut seen = None;
        while seen < Some(WRITES / 2) {
            let value = two.read("one").await?;
            assert!(value >= seen, "{value:?} was read after {seen:?}");
            seen = value;
        }
        third.shutdown().await?;
        println!("a server has stopped after {} writes", WRITES / 2);
        Ok::<_, Error>(())
    };
    tokio::try_join!(write_all(&one, "one"), write_all(&two, "two"), stopping)?;

    for store in [&one, &two] {
        assert_eq!(store.read("one").await?, Some(WRITES));
        assert_eq!(store.read("two").await?, Some(WRITES));
    }
    let last = one.read("both").await?;
    assert_eq!(last, two.read("both").await?);
    println!(
        "both clients read the last value of each key, and the same of the one that both have written: {last:?}"
    );

    drop(servers);
    second.shutdown().await?;
    first.shutdown().await?;
    Ok(())
}

/// Writes to a key that only this writer uses, and to a key that all writers use concurrently.
async fn write_all(store: &Store, own: &str) -> Result<(), Error> {
    for value in 1..=WRITES {
        store.write(own, value).await?;
        store.write("both", value).await?;
    }
    Ok(())
}
