//! Replicated queues, topics and backups over QUIC, on real sockets.

use std::{collections::BTreeSet, path::Path};

use dchan::{JobCounts, Node};
use dchan_test_support::{PATIENCE, Wait, free_addresses, soon};
use futures::future::try_join_all;

const WAIT: Wait = Wait::at_most(PATIENCE);

/// Starts three founders. The last node of the result has only joined, so all that it does crosses the network.
async fn start(dir: &Path) -> Vec<Node> {
    let founders = free_addresses::<3>();
    let builder = |listen: &str| Node::builder(listen).quic().peers(&founders);

    let mut starting = Vec::new();
    for (index, addr) in founders.iter().enumerate() {
        starting.push(builder(addr).data_dir(dir.join(index.to_string())).start());
    }
    starting.push(builder("127.0.0.1:0").join().start());
    soon("the cluster", try_join_all(starting)).await.unwrap()
}

/// Completes jobs until the queue is empty, and compares them with the expected ones.
async fn work_off(node: &Node, name: &str, expected: &BTreeSet<String>) {
    let queue = soon("the queue", node.jobs::<String>(name)).await.unwrap();
    let mut worker = soon("a worker", node.worker::<String>(name)).await.unwrap();

    // A set, because a job may run twice if the leader changes on a busy machine.
    let mut done = BTreeSet::new();
    let working = async {
        while let Some(job) = worker.recv().await.unwrap() {
            done.insert(job.as_str().to_owned());
            job.done().await;
        }
    };
    let emptied = WAIT.until_async("an empty queue", async || {
        queue.counts().await.unwrap() == JobCounts::default()
    });
    tokio::select! {
        () = working => panic!("the worker of {name} was closed"),
        () = emptied => {}
    }

    // The jobs are too long to print.
    assert!(done == *expected, "{name} had other jobs");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_and_events_are_worked_off_and_return_with_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("queues.backup");
    let nodes = start(dir.path()).await;
    let client = nodes.last().unwrap();

    // The smallest job fits into a packet, and the largest takes dozens.
    let mails = BTreeSet::from([1, 1_000, 10_000, 200_000].map(|len| "m".repeat(len)));
    let queue = soon("the queue", client.jobs::<String>("mails")).await.unwrap();
    for mail in &mails {
        soon("a push", queue.push(mail.clone())).await.unwrap();
    }

    for name in ["stock", "stats"] {
        let subscribing = client.jobs::<String>(name).subscribe("order.*");
        soon("a subscription", subscribing).await.unwrap();
    }
    let events = BTreeSet::from(["a widget", "a gadget"].map(String::from));
    let topic = soon("the topic", client.topic::<String>("order.placed")).await.unwrap();
    for event in &events {
        soon("a publish", topic.publish(event.clone())).await.unwrap();
    }

    soon("the backup", client.backup(&backup)).await.unwrap();
    let queues = [("mails", &mails), ("stock", &events), ("stats", &events)];
    for (name, jobs) in queues {
        work_off(client, name, jobs).await;
    }

    // The queues are empty now, so the backup can fill them again.
    soon("the restore", client.restore(&backup)).await.unwrap();
    let resumed = soon("the resumption", client.resume_restored()).await.unwrap();
    assert_eq!(resumed, queues.len());
    for (name, jobs) in queues {
        work_off(client, name, jobs).await;
    }
}
