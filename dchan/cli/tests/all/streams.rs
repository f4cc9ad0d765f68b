//! `dchan serve --stream` and `dchan call --stream`.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{ChildStdout, Stdio},
};

use dchan::{CallError, ItemStream, Items, Node, StreamClient};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    calls::{call, has_ended, process_that_runs, serve, serve_script},
    process::{Cluster, PATIENCE, Process, soon, until},
    top::top,
};

/// Says which process the command is, writes one item, and would then be silent for long.
const ONE_ITEM: &str = "echo $$ > new; mv new running; echo one; sleep 300";

/// A command that keeps running. A request that is a number gets so many tokens, against credit. Each other request is the
/// name of a mistake. It answers a cancellation with `done`, and lists it in a file.
const RESIDENT: &str = r#"
item() { printf '{"id":"%s","item":%s}\n' "$id" "$1"; }
say() { printf '{"id":"%s","outcome":"%s"%s}\n' "$id" "$1" "$2"; eval "left_$id=0"; }
test "$DCHAN_STREAM" = 1 || exit 9
while read -r line; do
    id=${line#*\"id\":\"}; id=${id%%\"*}
    value=${line##*:}; value=${value%\}}
    case $line in
        *'"cancel":true}') echo "$id" >> cancelled; say done;;
        *'"more":'*)
            eval "left=\${left_$id:-0} sent=\${sent_$id:-0}"
            while [ "$left" -gt 0 ] && [ "$value" -gt 0 ]; do
                item "{\"number\":$sent,\"text\":\"a\\nb\"}"
                left=$((left - 1)) sent=$((sent + 1)) value=$((value - 1))
                eval "left_$id=$left sent_$id=$sent"
                [ "$left" -gt 0 ] || say done
            done;;
        *'"stream":true'*) case $value in
            '"hasty"') item 1; item null; item 3; say done;;
            '"flood"') yes "$(item "\"$(printf %01000d 0)\"")" | head -n 7000;;
            '"garbled"') item 1; item NaN; item 3; say done;;
            '"huge"') item 1; item 123456789012345678901234567890; item 3; say done;;
            '"answer"') item 1; say done ',"answer":2';;
            '"fail"') item 1; say fail ',"reason":"no more"';;
            '"slow"') item 1;;
            '"die"') item 1; exit 3;;
            *) eval "left_$id=$value";;
        esac;;
    esac
done"#;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Token {
    number: u32,
    text: String,
}

fn tokens(count: u32, text: &str) -> Vec<Token> {
    (0..count).map(|number| Token { number, text: text.into() }).collect()
}

fn serve_resident(cluster: &Cluster, options: &[&str]) -> Process {
    let options = [&["--stream", "--keep-running", "--at-once", "4"], options].concat();
    serve(cluster, &options, &["sh", "-c", RESIDENT])
}

/// Begins a stream whose items go to a pipe, and reads the first one.
fn begin(cluster: &Cluster) -> (Process, BufReader<ChildStdout>) {
    let mut caller = cluster.run(&["call", "it", "--stream"], Stdio::null(), Stdio::piped());
    let mut items = BufReader::new(caller.child.stdout.take().unwrap());
    let mut first = String::new();
    items.read_line(&mut first).unwrap();
    assert_eq!(first, "one\n", "{}", caller.stderr());
    (caller, items)
}

async fn join(cluster: &Cluster) -> Node {
    let builder = Node::builder("127.0.0.1:0").cluster("test").peers([&cluster.founder]);
    builder.join().start().await.unwrap()
}

async fn open<R, T>(node: &Node, request: R) -> ItemStream<T>
where
    R: Serialize + Send + Sync + 'static,
    T: DeserializeOwned + Send + 'static,
{
    let client: StreamClient<R, T> = node.stream_client("it").await.unwrap();
    client.call(request).within(PATIENCE).await.unwrap()
}

/// Reads a stream to its end.
async fn read<T>(mut stream: ItemStream<T>) -> (Vec<T>, Result<(), CallError>)
where
    T: DeserializeOwned + Send + 'static,
{
    let mut items = Vec::new();
    loop {
        match soon("the next item", stream.recv()).await {
            Ok(Some(item)) => items.push(item),
            Ok(None) => return (items, Ok(())),
            Err(error) => return (items, Err(error)),
        }
    }
}

#[track_caller]
fn assert_failed(end: Result<(), CallError>, expected: &str) {
    let has_reason =
        matches!(&end, Err(CallError::HandlerFailed { reason }) if reason.contains(expected));
    assert!(has_reason, "expected {expected:?}: {end:?}");
}

#[test]
fn each_line_is_an_item() {
    let cluster = Cluster::start();
    let _server = serve(&cluster, &["--stream"], &["cat"]);

    call(&cluster, &["--stream"], b"").answers(b"");
    call(&cluster, &["--stream"], b"a\n\n\xff\r\nlast").answers(b"a\n\n\xff\r\nlast\n");
    call(&cluster, &["--stream", "-0"], b"a\nb\n").answers(b"a\0b\0");
    call(&cluster, &["--stream", "--json"], br#""1\n\"a\"""#).answers(b"\"1\"\n\"\\\"a\\\"\"\n");

    let many: String = (0..50_000).map(|number| format!("{number}\n")).collect();
    call(&cluster, &["--stream"], many.as_bytes()).answers(many.as_bytes());
}

#[test]
fn a_command_that_fails_cuts_its_stream_after_its_whole_lines() {
    let cluster = Cluster::start();
    let script = "seq 5000; printf half; echo 'no more' >&2; exit 3";
    let server = serve_script(&cluster, &["--stream"], script);

    let (items, said) = call(&cluster, &["--stream"], b"x").ends_early(5);
    assert!(items.lines().eq((1..=5000).map(|number| number.to_string())), "{items}");
    assert!(said.contains("is cut after") && said.ends_with("exit status 3: no more\n"), "{said}");
    assert!(server.stderr().contains("a call has failed: sh ended"), "{}", server.stderr());
}

#[test]
fn a_command_that_was_meant_to_keep_running_ends_its_server() {
    let cluster = Cluster::start();
    let script = r#"echo '{"id": null, "outcome": "done"}'"#;
    let mut server = serve(&cluster, &["--stream"], &["sh", "-c", script]);

    let (_, said) = call(&cluster, &["--stream"], b"x").ends_early(5);
    assert!(said.contains("--keep-running"), "{said}");
    server.ends_with(2);
}

#[test]
fn a_caller_that_leaves_ends_the_command_and_frees_its_slot() {
    let cluster = Cluster::start();
    let server = serve(&cluster, &["--stream"], &["sh", "-c", ONE_ITEM]);

    // The server has one slot, so each stream also shows that the one before has given it up.
    let (mut caller, items) = begin(&cluster);
    drop(items);
    caller.ends_with(4);
    has_ended(&process_that_runs(&cluster));

    let (mut caller, _items) = begin(&cluster);
    caller.signal("-INT");
    caller.ends_with(130);
    has_ended(&process_that_runs(&cluster));

    let (caller, _items) = begin(&cluster);
    caller.signal("-KILL");
    has_ended(&process_that_runs(&cluster));
    assert!(!server.stderr().contains("has failed"), "{}", server.stderr());
}

#[test]
fn a_late_item_cuts_the_stream_and_ends_the_command() {
    let cluster = Cluster::start();
    let _server = serve(&cluster, &["--stream"], &["sh", "-c", ONE_ITEM]);

    let (items, said) = call(&cluster, &["--stream", "--item-within", "4s"], b"x").ends_early(7);
    assert_eq!(items, "one\n");
    assert!(said.contains("cut after 1 item") && said.contains("4s"), "{said}");
    has_ended(&process_that_runs(&cluster));
}

#[test]
fn a_server_that_stops_lets_a_stream_finish_and_cuts_an_endless_one() {
    let cluster = Cluster::start();
    let waits = "echo one; until test -e go; do sleep 0.01; done; echo two";
    let script = format!("test -e running || {{ {ONE_ITEM}; }}; {waits}");
    let mut server = serve(&cluster, &["--stream", "--at-once", "2"], &["sh", "-c", &script]);
    let (mut endless, _items) = begin(&cluster);
    let (mut short, items) = begin(&cluster);

    server.signal("-TERM");
    until("it says what it waits for", || server.stderr().contains("the end of 2 calls"));
    fs::write(cluster.path("go"), "").unwrap();
    short.ends_with(0);
    assert_eq!(items.lines().map(Result::unwrap).collect::<Vec<_>>(), ["two"]);

    endless.ends_with(7);
    server.ends_with(0);
    has_ended(&process_that_runs(&cluster));
}

#[test]
fn a_command_that_succeeds_when_it_is_terminated_has_not_answered() {
    let prelude = r#"read -r line; id=${line#*\"id\":\"}; id=${id%%\"*}"#;
    let done = r#"{\"id\":\"$id\",\"outcome\":\"done\"}"#;
    let script =
        format!("{prelude}; trap 'echo \"{done}\"; exit 0' TERM; touch running; sleep 300 & wait");

    for options in [&[][..], &["--stream"], &["--keep-running"], &["--stream", "--keep-running"]] {
        let cluster = Cluster::start();
        let mut server = serve(&cluster, options, &["sh", "-c", &script]);
        let kind = if options.contains(&"--stream") {
            "--stream"
        } else {
            "--json"
        };
        let call = call(&cluster, &[kind, "--within", "1h"], b"1\n");
        until("the command runs", || cluster.path("running").exists());

        server.signal("-TERM");
        until("it says what it waits for", || server.stderr().contains("the end of 1 call"));
        server.signal("-TERM");
        assert!(matches!(call.exit_code(), 5 | 7), "{options:?}");
        server.wait();
    }
}

#[test]
fn a_resident_command_that_is_terminated_for_a_mistake_completes_no_stream() {
    let cluster = Cluster::start();
    let script = r#"read -r line; id=${line#*\"id\":\"}; id=${id%%\"*}
        trap 'echo; echo "{\"id\":\"$id\",\"outcome\":\"done\"}"; exit 0' TERM
        echo 'a secret' >&2; head -c 68000000 /dev/zero; sleep 300 & wait"#;
    let server = serve(&cluster, &["--stream", "--keep-running"], &["sh", "-c", script]);

    let said = call(&cluster, &["--stream"], b"x").fails(5);
    assert!(said.contains("a line of more than") && said.contains("or another one"), "{said}");
    assert!(!said.contains("a secret"), "{said}");
    assert!(server.stderr().contains("a secret"), "{}", server.stderr());
}

#[test]
fn a_line_that_is_too_long_cuts_a_stream_even_if_its_end_follows_at_once() {
    let cluster = Cluster::start();
    let script = r#"read -r line; id=${line#*\"id\":\"}; id=${id%%\"*}
        say() { echo "{\"id\":\"$id\",$1}"; }
        { say '"item":1'; head -c 67108864 /dev/zero; echo; say '"item":3'; say '"outcome":"done"'; } > lines
        cat lines; sleep 300"#;
    let _server = serve(&cluster, &["--stream", "--keep-running"], &["sh", "-c", script]);

    let (items, said) = call(&cluster, &["--stream"], b"x").ends_early(5);
    assert_eq!(items, "1\n");
    assert!(said.contains("a line of more than"), "{said}");
}

#[test]
fn a_stream_goes_on_while_a_process_that_was_left_behind_holds_its_stdout() {
    let cluster = Cluster::start();
    // The pause is longer than the one after which a plain call has its reply.
    let _server = serve_script(&cluster, &["--stream"], "echo first; (sleep 2; echo second) &");
    call(&cluster, &["--stream"], b"x").answers(b"first\nsecond\n");
}

#[test]
fn a_killed_server_cuts_its_stream() {
    let cluster = Cluster::start();
    let server = serve(&cluster, &["--stream"], &["sh", "-c", ONE_ITEM]);
    let (mut caller, _items) = begin(&cluster);

    server.signal("-KILL");
    caller.ends_with(7);
    assert!(caller.stderr().contains("cut after 1 item"), "{}", caller.stderr());
    has_ended(&process_that_runs(&cluster));
}

#[test]
fn a_call_of_the_wrong_kind_is_told_what_to_do_and_the_server_goes_on() {
    for (right, wrong, advice) in
        [(&["--stream"][..], &[][..], "add --stream"), (&[], &["--stream"], "remove --stream")]
    {
        let cluster = Cluster::start();
        let _server = serve(&cluster, right, &["cat"]);

        let said = call(&cluster, wrong, b"x\n").fails(6);
        assert!(said.contains(advice) && said.contains("has not run"), "{said}");
        call(&cluster, right, b"x\n").answers(b"x\n");
    }
}

#[test]
fn a_stream_is_a_running_call_in_top() {
    let cluster = Cluster::start();
    let _server = serve(&cluster, &["--stream"], &["sh", "-c", ONE_ITEM]);
    let _stream = begin(&cluster);

    until("the stream is counted", || {
        let shown: Value = serde_json::from_str(&top(&cluster, &["--json"], 0)).unwrap();
        assert_eq!(shown["troubles"], json!([]));
        shown["services"][0]["busy"] == 1
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_does_not_read_blocks_only_its_own_command() {
    let cluster = Cluster::start();
    let script = r#"yes "$(printf %01000d 0)" | head -n "$1"; touch "wrote-$1""#;
    let _server = serve_script(&cluster, &["--stream", "--at-once", "2"], script);
    let node = join(&cluster).await;

    // The later stream is much longer, so the first command would have ended before it if nothing held it back.
    let mut unread = open::<_, String>(&node, 3000).await;
    soon("the first item", unread.recv()).await.unwrap().unwrap();
    let (items, end) = read(open::<_, String>(&node, 12_000).await).await;
    assert_eq!((items.len(), end), (12_000, Ok(())));
    assert!(!cluster.path("wrote-3000").exists());

    let (items, end) = read(unread).await;
    assert_eq!((items.len(), end), (2999, Ok(())));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_and_a_rust_server_share_a_service_with_typed_items() {
    let cluster = Cluster::start();
    let node = join(&cluster).await;
    let handler = async |count: u32, items: Items<Token>| {
        for token in tokens(count, "rust") {
            items.send(token).await?;
        }
        anyhow::Ok(())
    };
    let _rust = node.serve_stream("it", handler).at_once(1).await.unwrap();
    call(&cluster, &["--stream", "--json"], b"1").answers(b"{\"number\":0,\"text\":\"rust\"}\n");

    let _command = serve_resident(&cluster, &[]);
    let client: StreamClient<u32, Token> = node.stream_client("it").await.unwrap();
    let mut unheard = vec!["rust", "a\nb"];
    soon("both have answered", async {
        while !unheard.is_empty() {
            let (items, end) = read(client.call(200).within(PATIENCE).await.unwrap()).await;
            assert_eq!(end, Ok(()));
            assert_eq!(items, tokens(200, &items[0].text));
            unheard.retain(|text| *text != items[0].text);
        }
    })
    .await;
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_stream_of_a_resident_command_stalls_no_other() {
    let cluster = Cluster::start();
    let server = serve_resident(&cluster, &[]);
    let node = join(&cluster).await;

    let mut unread = open::<_, Token>(&node, 1_000_000_000).await;
    soon("the first item", unread.recv()).await.unwrap().unwrap();
    let (items, end) = read(open::<_, Token>(&node, 10_000).await).await;
    assert_eq!(end, Ok(()));
    assert!(items == tokens(10_000, "a\nb"));

    // The stream goes on beyond what can have been buffered.
    for number in 1..10_000 {
        assert_eq!(soon("an item", unread.recv()).await.unwrap().unwrap().number, number);
    }
    drop(unread);
    until("the command is told", || cluster.path("cancelled").exists());
    assert!(!server.stderr().contains("WARN"), "{}", server.stderr());
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resident_command_that_ignores_its_credit_loses_only_that_stream() {
    let cluster = Cluster::start();
    let _server = serve_resident(&cluster, &[]);
    let node = join(&cluster).await;

    let hasty = read(open::<_, Option<u8>>(&node, "hasty").await).await;
    assert_eq!(hasty, (vec![Some(1), None, Some(3)], Ok(())));

    let other = open::<_, Token>(&node, 10_000).await;
    let flood = open::<_, String>(&node, "flood").await;
    until("the command is told", || cluster.path("cancelled").exists());
    let (items, end) = read(flood).await;
    assert!((1..5000).contains(&items.len()), "{}", items.len());
    assert_failed(end, "ahead of the caller");

    let (items, end) = read(other).await;
    assert_eq!((items.len(), end), (10_000, Ok(())));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_of_a_resident_command_cuts_its_stream_and_leaves_no_hole() {
    let cluster = Cluster::start();
    let _server = serve_resident(&cluster, &["--time-limit", "4s"]);
    let node = join(&cluster).await;

    for (request, reason) in [
        ("garbled", "no proper item"),
        ("huge", "an item "),
        ("answer", "gave a stream an `answer`"),
        ("fail", "no more"),
        ("slow", "longer than 4s"),
    ] {
        let (items, end) = read(open::<_, u8>(&node, request).await).await;
        assert_eq!(items, [1], "{request}");
        assert_failed(end, reason);
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resident_command_that_dies_cuts_all_its_streams_and_is_started_again() {
    let cluster = Cluster::start();
    let _server = serve_resident(&cluster, &[]);
    let node = join(&cluster).await;

    let mut other = open::<_, u8>(&node, "slow").await;
    assert_eq!(soon("the first item", other.recv()).await, Ok(Some(1)));
    let (items, end) = read(open::<_, u8>(&node, "die").await).await;
    assert_eq!(items, [1]);
    assert_failed(end, "exit status 3");
    assert_failed(read(other).await.1, "exit status 3");

    assert_eq!(read(open(&node, 3).await).await, (tokens(3, "a\nb"), Ok(())));
    node.shutdown().await.unwrap();
}
