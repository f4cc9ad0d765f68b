//! Which servers are asked, in virtual time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, future::join_all};
use tokio::time::{Instant, sleep, timeout};

use crate::node::{
    tests::calls::{Count, all_is_over},
    tests::jobs::{kill, soon},
    tests::{node, two},
};
use crate::{CallError, Client, MemoryNetwork, StaticMembership};

#[tokio::test(start_paused = true)]
async fn a_call_that_may_run_twice_goes_to_another_server_when_its_own_is_lost() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let (count, never) = (Count::default(), Duration::from_secs(3600));
    let mut servers = Vec::new();
    for (at, time) in [(1, never), (2, Duration::from_millis(1))] {
        let count = count.clone();
        let handler = move |n: u64| {
            let counted = count.begin();
            async move {
                let _counted = counted;
                sleep(time).await;
                n
            }
        };
        servers.push(nodes[at].serve("n", handler).await.unwrap());
    }
    let client: Client<u64, u64> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(2).await.unwrap();
    // In turn: one of two goes to the server that does not answer.
    let within = Duration::from_secs(100);
    let calls = [client.call(1).within(within), client.call(2).within(within).idempotent()];
    let more = [client.call(3).within(within), client.call(4).within(within).idempotent()];
    let calls: Vec<_> = calls.into_iter().chain(more).map(tokio::spawn).collect();
    sleep(Duration::from_secs(1)).await;
    assert_eq!((count.begun(), count.ended()), (4, 2));
    kill(&nodes[1]).await;
    let killed = Instant::now();
    let mut answers = Vec::new();
    for call in calls {
        answers.push(soon("the end of a call", call).await.unwrap());
    }
    assert!(killed.elapsed() < Duration::from_secs(4), "{:?}", killed.elapsed());
    for (answer, n) in answers.iter().zip(1..) {
        match answer {
            Ok(answer) => assert_eq!(*answer, n),
            Err(error) => {
                assert!(n % 2 == 1 && *error == CallError::ServerLost, "{n}: {error}");
                assert!(error.may_have_run());
            }
        }
    }
    drop(servers);
    let alive = nodes.remove(2);
    nodes.remove(0).shutdown().await.unwrap();
    alive.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_second_server_is_asked_when_the_first_is_slow() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let slow = |n: u64| async move {
        sleep(Duration::from_secs(5)).await;
        n
    };
    let _slow = nodes[1].serve("n", slow).await.unwrap();
    let _fast = nodes[2].serve("n", |n: u64| async move { n }).await.unwrap();
    let client: Client<u64, u64> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(2).await.unwrap();
    for n in 0..10 {
        let began = Instant::now();
        let hedged = client.call(n).hedge_after(Duration::from_millis(20)).await;
        assert_eq!(hedged.unwrap(), n);
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
    }
    all_is_over(&nodes.iter().collect::<Vec<_>>()).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn all_servers_are_asked_and_a_majority_is_enough() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1", "d:1", "e:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let (count, mut servers) = (Count::default(), Vec::new());
    for (at, node) in nodes.iter().enumerate().skip(1) {
        let count = count.clone();
        let handler = move |n: u64| {
            let counted = count.begin();
            async move {
                let _counted = counted;
                sleep(Duration::from_millis(10 * at as u64)).await;
                (at as u64, n)
            }
        };
        servers.push(node.serve("n", handler).await.unwrap());
    }
    let client: Client<u64, (u64, u64)> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(4).await.unwrap();
    let all = client.call_all(7).all().await.unwrap();
    assert_eq!(
        all.iter().map(|(_, answer)| *answer).collect::<Vec<_>>(),
        [(1, 7), (2, 7), (3, 7), (4, 7)]
    );
    assert_eq!(all[0].0, nodes[1].id());
    let began = Instant::now();
    assert_eq!(client.call_all(7).out_of(4).majority().await.unwrap().len(), 3);
    assert!(began.elapsed() < Duration::from_millis(40));
    assert_eq!(client.call_all(7).first().await.unwrap().1, (1, 7));
    assert_eq!(client.call_all(7).count().await, 4, "a stream of answers");
    assert_eq!(client.call_all(7).out_of(5).majority().await.unwrap().len(), 3);
    let error = client.call_all(7).out_of(3).majority().await.unwrap_err();
    assert_eq!((error.needed, error.servers), (2, 4), "there are more than that");
    assert_eq!(client.call_all(7).out_of(3).first().await.unwrap().1, (1, 7));
    assert_eq!(client.call_all(7).out_of(3).at_least(4).await.unwrap().len(), 4);
    let error = client.call_all(7).out_of(9).majority().await.unwrap_err();
    assert_eq!((error.needed, error.servers, error.answers.len()), (5, 9, 0));
    // Whoever gives up before there are enough answers stops all handlers.
    all_is_over(&nodes.iter().collect::<Vec<_>>()).await;
    let ended = count.ended();
    let given_up = timeout(Duration::from_millis(5), client.call_all(7).out_of(4).majority()).await;
    assert!(given_up.is_err());
    sleep(Duration::from_millis(4)).await;
    assert_eq!(count.ended(), ended + 4);
    // One falls silent: a majority is there as soon as before, and who waits for all hears of it.
    sleep(Duration::from_secs(1)).await;
    network.partition(nodes[0].addr(), nodes[2].addr());
    let began = Instant::now();
    assert_eq!(client.call_all(7).out_of(4).majority().await.unwrap().len(), 3);
    assert!(began.elapsed() < Duration::from_millis(60), "{:?}", began.elapsed());
    let error = client.call_all(7).within(Duration::from_secs(1)).all().await.unwrap_err();
    assert_eq!(error.errors[0].0, nodes[2].id(), "{error}");
    network.heal_all();
    all_is_over(&nodes.iter().collect::<Vec<_>>()).await;
    assert_eq!(count.begun(), count.ended());
    drop(servers);
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// A server that is slower than others gets fewer calls: it has more that are not answered.
#[tokio::test(start_paused = true)]
async fn the_less_busy_server_is_asked() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1", "d:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let (counts, mut servers) = ([Count::default(), Count::default(), Count::default()], vec![]);
    for (at, millis) in [(1, 1), (2, 1), (3, 100)] {
        let count = counts[at - 1].clone();
        let handler = move |(): ()| {
            let counted = count.begin();
            async move {
                let _counted = counted;
                sleep(Duration::from_millis(millis)).await;
            }
        };
        servers.push(nodes[at].serve("n", handler).await.unwrap());
    }
    let client: Client<(), ()> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    let callers = (0..8).map(|_| async {
        for _ in 0..100 {
            soon("an answer", client.call(())).await.unwrap();
        }
    });
    join_all(callers).await;
    let [first, second, slow] = counts.map(|count| count.begun());
    assert!(slow < 160 && first > 200 && second > 200, "{first} {second} {slow}");
    drop(servers);
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_has_waited_for_a_server_is_hedged_too() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    // The first request keeps the only server for a second, and the next one never gets an answer from it.
    let slow = |n: u64| async move {
        sleep(Duration::from_secs(if n == 0 { 1 } else { 3600 })).await;
        n
    };
    let _slow = b.serve("n", slow).at_once(1).await.unwrap();
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let first = tokio::spawn(client.call(0));
    sleep(Duration::from_millis(100)).await;
    let late = Duration::from_secs(60);
    let hedged = client.call(7).hedge_after(Duration::from_millis(20)).within(late);
    let hedged = tokio::spawn(hedged);
    first.await.unwrap().unwrap();
    let c = node(&network, &list, "c:1").await;
    let _other = c.serve("n", |n: u64| async move { n }).await.unwrap();
    assert_eq!(soon("an answer", hedged).await.unwrap().unwrap(), 7);
}

/// Hedging allows the handler to run more than once, so a lost server is replaced as for any such call.
#[tokio::test(start_paused = true)]
async fn a_hedged_call_survives_the_loss_of_its_first_server() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let a = node(&network, &list, "a:1").await;
    let b = node(&network, &list, "b:1").await;
    let never = b.serve("n", |_: u64| std::future::pending::<u64>()).await.unwrap();
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    let late = Duration::from_secs(60);
    let calling = tokio::spawn(client.call(7).hedge_after(late).within(late));
    sleep(Duration::from_secs(1)).await;
    let other = node(&network, &list, "c:1").await;
    let _other = other.serve("n", |n: u64| async move { n }).await.unwrap();
    client.wait_for_servers(2).await.unwrap();
    kill(&b).await;
    assert_eq!(soon("an answer", calling).await.unwrap().unwrap(), 7);
    drop(never);
}

/// Also if that server is in the process of the caller.
#[tokio::test(start_paused = true)]
async fn a_call_to_all_waits_for_a_busy_server_wherever_that_is() {
    let (_network, a, b) = two().await;
    for at in [&b, &a] {
        let slow = |n: u64| async move {
            sleep(Duration::from_secs(1)).await;
            n
        };
        let server = at.serve("n", slow).at_once(1).await.unwrap();
        let client: Client<u64, u64> = a.client("n").await.unwrap();
        client.wait_for_servers(1).await.unwrap();
        let first = tokio::spawn(client.call_all(1).all());
        sleep(Duration::from_millis(100)).await;
        assert_eq!(client.call_all(2).all().await.unwrap()[0].1, 2);
        first.await.unwrap().unwrap();
        server.close().await;
    }
}

/// A slot at an idle server is not kept for a request that waits for another one.
#[tokio::test(start_paused = true)]
async fn an_idle_server_answers_while_others_wait_for_a_busy_one() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["x:1", "y:1", "a:1", "b:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let [x, y, a, b] = &nodes[..] else {
        unreachable!()
    };
    let _fast = x.serve("n", |n: u64| async move { n }).at_once(1).await.unwrap();
    let slow = |n: u64| async move {
        sleep(Duration::from_secs(8)).await;
        n
    };
    let _slow = y.serve("n", slow).at_once(1).await.unwrap();
    let from_a: Client<u64, u64> = a.client("n").await.unwrap();
    let from_b: Client<u64, u64> = b.client("n").await.unwrap();
    from_a.wait_for_servers(2).await.unwrap();
    from_b.wait_for_servers(2).await.unwrap();
    for n in 0..2 {
        tokio::spawn(from_a.call_all(n).collect::<Vec<_>>());
        sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(from_b.call(7).within(Duration::from_secs(3)).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_replaced_at_once_is_no_missing_one() {
    let (_network, a, b) = two().await;
    let forever = |_: u64| std::future::pending::<u64>();
    let server = b.serve("n", forever).at_once(1).await.unwrap();
    let client: Client<u64, u64> = a.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    let busy = tokio::spawn(client.call(1));
    sleep(Duration::from_millis(10)).await;
    let waiting = tokio::spawn(client.call(2));
    sleep(Duration::from_millis(740)).await;
    drop(server);
    sleep(Duration::from_millis(20)).await;
    let _other = b.serve("n", |n: u64| async move { n }).await.unwrap();
    assert_eq!(soon("an answer", waiting).await.unwrap(), Ok(2));
    busy.abort();
}

/// Sixty-four callers keep all servers busy, wherever these are. Who asks all of them waits only for the calls that
/// were begun before, of which each server has sixteen.
#[tokio::test(start_paused = true)]
async fn a_call_to_all_has_its_turn_beside_any_load() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1", "d:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    const TIME: Duration = Duration::from_millis(100);
    let mut servers = Vec::new();
    // One of them is in the process of the callers.
    for node in &nodes {
        let running = Arc::new(AtomicUsize::new(0));
        let handler = move |n: u64| {
            let running = running.clone();
            async move {
                assert_eq!(running.fetch_add(1, Ordering::Relaxed), 0, "it has one slot");
                sleep(TIME).await;
                running.fetch_sub(1, Ordering::Relaxed);
                n
            }
        };
        servers.push(node.serve("n", handler).at_once(1).await.unwrap());
    }
    let client: Client<u64, u64> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(4).await.unwrap();
    let callers = (0..64).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut slowest = Duration::ZERO;
            for n in 0..20 {
                let began = Instant::now();
                client.call(n).within(Duration::from_secs(60)).await.unwrap();
                slowest = slowest.max(began.elapsed());
            }
            slowest
        })
    });
    let callers: Vec<_> = callers.collect();
    sleep(10 * TIME).await;
    for n in 0..30 {
        let began = Instant::now();
        let answers = client.call_all(n).all().await.unwrap();
        assert_eq!(answers.len(), 4);
        assert!(began.elapsed() <= 18 * TIME, "{:?}", began.elapsed());
    }
    for caller in callers {
        let slowest = soon("the others", caller).await.unwrap();
        assert!(slowest < 40 * TIME, "the others waited for {slowest:?}");
    }
}

/// The membership view still has it, as its lease has not expired.
#[tokio::test(start_paused = true)]
async fn a_lost_server_is_missing_within_two_seconds() {
    let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
    let mut nodes = Vec::new();
    for name in ["a:1", "b:1", "c:1", "d:1"] {
        nodes.push(node(&network, &list, name).await);
    }
    let mut servers = Vec::new();
    for node in &nodes[1..] {
        servers.push(node.serve("n", |n: u64| async move { n }).at_once(1).await.unwrap());
    }
    let client: Client<u64, u64> = nodes[0].client("n").await.unwrap();
    client.wait_for_servers(3).await.unwrap();
    kill(&nodes[3]).await;
    for _ in 0..3 {
        let began = Instant::now();
        let error = client.call_all(7).within(Duration::from_secs(60)).all().await.unwrap_err();
        assert!(began.elapsed() < Duration::from_millis(2500), "{:?}", began.elapsed());
        assert_eq!((error.errors[0].0, error.servers), (nodes[3].id(), 3), "{error}");
        assert_eq!(client.call_all(7).out_of(3).majority().await.unwrap().len(), 2);
    }
}
