//! Tasks that block threads of the node's runtime, in real time.

use std::{future::IntoFuture, thread, time::Duration};

use serde::{Deserialize, Serialize, Serializer};
use tokio::{runtime::Builder, sync::Notify, time::Instant};

use crate::{MemoryNetwork, Node, StaticMembership, node::tests::node};

const BLOCKED: Duration = Duration::from_secs(3);

/// The thread that waits for timers and sockets wakes a task, and goes on with it.
#[test]
fn timers_go_on_while_a_task_blocks_the_thread_that_waits_for_them() {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let _node = runtime.block_on(node(&network, &list, "a:1"));
    let soon = Duration::from_millis(100);
    let blocking = runtime.spawn(async move {
        tokio::time::sleep(soon).await;
        thread::sleep(BLOCKED);
    });
    let other = runtime.spawn(async move {
        let began = Instant::now();
        tokio::time::sleep(2 * soon).await;
        began.elapsed()
    });
    let slept = runtime.block_on(other).unwrap();
    assert!(slept < BLOCKED / 2, "it slept for {slept:?}");
    runtime.block_on(blocking).unwrap();
}

/// tokio lets no other thread take the task that was woken last on a thread. Here that is the one which sends what the job
/// has said before it began to compute.
#[test]
fn what_a_job_has_sent_leaves_while_it_blocks_its_thread() {
    let runtime = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (here, there) = (runtime(), runtime());
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = here.block_on(node(&network, &list, "a:1"));
    let b = there.block_on(node(&network, &list, "b:1"));
    let mut reports = here.block_on(a.receiver::<u8>("reports").into_future()).unwrap();
    let mut worker = there.block_on(b.worker::<u8>("jobs").into_future()).unwrap();
    let report = there.block_on(b.sender::<u8>("reports").into_future()).unwrap();
    let working = there.spawn(async move {
        let job = worker.recv().await.unwrap().unwrap();
        for part in 0..10 {
            report.send(part).await.unwrap();
        }
        thread::sleep(BLOCKED);
        job.done().await
    });
    let took = here.block_on(async {
        a.sender::<u8>("jobs").await.unwrap().send(1).await.unwrap();
        let began = Instant::now();
        for part in 0..10 {
            assert_eq!(reports.recv().await, Ok(Some(part)));
        }
        began.elapsed()
    });
    assert!(took < BLOCKED / 2, "the reports came after {took:?}");
    assert!(there.block_on(working).unwrap());
}

/// Notified when the encoding of a slow message begins.
static ENCODING: Notify = Notify::const_new();

/// A message that takes long to encode if it is `true`.
#[derive(Deserialize)]
struct Slow(bool);

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 {
            ENCODING.notify_one();
            thread::sleep(BLOCKED);
        }
        serializer.serialize_newtype_struct("Slow", &self.0)
    }
}

/// Waits until a node takes one of its peers for silent.
async fn suspicion_of(node: &Node) {
    let mut links = node.inner().shared.links.subscribe();
    links.wait_for(|links| links.values().any(|link| !link.alive)).await.unwrap();
}

/// The lane is locked meanwhile. The writer needs it for the earlier messages, and the reader for their receipts.
#[test]
fn nobody_is_suspected_while_a_message_takes_long_to_encode() {
    let runtime = Builder::new_multi_thread().worker_threads(8).enable_all().build().unwrap();
    runtime.block_on(async {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let a = node(&network, &list, "a:1").await;
        let b = node(&network, &list, "b:1").await;
        let mut receiver = b.receiver::<Slow>("n").await.unwrap();
        let sender = a.sender::<Slow>("n").await.unwrap();
        sender.send(Slow(false)).await.unwrap();
        receiver.recv().await.unwrap();

        tokio::spawn(async move {
            for _ in 0..20 {
                sender.send(Slow(false)).await.unwrap();
            }
            sender.send(Slow(true)).await.unwrap();
        });
        ENCODING.notified().await;
        tokio::select! {
            () = suspicion_of(&a) => panic!("the sender suspects the receiver"),
            () = suspicion_of(&b) => panic!("the receiver suspects the sender"),
            () = async { while !receiver.recv().await.unwrap().unwrap().0 {} } => {}
        }
    });
}
