//! Publishing and listening with `?subject=`.

use std::{net::SocketAddr, num::NonZeroUsize, sync::OnceLock, time::Duration};

use dchan::{Builder, Headers, Namespace, Node};
use dchan_test_support::{PATIENCE, soon, until};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use socket2::SockRef;
use tokio::{task::block_in_place, time::timeout};

use crate::http::client::{Events, ask, send};

const TOKEN: &str = "0123456789abcdef";
pub(super) const HEADERS: &[&str] = &[
    "host: localhost",
    "authorization: Bearer 0123456789abcdef",
    "content-type: application/json",
];

pub(super) struct Served {
    pub(super) node: Node,
    pub(super) at: SocketAddr,
}

impl Served {
    async fn start(builder: Builder) -> Self {
        let node = builder.http("127.0.0.1:0").http_token(TOKEN).start().await.unwrap();
        Self { at: node.http_addr().unwrap(), node }
    }

    pub(super) async fn pair() -> (Self, Self) {
        let founder = Self::start(builder()).await;
        let joined = Self::start(builder().founders([founder.node.addr()]).join()).await;
        (founder, joined)
    }

    /// Returns the status and the body of the answer.
    fn ask(&self, request: &str, body: &Value) -> (u16, Value) {
        let answer = block_in_place(|| ask(self.at, request, HEADERS, &body.to_string()));
        (answer.status, serde_json::from_slice(&answer.body).unwrap())
    }

    #[track_caller]
    fn refuses(&self, request: &str, status: u16, detail: &str) {
        let (found, problem) = self.ask(request, &json!(1));
        assert_eq!(found, status, "{request}: {problem}");
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{request}: {problem}");
    }

    #[track_caller]
    fn publish(&self, subject: &str, value: &Value) {
        let request = format!("POST /channels/chat/broadcast?subject={subject}");
        let (status, answer) = self.ask(&request, value);
        assert_eq!(status, 200, "{answer}");
    }

    fn listen(&self, pattern: &str) -> Events {
        let request = format!("GET /channels/chat/events?subject={pattern}");
        block_in_place(|| Events::of(send(self.at, &request, HEADERS, "")))
    }

    /// The number of receivers that the view lists for a name.
    fn receivers(&self, name: &str) -> usize {
        self.node.view().borrow().receivers_of(&Namespace::new(name).unwrap()).count()
    }
}

fn builder() -> Builder {
    Node::builder("127.0.0.1:0")
}

fn next(listener: &mut Events) -> Value {
    block_in_place(|| listener.next_message())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_gets_what_another_node_publishes_right_after_its_headers() {
    let (founder, joined) = Served::pair().await;

    // These are more than the 64 listeners that may have a receiver of their own.
    let mut listeners = Vec::new();
    for room in 0..70 {
        let subject = format!("room.{room}");
        let mut listener = founder.listen(&subject);
        joined.publish("other", &json!("not for a room"));
        joined.publish(&subject, &json!({"room": room}));
        assert_eq!(next(&mut listener), json!({"subject": subject, "value": {"room": room}}));
        listeners.push(listener);
    }

    // The listeners share one receiver, and the node that only publishes has none.
    assert_eq!(founder.receivers("chat"), 1);
    let _plain = Events::of(send(founder.at, "GET /channels/other/events", HEADERS, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_programs_and_the_api_exchange_subjects_and_texts_stay_texts() {
    let (founder, joined) = Served::pair().await;
    let chat = joined.node.subjects::<String>("chat").await.unwrap();
    let mut rooms = chat.subscribe("room.*").unwrap();
    let mut listener = founder.listen("room.%3E");

    let subject = r#"room.","value":"ü\"#;
    let text = "a\r\n\r\nevent: gap\ndata: b";
    chat.publish(subject, text.into()).await.unwrap();
    assert_eq!(next(&mut listener), json!({"subject": subject, "value": text}));
    soon("its own message", rooms.recv()).await.unwrap();

    founder.publish("room.7&header=shop%3Deu", &json!("hello"));
    let message = soon("the message", rooms.recv()).await.unwrap();
    assert_eq!((message.subject(), message.value().as_str()), ("room.7", "hello"));
    assert_eq!(message.headers().get("shop"), Some("eu"));
    assert_eq!(next(&mut listener)["value"], "hello");

    // A plain sender can put any text into the header. That is either no subject, or arrives as text.
    let forged = "room.1\n\nevent: gap\ndata: 1";
    let plain = joined.node.sender::<String>("chat").await.unwrap();
    let headers = Headers::from_iter([("dchan-subject", forged)]);
    plain.broadcast_with(headers, "forged".into()).await.unwrap();
    chat.publish("room.1", "last".into()).await.unwrap();
    let mut message = next(&mut listener);
    if message["subject"] == forged {
        message = next(&mut listener);
    }
    assert_eq!(message, json!({"subject": "room.1", "value": "last"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_gets_a_whole_burst_that_is_quicker_than_its_connection() {
    let (founder, joined) = Served::pair().await;
    let chat = joined.node.subjects::<String>("chat").publish_only().await.unwrap();
    let mut listener = founder.listen("room");

    let texts = Vec::from_iter((0..10).map(|number| number.to_string().repeat(300_000)));
    for text in &texts {
        chat.publish("room", text.clone()).await.unwrap();
    }

    // The node has had all messages before the listener begins to read.
    soon("the flush", chat.flush()).await.unwrap();
    for (number, text) in texts.iter().enumerate() {
        assert!(next(&mut listener)["value"] == *text, "message {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_until_a_busy_subscriber_has_what_was_published() {
    static MAY_DECODE: OnceLock<()> = OnceLock::new();

    /// A text whose decoding keeps its process from taking further messages.
    struct Held;

    impl<'de> Deserialize<'de> for Held {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            String::deserialize(from)?;
            block_in_place(|| MAY_DECODE.wait());
            Ok(Self)
        }
    }

    let (founder, joined) = Served::pair().await;
    let chat = founder.node.subjects::<Held>("chat").await.unwrap();
    let mut room = chat.subscribe("room").unwrap().capacity_bytes(usize::MAX);

    // These are more than the subscriber's process has room for, so the publisher keeps the last ones.
    const COUNT: usize = 7;
    for _ in 0..COUNT {
        joined.publish("room", &json!("x".repeat(900_000)));
    }

    let mut shutdown = tokio::spawn(joined.node.shutdown_within(PATIENCE));
    let early_end = timeout(Duration::from_secs(2), &mut shutdown).await;
    MAY_DECODE.set(()).unwrap();
    for _ in 0..COUNT {
        soon("a message", room.recv()).await.unwrap();
    }
    assert!(early_end.is_err(), "the shutdown has not waited");
    soon("it stops", shutdown).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_hardly_reads_has_a_gap_and_the_others_have_none() {
    let (founder, joined) = Served::pair().await;
    let chat = joined.node.subjects::<String>("chat").publish_only().await.unwrap();
    let mut reading = founder.listen("room");

    // A listener is disconnected if the server can write nothing for a while. The operating system would let this buffer grow,
    // and then take nothing more until several messages are read.
    let socket = send(founder.at, "GET /channels/chat/events?subject=room", HEADERS, "");
    SockRef::from(socket.get_ref()).set_recv_buffer_size(64 << 10).unwrap();
    let mut slow = block_in_place(|| Events::of(socket));

    // The slow listener reads once for every third message, and gets them in order up to its gap.
    for number in 0.. {
        assert!(number < 400, "it has missed nothing");
        let text = format!("{number} {}", "x".repeat(100 << 10));
        chat.publish("room", text.clone()).await.unwrap();
        assert!(next(&mut reading)["value"] == text, "message {number}");
        if number % 3 != 0 {
            continue;
        }

        let event = block_in_place(|| slow.next_event());
        if event == "event: gap\ndata: {}" {
            break;
        }
        assert!(event.contains(&format!("\"{} x", number / 3)), "message {number}");
    }

    // It goes on once it has room again.
    for round in 0.. {
        assert!(round < 200, "it gets no later message");
        chat.publish("room", "again".into()).await.unwrap();
        if block_in_place(|| slow.next_event()).contains("again") {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listeners_leave_a_quarter_of_the_connections_to_other_requests() {
    let served = Served::start(builder().http_connections(NonZeroUsize::new(8).unwrap())).await;
    let mut listeners = Vec::from_iter((0..6).map(|_| served.listen("room")));
    served.refuses("GET /channels/chat/events?subject=room", 503, "too many listeners");

    served.publish("room", &json!(1));
    for listener in &mut listeners {
        assert_eq!(next(listener)["value"], 1);
    }

    listeners.pop();
    until("a listener has made room", || {
        let mut answer = send(served.at, "GET /channels/chat/events?subject=room", HEADERS, "");
        block_in_place(|| super::client::read_head(&mut answer)).status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_subject_is_refused_and_opens_nothing() {
    let served = Served::start(builder()).await;
    let publish = "POST /channels/chat/broadcast?subject=";
    let listen = "GET /channels/chat/events?subject=";
    for request in [publish, listen] {
        served.refuses(request, 400, "`subject`");
        served.refuses(&format!("{request}room..1"), 400, "empty");
        served.refuses(&format!("{request}{}", "x".repeat(256)), 400, "255");
        served.refuses(&format!("{request}a&subject=b"), 400, "more than once");
    }
    served.refuses(&format!("{publish}room.*"), 400, "only patterns");
    served.refuses(&format!("{publish}a&header=dchan-subject%3Db"), 400, "dchan-subject");
    served.refuses(&format!("{listen}%3E.room"), 400, "a final `>`");
    served.refuses("POST /channels/chat?subject=room", 400, "no parameter `subject`");
    assert_eq!(served.receivers("chat"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_that_would_miss_in_silence_is_refused_with_its_spelling() {
    let served = Served::start(builder()).await;
    for (in_url, advice) in [
        ("sensor.%2B.heat", r#"expected "sensor.*.heat""#),
        ("sensor.+.heat", r#"expected "sensor.*.heat""#),
        ("sensor/+/heat", r#"expected "sensor.*.heat""#),
        ("sensor/%23", r#"expected "sensor.>""#),
        ("order.placed%20", r#"expected "order.placed""#),
        ("sms.+15550100", "`%2B` a plus"),
    ] {
        served.refuses(&format!("GET /channels/chat/events?subject={in_url}"), 400, advice);
    }

    for (in_url, subject) in [("sms.%2B15550100", "sms.+15550100"), ("New+York", "New York")] {
        let mut listener = served.listen(in_url);
        served.publish(in_url, &json!(1));
        assert_eq!(next(&mut listener)["subject"], subject);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_listener_that_names_an_inbox_gets_its_replies() {
    let served = Served::start(builder()).await;
    let inbox = "inbox.0123456789abcdef0123456789abcdef";
    let mut asker = served.listen(inbox);
    let mut all = served.listen("%3E");

    served.publish(inbox, &json!("reply"));
    served.publish("room", &json!("hello"));
    assert_eq!(next(&mut asker)["value"], "reply");
    assert_eq!(next(&mut all)["value"], "hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_literal_part_passes_through_a_url_unchanged() {
    let served = Served::start(builder()).await;
    let subject = format!("user.{}", dchan::subjects::literal_part("*.a+b&c%2A"));
    let mut listener = served.listen(&subject);

    served.publish(&subject, &json!(1));
    assert_eq!(next(&mut listener)["subject"], subject);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_name_needs_no_quorum_and_a_further_one_does() {
    let (founder, joined) = Served::pair().await;
    drop(joined.listen("room"));
    joined.publish("other", &json!(1));
    founder.node.shutdown().await.unwrap();

    let mut listener = joined.listen("room");
    joined.publish("room", &json!(2));
    assert_eq!(next(&mut listener)["value"], 2);

    joined.refuses("GET /channels/new/events?subject=room&within=50ms", 503, "quorum");
    joined.refuses("POST /channels/new/broadcast?subject=room&within=50ms", 503, "quorum");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_closed_a_minute_after_its_last_listener_has_left() {
    let served = Served::start(builder()).await;
    let listener = served.listen("room");
    assert_eq!(served.receivers("chat"), 1);

    let left = tokio::time::Instant::now();
    drop(listener);
    until("the name is closed", || served.receivers("chat") == 0).await;
    assert!(left.elapsed() >= Duration::from_secs(60));
}
