//! A broadcast goes to all receivers: each gets every one from its first to its last, in order.

use tokio::time::{sleep, timeout};

use super::{jobs::kill, *};
use crate::{Change, FlushError, SendError};

const SOON: Duration = Duration::from_secs(20);
/// Distinguishes broadcasts from other messages.
const TO_ALL: u64 = 1 << 32;

impl Cluster {
    /// A receiver on each node, with this capacity, and a sender at `a`.
    pub(super) async fn open(&self, capacity: usize) -> (Sender<u64>, Vec<Receiver<u64>>) {
        let mut receivers = Vec::new();
        for node in self.nodes() {
            receivers.push(node.receiver("n").capacity(capacity).await.unwrap());
        }
        let sender = self.a.sender("n").await.unwrap();
        sender.wait_for_receivers(3).await.unwrap();
        (sender, receivers)
    }
}

/// Broadcasts within a time in which it cannot hang.
async fn tell(sender: &Sender<u64>, value: u64) -> usize {
    timeout(SOON, sender.broadcast(value))
        .await
        .expect("a broadcast hangs")
        .unwrap()
}

/// Takes messages, with a pause after each, until none has come for three seconds.
async fn all(receiver: &mut Receiver<u64>, pause: Duration) -> Vec<u64> {
    let mut got = Vec::new();
    while let Ok(Ok(Some(value))) = timeout(Duration::from_secs(3), receiver.recv()).await {
        got.push(value);
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
    got
}

/// Takes messages in the background until none has come for three seconds.
fn taking(mut receiver: Receiver<u64>, pause: Duration) -> tokio::task::JoinHandle<Vec<u64>> {
    tokio::spawn(async move { all(&mut receiver, pause).await })
}

/// Where numbers are missing between the first and the last one.
fn gaps(got: &[u64]) -> Vec<(u64, u64)> {
    got.windows(2)
        .filter(|pair| pair[1] != pair[0] + 1)
        .map(|pair| (pair[0], pair[1]))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn each_receiver_gets_all_in_order_with_other_messages() {
    for capacity in [1, 100] {
        let cluster = Cluster::start().await;
        let (sender, receivers) = cluster.open(capacity).await;
        let pauses = [0, 1, 7].map(Duration::from_millis);
        let tasks: Vec<_> =
            receivers.into_iter().zip(pauses).map(|(it, pause)| taking(it, pause)).collect();
        for n in 0..200 {
            if n % 3 == 0 {
                assert_eq!(tell(&sender, TO_ALL | n).await, 3);
            } else {
                timeout(SOON, sender.send(n)).await.expect("a send hangs").unwrap();
            }
        }
        for task in tasks {
            let got = task.await.unwrap();
            assert!(got.iter().map(|n| n & (TO_ALL - 1)).is_sorted(), "{got:?}");
            assert_eq!(got.iter().filter(|n| **n >= TO_ALL).count(), 67);
        }
        sender.flush().await.unwrap();
        let ledger = sender.ledger();
        assert_eq!((ledger.accepted, ledger.taken), (133 + 201, 133 + 201), "{ledger}");
    }
}

#[tokio::test(start_paused = true)]
async fn broadcasts_and_other_messages_take_turns() {
    for capacity in [1, 4, 100] {
        let cluster = Cluster::start().await;
        let (sender, receivers) = cluster.open(capacity).await;
        let _taking: Vec<_> =
            receivers.into_iter().map(|it| taking(it, Duration::from_millis(1))).collect();
        for _ in 0..8 {
            let sender = sender.clone();
            tokio::spawn(async move { while sender.send(0).await.is_ok() {} });
        }
        sleep(Duration::from_millis(500)).await;
        for n in 0..10 {
            assert_eq!(tell(&sender, TO_ALL | n).await, 3);
        }
        for _ in 0..8 {
            let sender = sender.clone();
            tokio::spawn(async move { while sender.broadcast(0).await.is_ok() {} });
        }
        sleep(Duration::from_millis(500)).await;
        for n in 0..10 {
            timeout(SOON, sender.send(n)).await.expect("a send hangs").unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_takes_nothing_holds_up_only_broadcasts() {
    let cluster = Cluster::start().await;
    let (sender, mut receivers) = cluster.open(1).await;
    let stuck = receivers.pop().unwrap();
    let _taking: Vec<_> = receivers.into_iter().map(|it| taking(it, Duration::ZERO)).collect();
    let waiting = sender.clone();
    let broadcasts = tokio::spawn(async move {
        for n in 0..10 {
            assert_eq!(waiting.broadcast(TO_ALL | n).await.unwrap(), if n < 2 { 3 } else { 2 });
        }
    });
    sleep(Duration::from_secs(1)).await;
    for n in 0..100 {
        timeout(SOON, sender.send(n)).await.expect("a send hangs").unwrap();
    }
    assert!(!broadcasts.is_finished());
    drop(stuck);
    timeout(SOON, broadcasts).await.expect("a broadcast hangs").unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_holder_of_a_permit_may_broadcast() {
    let cluster = Cluster::start().await;
    let (sender, receivers) = cluster.open(1).await;
    let permit = sender.reserve().await.unwrap();
    assert_eq!(tell(&sender, 1).await, 3);
    permit.send(2).unwrap();
    let mut got = Vec::new();
    for task in receivers.into_iter().map(|it| taking(it, Duration::ZERO)) {
        got.push(task.await.unwrap());
    }
    got.sort();
    assert_eq!(got, [vec![1], vec![1], vec![1, 2]]);
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_that_waits_for_a_receiver_ends_when_that_leaves() {
    for how in 0..5 {
        let cluster = Cluster::start().await;
        let (sender, mut receivers) = cluster.open(1).await;
        let mut last = receivers.pop().unwrap();
        for mut receiver in receivers {
            tokio::spawn(async move { while let Ok(Some(_)) = receiver.recv().await {} });
        }
        let waiting = sender.clone();
        let broadcasts = tokio::spawn(async move {
            let mut told = Vec::new();
            for n in 0..4 {
                told.push(waiting.broadcast(n).await.unwrap());
            }
            told
        });
        sleep(Duration::from_secs(1)).await;
        assert!(!broadcasts.is_finished());
        match how {
            0 => drop(last),
            1 => last.close(),
            2 => cluster.network.partition(cluster.a.addr(), cluster.c.addr()),
            3 => kill(&cluster.c).await,
            _ => {
                let namespace = Namespace::new("n").unwrap();
                cluster.list.change(&[Change::ReceiverGone { namespace, id: last.id() }]);
            }
        }
        let told = timeout(Duration::from_secs(60), broadcasts).await;
        let told = told.unwrap_or_else(|_| panic!("{how}: {}", sender.ledger())).unwrap();
        assert_eq!(told[3], 2, "{how}: {told:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_receivers_copy_goes_to_no_other_one() {
    for at_least_once in [false, true] {
        let cluster = Cluster::start().await;
        let b = cluster.b.receiver::<u64>("n").await.unwrap();
        let _c = cluster.c.receiver::<u64>("n").await.unwrap();
        let opened = cluster.a.sender::<u64>("n");
        let sender = if at_least_once {
            opened.at_least_once().await
        } else {
            opened.await
        };
        let sender = sender.unwrap();
        sender.wait_for_receivers(2).await.unwrap();
        assert_eq!(tell(&sender, 7).await, 2);
        sleep(Duration::from_millis(100)).await;
        kill(&cluster.c).await;
        assert_eq!(taking(b, Duration::ZERO).await.unwrap(), [7]);
        let flushed = timeout(Duration::from_secs(60), sender.flush()).await.unwrap();
        assert!(matches!(flushed, Err(FlushError { unknown: 1, dropped: 0, .. })), "{flushed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn copies_that_a_receiver_returns_are_no_loss() {
    let cluster = Cluster::start().await;
    let (sender, mut receivers) = cluster.open(100).await;
    for n in 0..5 {
        assert_eq!(tell(&sender, n).await, 3);
    }
    sleep(Duration::from_secs(1)).await;
    // One in another process, and one in this.
    drop(receivers.pop());
    drop(receivers.remove(0));
    assert_eq!(all(&mut receivers[0], Duration::ZERO).await, [0, 1, 2, 3, 4]);
    timeout(SOON, sender.flush()).await.unwrap().unwrap();
    let ledger = sender.ledger();
    assert_eq!((ledger.taken, ledger.dropped.left), (5, 10), "{ledger}");
    assert!(ledger.balances());
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_joins_while_a_broadcast_waits_gets_it() {
    let cluster = Cluster::start().await;
    let (sender, receivers) = cluster.open(1).await;
    let waiting = sender.clone();
    let broadcasts = tokio::spawn(async move {
        let mut told = Vec::new();
        for n in 0..4 {
            told.push(waiting.broadcast(n).await.unwrap());
        }
        told
    });
    sleep(Duration::from_secs(1)).await;
    let new = cluster.b.receiver::<u64>("n").await.unwrap();
    sender.wait_for_receivers(4).await.unwrap();
    let _taking: Vec<_> = receivers.into_iter().map(|it| taking(it, Duration::ZERO)).collect();
    let got = taking(new, Duration::ZERO).await.unwrap();
    assert_eq!(broadcasts.await.unwrap(), [3, 3, 4, 4]);
    assert_eq!(got, [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_broadcast_has_gone_to_all_or_to_none() {
    let cluster = Cluster::start().await;
    let (sender, mut receivers) = cluster.open(1).await;
    let (mut told, mut got) = (Vec::new(), vec![Vec::new(); 3]);
    for n in 0..200 {
        if timeout(Duration::from_millis(n % 7), sender.broadcast(n)).await.is_ok() {
            told.push(n);
        }
        if let Some(receiver) = receivers.get_mut(n as usize % 4)
            && let Ok(next) = timeout(Duration::from_millis(3), receiver.recv()).await
        {
            got[n as usize % 4].extend(next.unwrap());
        }
    }
    for (receiver, got) in receivers.iter_mut().zip(&mut got) {
        got.extend(all(receiver, Duration::ZERO).await);
        assert_eq!(*got, told);
    }
    assert!(told.len() > 20 && told.len() < 180, "{} of 200", told.len());
    assert_eq!(tell(&sender, 1000).await, 3, "all credit is free again");
}

#[tokio::test(start_paused = true)]
async fn workers_get_no_broadcasts() {
    let cluster = Cluster::start().await;
    let mut workers = Vec::new();
    for node in cluster.nodes() {
        workers.push(node.worker::<u64>("n").await.unwrap());
    }
    let sender = cluster.a.sender::<u64>("n").await.unwrap();
    assert_eq!(tell(&sender, 1).await, 0);
    let receiver = cluster.b.receiver::<u64>("n").await.unwrap();
    sender.wait_for_receivers(4).await.unwrap();
    assert_eq!(tell(&sender, 2).await, 1);
    assert_eq!(taking(receiver, Duration::ZERO).await.unwrap(), [2]);
    for worker in &mut workers {
        timeout(Duration::from_secs(1), worker.recv()).await.expect_err("a job came");
    }
}

/// Nodes broadcast to the same receivers, whose capacity is one message, or a few bytes.
async fn crossed(bytes: usize) {
    let cluster = Cluster::start().await;
    let mut tasks = Vec::new();
    for node in cluster.nodes() {
        let receiver = node.receiver::<u64>("n").capacity(1).capacity_bytes(bytes).await.unwrap();
        tasks.push(taking(receiver, Duration::from_millis(1)));
    }
    let mut telling = Vec::new();
    for (node, at) in cluster.nodes().into_iter().zip(0..) {
        let sender = node.sender::<u64>("n").await.unwrap();
        sender.wait_for_receivers(3).await.unwrap();
        for task in 0..3 {
            let (sender, first) = (sender.clone(), at * 1_000_000 + task * 10_000);
            telling.push(tokio::spawn(async move {
                for n in 0..100 {
                    assert_eq!(tell(&sender, first + n).await, 3);
                    if n % 4 == 0 {
                        let sent = timeout(SOON, sender.send(TO_ALL + first + n)).await;
                        sent.expect("a send hangs").unwrap();
                    }
                }
            }));
        }
    }
    for task in telling {
        task.await.unwrap();
    }
    let mut orders = Vec::new();
    for task in tasks {
        let got: Vec<_> = task.await.unwrap().into_iter().filter(|n| *n < TO_ALL).collect();
        assert_eq!(got.len(), 900);
        orders.push(
            [0, 1, 2].map(|node| {
                got.iter().copied().filter(|n| n / 1_000_000 == node).collect::<Vec<_>>()
            }),
        );
    }
    assert!(orders.iter().all(|order| *order == orders[0]), "one order for each sending node");
}

#[tokio::test(start_paused = true)]
async fn the_broadcasts_of_a_node_have_one_order_everywhere() {
    crossed(1 << 20).await;
    crossed(8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_broadcasts_of_a_node_have_one_order_on_several_threads() {
    crossed(1 << 20).await;
}

#[tokio::test(start_paused = true)]
async fn each_receiver_can_answer_through_a_sender_in_the_message() {
    let cluster = Cluster::start().await;
    for (node, after) in cluster.nodes().into_iter().zip(1..) {
        let mut receiver = node.receiver::<Sender<u64>>("ask").await.unwrap();
        tokio::spawn(async move {
            sleep(Duration::from_secs(after)).await;
            let answer = receiver.recv().await.unwrap().unwrap();
            answer.send(after).await.unwrap();
            drop(answer);
            sleep(Duration::from_secs(100)).await;
        });
    }
    let sender = cluster.a.sender::<Sender<u64>>("ask").await.unwrap();
    sender.wait_for_receivers(3).await.unwrap();
    let (answer, answers) = cluster.a.channel::<u64>();
    assert_eq!(sender.broadcast(answer).await.unwrap(), 3);
    let (mut got, mut answers) = (Vec::new(), answers);
    while let Some(answer) = timeout(SOON, answers.recv()).await.expect("it ends").unwrap() {
        got.push(answer);
    }
    assert_eq!(got, [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_is_as_large_as_all_receivers_accept() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let mut receivers = Vec::new();
    for at in [&a, &b] {
        receivers.push(at.receiver::<Vec<u8>>("n").capacity_bytes(100_000).await.unwrap());
    }
    let sender = a.sender::<Vec<u8>>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    let large = vec![1; 1 << 20];
    let telling = tokio::spawn(async move {
        for _ in 0..10 {
            let told = timeout(SOON, sender.broadcast(large.clone())).await;
            assert_eq!(told.expect("a broadcast hangs").unwrap(), 2);
        }
        (sender, large)
    });
    for _ in 0..10 {
        for receiver in &mut receivers {
            assert_eq!(receiver.recv().await.unwrap().unwrap().len(), 1 << 20);
        }
    }
    let (sender, large) = telling.await.unwrap();
    let small = node_with(&network, &list, "s:1", |config| config.limits.message = 100_000).await;
    let _small = small.receiver::<Vec<u8>>("n").await.unwrap();
    sender.wait_for_receivers(3).await.unwrap();
    let refused = sender.broadcast(large.clone()).await.unwrap_err();
    assert!(matches!(&refused, SendError::TooLarge { limit: 100_000, .. }), "{refused}");
    assert_eq!(refused.into_inner(), large);
    for receiver in &mut receivers {
        timeout(Duration::from_secs(1), receiver.recv())
            .await
            .expect_err("it went to nobody");
    }
}

#[tokio::test(start_paused = true)]
async fn a_living_receiver_that_seems_gone_gets_all() {
    for at_least_once in [false, true] {
        let cluster = Cluster::start().await;
        let b = cluster.b.receiver::<u64>("n").await.unwrap();
        let opened = cluster.a.sender::<u64>("n");
        let sender = if at_least_once {
            opened.at_least_once().await
        } else {
            opened.await
        };
        let sender = sender.unwrap();
        sender.wait_for_receivers(1).await.unwrap();
        let taking = taking(b, Duration::ZERO);
        for n in 0..400 {
            if n == 100 {
                cluster.network.partition(cluster.a.addr(), cluster.b.addr());
                let network = cluster.network.clone();
                tokio::spawn(async move {
                    sleep(Duration::from_secs(2)).await;
                    network.heal_all();
                });
            }
            assert_eq!(tell(&sender, n).await, 1);
            sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(taking.await.unwrap(), (0..400).collect::<Vec<_>>());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_ends_its_broadcasts() {
    let cluster = Cluster::start().await;
    let (sender, mut receivers) = cluster.open(2).await;
    let waiting = sender.clone();
    let telling = tokio::spawn(async move {
        for n in 0.. {
            if let Err(error) = waiting.broadcast(n).await {
                return (n, error);
            }
        }
        unreachable!()
    });
    sleep(Duration::from_secs(1)).await;
    drop(receivers.remove(0));
    let tasks: Vec<_> =
        receivers.into_iter().map(|it| taking(it, Duration::from_millis(10))).collect();
    timeout(SOON, cluster.a.clone().shutdown()).await.unwrap().unwrap();
    let (told, error) = timeout(SOON, telling).await.unwrap().unwrap();
    assert!(matches!(error, SendError::Closed(_)), "{error}");
    for task in tasks {
        assert_eq!(task.await.unwrap(), (0..told).collect::<Vec<_>>());
    }
}

/// Receivers come and go, and connections break, while several tasks broadcast and send.
async fn churn(seed: u64, cuts: bool) {
    let cluster = Arc::new(Cluster::start().await);
    let stop = tokio::time::Instant::now() + Duration::from_secs(1);
    let stays = taking(cluster.b.receiver("n").capacity(50).await.unwrap(), Duration::ZERO);
    let mut tasks = Vec::new();
    for at in 0..6 {
        let cluster = cluster.clone();
        let mut random = fastrand::Rng::with_seed(seed * 100 + at);
        tasks.push(tokio::spawn(async move {
            while tokio::time::Instant::now() < stop {
                let node = cluster.nodes()[at as usize % 3];
                let mut receiver =
                    node.receiver::<u64>("n").capacity(random.usize(1..20)).await.unwrap();
                let mut got = Vec::new();
                for _ in 0..random.usize(1..200) {
                    let next = timeout(Duration::from_millis(50), receiver.recv()).await;
                    got.extend(next.into_iter().filter_map(|next| next.unwrap()));
                    if tokio::time::Instant::now() >= stop {
                        break;
                    }
                }
                drop(receiver);
                is_without_gaps(&got);
            }
        }));
    }
    let sender = cluster.a.sender::<u64>("n").await.unwrap();
    for task in 0..4 {
        let sender = sender.clone();
        tasks.push(tokio::spawn(async move {
            for n in 0.. {
                if tokio::time::Instant::now() >= stop {
                    break;
                }
                tell(&sender, TO_ALL | task << 24 | n).await;
                if n % 5 == 0 {
                    timeout(SOON, sender.send(n)).await.expect("a send hangs").unwrap();
                }
            }
        }));
    }
    while cuts && tokio::time::Instant::now() < stop {
        sleep(Duration::from_millis(70)).await;
        cluster.network.cut_all();
    }
    for task in tasks {
        task.await.unwrap();
    }
    is_without_gaps(&stays.await.unwrap());
    timeout(SOON, sender.flush()).await.expect("a flush hangs").unwrap();
    let ledger = sender.ledger();
    assert!(ledger.balances() && ledger.in_flight == 0, "{ledger}");
}

/// Checks that the broadcasts of each task have no gap.
fn is_without_gaps(got: &[u64]) {
    for task in 0..4 {
        let of_task = |n: &&u64| **n >= TO_ALL && (**n >> 24) & 0xff == task;
        let numbers: Vec<_> = got.iter().filter(of_task).copied().collect();
        assert_eq!(gaps(&numbers), [], "task {task}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receivers_that_come_and_go_miss_none_in_between() {
    for seed in 0..4 {
        println!("seed {seed}");
        churn(seed, seed % 2 == 1).await;
    }
}
