//! The order of calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use dchan_core::{CallError, Client, Node};
use fastrand::Rng;
use futures::{
    StreamExt,
    future::{join_all, try_join_all},
    poll,
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{Cluster, PATIENCE, stop};
use crate::failure::{Failure, Outcome, ensure};

const SERVICE: &str = "order";
const CLIENTS: usize = 2;
const SERVERS: usize = 2;
/// How many calls of a client wait for an answer at most.
const MAX_OPEN_CALLS: usize = 64;
/// How long a client waits for the servers.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(30);

/// The client, and the number of the call.
type Asked = (usize, u64);

/// Checks the order of calls while connections break and calls are cancelled.
///
/// # Errors
///
/// Fails if a server starts one client's calls out of order, or if a call runs twice, gets another call's answer, or
/// gets no answer.
pub async fn calls_keep_their_order(cluster: &Cluster) -> Outcome {
    let nodes = join_all((0..CLIENTS + SERVERS).map(|_| cluster.node())).await;
    let (clients, servers) = nodes.split_at(CLIENTS);
    let seen: [Arc<Mutex<Vec<Asked>>>; SERVERS] = Default::default();
    let mut serving = Vec::new();
    for (node, seen) in servers.iter().zip(&seen) {
        let seen = seen.clone();
        let handler = move |asked: Asked| {
            seen.lock().push(asked);
            async move {
                if asked.1.is_multiple_of(5) {
                    sleep(Duration::from_millis(asked.1 % 3)).await;
                }
                asked
            }
        };
        serving.push(node.serve(SERVICE, handler).await.expect("the server opens"));
    }
    try_join_all(clients.iter().enumerate().map(|(at, node)| call(cluster, node, at))).await?;
    let mut once = BTreeSet::new();
    for seen in &seen {
        let mut last = BTreeMap::new();
        for asked in &*seen.lock() {
            ensure!(once.insert(*asked), "{asked:?} was run twice");
            let before = last.insert(asked.0, asked.1);
            ensure!(before < Some(asked.1), "{asked:?} was run after {before:?}");
        }
        ensure!(!last.is_empty(), "one server got all calls");
    }
    drop(serving);
    join_all(nodes.into_iter().map(stop)).await;
    Ok(())
}

/// Makes the calls of one client, from one task.
async fn call(cluster: &Cluster, node: &Node, at: usize) -> Outcome {
    let client: Client<Asked, Asked> = node.client(SERVICE).await.expect("the client opens");
    let waited = timeout(SERVERS_TIMEOUT, client.wait_for_servers(SERVERS)).await;
    ensure!(waited.is_ok(), "client {at} does not reach the servers");
    let mut chance = Rng::with_seed(cluster.seed.wrapping_add(at as u64));
    let mut open = FuturesUnordered::new();
    for number in 0..cluster.kind.scale(5000, 1500) {
        let mut call = Box::pin(client.call((at, number)).within(PATIENCE));
        // A call is made when it is first polled: then it is on its way, or waits in line.
        if let Poll::Ready(answer) = poll!(&mut call) {
            check((at, number), Some(answer))?;
        } else if chance.u8(..8) > 0 {
            let patience = match chance.u8(..8) {
                0 => Duration::from_micros(chance.u64(..3000)),
                _ => PATIENCE * 2,
            };
            open.push(async move { (number, timeout(patience, call).await.ok()) });
        }
        if open.len() == MAX_OPEN_CALLS
            && let Some((number, answer)) = open.next().await
        {
            check((at, number), answer)?;
        }
        if chance.u8(..100) == 0 {
            cluster.cut(at, CLIENTS + chance.usize(..SERVERS));
        }
    }
    while let Some((number, answer)) = open.next().await {
        check((at, number), answer)?;
    }
    Ok(())
}

/// `answer`: `None` if the call was dropped.
fn check(asked: Asked, answer: Option<Result<Asked, CallError>>) -> Outcome {
    match answer {
        None => Ok(()),
        Some(Ok(answer)) if answer == asked => Ok(()),
        Some(answer) => Err(Failure(format!("{asked:?} was answered with {answer:?}"))),
    }
}
