//! Equal keys go to one receiver, in order. Of jobs with equal keys, one is begun at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use fastrand::Rng;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    cluster::{kill, remove},
    jobs::{next, soon},
    *,
};
use crate::{Job, SendError, Worker};

const KEYS: u64 = 50;

/// What was taken, by key: the receiver, and the number of the message.
type Taken = Arc<Mutex<BTreeMap<u64, Vec<(usize, u64)>>>>;

async fn sender(node: &Node) -> Sender<u64> {
    node.sender::<u64>("n")
        .keyed(|number| number % KEYS)
        .at_least_once()
        .await
        .unwrap()
}

/// Takes messages until the channel has been quiet for three seconds.
fn taking(mut receiver: Receiver<u64>, at: usize, taken: &Taken) -> tokio::task::JoinHandle<()> {
    let taken = taken.clone();
    tokio::spawn(async move {
        while let Ok(Ok(Some(n))) = timeout(Duration::from_secs(3), receiver.recv()).await {
            taken.lock().entry(n % KEYS).or_default().push((at, n));
        }
    })
}

/// Checks that the messages of each key came in order.
fn in_order(taken: &Taken, numbers: Range<u64>) {
    let taken = taken.lock();
    let all: u64 = taken.values().map(|numbers| numbers.len() as u64).sum();
    assert_eq!(all, numbers.end - numbers.start);
    for (key, numbers) in &*taken {
        assert!(numbers.is_sorted_by(|a, b| a.1 < b.1), "key {key}: {numbers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn equal_keys_go_to_one_receiver_in_order() {
    let (_network, a, b) = two().await;
    let taken = Taken::default();
    let mut tasks = Vec::new();
    for (at, node) in [&a, &b, &b, &a].into_iter().enumerate() {
        let receiver = node.receiver::<u64>("n").capacity(3).await.unwrap();
        tasks.push(taking(receiver, at, &taken));
    }
    let sender = sender(&a).await;
    for n in 0..5000 {
        soon("send", sender.send(n)).await.unwrap();
    }
    soon("flush", sender.flush()).await.unwrap();
    in_order(&taken, 0..5000);
    let mut used = BTreeSet::new();
    for numbers in taken.lock().values() {
        assert!(numbers.iter().all(|(at, _)| *at == numbers[0].0), "{numbers:?}");
        used.insert(numbers[0].0);
    }
    assert_eq!(used.len(), 4);
    assert!(sender.ledger().balances());
    drop(sender);
    for task in tasks {
        task.await.unwrap();
    }
}

/// Opens and closes receivers while messages flow. Returns how many were opened.
async fn come_and_go(node: Node, mut rng: Rng, first: usize, taken: Taken) {
    for life in 0..20 {
        let capacity = rng.usize(1..40);
        let mut receiver = node.receiver::<u64>("n").capacity(capacity).await.unwrap();
        let (taken, at, mut pauses) = (taken.clone(), first + life, rng.fork());
        let taking = async {
            while let Ok(Some(n)) = receiver.recv().await {
                taken.lock().entry(n % KEYS).or_default().push((at, n));
                if pauses.u8(0..4) == 0 {
                    sleep(Duration::from_millis(1)).await;
                }
            }
        };
        let _time_is_over = timeout(Duration::from_millis(rng.u64(0..300)), taking).await;
        receiver.hand_back().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_order_of_each_key_holds_while_receivers_come_and_go() {
    for seed in 0..6 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let (_network, a, b) = two().await;
        let taken = Taken::default();
        let last = b.receiver::<u64>("n").await.unwrap();
        let mut changing = JoinSet::new();
        for (at, node) in [&a, &b, &b].into_iter().enumerate() {
            changing.spawn(come_and_go(node.clone(), rng.fork(), at * 100, taken.clone()));
        }
        let last = taking(last, 999, &taken);
        let sender = sender(&a).await;
        for n in 0..4000 {
            timeout(Duration::from_secs(60), sender.send(n))
                .await
                .expect("send hangs")
                .unwrap();
            if rng.u8(0..8) == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
        timeout(Duration::from_secs(60), sender.flush())
            .await
            .expect("flush hangs")
            .unwrap();
        in_order(&taken, 0..4000);
        changing.join_all().await;
        last.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_holds_up_only_others_with_its_key() {
    for of_other_process in [true, false] {
        let (_network, a, b) = two().await;
        let node = if of_other_process { &b } else { &a };
        let mut worker = node.worker::<u64>("n").at_once(10).await.unwrap();
        let sender = sender(&a).await;
        // Two with key 1, one with key 2, and none waits for a slot.
        for n in [1, KEYS + 1, 2] {
            soon("send", sender.send(n)).await.unwrap();
        }
        let (first, other) = (next(&mut worker).await, next(&mut worker).await);
        assert_eq!([*first, *other], [1, 2]);
        assert!(timeout(Duration::from_secs(1), worker.recv()).await.is_err());
        // A failed one holds up its key until it has been tried again.
        first.retry();
        soon("send", sender.send(3)).await.unwrap();
        let third = next(&mut worker).await;
        assert_eq!(*third, 3);
        let again = next(&mut worker).await;
        assert_eq!((*again, again.attempt()), (1, 2));
        again.done();
        assert_eq!(*next(&mut worker).await, KEYS + 1);
        drop((third, other));
    }
}

/// Each job sends others with its own key before it ends, and takes the only slot of its worker.
#[tokio::test(start_paused = true)]
async fn a_job_may_send_others_with_its_own_key() {
    let (_network, a, b) = two().await;
    let mut workers = JoinSet::new();
    let done = Arc::new(Mutex::new(Vec::new()));
    for node in [&a, &b] {
        let mut worker = node.worker::<u64>("n").await.unwrap();
        let (sender, done) = (sender(node).await, done.clone());
        workers.spawn(async move {
            while let Ok(Ok(Some(job))) = timeout(Duration::from_secs(9), worker.recv()).await {
                for next in 1..3 {
                    if *job < 100 * KEYS {
                        soon("send", sender.send(*job * 2 + next * KEYS)).await.unwrap();
                    }
                }
                done.lock().push(*job);
                job.done();
            }
        });
    }
    let sender = sender(&a).await;
    soon("send", sender.send(KEYS)).await.unwrap();
    workers.join_all().await;
    // Each of them has two others, up to the hundredth.
    let mut expected = vec![KEYS];
    let mut at = 0;
    while let Some(job) = expected.get(at).copied() {
        expected.extend((1..3).filter(|_| job < 100 * KEYS).map(|next| job * 2 + next * KEYS));
        at += 1;
    }
    expected.sort_unstable();
    done.lock().sort_unstable();
    assert_eq!(*done.lock(), expected);
}

/// What has begun, by key, and whether it is done.
type Begun = Arc<Mutex<BTreeMap<u64, Vec<(u64, bool)>>>>;

/// Does jobs, some of which fail at first.
async fn work(worker: &mut Worker<u64>, mut rng: Rng, begun: &Begun) {
    while let Ok(Some(job)) = worker.recv().await {
        tokio::spawn(deal_with(job, rng.fork(), begun.clone()));
    }
}

async fn deal_with(job: Job<u64>, mut rng: Rng, begun: Begun) {
    let key = *job % KEYS;
    begun.lock().entry(key).or_default().push((*job, false));
    sleep(Duration::from_millis(rng.u64(0..30))).await;
    if rng.u8(0..10) == 0 {
        return job.retry_in(Duration::from_millis(rng.u64(0..100)));
    }
    let number = *job;
    if job.done().await {
        begun.lock().entry(key).or_default().push((number, true));
    }
}

#[tokio::test(start_paused = true)]
async fn the_jobs_of_each_key_are_done_in_order_while_workers_come_and_go() {
    for seed in 0..4 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let (network, list) = (MemoryNetwork::new(seed), StaticMembership::new());
        let a = node(&network, &list, "a:1").await;
        let begun = Begun::default();
        let mut hosts = JoinSet::new();
        for at in 0..4 {
            let (network, list, begun) = (network.clone(), list.clone(), begun.clone());
            let mut rng = rng.fork();
            hosts.spawn(async move {
                for life in 0.. {
                    let host = node(&network, &list, &format!("w{at}-{life}:1")).await;
                    let slots = rng.usize(1..6);
                    let mut worker = host.worker::<u64>("n").at_once(slots).await.unwrap();
                    let time = Duration::from_millis(rng.u64(50..1500));
                    let _time_is_over = timeout(time, work(&mut worker, rng.fork(), &begun)).await;
                    if rng.u8(0..3) == 0 {
                        kill(&host).await;
                        remove(&list, &host);
                    } else {
                        drop(worker);
                        host.shutdown().await.unwrap();
                    }
                }
            });
        }
        let sender = sender(&a).await;
        for n in 0..1500 {
            timeout(Duration::from_secs(60), sender.send(n))
                .await
                .expect("send hangs")
                .unwrap();
        }
        timeout(Duration::from_secs(900), sender.flush())
            .await
            .expect("flush hangs")
            .unwrap();
        hosts.shutdown().await;
        let ledger = sender.ledger();
        assert!(ledger.balances() && ledger.taken == 1500, "{ledger}");
        for (key, events) in &*begun.lock() {
            // A job may begin again, if its worker is lost. It never begins before an earlier one is done.
            let begins = events.iter().filter(|(_, done)| !done).map(|(number, _)| number);
            assert!(begins.is_sorted(), "key {key}: {events:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_with_keys_and_others_take_turns() {
    let (_network, a, b) = two().await;
    let mut receiver = b.receiver::<u64>("n").capacity(2).await.unwrap();
    let keyed = sender(&a).await;
    let plain = a.sender::<u64>("n").await.unwrap();
    for (sender, base) in [(keyed, 0), (plain, 1 << 32)] {
        for task in 0..4 {
            let sender = sender.clone();
            tokio::spawn(async move {
                for n in 0.. {
                    sender.send(base + n * 4 + task).await.unwrap();
                }
            });
        }
    }
    let mut counts = [0, 0];
    for _ in 0..2000 {
        let number = soon("a message", receiver.recv()).await.unwrap().unwrap();
        counts[usize::from(number >= 1 << 32)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 400), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn permits_and_sends_that_do_not_wait_keep_the_order() {
    let (_network, a, b) = two().await;
    let taken = Taken::default();
    let mut tasks = Vec::new();
    for at in 0..2 {
        let receiver = b.receiver::<u64>("n").capacity(5).await.unwrap();
        tasks.push(taking(receiver, at, &taken));
    }
    let sender = sender(&a).await;
    for n in 0..2000 {
        match n % 4 {
            0 => soon("a permit", sender.reserve()).await.unwrap().send(n).unwrap(),
            1 => soon("send", sender.send(n)).await.unwrap(),
            2 => sender.send_timeout(n, Duration::from_secs(9)).await.unwrap(),
            _ => {
                while sender.try_send(n).is_err() {
                    sleep(Duration::from_millis(1)).await;
                }
            }
        }
    }
    soon("flush", sender.flush()).await.unwrap();
    in_order(&taken, 0..2000);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_cannot_be_encoded_is_an_error() {
    struct Broken;
    impl serde::Serialize for Broken {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("broken"))
        }
    }
    let (_network, a, _b) = two().await;
    let _receiver = a.receiver::<u64>("n").await.unwrap();
    let sender = a.sender::<u64>("n").keyed(|_| Broken).await.unwrap();
    let error = soon("send", sender.send(7)).await.unwrap_err();
    assert!(matches!(error, SendError::Encode { value: 7, .. }), "{error:?}");
    assert!(sender.try_send(7).is_err());
}

/// What is in a job: the number of its key, and how many jobs with this key came before.
type Step = (u32, u32);

/// Takes jobs, and sends the next one with the same key before each is done.
async fn follow_up(node: Node, at: u32, steps: u32, begun: Arc<Mutex<Vec<(Step, u32)>>>) {
    let mut worker = node.worker::<Step>("n").at_once(4).await.unwrap();
    let sender = node.sender::<Step>("n").keyed(|(key, _)| *key).at_least_once();
    let sender = sender.await.unwrap();
    while let Ok(Some(job)) = worker.recv().await {
        let (key, step) = *job;
        begun.lock().push(((key, step), at));
        if step + 1 < steps {
            timeout(Duration::from_secs(60), sender.send((key, step + 1)))
                .await
                .unwrap()
                .unwrap();
        }
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_keys_move_that_must_when_workers_come_and_go() {
    const MANY: u32 = 10_000;
    const STEPS: u32 = 4;
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let begun = Arc::new(Mutex::new(Vec::new()));
    let (mut nodes, mut working) = (Vec::new(), JoinSet::new());
    for at in 0..9 {
        nodes.push(node(&network, &list, &format!("w{at}:1")).await);
    }
    for at in 0..8 {
        working.spawn(follow_up(nodes[at as usize].clone(), at, STEPS, begun.clone()));
    }
    let sender = a.sender::<Step>("n").keyed(|(key, _)| *key).at_least_once().await.unwrap();
    sender.wait_for_receivers(8).await.unwrap();
    for key in 0..MANY {
        soon("send", sender.send((key, 0))).await.unwrap();
        if key == MANY / 2 {
            // One comes, and then another one goes.
            working.spawn(follow_up(nodes[8].clone(), 8, STEPS, begun.clone()));
            sender.wait_for_receivers(9).await.unwrap();
            soon("shutdown", nodes[0].clone().shutdown()).await.unwrap();
        }
    }
    timeout(Duration::from_secs(600), sender.flush())
        .await
        .expect("flush hangs")
        .unwrap();
    while begun.lock().len() < (MANY * STEPS) as usize {
        sleep(Duration::from_millis(10)).await;
    }
    let mut of_key: BTreeMap<u32, Vec<(u32, u32)>> = BTreeMap::new();
    for ((key, step), at) in &*begun.lock() {
        of_key.entry(*key).or_default().push((*step, *at));
    }
    let mut moves = 0;
    for (key, steps) in &of_key {
        assert!(steps.is_sorted_by(|(before, _), (after, _)| before < after), "{key}: {steps:?}");
        moves += steps.windows(2).filter(|pair| pair[0].1 != pair[1].1).count();
    }
    // A ninth of the keys goes to the new worker, and an eighth was at the one that went, if they were begun before.
    let must = of_key.len() / 9 + of_key.len() / 8;
    assert!(moves * 10 < must * 12, "{moves} of {must}");
    working.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn jobs_behind_a_busy_key_take_no_more_memory_than_the_limit() {
    const LIMIT: usize = 1 << 20;
    for (size, is_local) in [(10_000, false), (10_000, true), (1, false)] {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let a =
            node_with(&network, &list, "a:1", |config| config.limits.retained = LIMIT as u64).await;
        let b = node(&network, &list, "b:1").await;
        let at = if is_local { &a } else { &b };
        let mut worker = at.worker::<String>("jobs").at_once(4).await.unwrap();
        let sender = a.sender::<String>("jobs").keyed(|_| 0).await.unwrap();
        // A small job takes more memory than its encoding.
        let most = LIMIT / size.max(64) + 2;
        let mut accepted = 0;
        while timeout(Duration::from_secs(5), sender.send("x".repeat(size))).await.is_ok() {
            accepted += 1;
            assert!(accepted <= most, "{accepted} jobs of {size} bytes were accepted");
        }
        assert!(accepted > LIMIT / (size + 1000), "{accepted} jobs of {size} bytes");
        assert_eq!(a.metrics().retained.bytes, 0, "plain channels keep their memory");
        for _ in 0..10 {
            soon("a job", worker.recv()).await.unwrap().unwrap().done();
        }
        soon("room", sender.send("x".repeat(size))).await.unwrap();
    }
}

/// As the documentation says: the order of a key holds among the senders of one node that choose alike.
#[tokio::test(start_paused = true)]
async fn jobs_of_one_key_overlap_only_if_their_senders_differ() {
    for (is_other_node, picks, overlap) in
        [(false, false, false), (false, true, true), (true, false, true)]
    {
        let (_network, a, b) = two().await;
        let mut worker = b.worker::<u64>("jobs").at_once(4).await.unwrap();
        let first = a.sender::<u64>("jobs").keyed(|key| *key).await.unwrap();
        let second = if is_other_node { &b } else { &a }.sender::<u64>("jobs").keyed(|key| *key);
        let second = if picks {
            second.pick(crate::Pick::Random)
        } else {
            second
        }
        .await
        .unwrap();
        soon("room", first.send(7)).await.unwrap();
        soon("room", second.send(7)).await.unwrap();
        let _running = next(&mut worker).await;
        assert_eq!(timeout(Duration::from_secs(10), worker.recv()).await.is_ok(), overlap);
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_job_of_a_key_follows_when_an_unreadable_one_is_given_up() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("n").await.unwrap();
    let texts = a.sender::<String>("n").keyed(|_| 0u64).at_least_once().await.unwrap();
    soon("send", texts.send("not a number".into())).await.unwrap();
    soon("send", sender(&a).await.send(KEYS)).await.unwrap();
    let within = 2 * a.inner().shared.config.times.lane;
    let job = timeout(within, worker.recv()).await.expect("the key is still blocked");
    assert_eq!(*job.unwrap().unwrap(), KEYS);
}

#[tokio::test(start_paused = true)]
async fn a_job_may_send_with_its_own_key_after_that_has_moved_to_a_plain_receiver() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("n").await.unwrap();
    let sender = sender(&a).await;
    soon("send", sender.send(0)).await.unwrap();
    let job = next(&mut worker).await;
    worker.close();
    let mut receiver = b.receiver::<u64>("n").await.unwrap();
    sleep(Duration::from_secs(1)).await;

    soon("send", sender.send(KEYS)).await.unwrap();
    let early = timeout(Duration::from_secs(1), receiver.recv()).await;
    assert!(early.is_err(), "it has overtaken the job: {early:?}");
    job.done();
    assert_eq!(soon("recv", receiver.recv()).await.unwrap(), Some(KEYS));
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_wait_for_the_backlog_of_other_keys() {
    let (_network, a, b) = two().await;
    let mut worker = b.worker::<u64>("n").await.unwrap();
    let sender = sender(&a).await;
    for n in 0..KEYS {
        soon("a worker", sender.send(n)).await.unwrap();
    }
    next(&mut worker).await.retry_in(Duration::from_secs(1));
    let mut before = 0;
    loop {
        let job = next(&mut worker).await;
        if *job == 0 {
            break;
        }
        sleep(Duration::from_secs(1)).await;
        job.done();
        before += 1;
    }
    assert!(before < 5, "{before} jobs ran before the retry");
}

#[tokio::test(start_paused = true)]
async fn the_keys_of_an_idle_worker_move_when_it_is_killed() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let (a, b) = (node(&network, &list, "a:1").await, node(&network, &list, "b:1").await);
    let mut killed = b.worker::<u64>("n").await.unwrap();
    let sender = sender(&a).await;
    soon("a worker", sender.send(0)).await.unwrap();
    assert!(next(&mut killed).await.done().await);
    let mut other = a.worker::<u64>("n").await.unwrap();
    // As over QUIC, the connection outlives the process.
    network.half_open(b.addr(), a.addr());
    kill(&b).await;
    sleep(Duration::from_millis(2500)).await;
    let begin = tokio::time::Instant::now();
    for n in 0..KEYS {
        soon("a worker", sender.send(n)).await.unwrap();
        let job = next(&mut other).await;
        assert_eq!((*job, job.attempt()), (n, 1));
        job.done();
    }
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_new_receiver_gets_its_keys_from_one_that_is_always_behind() {
    const COUNT: u64 = 3000;
    let (_network, a, b) = two().await;
    let mut slow = b.receiver::<u64>("n").capacity(400).await.unwrap();
    let sender = sender(&a).await;
    for n in 0..200 {
        sender.send(n).await.unwrap();
    }

    let taken = Taken::default();
    let new = taking(b.receiver("n").await.unwrap(), 1, &taken);
    let sending = tokio::spawn(async move {
        for n in 200..COUNT {
            sender.send(n).await.unwrap();
        }
    });

    let mut at_slow = 0;
    while let Ok(Ok(Some(n))) = timeout(Duration::from_secs(3), slow.recv()).await {
        taken.lock().entry(n % KEYS).or_default().push((0, n));
        at_slow += 1;
        sleep(Duration::from_millis(1)).await;
    }
    sending.await.unwrap();
    new.await.unwrap();

    in_order(&taken, 0..COUNT);
    assert!(at_slow < COUNT * 95 / 100, "{at_slow}");
}

#[tokio::test(start_paused = true)]
async fn keys_that_must_move_do_not_block_a_sender_for_which_the_receiver_waits() {
    let (_network, a, b) = two().await;
    let mut first = b.receiver::<u64>("n").capacity(200).await.unwrap();
    let sender = sender(&a).await;
    let mut sent = 0;
    while sender.try_send(sent).is_ok() {
        sent += 1;
    }

    let _second = b.receiver::<u64>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    for key in 0..KEYS {
        sender.try_send(key).unwrap_err();
    }

    for _ in 0..sent * 3 / 4 {
        first.try_recv().unwrap();
    }
    soon("room", sender.send(0)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_sender_waits_for_no_empty_buffer_once_the_keys_have_moved() {
    let (_network, a, b) = two().await;
    let mut first = b.receiver::<u64>("n").capacity(200).await.unwrap();
    let sender = sender(&a).await;
    send_each_key(&sender).await;

    // The keys of the new receiver cannot move while their earlier messages wait.
    let _second = b.receiver::<u64>("n").await.unwrap();
    sender.wait_for_receivers(2).await.unwrap();
    send_each_key(&sender).await;
    for _ in 0..2 * KEYS {
        soon("a message", first.recv()).await.unwrap();
    }
    sender.flush().await.unwrap();
    send_each_key(&sender).await;

    let staying = first.recv().await.unwrap().unwrap();
    while timeout(Duration::from_secs(1), sender.send(staying)).await.is_ok() {}
    let mut waiting = std::pin::pin!(sender.send(staying));
    assert!(futures::poll!(&mut waiting).is_pending());

    for _ in 0..first.len() * 3 / 4 {
        first.try_recv().unwrap();
    }
    timeout(Duration::from_secs(1), waiting).await.expect("there is room").unwrap();
}

async fn send_each_key(sender: &Sender<u64>) {
    for key in 0..KEYS {
        soon("room", sender.send(key)).await.unwrap();
    }
}
