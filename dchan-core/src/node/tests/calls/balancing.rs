//! Which server a call or a stream goes to, in virtual time.

use std::{future::pending, sync::Arc, time::Duration};

use dchan_test_support::until;
use futures::{StreamExt, future::join_all, stream};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{Count, order::LONG};
use crate::{
    CallError, Client, Faults, ItemError, Items, MemoryNetwork, Node, Pick, Server,
    StaticMembership, StreamClient, node::tests::node,
};

/// Within this time, clients must know of a change of the load.
const SETTLED: Duration = Duration::from_millis(100);
const ITEM_WITHIN: Duration = Duration::from_secs(3);
const ITEMS: usize = 3;

/// Three servers on nodes of their own.
struct Pool {
    network: MemoryNetwork,
    list: Arc<StaticMembership>,
    hosts: Vec<Node>,
    servers: Vec<Server>,
    counts: [Count; 3],
}

/// What a server of streams does.
#[derive(Clone, Copy)]
enum Health {
    Good,
    /// Each of its first `streams` streams hangs after so many `items`.
    Hangs {
        streams: usize,
        items: usize,
    },
}

const HUNG: Health = Health::Hangs { streams: usize::MAX, items: 0 };

impl Pool {
    async fn without_servers() -> Self {
        let network = MemoryNetwork::new(1);
        let delay = Duration::from_millis(1)..Duration::from_millis(2);
        network.set_faults(Faults { delay, ..Faults::default() });
        let list = StaticMembership::new();

        let mut hosts = Vec::new();
        for at in 0..3 {
            hosts.push(node(&network, &list, &format!("server{at}:1")).await);
        }
        Self { network, list, hosts, servers: Vec::new(), counts: Default::default() }
    }

    /// Starts servers whose calls take as long as their requests say.
    async fn of_calls(slots: usize) -> Self {
        let mut pool = Self::without_servers().await;
        for (host, count) in pool.hosts.iter().zip(pool.counts.clone()) {
            let handler = move |time: Duration| {
                let running = count.begin();
                async move {
                    sleep(time).await;
                    drop(running);
                }
            };
            pool.servers.push(host.serve("n", handler).at_once(slots).await.unwrap());
        }
        pool
    }

    /// Starts servers whose streams have [`ITEMS`] items.
    async fn of_streams(healths: [Health; 3]) -> Self {
        let mut pool = Self::without_servers().await;
        for (at, health) in healths.into_iter().enumerate() {
            let count = pool.counts[at].clone();
            let handler = move |(): (), items: Items<usize>| {
                let hangs_at = match health {
                    Health::Hangs { streams, items } if count.begun() < streams => Some(items),
                    _ => None,
                };
                let running = count.begin();
                async move {
                    for item in 0..ITEMS {
                        if hangs_at == Some(item) {
                            pending::<()>().await;
                        }
                        sleep(Duration::from_millis(50)).await;
                        items.send(item).await?;
                    }
                    drop(running);
                    Ok::<(), ItemError>(())
                }
            };
            pool.servers.push(pool.hosts[at].serve_stream("n", handler).await.unwrap());
        }
        pool
    }

    async fn node(&self, name: &str) -> Node {
        node(&self.network, &self.list, &format!("{name}:1")).await
    }

    /// Opens a client on a node of its own, and does not wait for the servers.
    async fn gateway(&self, name: &str) -> Client<Duration, ()> {
        self.node(name).await.client("n").pick(Pick::LeastBusy).await.unwrap()
    }

    fn begun(&self) -> [usize; 3] {
        self.counts.each_ref().map(Count::begun)
    }

    fn running(&self) -> [usize; 3] {
        self.counts.each_ref().map(|count| count.begun() - count.ended())
    }

    /// Begins a call that lasts until it is aborted, and asserts that it goes to a least busy server.
    async fn begin_at_least_busy(&self, client: &Client<Duration, ()>) -> OpenCall {
        let before = self.running();
        let call = tokio::spawn(client.call(LONG).within(LONG));
        until("the call has begun", || self.running() != before).await;

        let after = self.running();
        let chosen = (0..3).find(|at| after[*at] > before[*at]).unwrap();
        assert_eq!(Some(&before[chosen]), before.iter().min(), "{before:?} became {after:?}");
        call
    }
}

type OpenCall = JoinHandle<Result<(), CallError>>;

async fn stream_client(node: &Node, pick: Option<Pick>) -> StreamClient<(), usize> {
    let mut open = node.stream_client("n");
    if let Some(pick) = pick {
        open = open.pick(pick);
    }

    let client = open.await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    client
}

/// Reads a whole stream, which may be retried so often.
async fn read(client: &StreamClient<(), usize>, retries: u32) -> Result<(), CallError> {
    let mut items = client.call(()).item_within(ITEM_WITHIN).retries(retries).await?;
    while items.recv().await?.is_some() {}
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn calls_of_unequal_length_from_three_gateways_go_to_a_least_busy_server() {
    // With few slots, not every gateway has one in advance.
    for slots in [2, 3, 8, 256] {
        let pool = Pool::of_calls(slots).await;
        // The last gateway shares its process with a server.
        let beside_server = pool.hosts[0].client("n").pick(Pick::LeastBusy).await.unwrap();
        let gateways = [pool.gateway("one").await, pool.gateway("two").await, beside_server];

        let mut random = fastrand::Rng::with_seed(slots as u64);
        let mut calls = Vec::new();
        for _ in 0..60 {
            calls.push(pool.begin_at_least_busy(&gateways[random.usize(..3)]).await);
            while calls.len() > random.usize(2..6) {
                calls.swap_remove(random.usize(..calls.len())).abort();
            }
            sleep(SETTLED).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_load_is_known_for_a_first_call_and_after_a_reconnect() {
    let pool = Pool::of_calls(8).await;
    let mut gateways = Vec::new();
    for at in 0..9 {
        let gateway = pool.gateway(&format!("gateway{at}")).await;
        pool.begin_at_least_busy(&gateway).await;
        gateways.push(gateway);
    }

    for gateway in &gateways {
        pool.network.cut_all();
        sleep(Duration::from_secs(2)).await;
        pool.begin_at_least_busy(gateway).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_fills_the_servers_evenly() {
    let pool = Pool::of_calls(16).await;
    let other = pool.gateway("other").await;
    for _ in 0..4 {
        pool.begin_at_least_busy(&other).await;
    }

    let gateway = pool.gateway("gateway").await;
    let _burst = tokio::spawn(join_all((0..20).map(|_| gateway.call(LONG))));
    sleep(SETTLED).await;
    assert_eq!(pool.running(), [8; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_outlives_its_call_keeps_its_server_busy() {
    let pool = Pool::of_calls(8).await;
    let gateway = pool.gateway("gateway").await;
    for _ in 0..2 {
        gateway.call(LONG).to_completion().within(SETTLED).await.unwrap_err();
    }

    for _ in 0..3 {
        pool.begin_at_least_busy(&gateway).await.abort();
        sleep(SETTLED).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_server_that_is_cut_off_delays_few_calls() {
    // A server with one slot lends none in advance, so each call asks the one that does not answer.
    let pool = Pool::of_calls(1).await;
    let node = pool.node("gateway").await;
    let gateway: Client<Duration, ()> = node.client("n").pick(Pick::LeastBusy).await.unwrap();
    sleep(SETTLED).await;
    pool.network.black_hole(pool.hosts[0].addr(), node.addr());

    let began = Instant::now();
    for _ in 0..20 {
        gateway.call(Duration::ZERO).await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn only_changes_are_reported_at_a_bounded_rate_and_only_to_those_who_ask() {
    let pool = Pool::of_calls(256).await;
    let follower = pool.node("follower").await;
    let bystander = pool.node("bystander").await;
    let _follows: Client<Duration, ()> = follower.client("n").pick(Pick::LeastBusy).await.unwrap();
    let _does_not: Client<Duration, ()> = bystander.client("n").await.unwrap();
    let caller: Client<Duration, ()> = pool.hosts[0].client("n").pick(Pick::Nearest).await.unwrap();
    sleep(Duration::from_secs(1)).await;

    let frames = |node: &Node| node.metrics().peers[&pool.hosts[0].id()].received.frames;
    let frames_in_a_second = async |has_calls: bool| {
        let before = [frames(&follower), frames(&bystander)];
        for _ in 0..100 {
            if has_calls {
                tokio::spawn(caller.call(LONG).within(LONG));
            }
            sleep(Duration::from_millis(10)).await;
        }
        [frames(&follower) - before[0], frames(&bystander) - before[1]]
    };

    // Four of these frames are heartbeats.
    let [to_follower, to_bystander] = frames_in_a_second(true).await;
    assert!((40..=56).contains(&to_follower), "{to_follower}");
    assert!(to_bystander <= 5, "{to_bystander}");

    sleep(SETTLED).await;
    let [to_follower, _] = frames_in_a_second(false).await;
    assert!(to_follower <= 5, "{to_follower}");
}

#[tokio::test(start_paused = true)]
async fn a_retried_call_avoids_the_server_that_it_has_tried() {
    let pool = Pool::of_calls(1).await;
    let node = pool.node("gateway").await;
    let client: Client<Duration, ()> = node.client("n").await.unwrap();
    for _ in 0..2 {
        tokio::spawn(client.call(LONG).within(2 * LONG));
    }
    sleep(SETTLED).await;
    let tried = pool.running().iter().position(|running| *running == 0).unwrap();
    let call = tokio::spawn(client.call(Duration::from_secs(1)).idempotent().within(2 * LONG));
    sleep(SETTLED).await;

    // The server counts as lost. When it is back, it has the only free slot for a while.
    pool.network.partition(node.addr(), pool.hosts[tried].addr());
    sleep(Duration::from_secs(40)).await;
    pool.network.heal_all();

    call.await.unwrap().unwrap();
    assert_eq!(pool.begun()[tried], 1);
    assert_eq!(pool.begun().iter().sum::<usize>(), 4);
}

#[tokio::test(start_paused = true)]
async fn one_hung_server_of_three_fails_no_stream_and_delays_few() {
    let picks = [Pick::LeastBusy, Pick::RoundRobin, Pick::Random, Pick::Nearest];
    for pick in [None].into_iter().chain(picks.map(Some)) {
        let pool = Pool::of_streams([HUNG, Health::Good, Health::Good]).await;
        // The hung server is the nearest, so that one strategy gives it all of the first streams.
        let client = stream_client(&pool.hosts[0], pick).await;

        let streams = stream::iter(0..1000).map(|_| read(&client, 2)).buffer_unordered(20);
        let results: Vec<_> = streams.collect().await;
        assert_eq!(results.into_iter().find_map(Result::err), None, "{pick:?}");
        assert!((1..100).contains(&pool.begun()[0]), "{pick:?}: {:?}", pool.begun());
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_tries_again_avoids_the_server_that_has_just_stalled() {
    let stalls = Health::Hangs { streams: usize::MAX, items: 1 };
    let pool = Pool::of_streams([stalls, Health::Good, Health::Good]).await;
    let client = stream_client(&pool.hosts[0], Some(Pick::Nearest)).await;

    for _ in 0..5 {
        let stalled = read(&client, 0).await;
        assert_eq!(stalled, Err(CallError::ItemTimedOut { within: ITEM_WITHIN }));
        read(&client, 0).await.unwrap();
        // This is longer than any pause.
        sleep(Duration::from_secs(60)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_try_goes_to_another_server_until_all_were_tried() {
    let pool = Pool::of_streams([HUNG; 3]).await;
    let client = stream_client(&pool.hosts[0], Some(Pick::Nearest)).await;
    let stalled = Err(CallError::ItemTimedOut { within: ITEM_WITHIN });

    assert_eq!(read(&client, 2).await, stalled);
    assert_eq!(pool.begun(), [1; 3]);

    assert_eq!(read(&client, 4).await, stalled);
    assert_eq!(pool.begun().iter().sum::<usize>(), 3 + 5);
}

#[tokio::test(start_paused = true)]
async fn dropped_streams_neither_pause_a_server_nor_keep_it_paused() {
    let stalls_once = Health::Hangs { streams: 1, items: 0 };
    let pool = Pool::of_streams([stalls_once, Health::Good, Health::Good]).await;
    let client = stream_client(&pool.hosts[0], Some(Pick::Nearest)).await;
    read(&client, 0).await.unwrap_err();

    let drop_streams = async |count| {
        for _ in 0..count {
            let mut items = client.call(()).item_within(ITEM_WITHIN).await.unwrap();
            items.recv().await.unwrap();
        }
    };
    drop_streams(200).await;

    let before = pool.begun()[0];
    drop_streams(20).await;
    assert_eq!(pool.begun()[0], before + 20);
}
