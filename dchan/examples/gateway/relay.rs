//! Passes the tokens of a worker on to a client, and bills them.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use dchan::{CallError, Node, Pick, StreamClient};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    billing::{Bill, Billing, Ending},
    worker::{Prompt, Token},
};

const MODELS: [&str; 2] = ["small", "large"];

/// How long a request waits for a free worker.
const WORKER_TIMEOUT: Duration = Duration::from_secs(10);
/// A worker that sends no token for this long has stalled.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for a whole answer, also for a client that does not read. It is well below `LOST_AFTER`.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the answers in progress may take when the instance stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// The part of an instance that knows nothing of HTTP.
#[derive(Clone)]
pub(crate) struct Relay {
    /// For each model, the workers with its tag.
    pools: Arc<HashMap<&'static str, StreamClient<Prompt, Token>>>,
    billing: Billing,
    /// A random number, so that the ids of requests differ between instances, and after a restart.
    prefix: u64,
    requests: Arc<AtomicU64>,
    answers: TaskTracker,
    /// Cuts the answers that outlast a drain.
    cut: CancellationToken,
}

/// An answer in progress. Dropping it stops the worker.
pub(crate) struct Answer {
    pub(crate) request: String,
    pub(crate) pieces: mpsc::Receiver<Piece>,
}

/// An answer is some tokens, and then one of the other pieces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    Token(Token),
    End,
    Error(String),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("expected one of the models {MODELS:?}")]
    UnknownModel,
    #[error("this instance is stopping")]
    Stopping,
}

/// Why an answer is not whole. The client gets these texts.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("the client has left")]
    ClientLeft,
    /// Its cause goes only to the log, because a worker's error can show paths, addresses or other prompts.
    #[error("no worker has finished the answer")]
    Worker(#[from] CallError),
    #[error("the answer has taken longer than {ANSWER_TIMEOUT:?}")]
    TooLong,
    #[error("this instance is stopping")]
    Stopping,
}

impl Relay {
    pub(crate) async fn open(node: &Node) -> anyhow::Result<Self> {
        let mut pools = HashMap::new();
        for model in MODELS {
            // This goes by the workers' busy slots, so it also sees the answers of other instances.
            let pool = node.stream_client("generate").only("model", model).pick(Pick::LeastBusy);
            pools.insert(model, pool.await?);
        }

        Ok(Self {
            pools: Arc::new(pools),
            billing: Billing::open(node).await?,
            prefix: RandomState::new().hash_one(node.id()),
            requests: Arc::default(),
            answers: TaskTracker::new(),
            cut: CancellationToken::new(),
        })
    }

    pub(crate) fn ask(&self, model: String, prompt: Prompt) -> Result<Answer, Refusal> {
        if !self.pools.contains_key(model.as_str()) {
            return Err(Refusal::UnknownModel);
        }
        if self.answers.is_closed() {
            return Err(Refusal::Stopping);
        }

        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let request = format!("{:016x}-{number}", self.prefix);

        // axum drops the handler of a client that leaves. A task of its own still gets to the bill.
        let (client, pieces) = mpsc::channel(2);
        self.answers.spawn(self.clone().answer(request.clone(), model, prompt, client));
        Ok(Answer { request, pieces })
    }

    /// Refuses new requests, and waits until those in progress have pushed their bills.
    pub(crate) async fn drain(&self) {
        self.answers.close();
        if timeout(DRAIN_TIMEOUT, self.answers.wait()).await.is_err() {
            self.cut.cancel();
            self.answers.wait().await;
        }
    }

    async fn answer(
        self,
        request: String,
        model: String,
        prompt: Prompt,
        client: mpsc::Sender<Piece>,
    ) {
        // The last piece has its room in advance, so a client that does not read cannot hold up the bill.
        let Ok(last) = client.reserve().await else {
            return;
        };
        if let Err(error) = self.billing.begin(&request, &model).await {
            println!("the request {request} cannot be billed: {error}");
            return last.send(Piece::Error("the request cannot be billed".into()));
        }

        // Any other branch drops the stream of tokens, which cancels the worker's handler.
        let mut tokens = 0;
        let passed = tokio::select! {
            biased;
            () = client.closed() => Err(Interruption::ClientLeft),
            () = self.cut.cancelled() => Err(Interruption::Stopping),
            () = sleep(ANSWER_TIMEOUT) => Err(Interruption::TooLong),
            passed = self.pass_tokens(&model, prompt, &client, &mut tokens) => passed,
        };

        if let Err(Interruption::Worker(cause)) = &passed {
            println!("the request {request} has failed: {cause}");
        }
        let (ending, piece) = match passed {
            Ok(()) => (Ending::Whole, Piece::End),
            Err(left @ Interruption::ClientLeft) => {
                (Ending::Cancelled, Piece::Error(left.to_string()))
            }
            Err(other) => (Ending::Cut, Piece::Error(other.to_string())),
        };
        last.send(piece);
        drop(client);

        let bill = Bill { request, model, tokens, ending };
        if let Err(error) = self.billing.finish(bill.clone()).await {
            println!("{bill:?} may be stored as lost: {error}");
        }
    }

    async fn pass_tokens(
        &self,
        model: &str,
        prompt: Prompt,
        client: &mpsc::Sender<Piece>,
        count: &mut u64,
    ) -> Result<(), Interruption> {
        // An idempotent stream goes to another worker only while the client has got no token.
        let call = self.pools[model].call(prompt).idempotent();
        let mut tokens = call.within(WORKER_TIMEOUT).item_within(TOKEN_TIMEOUT).await?;

        // This loop ends without an error only if the worker has finished.
        while let Some(token) = tokens.recv().await? {
            client.send(Piece::Token(token)).await.map_err(|_| Interruption::ClientLeft)?;
            *count += 1;
        }
        Ok(())
    }
}
