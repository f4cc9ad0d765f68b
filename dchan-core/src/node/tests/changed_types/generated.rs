//! Generated pairs of types give what serde_json gives, or a refusal, on each way that a value can take.

use serde_json::Value;

use super::{
    dynamic::{RECEIVED, ROOT, Received, Sent},
    generator::Pair,
    *,
};
use crate::{
    StoredMessage,
    codec::schema::{Described, ReceivedType, SentSchema},
    node::tests::lending::{job, lender, send},
    received_as,
};

/// How many pairs are decoded without nodes, and how many others are sent between nodes.
const PAIRS: u64 = 500;
const PAIRS_ON_NODES: u64 = 25;

/// The value that a message was read as. `None` if it was refused.
type Outcome = Option<Value>;

/// How many messages had each outcome.
#[derive(Debug, Default)]
struct Counts {
    as_json: usize,
    refused_as_by_json: usize,
    refused_only_here: usize,
}

impl Counts {
    /// Compares an outcome with what serde_json gives, and counts it.
    #[track_caller]
    fn check(&mut self, outcome: &Outcome, sent: &Sent, seed: u64) {
        let text = serde_json::to_string(sent).unwrap();
        let json = serde_json::from_str(&text).ok().map(|Received(value)| value);
        match (outcome, &json) {
            (Some(got), Some(json)) if got == json => self.as_json += 1,
            (None, None) => self.refused_as_by_json += 1,
            (None, Some(_)) => self.refused_only_here += 1,
            _ => panic!(
                "seed {seed}: {text} is {outcome:?}, and by serde_json {json:?}\nfrom {:?}\nto {:?}",
                sent.0,
                RECEIVED.get()
            ),
        }
    }

    /// Fails if the generator has missed an outcome, or if more than a few messages that serde_json reads were refused.
    #[track_caller]
    fn check_all(&self) {
        assert!(self.as_json > 0 && self.refused_as_by_json > 0, "{self:?}");
        assert!(self.refused_only_here * 50 < self.as_json, "{self:?}");
    }
}

/// Decodes the messages as the receiver of one lane does: each twice, as it remembers what it has found out.
fn decode_all(messages: &[Sent]) -> Vec<Outcome> {
    let (schema, received) = (SentSchema::default(), ReceivedType::default());
    let mut announced = 0;
    let mut decode = |sent: &Sent| {
        let described = Described::new(sent, &schema).unwrap();
        assert!(!schema.is_named());
        let update = schema.log_from(announced);
        if !update.is_empty() {
            announced += update.len();
            received.announce(&update).unwrap();
        }
        received.decode(&described.message).ok().map(|Received(value)| value)
    };
    let first: Vec<_> = messages.iter().map(&mut decode).collect();
    assert_eq!(messages.iter().map(decode).collect::<Vec<_>>(), first, "{messages:?}");
    first
}

/// Decodes a message that is written with names.
fn decode_named(sent: &Sent) -> Outcome {
    let schema = SentSchema::default();
    schema.switch_to_names();
    let stored = StoredMessage::described_by(sent, &schema).unwrap();
    stored.read().ok().map(|Received(value)| value)
}

#[test]
fn receivers_and_received_as_give_what_serde_json_gives() {
    let [mut in_lane, mut alone, mut named] = <[Counts; 3]>::default();
    for seed in 0..PAIRS {
        let pair = Pair::new(seed, 6);
        RECEIVED.set(pair.received);
        for (sent, outcome) in pair.messages.iter().zip(decode_all(&pair.messages)) {
            in_lane.check(&outcome, sent, seed);
            named.check(&decode_named(sent), sent, seed);

            // Later messages of a lane may be read with more knowledge, as of the elements of an empty list.
            let tested = received_as(sent).ok().map(|Received(value)| value);
            alone.check(&tested, sent, seed);
            assert_eq!(decode_all(std::slice::from_ref(sent)), [tested], "seed {seed}");
        }
    }
    for counts in [in_lane, alone, named] {
        counts.check_all();
    }
}

async fn messages(from: &Node, to: &Node, name: &str, pair: &Pair) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut receiver = to.receiver::<Received>(name).await.unwrap();
    let sender = from.sender::<Sent>(name).await.unwrap();
    for sent in &pair.messages {
        soon("send", sender.send(sent.clone())).await.unwrap();
        outcomes.push(soon("recv", receiver.recv()).await.ok().map(|got| got.unwrap().0));
    }
    outcomes
}

async fn requests(from: &Node, to: &Node, name: &str, pair: &Pair) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let _server = to.serve(name, |Received(got)| async move { got }).await.unwrap();
    let client: Client<Sent, Value> = from.client(name).await.unwrap();
    for sent in &pair.messages {
        let got = soon("a call", client.call(sent.clone())).await;
        outcomes.push(got.map_err(|why| assert_eq!(why, CallError::WrongRequest)).ok());
    }
    outcomes
}

async fn answers(from: &Node, to: &Node, name: &str, pair: &Pair) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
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

async fn jobs(from: &Node, to: &Node, name: &str, pair: &Pair) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut worker = to.worker::<Received>(name).await.unwrap();
    let queue = lender(from, name);
    for (id, sent) in (0..).zip(&pair.messages) {
        assert!(soon("room", queue.has_room()).await);
        send(&queue, job(id, sent));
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
    let mut counts = Counts::default();
    for seed in PAIRS..PAIRS + PAIRS_ON_NODES {
        let pair = Pair::new(seed, 5);
        RECEIVED.set(pair.received);
        SentSchema::forget_types_with(ROOT);
        let expected = decode_all(&pair.messages);
        for (outcome, sent) in expected.iter().zip(&pair.messages) {
            counts.check(outcome, sent, seed);
        }

        let (_network, a, b) = two().await;
        for from in [&a, &b] {
            let name = |way| format!("{way} from {}", from.id());
            assert_eq!(messages(from, &b, &name("messages"), &pair).await, expected, "seed {seed}");
            assert_eq!(requests(from, &b, &name("requests"), &pair).await, expected, "seed {seed}");
            assert_eq!(answers(from, &b, &name("answers"), &pair).await, expected, "seed {seed}");
            assert_eq!(jobs(from, &b, &name("jobs"), &pair).await, expected, "seed {seed}");
        }
    }
    counts.check_all();
}
