//! The metrics that alerts need, and the alert rules in `docs/alerts`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::ErrorKind,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use dchan::{Node, testing::Cluster};
use dchan_test_support::{not_tested, soon, until};
use tokio::time::sleep;

const RULES: &str = include_str!("../../../docs/alerts/rules.yml");
const RULE_TESTS: &str = include_str!("../../../docs/alerts/tests.yml");

/// Returns the value of the only sample whose name and labels begin with `series`.
#[track_caller]
fn value(node: &Node, series: &str) -> f64 {
    let text = node.metrics().to_prometheus();
    let is_it = |line: &&str| line.strip_prefix(series).is_some_and(|rest| !rest.starts_with('_'));
    let [line] = text.lines().filter(is_it).collect::<Vec<_>>()[..] else {
        panic!("{series}: {text}")
    };
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Runs promtool and checks that it has no complaint, if it is installed.
#[track_caller]
fn promtool(args: &[&str], stdin: Stdio) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/alerts");
    match Command::new("promtool").args(args).current_dir(dir).stdin(stdin).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            not_tested("there is no program `promtool`");
        }
        output => {
            let output = output.unwrap();
            let said = [output.stdout, output.stderr].concat();
            assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&said));
        }
    }
}

#[tokio::test]
async fn a_queue_and_its_worker_count_and_time_their_jobs() {
    let cluster = Cluster::start(2).founders(1).await;
    let (leader, other) = (cluster.node(0), cluster.node(1));
    let queue = leader.jobs::<u32>("mails").attempts(2).await.unwrap();
    queue.push(0).after(Duration::from_secs(3600)).unique("key").await.unwrap();
    queue.push(0).unique("key").await.unwrap();
    let oldest = || value(&leader, "dchan_oldest_waiting_job_seconds{namespace=\"mails\"");
    assert_eq!(oldest(), 0.0, "a delayed job is not waiting");
    for job in 1..=3 {
        queue.push(job).await.unwrap();
    }
    until("the oldest job ages", || oldest() >= 0.05).await;
    queue.pause().await.unwrap();
    assert_eq!(value(&leader, "dchan_paused_queues"), 1.0);
    queue.resume().await.unwrap();

    let mut worker = other.worker::<u32>("mails").at_once(1).await.unwrap();
    for _ in 0..4 {
        let job = soon("a job", worker.recv()).await.unwrap().unwrap();
        assert_eq!(value(&other, "dchan_worker_running_jobs"), 1.0);
        // This is the work, whose duration is a lower bound for the histograms.
        sleep(Duration::from_millis(10)).await;
        match (*job, job.attempt()) {
            (1, _) | (2, 2) => drop(job.done()),
            (2, _) => job.retry_in(Duration::ZERO),
            _ => job.refuse("no address"),
        }
    }
    let ended =
        || value(&leader, "dchan_jobs_done_total") + value(&leader, "dchan_jobs_failed_total");
    until("all outcomes are recorded", || ended() == 3.0).await;
    for (node, series, expected) in [
        (&leader, "dchan_jobs_pushed_total", 4.0),
        (&leader, "dchan_pushes_failed_total", 0.0),
        (&leader, "dchan_jobs_done_total", 2.0),
        (&leader, "dchan_job_attempts_failed_total", 2.0),
        (&leader, "dchan_job_wait_seconds_count", 4.0),
        (&leader, "dchan_job_run_seconds_count", 4.0),
        (&leader, "dchan_oldest_waiting_job_seconds", 0.0),
        (&leader, "dchan_paused_queues", 0.0),
        (&other, "dchan_worker_slots{namespace=\"mails\",receiver=", 1.0),
        (&other, "dchan_worker_jobs_done_total", 2.0),
        (&other, "dchan_worker_attempts_failed_total", 2.0),
        (&other, "dchan_worker_job_seconds_count", 4.0),
    ] {
        assert_eq!(value(node, series), expected, "{series}");
    }
    assert!(value(&leader, "dchan_job_wait_seconds_sum") >= 0.05);
    assert!(value(&leader, "dchan_job_run_seconds_sum") >= 0.04);
    assert!(value(&other, "dchan_worker_job_seconds_sum") >= 0.04);
}

#[tokio::test(start_paused = true)]
async fn a_server_counts_and_times_its_calls() {
    let cluster = Cluster::start(2).await;
    let (caller, node) = (cluster.node(0), cluster.node(1));
    let take = async |seconds: u64| sleep(Duration::from_secs(seconds)).await;
    let _server = node.serve("price", take).await.unwrap();
    let client = caller.client::<u64, ()>("price").await.unwrap();
    for seconds in [0, 2] {
        client.call(seconds).await.unwrap();
    }
    let _panics = caller
        .serve("panics", async |(): ()| assert!(std::thread::panicking(), "as expected"))
        .await
        .unwrap();
    node.client::<(), ()>("panics").await.unwrap().call(()).await.unwrap_err();
    assert_eq!(value(&caller, "dchan_server_calls_failed_total{call=\"panics\""), 1.0);
    assert_eq!(value(&node, "dchan_server_calls_failed_total{call=\"price\""), 0.0);
    assert_eq!(value(&node, "dchan_server_call_seconds_count"), 2.0);
    let metrics = node.metrics();
    let used = metrics.servers[0].answered.buckets().filter(|(_, count)| *count > 0);
    let bounds: Vec<_> = used.map(|(bound, _)| bound.as_micros()).collect();
    assert_eq!(bounds, [100, 2_500_000]);
    assert_eq!(metrics.workers, [], "a server is no worker");
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_is_needed_and_down_differs_from_an_idle_one() {
    let cluster = Cluster::start(2).await;
    let (node, peer) = (cluster.node(0), cluster.node(1));
    let link = || ["dchan_link_needed", "dchan_link_up"].map(|name| value(&node, name));
    let _receiver = peer.receiver::<u32>("orders").await.unwrap();
    let sender = node.sender::<u32>("orders").await.unwrap();
    sender.wait_for_receivers(1).await.unwrap();
    assert_eq!(link(), [1.0, 1.0]);
    cluster.partition(0, 1);
    until("the peer is down", || link() == [1.0, 0.0]).await;
    // This is long after its lanes were given up for the first time.
    sleep(Duration::from_secs(300)).await;
    assert_eq!(link(), [1.0, 0.0]);

    // The receiver may be waiting for the end of this sender, so the link is needed until it has been told.
    drop(sender);
    sleep(Duration::from_secs(300)).await;
    assert_eq!(link(), [1.0, 0.0]);
    cluster.heal(0, 1);
    until("the news has arrived", || node.metrics().peers.values().all(|peer| !peer.needed)).await;

    cluster.partition(0, 1);
    sleep(Duration::from_secs(300)).await;
    assert!(node.metrics().peers.values().all(|peer| !peer.needed && !peer.up));
}

#[tokio::test]
async fn the_rules_use_only_metrics_that_exist() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("127.0.0.1:0")
        .data_dir(dir.path().join("data"))
        .start()
        .await
        .unwrap();
    let _queue = node.jobs::<u32>("mails").await.unwrap();
    let _worker = node.worker::<u32>("mails").await.unwrap();
    let _server = node.serve("price", async |(): ()| ()).await.unwrap();
    assert_eq!([value(&node, "dchan_founders"), value(&node, "dchan_founders_up")], [1.0, 1.0]);
    let text = node.metrics().to_prometheus();
    node.shutdown().await.unwrap();

    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
        words.filter(|word| word.starts_with("dchan_")).map(String::from).collect()
    };
    let (used, exported) = (names(RULES), names(&text));
    assert!(used.len() > 20, "{used:?}");
    assert_eq!(used.difference(&exported).next(), None);

    let path = dir.path().join("metrics");
    fs::write(&path, text).unwrap();
    promtool(&["check", "metrics"], File::open(path).unwrap().into());
}

#[test]
fn every_rule_has_a_test_and_passes_it() {
    let after = |text: &'static str, key| {
        text.lines()
            .filter_map(|line| Some(line.split_once(key)?.1))
            .collect::<Vec<_>>()
    };
    assert_eq!(after(RULES, "- alert: "), after(RULE_TESTS, "alertname: "));
    promtool(&["check", "rules", "rules.yml"], Stdio::null());
    promtool(&["test", "rules", "tests.yml"], Stdio::null());
}

#[tokio::test]
async fn a_worker_with_many_slots_times_a_sample_of_its_jobs() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut worker = node.worker::<u32>("mails").at_once(1000).await.unwrap();
    let sender = node.sender::<u32>("mails").await.unwrap();

    for job in 0..170 {
        sender.send(job).await.unwrap();
        soon("a job", worker.recv()).await.unwrap().unwrap().done();
    }

    until("all jobs are counted", || value(&node, "dchan_worker_jobs_done_total") == 170.0).await;
    assert_eq!(value(&node, "dchan_worker_job_seconds_count"), 10.0);
}
