//! Callers that take their answers slowly or not at all, in virtual time.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{Count, all_is_over};
use crate::{
    CallError, Client, Faults, MemoryNetwork, Node, Server, StaticMembership, node::tests::node,
};

const SECOND: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(600);
const MIB: usize = 1 << 20;

/// How long the handler takes, and how many bytes it answers.
type Work = (Duration, usize);

const PING: Work = (Duration::ZERO, 1);

/// A server with one caller that a test slows down, and three light ones.
struct Service {
    network: MemoryNetwork,
    node: Node,
    server: Server,
    handlers: Count,
    slow_node: Node,
    slow: Client<Work, String>,
    light: Vec<Client<Work, String>>,
}

impl Service {
    async fn start(slots: usize) -> Self {
        let network = MemoryNetwork::new(1);
        let list = StaticMembership::new();
        let node = node(&network, &list, "server:1").await;

        let handlers = Count::default();
        let count = handlers.clone();
        let handler = move |(time, bytes): Work| {
            let counted = count.begin();
            async move {
                let _counted = counted;
                sleep(time).await;
                "x".repeat(bytes)
            }
        };
        let server = node.serve("n", handler).at_once(slots).await.unwrap();

        let (slow_node, slow) = caller(&network, &list, "slow:1").await;
        let mut light = Vec::new();
        for name in ["a:1", "b:1", "c:1"] {
            let (_node, client) = caller(&network, &list, name).await;
            light.push(client);
        }
        Self { network, node, server, handlers, slow_node, slow, light }
    }

    /// Limits the line to the slow caller to about 1 MiB a second, which is its buffer once in each delay.
    fn slow_down(&self) {
        let faults = Faults { delay: SECOND / 4..SECOND / 3, cut_every: 0 };
        self.network.set_faults_between(self.node.addr(), self.slow_node.addr(), faults);
    }

    /// Begins calls of the slow caller.
    fn ask(&self, calls: usize, work: Work) -> JoinSet<Result<String, CallError>> {
        (0..calls).map(|_| self.slow.call(work).within(LONG)).collect()
    }

    async fn assert_light_callers_are_answered(&self) {
        for client in &self.light {
            assert_eq!(client.call(PING).within(2 * SECOND).await.as_deref(), Ok("x"));
        }
    }
}

async fn caller(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
) -> (Node, Client<Work, String>) {
    let node = node(network, list, name).await;
    let client = node.client("n").await.unwrap();
    client.wait_for_servers(1).await.unwrap();
    (node, client)
}

async fn assert_all_are_answered(mut calls: JoinSet<Result<String, CallError>>) {
    while let Some(answer) = calls.join_next().await {
        answer.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_frozen_caller_keeps_no_slot_after_its_handlers_have_ended() {
    for (slots, to_completion) in [(1, false), (1, true), (256, false), (256, true)] {
        let service = Service::start(slots).await;
        let mut calls = JoinSet::new();
        for _ in 0..slots {
            let call = service.slow.call((SECOND, 1)).within(LONG);
            calls.spawn(if to_completion { call.to_completion() } else { call });
        }
        sleep(SECOND / 2).await;
        assert_eq!(service.handlers.begun(), slots);

        service.network.partition(service.node.addr(), service.slow_node.addr());
        for _ in 0..10 {
            sleep(SECOND).await;
            service.assert_light_callers_are_answered().await;
        }

        service.network.heal_all();
        assert_all_are_answered(calls).await;
        all_is_over(&[&service.node, &service.slow_node]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_download_delays_only_its_caller_and_few_answers_wait() {
    const SLOTS: usize = 8;
    let service = Service::start(SLOTS).await;
    service.slow_down();
    let mut calls = service.ask(60, (Duration::ZERO, MIB));

    let mut answered = 0;
    while !calls.is_empty() {
        sleep(SECOND).await;
        service.assert_light_callers_are_answered().await;
        answered += service.light.len();
        while let Some(answer) = calls.try_join_next() {
            assert_eq!(answer.unwrap().unwrap().len(), MIB);
            answered += 1;
        }

        // The lane holds 4 MiB and one answer more. 8 MiB wait, and so do the answers for the slots that were lent.
        let held = service.handlers.begun() - answered;
        assert!(held <= 5 + 8 + SLOTS, "the server holds {held} answers");
    }
}

#[tokio::test(start_paused = true)]
async fn small_answers_that_wait_are_bounded_by_their_number() {
    const SLOTS: usize = 256;
    let service = Service::start(SLOTS).await;
    service.slow_down();
    let large = service.ask(1, (Duration::ZERO, 16 * MIB));
    sleep(3 * SECOND).await;

    let small = service.ask(2000, PING);
    sleep(8 * SECOND).await;
    let waiting = service.handlers.begun() - 1;
    assert!((1024..=1024 + SLOTS).contains(&waiting), "{waiting} answers wait");
    service.assert_light_callers_are_answered().await;

    assert_all_are_answered(large).await;
    assert_all_are_answered(small).await;
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_a_cancelled_call_stops_waiting() {
    let service = Service::start(40).await;
    service.slow_down();
    let calls = service.ask(40, (Duration::ZERO, MIB));
    sleep(3 * SECOND).await;
    assert!(service.handlers.ended() >= 30, "{} answers wait", service.handlers.ended());

    // Only the answers that are in the lane already go first.
    drop(calls);
    assert_eq!(service.slow.call(PING).within(12 * SECOND).await.as_deref(), Ok("x"));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_closes_or_shuts_down_first_sends_the_answers_that_wait() {
    for closes_first in [false, true] {
        let service = Service::start(12).await;
        service.slow_down();
        let calls = service.ask(12, (Duration::ZERO, MIB));
        sleep(2 * SECOND).await;
        assert_eq!(service.handlers.ended(), 12);

        if closes_first {
            let began = Instant::now();
            service.server.close().await;
            assert!(began.elapsed() > 3 * SECOND, "closed after {:?}", began.elapsed());
        }
        service.node.shutdown_within(LONG).await.unwrap();
        assert_all_are_answered(calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_waiting_answer_is_given_up_fails_before_its_timeout() {
    let service = Service::start(12).await;
    service.slow_down();
    let calls = (0..12).map(|_| service.slow.call((Duration::ZERO, 8 * MIB)).within(LONG));
    let mut calls: Vec<_> = calls.map(tokio::spawn).collect();
    sleep(3 * SECOND).await;
    let answers = service.handlers.ended();
    assert!(answers > 1);

    service.network.partition(service.node.addr(), service.slow_node.addr());
    sleep(40 * SECOND).await;
    service.network.heal_all();

    // The answer that had entered the lane is left out, because its request is settled.
    calls.retain(|call| call.is_finished());
    assert!(calls.len() >= answers - 1, "only {} calls have ended", calls.len());
    for answer in join_all(calls).await {
        assert_eq!(answer.unwrap().err(), Some(CallError::ServerLost));
    }
}
