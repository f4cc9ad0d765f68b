//! Many nodes that share one receiver or server, the *hub*: some are idle, some busy, and one is slow or silent.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use dchan_test_support::{soon, until};
use futures::future::join_all;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::node;
use crate::{
    Client, Faults, MemoryNetwork, Node, Receiver, Sender, Server, StaticMembership,
    internal::NodeService,
};

const ROUND_TRIP: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);
/// The rate of a slow node, in bytes a second.
const SLOW_UPLINK: u64 = 500_000;

struct Crowd {
    network: MemoryNetwork,
    hub: Node,
    nodes: Vec<Node>,
}

impl Crowd {
    async fn start(count: usize) -> Self {
        let network = MemoryNetwork::new(1);
        let list = StaticMembership::new();
        let hub = node(&network, &list, "hub:1").await;

        let mut nodes = Vec::new();
        for number in 0..count {
            nodes.push(node(&network, &list, &format!("n{number}:1")).await);
        }
        Self { network, hub, nodes }
    }

    fn delay(&self) {
        let delay = ROUND_TRIP / 2..ROUND_TRIP / 2;
        self.network.set_faults(Faults { delay, ..Faults::default() });
    }

    /// Opens a sender on each node, one after the other, and waits until it has credit.
    async fn senders<T: serde::Serialize + Send + 'static>(&self) -> Vec<Sender<T>> {
        let mut senders = Vec::new();
        for node in &self.nodes {
            let sender = node.sender("n").await.unwrap();
            drop(soon("credit", sender.reserve()).await.unwrap());
            senders.push(sender);
        }
        senders
    }

    /// Opens a client on each node, and makes one call with it.
    async fn clients(&self) -> Vec<Client<Request, ()>> {
        let mut clients = Vec::new();
        for node in &self.nodes {
            let client = node.client("n").await.unwrap();
            client.call((Bytes::new(), Duration::ZERO)).await.unwrap();
            clients.push(client);
        }
        clients
    }

    /// Opens a server, and returns it with the counts of its handlers.
    async fn server(&self, slots: usize) -> (Server, Arc<Handlers>) {
        let handlers = Arc::new(Handlers::default());
        let counts = handlers.clone();
        let handler = move |(_, time): Request| counts.clone().run(sleep(time));
        (self.hub.serve("n", handler).at_once(slots).await.unwrap(), handlers)
    }

    /// How many frames the hub has sent.
    fn frames(&self) -> u64 {
        self.hub.metrics().peers.values().map(|peer| peer.sent.frames).sum()
    }
}

/// Some content, and the time that the handler takes.
type Request = (Bytes, Duration);

#[derive(Default)]
struct Handlers {
    running: AtomicUsize,
    most: AtomicUsize,
}

impl Handlers {
    async fn run(self: Arc<Self>, handler: impl Future<Output = ()>) {
        let running = self.running.fetch_add(1, SeqCst) + 1;
        self.most.fetch_max(running, SeqCst);
        handler.await;
        self.running.fetch_sub(1, SeqCst);
    }
}

fn bytes(count: usize) -> Bytes {
    vec![1; count].into()
}

/// Sends until the receiver has no more room, and returns the number of messages.
async fn fill(sender: &Sender<u8>) -> usize {
    let mut accepted = 0;
    while sender.send_timeout(0, SECOND).await.is_ok() {
        accepted += 1;
    }
    accepted
}

/// Returns how long a sender takes for 4 MB in messages of 10 kB.
async fn time_of_bulk(sender: &Sender<Bytes>, receiver: &mut Receiver<Bytes>) -> Duration {
    const MESSAGES: usize = 400;
    let began = Instant::now();
    let message = bytes(10_000);
    let send = async {
        for _ in 0..MESSAGES {
            sender.send(message.clone()).await.unwrap();
        }
    };
    let receive = async {
        for _ in 0..MESSAGES {
            assert_eq!(receiver.recv().await.unwrap().unwrap().len(), message.len());
        }
    };
    soon("all messages arrive", async { tokio::join!(send, receive) }).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_busy_sender_has_nearly_all_the_room_beside_idle_ones() {
    let crowd = Crowd::start(51).await;
    let _receiver = crowd.hub.receiver::<u8>("n").capacity(10_000).await.unwrap();
    let senders = crowd.senders::<u8>().await;

    let accepted = fill(&senders[0]).await;
    assert!((8_750..=10_000 - 50).contains(&accepted), "{accepted}");
    for idle in &senders[1..] {
        idle.try_send(0).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn permits_fill_a_small_capacity_beside_idle_senders() {
    for is_local in [false, true] {
        let crowd = Crowd::start(6).await;
        let mut receiver = crowd.hub.receiver::<u8>("n").capacity(4).await.unwrap();
        let idle = crowd.senders::<u8>().await;
        let at = if is_local { &crowd.hub } else { &crowd.nodes[0] };
        let sender = at.sender::<u8>("n").await.unwrap();
        crowd.delay();

        let mut permits = vec![soon("credit", sender.reserve()).await.unwrap()];
        for number in 0..10 {
            soon("a message passes the permit", sender.send(number)).await.unwrap();
            assert_eq!(receiver.recv().await, Ok(Some(number)));
        }
        for _ in 1..4 {
            permits.push(soon("a further permit", sender.reserve()).await.unwrap());
        }
        assert!(sender.send_timeout(0, SECOND).await.is_err(), "the permits fill the capacity");

        // The others keep their standing credit meanwhile.
        for other in idle[1..].iter().cycle().take(15) {
            other.try_send(1).unwrap();
            assert_eq!(receiver.recv().await, Ok(Some(1)));
            sleep(ROUND_TRIP).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_only_sender_fills_the_default_capacity() {
    let crowd = Crowd::start(1).await;
    for (name, node) in [("remote", &crowd.nodes[0]), ("local", &crowd.hub)] {
        let _receiver = crowd.hub.receiver::<u8>(name).await.unwrap();
        let sender = node.sender::<u8>(name).await.unwrap();
        assert_eq!(fill(&sender).await, 65_536, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_sender_causes_no_frames_to_all_others() {
    let crowd = Crowd::start(200).await;
    let mut receiver = crowd.hub.receiver::<u8>("n").await.unwrap();

    // No time passes, so there are no heartbeats. All senders go on sending while others join.
    let mut senders = Vec::new();
    let mut frames_for_joins = 0;
    for node in &crowd.nodes {
        let before = crowd.frames();
        let sender = node.sender::<u8>("n").await.unwrap();
        sender.send(0).await.unwrap();
        receiver.recv().await.unwrap();
        sender.flush().await.unwrap();
        senders.push(sender);
        frames_for_joins += crowd.frames() - before;

        for sender in senders.iter().rev().take(50) {
            sender.send(1).await.unwrap();
            receiver.recv().await.unwrap();
        }
    }
    assert!(frames_for_joins < 12 * 200, "{frames_for_joins}");
}

#[tokio::test(start_paused = true)]
async fn a_full_receiver_stays_within_its_capacity_and_serves_all_in_turn() {
    for capacity in [1, 60, 1000] {
        let crowd = Crowd::start(50).await;
        let mut receiver = crowd.hub.receiver::<usize>("n").capacity(capacity).await.unwrap();
        let mut tasks = JoinSet::new();
        for (number, sender) in crowd.senders::<usize>().await.into_iter().enumerate() {
            tasks.spawn(async move { while sender.send(number).await.is_ok() {} });
        }

        // In virtual time, everything has come to rest when a sleep ends.
        let mut taken = [0; 50];
        for _ in 0..3000 {
            sleep(Duration::from_millis(1)).await;
            assert!(receiver.len() <= capacity.max(50), "{} of {capacity}", receiver.len());
            taken[receiver.recv().await.unwrap().unwrap()] += 1;
        }
        // The first sender may have filled the receiver before the others began.
        assert!(taken.iter().all(|count| *count >= 30), "{capacity}: {taken:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_with_one_slot_serves_all_in_turn() {
    let crowd = Crowd::start(50).await;
    let (_server, handlers) = crowd.server(1).await;
    let clients = crowd.clients().await;

    let end = Instant::now() + 5 * SECOND;
    let call_until_the_end = async |client: &Client<Request, ()>| {
        let mut calls = 0;
        while Instant::now() < end {
            client.call((Bytes::new(), Duration::from_millis(10))).await.unwrap();
            calls += 1;
        }
        calls
    };
    let calls = join_all(clients.iter().map(call_until_the_end)).await;
    assert!(calls.iter().all(|count| (9..=12).contains(count)), "{calls:?}");
    assert_eq!(handlers.most.load(SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn one_caller_fills_a_server_whose_other_callers_then_get_their_slots_again() {
    let crowd = Crowd::start(51).await;
    let (_server, handlers) = crowd.server(128).await;
    let clients = crowd.clients().await;
    crowd.delay();

    let long_calls = (0..200).map(|_| clients[0].call((Bytes::new(), 30 * ROUND_TRIP)));
    for answer in join_all(long_calls).await {
        answer.unwrap();
    }
    assert_eq!(handlers.most.load(SeqCst), 128);

    // The server is idle for this long.
    sleep(SECOND).await;
    for client in &clients[1..] {
        let began = Instant::now();
        client.call((Bytes::new(), Duration::ZERO)).await.unwrap();
        assert!(began.elapsed() < ROUND_TRIP * 3 / 2, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_caller_that_takes_all_slots_costs_light_ones_a_round_trip_at_most() {
    let crowd = Crowd::start(4).await;
    let (_server, handlers) = crowd.server(8).await;
    let mut clients = crowd.clients().await;
    crowd.delay();
    let delay = 15 * ROUND_TRIP..15 * ROUND_TRIP;
    let faults = Faults { delay, ..Faults::default() };
    crowd
        .network
        .set_faults_between(crowd.hub.addr(), crowd.nodes[3].addr(), faults);

    let distant = clients.pop().unwrap();
    let mut calls = JoinSet::new();
    for _ in 0..200 {
        calls
            .spawn(distant.call((Bytes::new(), ROUND_TRIP / 10)).within(60 * SECOND).into_future());
    }

    for client in clients.iter().cycle().take(150) {
        let began = Instant::now();
        client.call((Bytes::new(), Duration::ZERO)).await.unwrap();
        assert!(began.elapsed() < 3 * ROUND_TRIP, "{:?}", began.elapsed());
    }
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    assert!(handlers.most.load(SeqCst) <= 8);
}

#[tokio::test(start_paused = true)]
async fn a_silent_sender_with_a_share_takes_no_round_trip_from_light_ones() {
    let crowd = Crowd::start(10).await;
    let mut receiver = crowd.hub.receiver::<u8>("n").await.unwrap();
    let senders = crowd.senders::<u8>().await;
    crowd.delay();

    // The last sender to begin has most of the credit.
    crowd.network.partition(crowd.hub.addr(), crowd.nodes[9].addr());
    for sender in senders[..9].iter().cycle().take(500) {
        sender.try_send(1).unwrap();
        soon("it arrives", receiver.recv()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_sender_of_a_small_receiver_can_send_while_others_begin() {
    let crowd = Crowd::start(3).await;
    let mut receiver = crowd.hub.receiver::<u8>("n").capacity(4).await.unwrap();
    let first = crowd.nodes[0].sender::<u8>("n").await.unwrap();
    drop(soon("credit", first.reserve()).await.unwrap());
    crowd.delay();

    for node in &crowd.nodes[1..] {
        let _other = node.sender::<u8>("n").await.unwrap();
        for _ in 0..200 {
            drop(first.try_reserve().unwrap());
            sleep(Duration::from_millis(1)).await;
        }
    }
    first.try_send(1).unwrap();
    assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(1)));
}

#[tokio::test(start_paused = true)]
async fn a_silent_receiver_with_room_holds_up_no_light_publisher() {
    let crowd = Crowd::start(3).await;
    let mut receiver = crowd.hub.receiver::<u16>("n").await.unwrap();
    let senders = crowd.senders::<u16>().await;
    sleep(SECOND).await;

    crowd.network.partition(crowd.hub.addr(), crowd.nodes[0].addr());
    let began = Instant::now();
    for number in 0..1000 {
        assert_eq!(senders[0].broadcast(number).await.unwrap(), 1);
    }
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());

    crowd.network.heal_all();
    for number in 0..1000 {
        assert_eq!(soon("a broadcast", receiver.recv()).await, Ok(Some(number)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_message_holds_up_no_other_large_one() {
    // The capacity holds the first, but not the second.
    for slow_bytes in [3_800_000, 6 << 20] {
        let crowd = Crowd::start(2).await;
        let mut receiver = crowd.hub.receiver::<Bytes>("n").await.unwrap();
        let [quick, slow] = crowd.senders::<Bytes>().await.try_into().unwrap();
        crowd.network.set_uplink(crowd.nodes[1].addr(), SLOW_UPLINK);
        slow.send(bytes(slow_bytes)).await.unwrap();
        sleep(SECOND / 10).await;

        let began = Instant::now();
        for quick_bytes in [5 << 20, 300_000, 5 << 20] {
            quick.send(bytes(quick_bytes)).await.unwrap();
            assert_eq!(receiver.recv().await.unwrap().unwrap().len(), quick_bytes);
        }
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        assert_eq!(receiver.recv().await.unwrap().unwrap().len(), slow_bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_message_that_fills_the_capacity_leaves_a_busy_sender_its_share() {
    let crowd = Crowd::start(2).await;
    let mut receiver = crowd.hub.receiver::<Bytes>("n").await.unwrap();
    let [busy, slow] = crowd.senders::<Bytes>().await.try_into().unwrap();
    crowd.delay();
    crowd.network.set_uplink(crowd.nodes[1].addr(), SLOW_UPLINK);
    slow.send(bytes(4_000_000)).await.unwrap();

    // The slow message takes 8 s.
    let beside = time_of_bulk(&busy, &mut receiver).await;
    assert_eq!(receiver.recv().await.unwrap().unwrap().len(), 4_000_000);
    let alone = time_of_bulk(&busy, &mut receiver).await;
    assert!(beside < alone + SECOND, "{beside:?} instead of {alone:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_holds_up_no_other_call() {
    for slots in [1, 256] {
        let crowd = Crowd::start(2).await;
        let (_server, handlers) = crowd.server(slots).await;
        let [quick, slow] = crowd.clients().await.try_into().unwrap();
        crowd.network.set_uplink(crowd.nodes[1].addr(), SLOW_UPLINK);

        let time = Duration::from_millis(50);
        let upload = tokio::spawn(slow.call((bytes(6 << 20), time)).within(60 * SECOND));
        while !upload.is_finished() {
            quick.call((bytes(300_000), time)).within(SECOND).await.unwrap();
        }
        upload.await.unwrap().unwrap();
        assert!(handlers.most.load(SeqCst) <= slots);
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_whose_requests_take_seconds_to_arrive_keeps_no_slot_from_others() {
    for slots in [1, 4] {
        let crowd = Crowd::start(2).await;
        let (_server, handlers) = crowd.server(slots).await;
        let [quick, slow] = crowd.clients().await.try_into().unwrap();
        crowd.network.set_uplink(crowd.nodes[1].addr(), SLOW_UPLINK / 20);

        let time = Duration::from_millis(50);
        let backlog = (0..8).map(|_| slow.call((bytes(60_000), time)).within(600 * SECOND));
        let backlog = tokio::spawn(join_all(backlog));
        while !backlog.is_finished() {
            quick.call((Bytes::new(), time)).within(SECOND * 3 / 4).await.unwrap();
        }

        for answer in backlog.await.unwrap() {
            answer.unwrap();
        }
        assert!(handlers.most.load(SeqCst) <= slots);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_service_runs_a_request_of_each_node_within_a_bound_in_bytes() {
    const SERVICE: NodeService = NodeService::QueueCommands;
    for (request_bytes, expected) in [(10, 100), (1 << 20, 32)] {
        let crowd = Crowd::start(100).await;
        let handlers = Arc::new(Handlers::default());
        let (release, released) = watch::channel(false);
        let counts = handlers.clone();
        let handler = move |_: Bytes| {
            let mut released = released.clone();
            counts
                .clone()
                .run(async move { drop(released.wait_for(|is| *is).await.unwrap()) })
        };
        crowd.hub.serve_nodes(SERVICE, handler).unwrap();

        let hub = crowd.hub.id();
        let request = bytes(request_bytes);
        let ask = async |node: &Node| {
            node.ask_node::<_, ()>(hub, SERVICE, request.clone(), 60 * SECOND)
                .await
                .unwrap();
        };
        let watch_and_release = async {
            until("the handlers run", || handlers.running.load(SeqCst) >= expected).await;
            sleep(SECOND).await;
            assert_eq!(handlers.running.load(SeqCst), expected);
            release.send_replace(true);
        };
        tokio::join!(join_all(crowd.nodes.iter().map(ask)), watch_and_release);
    }
}
