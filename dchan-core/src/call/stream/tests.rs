//! Streams whose server breaks the rules, in virtual time.

use std::{future::pending, time::Duration};

use dchan_test_support::until;
use serde::Serialize;

use super::bundle::{Bundle, MAX_BUNDLED_SCHEMA_BYTES};
use crate::{
    CallError, ItemError, ItemStream, Items, Node, Server, StreamClient,
    call::{
        answer_lanes::AnswerLane,
        calls::Wait,
        envelope::{Response, Status},
    },
    node::tests::two,
};

/// A stream whose handler sends nothing, so that the test can respond in its place.
struct Forged {
    caller: Node,
    host: Node,
    _server: Server,
    client: StreamClient<(), u32>,
    stream: ItemStream<u32>,
    id: u64,
}

impl Forged {
    async fn open(buffer: usize) -> Self {
        let (_network, caller, host) = two().await;
        let handler = |(), _: Items<u32>| pending::<Result<(), ItemError>>();
        let server = host.serve_stream("n", handler).await.unwrap();
        let client = caller.stream_client("n").await.unwrap();
        let stream = client.call(()).buffer(buffer).await.unwrap();

        let id = caller.inner().calls.streams.last_request();
        Self { caller, host, _server: server, client, stream, id }
    }

    async fn respond(&self, status: Status, body: Option<u32>) {
        self.respond_with(status, body).await;
    }

    async fn respond_with<T: Serialize + Send + 'static>(&self, status: Status, body: Option<T>) {
        let me = &self.caller.inner().shared.me;
        let response = Response { id: self.id, status, body };
        let calls = &self.host.inner().calls;
        calls
            .tell(me.id, me.boot, AnswerLane::COMMON, response, Wait::UntilLost)
            .await
            .unwrap();
    }

    async fn send(&self, numbers: impl IntoIterator<Item = u32>) {
        for number in numbers {
            self.respond(Status::Item { number: number.into() }, Some(number)).await;
        }
    }

    /// Expects the items up to `count`, and then the error.
    async fn expect_broken_after(&mut self, count: u32) {
        // Reading returns credit, so it must wait until the responses have arrived.
        tokio::time::sleep(Duration::from_secs(1)).await;
        for number in 0..count {
            assert_eq!(self.stream.recv().await, Ok(Some(number)));
        }
        assert_eq!(self.stream.recv().await, Err(CallError::StreamBroken));
    }

    async fn expect_no_handler(&self) {
        until("the handler is cancelled", || self.host.inner().calls.count() == (0, 0)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_repeated_item_ends_the_stream_before_it() {
    for numbers in [[0, 1, 3, 4], [0, 1, 1, 2]] {
        let mut forged = Forged::open(1024).await;
        forged.send(numbers).await;
        forged.respond(Status::Ended { count: 4 }, None).await;
        forged.expect_broken_after(2).await;
        forged.expect_no_handler().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_end_with_the_wrong_count_is_an_error() {
    for count in [0, 1, 3, u64::MAX] {
        let mut forged = Forged::open(1024).await;
        forged.send(0..2).await;
        forged.respond(Status::Ended { count }, None).await;
        forged.expect_broken_after(2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn items_beyond_the_credit_are_not_kept() {
    let mut forged = Forged::open(100).await;
    forged.send(0..1000).await;
    forged.expect_broken_after(4).await;
    forged.expect_no_handler().await;
    assert!(forged.client.call(()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_bundle_that_breaks_a_rule_ends_the_stream_before_it() {
    const ITEM: [u8; 3] = [1, 0, 2];
    let wrong_number = (3, 0, ITEM.to_vec());
    let cut_off = (2, 0, ITEM[..2].to_vec());
    let empty = (2, 0, Vec::new());
    let beyond_credit = (2, 0, ITEM.repeat(31));
    let large_schema = (2, MAX_BUNDLED_SCHEMA_BYTES + 1, ITEM.to_vec());

    for (first, schema_len, items) in [wrong_number, cut_off, empty, beyond_credit, large_schema] {
        let mut forged = Forged::open(1024).await;
        forged.send(0..2).await;
        let bundle = Bundle { schema_update: vec![0; schema_len].into(), items: items.into() };
        forged.respond_with(Status::Bundle { first }, Some(bundle)).await;
        forged.expect_broken_after(2).await;
        forged.expect_no_handler().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_begins_for_a_caller_that_has_left_is_cancelled() {
    let forged = Forged::open(100).await;

    // This is what remains if the server has forgotten a cancellation that came before its request.
    forged.caller.inner().calls.streams.remove_inlet(forged.id);
    let server = forged.host.inner().shared.me.boot;
    forged.respond(Status::Began { server }, None).await;
    forged.expect_no_handler().await;
}
