//! A singleton whose holders and leaders stop, are killed or are cut off.

use std::future::pending;

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::*;
use crate::{Lease, SingletonError};

/// The nodes that have held the lease, in their order.
#[derive(Default)]
struct Tenures(Seen<(usize, Lease)>);

impl Tenures {
    fn offer(&self, cluster: &Cluster, at: usize) -> JoinHandle<Result<(), SingletonError>> {
        let seen = self.0.clone();
        cluster.spawn(
            at,
            cluster.node(at).singleton("s").run(async move |lease| {
                seen.lock().push((at, lease));
                pending::<Result<(), String>>().await
            }),
        )
    }

    /// Waits for the tenure with this index, and returns its node.
    async fn holder(&self, index: usize, within: Duration) -> usize {
        Wait::at_most(within)
            .until("the next holder", || self.0.lock().len() > index)
            .await;
        let all = self.0.lock();
        assert_eq!(all.len(), index + 1);
        let (at, lease) = &all[index];
        assert!(lease.is_valid());
        assert!(
            all[..index]
                .iter()
                .all(|(_, earlier)| !earlier.is_valid() && earlier.token() < lease.token())
        );
        *at
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_loses_the_private_sender_of_the_task() {
    let cluster = Cluster::start(2).founders(1).await;
    let holder = cluster.node(1);
    let from = holder.id();
    let task = async move |_| {
        let mut senders = holder.receiver::<crate::Sender<u32>>("senders").await.unwrap();
        let sender = senders.recv().await.unwrap().unwrap();
        sender.send(1).await.unwrap();
        pending::<Result<(), String>>().await
    };
    cluster.spawn(1, cluster.node(1).singleton("s").run(task));

    let (sender, mut numbers) = cluster.node(0).channel::<u32>();
    cluster.node(0).sender("senders").await.unwrap().send(sender).await.unwrap();
    assert_eq!(numbers.recv().await, Ok(Some(1)));
    cluster.node(1).shutdown().await.unwrap();
    assert_eq!(numbers.recv().await, Err(crate::RecvError::SenderLost { from }));
    assert_eq!(numbers.recv().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn it_moves_in_time_after_a_shutdown_a_partition_and_a_kill() {
    let cluster = Cluster::start(7).founders(3).await;
    let tenures = Tenures::default();
    let mut offers = Vec::from_iter((3..7).map(|at| tenures.offer(&cluster, at)));
    let first = tenures.holder(0, LONG).await;
    cluster.node(first).shutdown().await.unwrap();
    assert_eq!(offers.remove(first - 3).await.unwrap(), Ok(()));
    cluster.isolate(tenures.holder(1, SECOND).await);
    cluster.kill(tenures.holder(2, 15 * SECOND).await).await;
    let last = tenures.holder(3, 15 * SECOND).await;
    let shown = cluster.node(0).overview().next().await.singletons;
    assert_eq!((&*shown[0].name, &*shown[0].node), ("s", cluster.node(last).addr().as_str()));
}

#[tokio::test(start_paused = true)]
async fn it_outlives_its_leader_and_stops_without_a_quorum() {
    let (cluster, queue) = start().await;
    let tenures = Tenures::default();
    tenures.offer(&cluster, CLIENT);
    tenures.offer(&cluster, WORKER);
    tenures.holder(0, LONG).await;
    let old = leader(&cluster, &queue).await;
    cluster.isolate(old);
    sleep(30 * SECOND).await;
    tenures.holder(0, SECOND).await;

    cluster.kill((old + 1) % 3).await;
    Wait::at_most(11 * SECOND)
        .until("it stops", || !tenures.0.lock()[0].1.is_valid())
        .await;
    cluster.reconnect(old);
    tenures.holder(1, LONG).await;
}

#[tokio::test(start_paused = true)]
async fn it_is_offered_again_with_backoff_after_it_returns_or_panics() {
    let cluster = Cluster::start(1).founders(1).await;
    let starts = Seen::default();
    let task = async |_| {
        starts.lock().push(Instant::now());
        assert_ne!(starts.lock().len(), 2, "the second run panics");
        Ok::<_, String>(())
    };
    timeout(12 * SECOND, cluster.node(0).singleton("s").run(task))
        .await
        .unwrap_err();
    assert!(starts.lock().windows(2).map(|it| (it[1] - it[0]).as_secs()).eq([1, 2, 4]));
    assert!(matches!(
        cluster.node(0).singleton("").run(task).await,
        Err(SingletonError::Refused(_))
    ));
}
