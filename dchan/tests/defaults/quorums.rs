//! Calls to all servers, without options.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use dchan::{Builder, CallError, Client, Node, Server, testing::Cluster};
use dchan_test_support::{PATIENCE, soon};
use futures::{StreamExt, future::join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

type Stored = Result<(), String>;

/// Opens a server on each of three nodes, and a client beside the first. A request says how many of them fail.
async fn failing_replicas(cluster: &Cluster) -> (Client<usize, Stored>, Vec<Server>) {
    let mut servers = Vec::new();
    for at in 0..3 {
        let store = move |failing: usize| async move {
            if at < failing {
                Err("the disk is full".to_owned())
            } else {
                Ok(())
            }
        };
        servers.push(cluster.node(at).serve("store", store).await.unwrap());
    }

    let client = cluster.node(0).client("store").await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    (client, servers)
}

#[tokio::test(start_paused = true)]
async fn an_err_counts_towards_no_quorum() {
    let cluster = Cluster::start(3).await;
    let (client, _servers) = failing_replicas(&cluster).await;

    let error = client.call_all(3).out_of(3).majority().await.unwrap_err();
    assert_eq!((error.needed, error.uncounted), (2, 2), "{error}");
    client.call_all(2).out_of(3).majority().await.unwrap_err();
    client.call_all(2).at_least(2).await.unwrap_err();

    // The only server that fails is in the caller's process, where no answer is encoded.
    client.call_all(1).all().await.unwrap_err();
    let majority = client.call_all(1).out_of(3).majority().await.unwrap();
    assert!(majority.iter().all(|(_, stored)| stored.is_ok()), "{majority:?}");

    assert_eq!(client.call_all(0).all().await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn an_err_is_still_an_answer_where_nothing_is_counted_or_the_caller_says_so() {
    let cluster = Cluster::start(3).await;
    let (client, _servers) = failing_replicas(&cluster).await;

    assert!(client.call(3).await.unwrap().is_err());
    assert!(client.call_all(3).first().await.unwrap().1.is_err());
    let answers: Vec<_> = client.call_all(3).collect().await;
    assert!(answers.iter().all(|(_, answer)| matches!(answer, Ok(Err(_)))), "{answers:?}");
    assert_eq!(client.call_all(3).counting(|_| true).all().await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_server_names_the_tag_that_nobody_has() {
    let cluster = Cluster::start(3).await;
    let _replicas = failing_replicas(&cluster).await;
    let opening = cluster.node(0).client("store").only("zone", "eu-wset");
    let client: Client<usize, Stored> = opening.await.unwrap();

    let error = client.call(0).await.unwrap_err();
    assert!(matches!(error, CallError::NoServer { .. }), "{error}");
    assert_eq!(error.to_string(), r#"no server of "store (tag zone=eu-wset)""#);

    let error = client.call_all(0).all().await.unwrap_err();
    assert!(error.to_string().contains("zone=eu-wset"), "{error}");
    assert_eq!(client.name(), "store");
}

/// Keeps the thread busy.
fn compute(time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        std::hint::spin_loop();
    }
}

/// Starts a caller and `servers` further nodes, on real sockets.
async fn start(transport: fn(Builder) -> Builder, servers: usize) -> (Node, Vec<Node>) {
    let builder = || transport(Node::builder("127.0.0.1:0"));
    let caller = soon("a founder", builder().start()).await.unwrap();

    let mut nodes = Vec::new();
    for _ in 0..servers {
        let joining = builder().founders([caller.addr()]).join().start();
        nodes.push(soon("a node", joining).await.unwrap());
    }
    (caller, nodes)
}

async fn replicas_that_compute_have_equal_logs(transport: fn(Builder) -> Builder) {
    let (caller, nodes) = start(transport, 3).await;
    let mut replicas = Vec::new();
    for node in &nodes {
        let log = Arc::new(Mutex::new(Vec::new()));
        let written = log.clone();
        let append = move |entry: u32| {
            let log = written.clone();
            async move {
                compute(Duration::from_micros(200));
                log.lock().push(entry);
            }
        };
        replicas.push((log, node.serve("append", append).await.unwrap()));
    }
    let client: Client<u32, ()> = caller.client("append").await.unwrap();
    soon("three servers", client.wait_for_servers(3)).await.unwrap();

    let entries = Vec::from_iter(0..600);
    for burst in entries.chunks(20) {
        let writes = burst.iter().map(|entry| client.call_all(*entry).within(PATIENCE).all());
        for written in join_all(writes).await {
            written.unwrap();
        }
    }

    for (log, _server) in &replicas {
        assert_eq!(*log.lock(), entries);
    }
}

/// Each burst begins with a call to all servers, so that the plain calls arrive while that has its turn.
async fn plain_calls_compute_on_all_threads(transport: fn(Builder) -> Builder) {
    const THREADS: usize = 4;
    let (caller, nodes) = start(transport, 1).await;
    let running = Arc::new(AtomicUsize::new(0));
    let handler = move |()| {
        let running = running.clone();
        async move {
            let at_once = running.fetch_add(1, SeqCst) + 1;
            // This occupies a thread as a computation does, also on a machine with fewer cores.
            std::thread::sleep(Duration::from_millis(5));
            running.fetch_sub(1, SeqCst);
            at_once
        }
    };
    let _server = nodes[0].serve("compute", handler).await.unwrap();
    let client: Client<(), usize> = caller.client("compute").await.unwrap();
    soon("a server", client.wait_for_servers(1)).await.unwrap();

    let using_all_threads = async {
        loop {
            let to_all = client.call_all(()).within(PATIENCE).all();
            let plain = join_all((0..32).map(|_| client.call(()).within(PATIENCE)));
            let (to_all, plain) = tokio::join!(biased; to_all, plain);
            to_all.unwrap();
            if plain.into_iter().any(|at_once| at_once.unwrap() == THREADS) {
                return;
            }
        }
    };
    soon("a handler on each thread", using_all_threads).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn over_grpc_replicas_stay_equal_and_plain_calls_use_all_threads() {
    replicas_that_compute_have_equal_logs(|builder| builder).await;
    plain_calls_compute_on_all_threads(|builder| builder).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn over_quic_replicas_stay_equal_and_plain_calls_use_all_threads() {
    replicas_that_compute_have_equal_logs(Builder::quic).await;
    plain_calls_compute_on_all_threads(Builder::quic).await;
}
