//! Streams from a generator through `dchan serve` and the HTTP API to an iterator.

use std::{
    fs::{self, File},
    process::{Command, Stdio},
};

use dchan::{CallError, Node, StreamClient};
use serde::Serialize;
use serde_json::{Value, json};

use super::{NODE, PYTHON, Site, results};
use crate::{
    process::{PATIENCE, Process, soon, until},
    replicated::Ended,
};

const ENDLESS: u64 = 1 << 50;

impl Site {
    fn serve_streams(&self, service: &str, at_once: u32) -> Process {
        let args = format!("serve {service} --stream --keep-running --at-once {at_once}");
        self.run(&args, "generators")
    }

    /// Reads a stream to its end.
    fn read_stream(&self, service: &str, request: &Value) -> Ended {
        self.finish(&mut self.client("stream", service, request, &json!({"within": "1m"})))
    }

    /// Checks that a slot is free, and that its stream is whole.
    #[track_caller]
    fn assert_serves(&self, service: &str) {
        let ended = self.read_stream(service, &json!({"name": "short", "count": 200}));
        assert_eq!(ended.code, 0, "{ended:?}");
        assert_eq!(results(&ended), (1..=200).map(Value::from).collect::<Vec<_>>());
    }

    /// Starts a client that pauses after the first item, until its stdin is closed.
    fn pause_in(&self, function: &str, service: &str, request: &Value) -> Process {
        let mut client = self.client(function, service, request, &json!({"within": "1m"}));
        let items = File::create(self.cluster.path("items")).unwrap();
        let client = self.cluster.spawn_with(&mut client, Stdio::piped(), items.into());
        until("it has the first item", || client.stderr().contains("it pauses"));
        client
    }

    /// Lets a client read on, and checks that it gets an error after an unbroken beginning.
    #[track_caller]
    fn assert_is_cut(&self, mut client: Process) {
        client.child.stdin.take();
        client.ends_with(1);
        assert!(client.stderr().contains("CallError"), "{}", client.stderr());

        let items = fs::read_to_string(self.cluster.path("items")).unwrap();
        for (item, expected) in items.lines().zip(1_u64..) {
            assert_eq!(item, expected.to_string());
        }
    }
}

#[test]
fn the_examples_stream() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let mut server = site.run("serve spell --stream --keep-running", "speller");
        let mut reader = Command::new(site.language.interpreter);
        site.prepare(&mut reader, "reader");

        let ended = site.finish(reader.arg("Änn"));
        assert!(ended.code == 0 && ended.out == "Ä\nn\nn\n", "{ended:?}");

        server.signal("-TERM");
        server.ends_with(0);
        assert!(server.stderr().contains("the stream is over"), "{}", server.stderr());
    }
}

#[test]
fn a_stream_whose_handler_fails_or_exits_ends_with_an_error_after_its_items() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let _server = site.serve_streams("async", 1);
        let empty = site.read_stream("async", &json!({"name": "it", "count": 0}));
        assert!(empty.code == 0 && empty.out.is_empty(), "{empty:?}");

        for (then, count, reason) in [
            ("fail", 0, "no paper"),
            ("fail", 3, "no paper"),
            ("garble", 3, "TypeError"),
            ("exit", 3, "exit status 0"),
        ] {
            let ended =
                site.read_stream("async", &json!({"name": "it", "count": count, "then": then}));
            assert_eq!(results(&ended), (1..=count).map(Value::from).collect::<Vec<_>>());
            assert!(ended.code == 1 && ended.err.contains("the status is 502"), "{ended:?}");
            assert!(ended.err.contains(reason) && !ended.err.contains("\"detail\""), "{ended:?}");
        }
    }
}

#[test]
fn a_caller_that_leaves_its_loop_closes_the_generator() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        for service in ["plain", "async"] {
            let server = site.serve_streams(service, 1);
            let request = json!({"name": "left", "count": 1, "then": "hang"});
            let _client = site.pause_in("leave", service, &request);

            until("it is closed", || server.stderr().contains("left is closed"));
            site.assert_serves(service);
            assert!(!server.stderr().contains("started again"), "{}", server.stderr());
        }
    }
}

#[test]
fn a_caller_that_never_reads_holds_up_no_other_and_frees_its_slot_when_it_is_killed() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let server = site.serve_streams("mixed", 2);
        let request = json!({"name": "first", "count": ENDLESS, "size": 1 << 16});
        let mut client = site.pause_in("hoard", "mixed", &request);
        site.assert_serves("mixed");

        client.kill();
        let made: u32 = until("it is closed", || {
            let log = server.stderr();
            let (_, rest) = log.split_once("first is closed after ")?;
            rest.split_once(' ')?.0.parse().ok()
        });
        // Most of these are in the buffers of the sockets.
        assert!(made < 1000, "{made}");

        let _again = site.pause_in("hoard", "mixed", &request);
        site.assert_serves("mixed");
    }
}

#[test]
fn a_stream_whose_server_or_node_is_killed_ends_with_an_error() {
    for mut site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let request = json!({"name": "it", "count": 100, "then": "hang"});

        let mut server = site.serve_streams("plain", 1);
        let client = site.pause_in("hoard", "plain", &request);
        server.kill();
        site.assert_is_cut(client);

        let _server = site.serve_streams("async", 1);
        let client = site.pause_in("hoard", "async", &request);
        site.founder.kill();
        site.assert_is_cut(client);
    }
}

#[test]
fn a_call_of_the_wrong_kind_is_refused() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let _streams = site.serve_streams("plain", 1);
        let _calls = site.run("serve it --keep-running", "handlers");

        for (function, service, advice) in
            [("call", "plain", "use stream()"), ("stream", "it", "use call()")]
        {
            let ended = site.finish(&mut site.client(function, service, &json!(1), &json!({})));
            assert!(ended.code == 1 && ended.err.contains("the status is 406"), "{ended:?}");
            assert!(ended.err.contains(advice), "{ended:?}");
        }
        site.assert_serves("plain");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_caller_reads_a_generator_with_its_own_types() {
    #[derive(Clone, Serialize)]
    struct Request {
        name: &'static str,
        count: u32,
        then: &'static str,
    }

    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let _server = site.serve_streams("async", 1);
        let node = Node::builder("127.0.0.1:0")
            .peers(&site.cluster.founders)
            .join()
            .start()
            .await
            .unwrap();
        let client: StreamClient<Request, u32> = node.stream_client("async").await.unwrap();

        for then in ["return", "fail"] {
            let request = Request { name: "it", count: 100, then };
            let mut numbers = client.call(request).within(PATIENCE).await.unwrap();
            for expected in 1..=100 {
                assert_eq!(soon("an item", numbers.recv()).await.unwrap(), Some(expected));
            }

            match soon("the end", numbers.recv()).await {
                Ok(None) if then == "return" => {}
                Err(CallError::HandlerFailed { reason }) if reason.contains("no paper") => {}
                other => panic!("{then}: {other:?}"),
            }
        }
        node.shutdown().await.unwrap();
    }
}
