//! `push`, `publish` and `call`, and how clients treat responses that no node gives.

use std::{io::Write, net::TcpListener, process::Command, thread};

use serde_json::{Value, json};

use super::{NODE, PYTHON, Site, TOKEN, is_missing, read_message, results};
use crate::{
    process::until,
    replicated::{Ended, each, json, ok},
};

impl Site {
    /// Runs a function that must succeed. Returns its result, and what the client has said.
    #[track_caller]
    fn result_of(&self, function: &str, name: &str, options: &Value) -> (Value, String) {
        let ended = self.finish(&mut self.client(function, name, &json!("Änn"), options));
        assert_eq!(ended.code, 0, "{ended:?}");
        (results(&ended).remove(0), ended.err)
    }

    /// Runs a function against a server that gives these responses, each on a connection of its own.
    fn against(&self, responses: &[&str], function: &str, options: &Value) -> Ended {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        server.set_nonblocking(true).unwrap();
        let mut client = self.client(function, "it", &json!(1), options);
        client.env("DCHAN_URL", format!("http://{}", server.local_addr().unwrap()));

        thread::scope(|scope| {
            scope.spawn(|| {
                for response in responses {
                    let (mut connection, _) = until("a request", || server.accept().ok());
                    connection.set_nonblocking(false).unwrap();
                    read_message(&connection);
                    connection.write_all(response.as_bytes()).unwrap();
                }
            });
            self.finish(&mut client)
        })
    }
}

/// Returns a response whose body ends with its connection.
fn response(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nlocation: /elsewhere\r\nconnection: close\r\n\r\n{body}")
}

#[test]
fn a_push_says_whether_it_has_added_its_job() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let (id, said) = site.result_of("push", "q", &json!({"key": "a", "attempts": 1}));
        assert!(id.is_string() && said.is_empty(), "{id} {said}");

        let (again, said) = site.result_of("push", "q", &json!({"key": "a"}));
        assert!(again == id && said.contains("has added no job"), "{again} {said}");

        for (key, is_added) in [("a", false), ("b", true)] {
            let (pushed, said) = site.result_of("push", "q", &json!({"key": key, "details": true}));
            assert!(pushed["added"] == is_added && said.is_empty(), "{pushed} {said}");
        }

        // The handler cannot greet a text.
        let _worker = site.run("work q --keep-running", "worker");
        let failed = || each(&json(&site.cluster, "jobs q --json --state failed"), "id");
        until("the job has failed", || failed().as_array().unwrap().contains(&id));
        let (_, said) = site.result_of("push", "q", &json!({"key": "a"}));
        assert!(said.contains("has failed"), "{said}");
    }
}

#[test]
fn a_push_does_not_take_its_own_earlier_attempt_for_another_job() {
    let known = response(200, r#"{"id": "7", "added": false}"#);
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        for (key, added) in [(None, json!(true)), (Some("a"), json!(null))] {
            let ended = site.against(&["", &known], "push", &json!({"key": key, "details": true}));
            assert_eq!(results(&ended)[0]["added"], added, "{ended:?}");
        }
    }
}

#[test]
fn an_object_is_refused_as_an_option() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        for option in ["key", "unique", "group"] {
            let options = json!({option: {"order": 1}});
            let ended = site.finish(&mut site.client("push", "q", &json!(1), &options));
            assert!(ended.code == 1 && ended.err.contains("expected a text"), "{ended:?}");
        }
    }
}

#[test]
fn keys_names_and_headers_that_are_not_ascii_give_what_curl_gives() {
    if is_missing("curl") {
        return;
    }

    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        for key in ["müller-à", "注文-7", "🙂"] {
            let options = json!({"key": key, "header": ["tö=日本"]});
            let (id, _) = site.result_of("push", "grüße/日", &options);

            let mut curl = Command::new("curl");
            curl.args(["-fsS", "--noproxy", "*", "-H", &format!("Authorization: Bearer {TOKEN}")]);
            curl.args(["-H", "Content-Type: application/json", "-d", "1"]);
            curl.args(["-H", &format!("Idempotency-Key: {key}")]);
            curl.arg(format!("http://{}/queues/gr%C3%BC%C3%9Fe%2F%E6%97%A5/jobs", site.api));
            assert_eq!(results(&site.finish(&mut curl)), [json!({"id": id, "added": false})]);
        }

        let jobs = results(&ok(&site.cluster, "jobs grüße/日 --export", ""));
        assert_eq!(each(&jobs.into(), "headers"), json!(vec![json!({"tö": "日本"}); 3]));
    }
}

#[test]
fn no_error_has_the_token() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let mut padded = site.producer();
        padded.env("DCHAN_PUSH_TOKEN", format!("{TOKEN}\r\n"));
        padded.env("DCHAN_URL", format!("http://{}/\r", site.api));
        let ended = site.finish(&mut padded);
        assert_eq!(ended.code, 0, "{ended:?}");

        for (variable, value) in [
            ("DCHAN_PUSH_TOKEN", format!("{TOKEN}\nsecond line")),
            ("DCHAN_PUSH_TOKEN", format!("\u{201c}{TOKEN}\u{201d}")),
            ("DCHAN_URL", TOKEN.to_owned()),
            ("DCHAN_URL", format!("http://ann:{TOKEN}@{}", site.api)),
        ] {
            let ended = site.finish(site.producer().env(variable, value));
            assert!(ended.code == 1 && ended.err.contains(variable), "{ended:?}");
            assert!(!ended.err.contains(TOKEN), "{ended:?}");
        }

        // A proxy may repeat the request.
        for echo in [response(400, TOKEN), response(200, TOKEN), format!("{TOKEN}\r\n\r\n")] {
            let ended = site.against(&[&echo], "call", &json!({}));
            assert!(ended.code == 1 && ended.err.contains("CallError"), "{ended:?}");
            assert!(!ended.err.contains(TOKEN), "{ended:?}");
        }
    }
}

#[test]
fn a_redirect_is_not_followed() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let ended = site.against(&[&response(302, "")], "push", &json!({}));
        assert!(ended.code == 1 && ended.err.contains("the status is 302"), "{ended:?}");
    }
}

#[test]
fn a_publish_counts_its_queues_and_warns_without_one() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let (published, said) = site.result_of("publish", "order.paid", &json!({}));
        assert!(published["queues"] == 0 && said.contains("is dropped"), "{published} {said}");

        ok(&site.cluster, "jobs stock --subscribe order.*", "");
        for known in [0, 1] {
            let (published, _) = site.result_of("publish", "order.paid", &json!({"key": "a"}));
            assert!(published["queues"] == 1 && published["known"] == known, "{published}");
        }
        assert_eq!(each(&json(&site.cluster, "jobs stock --json"), "text"), json!(["Änn"]));
    }
}

#[test]
fn a_call_returns_the_reply_or_fails_once() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let server = site.run("serve grüße --keep-running", "handlers");
        let patient = json!({"within": 60, "idempotent": true});
        assert_eq!(site.result_of("call", "grüße", &patient).0, json!(["Änn"]));

        for (service, request, within, status) in
            [("grüße", "refuse", "1m", 502), ("nobody", "hello", "100ms", 503)]
        {
            let options = json!({"within": within});
            let ended = site.finish(&mut site.client("call", service, &json!(request), &options));
            assert!(ended.err.contains(&format!("the status is {status}")), "{ended:?}");
        }
        until("the refusal is logged", || server.stderr().contains("begins refuse"));
        assert_eq!(server.stderr().matches("begins refuse").count(), 1);
    }
}

#[test]
fn a_reply_that_is_cut_short_is_an_error() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        let ended =
            site.against(&["HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n12"], "call", &json!({}));
        assert!(ended.code == 1 && ended.err.contains("no whole response"), "{ended:?}");
    }
}

#[test]
fn a_stream_is_whole_only_with_its_last_event() {
    for site in [PYTHON, NODE].into_iter().filter_map(Site::start) {
        for (rest, code) in [
            ("event: end\ndata: {\"items\":2}\n\n", 0),
            ("", 1),
            ("data: 12", 1),
            ("data: 12\n", 1),
            ("event: end\ndata: {\"items\":3}\n\n", 1),
            ("event: error\ndata: {\"status\":502,\"detail\":\"lost\",\"items\":2}\n\n", 1),
        ] {
            let events =
                response(200, &format!("data: null\n\n:\n\ndata: \"ä\u{2028}\"\n\n{rest}"));
            let ended = site.against(&[&events], "stream", &json!({}));

            assert_eq!(results(&ended), [json!(null), json!("ä\u{2028}")], "{rest}: {ended:?}");
            assert_eq!(ended.code, code, "{rest}: {ended:?}");
            assert_eq!(ended.err.contains("CallError"), code == 1, "{rest}: {ended:?}");
        }
    }
}
