//! Callers and servers that do not fit each other. The caller gets a clear error, and the server goes on.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use dchan_conformance::{
    cluster::{Cluster, PATIENCE, soon},
    cluster_tests,
};
use dchan_core::{CallError, Client, ItemError, Items, StreamClient};
use serde::{Deserialize, Serialize};

use super::{Handlers, Item, Reader, SERVICE, Script, assert_serves, client_of};

cluster_tests![
    a_call_of_the_wrong_kind_is_refused,
    another_type_is_an_error,
    an_item_that_is_too_large_ends_its_stream,
];

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Stranger {
    name: String,
}

async fn a_call_of_the_wrong_kind_is_refused(cluster: Arc<Cluster>) {
    let node = cluster.node().await;
    let (_streams, handlers) = Handlers::serve(&node, 1).await;
    let _plain = node.serve("double", async |number: u32| 2 * number).at_once(1).await.unwrap();

    for caller in [cluster.node().await, node.clone()] {
        let streams = client_of(&caller).await;
        let begun = handlers.begun.load(SeqCst);
        let wrong: Client<Script, Item> = caller.client(SERVICE).await.unwrap();
        let error = wrong.call(Script::of(1)).within(PATIENCE).await.unwrap_err();
        assert_eq!(error, CallError::WrongKind { is_stream: true });
        assert_eq!(handlers.begun.load(SeqCst), begun);
        assert_serves(&streams).await;

        let plain: Client<u32, u32> = caller.client("double").await.unwrap();
        let wrong: StreamClient<u32, u32> = caller.stream_client("double").await.unwrap();
        let error = wrong.call(1).within(PATIENCE).await.unwrap_err();
        assert_eq!(error, CallError::WrongKind { is_stream: false });
        assert_eq!(plain.call(2).within(PATIENCE).await, Ok(4));
    }
}

async fn another_type_is_an_error(cluster: Arc<Cluster>) {
    let node = cluster.node().await;
    let (_server, handlers) = Handlers::serve(&node, 1).await;

    for caller in [cluster.node().await, node.clone()] {
        let client = client_of(&caller).await;
        let wrong: StreamClient<Script, Stranger> = caller.stream_client(SERVICE).await.unwrap();
        let script = Script::endless().padded(10_000);
        let mut stream = wrong.call(script).within(PATIENCE).await.unwrap();
        for _ in 0..2 {
            let next = soon("the error", stream.recv()).await;
            assert_eq!(next, Err(CallError::WrongAnswer { is_encoded: true }));
        }
        // The slot is free although the stream is not dropped.
        handlers.wait_until_running(0).await;
        assert_serves(&client).await;

        let wrong: StreamClient<Stranger, Item> = caller.stream_client(SERVICE).await.unwrap();
        let request = Stranger { name: "a".into() };
        assert_eq!(
            wrong.call(request).within(PATIENCE).await.unwrap_err(),
            CallError::WrongRequest
        );
        assert_serves(&client).await;
    }
}

async fn an_item_that_is_too_large_ends_its_stream(cluster: Arc<Cluster>) {
    // Every receiver accepts 64 KiB, whatever its limit.
    const LIMIT: u64 = 100_000;
    let strict = cluster.node_with(|config| config.limits.message = LIMIT).await;
    let generous = cluster.node().await;

    // The handler ignores the error, which must not turn a hole into a whole stream.
    let handler = async |script: Script, items: Items<Item>| {
        items.send((0, String::new())).await?;
        let _ignored = items.send((1, " ".repeat(script.padding))).await;
        let _ignored = items.send((2, String::new())).await;
        Ok::<(), ItemError>(())
    };
    for (name, node, caller) in
        [("a", &strict, &generous), ("b", &generous, &strict), ("c", &strict, &strict)]
    {
        let _server = node.serve_stream(name, handler).at_once(1).await.unwrap();
        let client: StreamClient<Script, Item> = caller.stream_client(name).await.unwrap();
        soon("a server", client.wait_for_servers(1)).await.unwrap();

        let too_large = Script::of(3).padded(2 * LIMIT as usize);
        let (count, end) = Reader::call(&client, too_large).await.finish().await;
        assert_eq!(count, 1, "{name}");
        assert!(
            matches!(end, Err(CallError::AnswerTooLarge { max: LIMIT, .. })),
            "{name}: {end:?}"
        );
        assert_eq!(Reader::call(&client, Script::of(3)).await.finish().await, (3, Ok(())));
    }
}
