//! The data directory of a trial does not make a cluster depend on one disk.

use std::path::Path;

use dchan::{Builder, Node};
use dchan_test_support::{free_addresses, soon};

fn founder(addrs: &[String], at: usize, dir: &Path) -> Builder {
    Node::builder(&addrs[at]).founders(addrs).data_dir(dir.join(at.to_string()))
}

/// Runs a sole founder at this address, and leaves a job in its directory.
async fn try_alone(addr: &str, data: &Path) {
    let node = soon("the trial", Node::builder(addr).data_dir(data).start()).await.unwrap();
    node.jobs::<u8>("mails").await.unwrap().push(1).await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_was_tried_alone_starts_only_with_a_second_vote_and_keeps_its_jobs() {
    let addrs = free_addresses::<2>();
    let dir = tempfile::tempdir().unwrap();
    try_alone(&addrs[0], &dir.path().join("0")).await;

    let second = tokio::spawn(founder(&addrs, 1, dir.path()).start());
    let first = soon("the first founder", founder(&addrs, 0, dir.path()).start()).await.unwrap();
    assert_eq!(first.founders().await.unwrap().len(), 2);

    let second = soon("the second founder", second).await.unwrap().unwrap();
    let mut worker = second.worker::<u8>("mails").await.unwrap();
    assert_eq!(*soon("the trial's job", worker.recv()).await.unwrap().unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_tried_alone_does_not_seem_to_join_another_cluster() {
    let addrs = free_addresses::<2>();
    let dir = tempfile::tempdir().unwrap();
    try_alone(&addrs[1], dir.path()).await;
    let _founder = soon("the founder", Node::builder(&addrs[0]).start()).await.unwrap();

    let joining = Node::builder(&addrs[1]).founders([&addrs[0]]).join().data_dir(dir.path());
    let Err(error) = soon("a refusal", joining.start()).await else {
        panic!("it has started in the cluster of its trial");
    };
    let said = format!("{:#}", anyhow::Error::from(error));
    assert!(said.contains("take an empty directory"), "{said}");
}
