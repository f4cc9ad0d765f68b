//! Generated pairs of types give what serde_json gives, or a refusal, on each way that a value can take. The exception is
//! a match by position, which is reported each time, and does not happen with `strict_field_names`.

use serde_json::Value;

use super::{
    by_position::{WARNING, three},
    dynamic::{RECEIVED, ROOT, Received, Sent},
    generator::Pair,
    *,
};
use crate::{
    Headers, JobId, Namespace, QueuedJob, StoredMessage,
    codec::{
        Matching,
        schema::{Described, ReceivedType, SentSchema, decode_by},
    },
    node::tests::unreadable_log::Capture,
    received_as,
};

/// How many pairs are decoded without nodes, and how many others are sent between nodes.
const PAIRS: u64 = 500;
const PAIRS_ON_NODES: u64 = 25;

/// What has become of a message.
#[derive(Clone, Debug, PartialEq)]
enum Outcome {
    ByName(Value),
    ByPosition(Value),
    Refused,
}

/// How many messages had each outcome.
#[derive(Debug, Default)]
struct Counts {
    as_json: usize,
    by_position: usize,
    refused_as_by_json: usize,
    refused_only_here: usize,
}

impl Counts {
    /// Compares an outcome with what serde_json gives, and counts it.
    #[track_caller]
    fn check(&mut self, outcome: &Outcome, sent: &Sent, may_match_by_position: bool, seed: u64) {
        let text = serde_json::to_string(sent).unwrap();
        let json = serde_json::from_str(&text).ok().map(|Received(value)| value);
        match (outcome, &json) {
            (Outcome::ByName(got), Some(json)) if got == json => self.as_json += 1,
            (Outcome::ByPosition(_), _) if may_match_by_position => self.by_position += 1,
            (Outcome::Refused, None) => self.refused_as_by_json += 1,
            (Outcome::Refused, Some(_)) => self.refused_only_here += 1,
            _ => panic!(
                "seed {seed}: {text} is {outcome:?}, and by serde_json {json:?}\nfrom {:?}\nto {:?}",
                sent.0,
                RECEIVED.get()
            ),
        }
    }

    /// Fails if the generator has missed an outcome, or if more than a few messages that serde_json reads were refused.
    #[track_caller]
    fn check_all(&self, has_positions: bool) {
        assert!(self.as_json > 0 && self.refused_as_by_json > 0, "{self:?}");
        assert_eq!(self.by_position > 0, has_positions, "{self:?}");
        assert!(self.refused_only_here * 50 < self.as_json, "{self:?}");
    }
}

/// Decodes the messages as the receiver of one lane does: each twice, as it remembers what it has found out.
fn decode_all(messages: &[Sent], matching: Matching) -> Vec<Outcome> {
    let (schema, received) = (SentSchema::default(), ReceivedType::default());
    let mut announced = 0;
    let mut decode = |sent: &Sent| {
        let described = Described::new(sent, &schema).unwrap();
        assert!(!described.is_named());
        let update = schema.log_from(announced);
        if !update.is_empty() {
            announced += update.len();
            received.announce(&update).unwrap();
        }
        match received.decode_as::<Received>(&described.message, 0, matching) {
            Ok(read) if read.renamed.is_some() => Outcome::ByPosition(read.value.0),
            Ok(read) => Outcome::ByName(read.value.0),
            Err(_) => Outcome::Refused,
        }
    };
    let first: Vec<_> = messages.iter().map(&mut decode).collect();
    assert_eq!(messages.iter().map(decode).collect::<Vec<_>>(), first, "{messages:?}");
    first
}

/// Decodes a message that is written with names.
fn decode_named(sent: &Sent) -> Outcome {
    let schema = SentSchema::default();
    schema.switch_to_names();
    let StoredMessage { schema, value } = StoredMessage::described_by(sent, &schema).unwrap();
    let read = decode_by::<Received>(&schema, &value, Matching::NameOrPosition);
    read.map_or(Outcome::Refused, |read| Outcome::ByName(read.value.0))
}

#[test]
fn receivers_and_received_as_give_what_serde_json_gives() {
    let [mut lenient, mut strict, mut named] = <[Counts; 3]>::default();
    for seed in 0..PAIRS {
        let pair = Pair::new(seed, 6);
        RECEIVED.set(pair.received);
        let by_name = decode_all(&pair.messages, Matching::Name);
        let by_default = decode_all(&pair.messages, Matching::NameOrPosition);
        for ((sent, by_name), by_default) in pair.messages.iter().zip(by_name).zip(by_default) {
            strict.check(&by_name, sent, false, seed);
            lenient.check(&by_default, sent, pair.may_match_by_position, seed);
            named.check(&decode_named(sent), sent, false, seed);
            let tested = received_as(sent).ok().map(|Received(value)| Outcome::ByName(value));
            // Later messages of a lane may be read with more knowledge, as of the elements of an empty list.
            let first = decode_all(std::slice::from_ref(sent), Matching::NameOrPosition).pop();
            assert_eq!(
                tested,
                first.filter(|first| matches!(first, Outcome::ByName(_))),
                "seed {seed}"
            );
            strict.check(&tested.unwrap_or(by_name), sent, false, seed);
        }
    }
    lenient.check_all(true);
    strict.check_all(false);
    named.check_all(false);
}

/// The outcomes of the messages of one way, at the node that decodes them.
struct Outcomes<'a> {
    node: &'a Node,
    channel: Namespace,
    all: Vec<Outcome>,
    by_position: u64,
}

impl<'a> Outcomes<'a> {
    fn new(node: &'a Node, channel: &str) -> Self {
        Self { node, channel: Namespace::new(channel).unwrap(), all: Vec::new(), by_position: 0 }
    }

    fn push(&mut self, got: Option<Value>) {
        let matches = self.node.positional_matches().into_iter();
        let here = matches.filter(|found| found.channel.as_ref() == Some(&self.channel));
        let before =
            std::mem::replace(&mut self.by_position, here.map(|found| found.messages).sum());
        let outcome = if self.by_position > before {
            Outcome::ByPosition
        } else {
            Outcome::ByName
        };
        self.all.push(got.map_or(Outcome::Refused, outcome));
    }
}

async fn messages<'a>(from: &Node, to: &'a Node, name: &str, pair: &Pair) -> Outcomes<'a> {
    let mut outcomes = Outcomes::new(to, name);
    let mut receiver = to.receiver::<Received>(name).await.unwrap();
    let sender = from.sender::<Sent>(name).await.unwrap();
    for sent in &pair.messages {
        soon("send", sender.send(sent.clone())).await.unwrap();
        outcomes.push(soon("recv", receiver.recv()).await.ok().map(|got| got.unwrap().0));
    }
    outcomes
}

async fn requests<'a>(from: &Node, to: &'a Node, name: &str, pair: &Pair) -> Outcomes<'a> {
    let mut outcomes = Outcomes::new(to, &format!("{}{name}", Namespace::SERVICE));
    let _server = to.serve(name, |Received(got)| async move { got }).await.unwrap();
    let client: Client<Sent, Value> = from.client(name).await.unwrap();
    for sent in &pair.messages {
        let got = soon("a call", client.call(sent.clone())).await;
        outcomes.push(got.map_err(|why| assert_eq!(why, CallError::WrongRequest)).ok());
    }
    outcomes
}

async fn answers<'a>(from: &Node, to: &'a Node, name: &str, pair: &Pair) -> Outcomes<'a> {
    let mut outcomes = Outcomes::new(to, &format!("{}{name}", Namespace::SERVICE));
    let all = pair.messages.clone();
    let _server = from
        .serve(name, move |at: usize| std::future::ready(all[at].clone()))
        .await
        .unwrap();
    let client: Client<usize, Received> = to.client(name).await.unwrap();
    for at in 0..pair.messages.len() {
        let got = soon("a call", client.call(at)).await.map(|got| got.0);
        let wrong = CallError::WrongAnswer { is_encoded: true };
        outcomes.push(got.map_err(|why| assert_eq!(why, wrong)).ok());
    }
    outcomes
}

async fn jobs<'a>(from: &Node, to: &'a Node, name: &str, pair: &Pair) -> Outcomes<'a> {
    let mut outcomes = Outcomes::new(to, name);
    let mut worker = to.worker::<Received>(name).await.unwrap();
    let queue = from.queue_sender(name).unwrap();
    for (id, sent) in (0..).map(JobId).zip(&pair.messages) {
        assert!(soon("room", queue.has_room()).await);
        let message = StoredMessage::new(sent).unwrap();
        queue.send(QueuedJob { id, attempts: 0, headers: Headers::default(), message });
        let (mut got, mut ended) = (None, Vec::new());
        while ended.is_empty() {
            tokio::select! {
                biased;
                _ = soon("an outcome", queue.outcomes(&mut ended)) => {}
                job = worker.recv() => {
                    let job = job.unwrap().unwrap();
                    got = Some(job.0.clone());
                    job.done();
                }
            }
        }
        outcomes.push(got);
    }
    outcomes
}

#[tokio::test(start_paused = true)]
async fn messages_calls_and_queues_give_what_serde_json_gives() {
    let [mut lenient, mut strict] = <[Counts; 2]>::default();
    for seed in PAIRS..PAIRS + PAIRS_ON_NODES {
        let pair = Pair::new(seed, 5);
        RECEIVED.set(pair.received);
        SentSchema::forget_types_with(ROOT);
        let (capture, _guard) = Capture::start();
        let (_network, [a, b, c]) = three().await;
        for (to, matching, counts) in
            [(&b, Matching::NameOrPosition, &mut lenient), (&c, Matching::Name, &mut strict)]
        {
            let expected = decode_all(&pair.messages, matching);
            for (outcome, sent) in expected.iter().zip(&pair.messages) {
                counts.check(outcome, sent, pair.may_match_by_position, seed);
            }
            for from in [&a, to] {
                let name = |way| format!("{way} from {} to {}", from.id(), to.id());
                for Outcomes { channel, all, by_position, .. } in [
                    messages(from, to, &name("messages"), &pair).await,
                    requests(from, to, &name("requests"), &pair).await,
                    answers(from, to, &name("answers"), &pair).await,
                    jobs(from, to, &name("jobs"), &pair).await,
                ] {
                    assert_eq!(all, expected, "seed {seed}: {channel}");
                    let warnings = capture.lines(&channel.to_string(), WARNING, ["why"]);
                    assert_eq!(warnings.is_empty(), by_position == 0, "seed {seed}: {channel}");
                }
            }
        }
    }
    lenient.check_all(true);
    strict.check_all(false);
}
