//! What the log says of messages that do not fit their receiver.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tracing::{
    Dispatch, Event, Metadata, Subscriber,
    field::{Field, Visit},
    span,
    subscriber::{DefaultGuard, NoSubscriber},
};

use crate::{
    CallError, Client,
    call::service,
    node::tests::{jobs::soon, two},
};

/// Keeps the lines of this thread.
#[derive(Clone, Default)]
pub(super) struct Capture(Arc<Mutex<Vec<Line>>>);

/// The fields of a line, with their names.
#[derive(Default)]
struct Line(Vec<(&'static str, String)>);

impl Line {
    /// The value of a field. Empty if the line has none of this name.
    fn value(&self, name: &str) -> String {
        let field = self.0.iter().find(|(field, _)| *field == name);
        field.map(|(_, value)| value.clone()).unwrap_or_default()
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.push((field.name(), format!("{value:?}")));
    }
}

impl Subscriber for Capture {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line::default();
        event.record(&mut line);
        self.0.lock().push(line);
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

impl Capture {
    /// Keeps the lines of this thread until the guard is dropped.
    pub(super) fn start() -> (Self, DefaultGuard) {
        // While there is only one subscriber, tracing asks the thread that first reaches a line whether it is wanted, and
        // keeps the answer. That may be the thread of another test, which has none.
        static SECOND: OnceLock<Dispatch> = OnceLock::new();
        SECOND.get_or_init(|| Dispatch::new(NoSubscriber::new()));
        let capture = Self::default();
        (capture.clone(), tracing::subscriber::set_default(capture))
    }

    /// The values of the fields `names` in the lines that say `message` of a channel.
    pub(super) fn lines<const N: usize>(
        &self,
        channel: &str,
        message: &str,
        names: [&str; N],
    ) -> Vec<[String; N]> {
        let lines = self.0.lock();
        let is_wanted =
            |line: &&Line| line.value("namespace") == channel && line.value("message") == message;
        lines
            .iter()
            .filter(is_wanted)
            .map(|line| names.map(|name| line.value(name)))
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn strangers_leave_five_lines_a_minute_for_each_channel_and_a_number() {
    let (capture, _guard) = Capture::start();
    let (_network, a, b) = two().await;
    for (from, place) in [(&a, "far"), (&b, "near")] {
        let (numbers, jobs) = (format!("numbers {place}"), format!("jobs {place}"));
        let mut receiver = b.receiver::<(u32, u32)>(&numbers).skip_unreadable().await.unwrap();
        let mut worker = b.worker::<(u32, u32)>(&jobs).at_once(1000).await.unwrap();
        for channel in [&numbers, &jobs] {
            let texts = from.sender::<&str>(channel).await.unwrap();
            for _ in 0..100 {
                soon("send", texts.send("hello")).await.unwrap();
            }
            let pairs = from.sender::<(u32, u32)>(channel).await.unwrap();
            soon("send", pairs.send((1, 2))).await.unwrap();
        }
        assert_eq!(soon("recv", receiver.recv()).await, Ok(Some((1, 2))));
        soon("recv", worker.recv()).await.unwrap().unwrap().done();
        tokio::time::sleep(Duration::from_secs(90)).await;
        let texts = [
            (numbers, "messages skipped: sender and receiver have different types"),
            (jobs, "a job does not fit the type of this worker"),
        ];
        for (channel, text) in texts {
            let lines = capture.lines(&channel, text, ["peer", "why"]);
            assert_eq!(lines.len(), 5, "{channel}: {lines:?}");
            for [peer, why] in lines {
                assert_eq!(peer, from.id().to_string());
                assert!(why.contains("text"), "{why}");
            }
            let more = capture.lines(&channel, "similar log lines were suppressed", ["suppressed"]);
            assert_eq!(more, [["95"]], "{channel}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_of_another_type_is_logged_with_the_node_of_its_server() {
    // All tests of this process share the limit for these lines. A later time than theirs begins a new interval.
    tokio::time::sleep(Duration::from_secs(7 * 24 * 3600)).await;

    let (capture, _guard) = Capture::start();
    let (_network, a, b) = two().await;
    let _server = b.serve("text", |n: u64| async move { n.to_string() }).await.unwrap();
    let client: Client<u64, (u32, u32)> = a.client("text").await.unwrap();
    let answer = soon("an answer", client.call(7)).await;
    assert_eq!(answer, Err(CallError::WrongAnswer { is_encoded: true }));

    let channel = service("text").unwrap().to_string();
    let text = "messages dropped: sender and receiver have different types";
    assert_eq!(capture.lines(&channel, text, ["peer"]), [[b.id().to_string()]]);
}
