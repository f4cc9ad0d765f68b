//! Quorums beside a slow server, and with answers that do not count, in virtual time.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::order::{LONG, Log};
use crate::{
    Answers, CallError, Client, Config, Server,
    node::tests::{
        Cluster,
        cluster::{kill, remove},
        log_file::LogFile,
        node,
    },
};

/// The time that the slow server takes for a request.
const SLOW: Duration = Duration::from_millis(50);

/// Three servers of which one is slow and has a single slot, and a client on the node `a`.
struct Replicas {
    cluster: Cluster,
    client: Client<(u64, String), ()>,
    servers: Vec<Server>,
    /// The requests that the slow server has begun.
    begun: Log,
}

impl Replicas {
    /// Makes the server on the node `c` the slow one.
    async fn start() -> Self {
        Self::start_with(2, |_| {}).await
    }

    async fn start_with(slow: usize, config: fn(&mut Config)) -> Self {
        let cluster = Cluster::start_with([config; 3]).await;
        let begun = Log::default();

        let mut servers = Vec::new();
        for (at, node) in cluster.nodes().into_iter().enumerate() {
            let log = begun.clone();
            let handler = move |(n, _): (u64, String)| {
                let log = log.clone();
                async move {
                    if at == slow {
                        log.lock().push(n);
                        sleep(SLOW).await;
                    }
                }
            };
            let slots = if at == slow { 1 } else { 256 };
            servers.push(node.serve("n", handler).at_once(slots).await.unwrap());
        }

        let client = cluster.a.client("n").await.unwrap();
        client.wait_for_servers(3).await.unwrap();
        Self { cluster, client, servers, begun }
    }

    fn call(&self, n: u64) -> Answers<()> {
        self.client.call_all((n, String::new()))
    }

    /// Sends the numbers below `count`, and waits for a majority for each.
    async fn write(&self, count: u64) {
        for n in 0..count {
            self.call(n).out_of(3).majority().await.unwrap();
        }
    }

    fn begun(&self) -> Vec<u64> {
        self.begun.lock().clone()
    }

    fn given_up(&self) -> usize {
        self.cluster.a.metrics().quorum_requests_given_up as usize
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_server_gets_all_requests_in_order_and_delays_no_quorum() {
    // The slow server is in the process of the caller, and then in another.
    for slow in [0, 2] {
        let replicas = Replicas::start_with(slow, |_| {}).await;
        replicas.write(100).await;
        assert!(replicas.begun().len() < 5);

        replicas.cluster.network.cut_all();
        replicas.call(100).at_least(1).await.unwrap();
        replicas.call(101).all().await.unwrap();
        assert_eq!(replicas.begun(), Vec::from_iter(0..102));
        assert_eq!(replicas.given_up(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_outlive_their_client_and_a_shutdown_sends_them() {
    let replicas = Replicas::start().await;
    replicas.write(100).await;

    drop(replicas.client);
    sleep(10 * SLOW).await;
    replicas.cluster.a.shutdown().await.unwrap();
    assert_eq!(*replicas.begun.lock(), Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn requests_that_time_out_are_counted_and_a_warning_names_their_server() {
    let log = LogFile::start();

    let replicas = Replicas::start().await;
    replicas.write(300).await;
    sleep(LONG).await;

    // The default timeout has room for 200 of them.
    let begun = replicas.begun().len();
    assert!((190..210).contains(&begun), "{begun}");
    // The last handlers that began may have been cancelled.
    let begun_and_given_up = replicas.given_up() + begun;
    assert!((300..310).contains(&begun_and_given_up), "{begun_and_given_up}");

    let warning = log.only_line_with("quorum calls");
    assert!(warning.contains(&format!("peer={} addr=c:1", replicas.cluster.c.id())), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn the_warning_has_the_address_of_a_server_that_has_left_the_view() {
    let log = LogFile::start();
    let replicas = Replicas::start().await;
    let Cluster { network, list, a, c, .. } = &replicas.cluster;
    network.partition(a.addr(), c.addr());
    kill(c).await;

    replicas.write(5).await;
    remove(list, c);
    sleep(LONG).await;

    let warning = log.only_line_with("quorum calls");
    assert!(warning.contains("addr=c:1"), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_says_how_many_requests_it_gives_up() {
    let log = LogFile::start();
    let replicas = Replicas::start().await;
    replicas.write(100).await;
    replicas.cluster.a.clone().shutdown_within(40 * SLOW).await.unwrap();

    let missed = 100 - replicas.begun().len();
    assert_eq!(replicas.given_up(), missed);
    log.only_line_with(&format!("its quorum calls requests={missed}"));
}

#[tokio::test(start_paused = true)]
async fn an_impossible_quorum_says_why_and_asks_nobody() {
    let replicas = Replicas::start().await;
    let unserved: Client<u64, ()> = replicas.cluster.a.client("other").await.unwrap();

    for (result, reason) in [
        (replicas.call(0).at_least(0).await, "`at_least(0)` is no quorum"),
        (replicas.call(0).out_of(2).majority().await, "more servers (3) than `out_of(2)`"),
        (replicas.call(0).out_of(9).majority().await, "5 servers, but this node knows of only 3"),
        (unserved.call_all(0).all().await, "knows of no server of"),
    ] {
        let error = result.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        // This is what a `main` prints that returns the error.
        assert!(format!("{error:?}").contains(reason), "{error:?}");
    }

    replicas.call(1).all().await.unwrap();
    assert_eq!(replicas.begun(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_handler_is_counted_only_if_its_deadline_cancels_it() {
    for slow in [0, 2] {
        let replicas = Replicas::start_with(slow, |_| {}).await;
        replicas.call(0).within(2 * SLOW).out_of(3).majority().await.unwrap();
        sleep(LONG).await;
        assert_eq!(replicas.given_up(), 0);

        replicas.call(1).within(SLOW / 2).out_of(3).majority().await.unwrap();
        sleep(LONG).await;
        assert_eq!(replicas.begun(), [0, 1]);
        assert_eq!(replicas.given_up(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn large_requests_wait_only_while_they_have_memory() {
    let replicas = Replicas::start_with(2, |config| config.limits.retained = 4 << 20).await;

    // The second round needs the memory that the first has freed.
    for _ in 0..2 {
        let given_up_before = replicas.given_up();
        for n in 0..30 {
            replicas
                .client
                .call_all((n, "x".repeat(100_000)))
                .out_of(3)
                .majority()
                .await
                .unwrap();
        }
        let given_up = replicas.given_up() - given_up_before;
        sleep(LONG).await;

        // The queue holds eleven, and the server one.
        let begun = std::mem::take(&mut *replicas.begun.lock());
        assert!((11..=12).contains(&begun.len()), "{begun:?}");
        assert_eq!(given_up, 30 - begun.len());
    }
}

#[tokio::test(start_paused = true)]
async fn all_that_a_closed_or_killed_server_misses_is_counted() {
    let mut replicas = Replicas::start().await;
    replicas.write(20).await;
    replicas.servers.remove(2).close().await;
    sleep(LONG).await;
    assert_eq!(replicas.given_up(), 20 - replicas.begun().len());

    // It finishes none of them, whether they were made before its end or after it.
    let replicas = Replicas::start().await;
    replicas.write(20).await;
    kill(&replicas.cluster.c).await;
    sleep(100 * SLOW).await;
    replicas.write(20).await;
    sleep(LONG).await;
    assert_eq!(replicas.given_up(), 40);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_abruptly_keeps_no_request() {
    let replicas = Replicas::start().await;
    replicas.write(20).await;
    let node = Arc::downgrade(replicas.cluster.a.inner());

    replicas.cluster.a.abort();
    sleep(SLOW).await;
    assert_eq!(replicas.given_up(), 20);

    drop(replicas);
    sleep(SLOW).await;
    assert_eq!(node.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_that_is_cancelled_or_late_is_never_sent() {
    // The request is the first in its queue, and then behind others.
    for earlier in [1, 10] {
        let replicas = Replicas::start().await;
        replicas.write(earlier).await;

        replicas.call(100).first().await.unwrap();
        timeout(SLOW / 5, replicas.call(101).all()).await.unwrap_err();
        assert_eq!(replicas.given_up(), 0);

        let began = Instant::now();
        let error = replicas.call(102).within(SLOW / 5).all().await.unwrap_err();
        assert!(matches!(error.errors[..], [(_, CallError::Busy { .. })]), "{error}");
        assert!(began.elapsed() < SLOW / 2);

        replicas.call(earlier).all().await.unwrap();
        assert_eq!(replicas.begun(), Vec::from_iter(0..=earlier));
    }
}

#[tokio::test(start_paused = true)]
async fn only_answers_that_pass_count() {
    // The servers answer in the order of their numbers. Those below the request fail.
    let cluster = Cluster::start().await;
    let mut servers = Vec::new();
    for (node, at) in cluster.nodes().into_iter().zip(0u32..) {
        let handler = move |failing: u32| async move {
            sleep(SLOW * at).await;
            if at < failing { Err(at) } else { Ok(at) }
        };
        servers.push(node.serve("n", handler).await.unwrap());
    }
    let client: Client<u32, Result<u32, u32>> = cluster.a.client("n").await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    let [a, b, c] = cluster.nodes().map(|node| node.id());

    let any = client.call_all(1).counting(|_| true).out_of(3).majority().await.unwrap();
    assert_eq!(any, [(a, Err(0)), (b, Ok(1))]);
    let passed = client.call_all(1).out_of(3).majority().await.unwrap();
    assert_eq!(passed, [(b, Ok(1)), (c, Ok(2))]);
    let first = client.call_all(2).counting(Result::is_ok).first().await.unwrap();
    assert_eq!(first, (c, Ok(2)));

    // The last answer could not make a majority, so the call does not wait for it.
    let error = client.call_all(2).out_of(3).majority().await.unwrap_err();
    assert_eq!(error.answers, [(a, Err(0)), (b, Err(1))]);
    assert_eq!(error.to_string(), "2 of 3 servers answered, of which 2 did not count: expected 2");
}

#[tokio::test(start_paused = true)]
async fn reads_that_cancel_the_rest_leave_a_slow_server_ready() {
    let replicas = Replicas::start().await;
    for n in 0..1000 {
        replicas.call(n).out_of(3).cancel_rest().majority().await.unwrap();
    }
    replicas.cluster.b.clone().shutdown().await.unwrap();

    let began = Instant::now();
    replicas.call(1000).out_of(3).cancel_rest().majority().await.unwrap();
    assert!(began.elapsed() < 3 * SLOW, "{:?}", began.elapsed());
    assert_eq!(replicas.given_up(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_quorum_names_the_slow_server_beside_a_lost_one() {
    let replicas = Replicas::start().await;
    let Cluster { b, c, .. } = &replicas.cluster;
    replicas.write(1000).await;
    kill(b).await;

    let all = replicas.call(1000).all().await.unwrap_err();
    assert_eq!(all.unanswered, [c.id()]);
    assert!(all.to_string().contains(&format!("node {}: no answer yet", c.id())), "{all}");

    let majority = replicas.call(1001).within(5 * SLOW).out_of(3).majority().await.unwrap_err();
    let slow = format!("node {}: busy or out of reach for 250ms", c.id());
    assert!(majority.to_string().contains(&slow), "{majority}");
}

#[tokio::test(start_paused = true)]
async fn replicas_that_are_replaced_one_at_a_time_fail_no_quorum() {
    let Cluster { network, list, a, .. } = &Cluster::start().await;
    let start_replica = async |name: String| {
        let host = node(network, list, &name).await;
        (host.serve("n", |(): ()| sleep(SLOW)).await.unwrap(), host)
    };
    let mut replicas = Vec::new();
    for at in 0..3 {
        replicas.push(start_replica(format!("old{at}:1")).await);
    }
    let client: Client<(), ()> = a.client("n").await.unwrap();
    client.wait_for_servers(3).await.unwrap();

    let calling = async {
        loop {
            client.call_all(()).out_of(3).majority().await.unwrap();
        }
    };
    let replacing = async {
        for (at, replica) in replicas.iter_mut().enumerate() {
            replica.1.clone().shutdown().await.unwrap();
            *replica = start_replica(format!("new{at}:1")).await;
            client.wait_for_servers(3).await.unwrap();
            sleep(3 * SLOW).await;
        }
    };
    tokio::select! {
        () = replacing => {}
        () = calling => unreachable!("it calls for ever"),
    }

    // A successor that starts first is one server too many.
    let _fourth = start_replica("fourth:1".into()).await;
    client.wait_for_servers(4).await.unwrap();
    let error = client.call_all(()).out_of(3).majority().await.unwrap_err();
    assert!(error.to_string().contains("stop a server before its successor starts"), "{error}");
}
