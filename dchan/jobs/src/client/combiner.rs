//! Combines the questions of concurrent callers into one query, as the session does with their commands.
//!
//! One query is in flight at a time. A question never joins one that was sent before it, so no reply is outdated.

use std::sync::Arc;

use dchan_core::{JobId, Namespace};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    ClientError,
    leader_search::{Attempts, LeaderSearch},
};
use crate::{
    JobEnd,
    protocol::{Answer, Command, MAX_ENDS, Query, Request},
};

/// A question of which one query can have up to [`MAX_ENDS`].
pub(super) trait Question: Sized {
    type Reply;

    fn query(questions: Vec<Self>) -> Query;

    /// Returns a reply for each question, or `None` for an answer of another kind.
    fn replies(answer: Answer) -> Option<Vec<Self::Reply>>;
}

/// Passes questions of one kind to the future that asks the leader.
pub(super) struct Combiner<Q: Question> {
    waiting: mpsc::Sender<Asked<Q>>,
}

struct Asked<Q: Question> {
    question: Q,
    since: Instant,
    reply: oneshot::Sender<Result<Q::Reply, ClientError>>,
}

impl<Q: Question> Combiner<Q> {
    /// Also returns the future that asks the leader. Once that is dropped, all questions fail.
    pub(super) fn new(search: Arc<LeaderSearch>) -> (Self, impl Future<Output = ()>) {
        let (waiting, questions) = mpsc::channel(MAX_ENDS);
        (Self { waiting }, ask_all(search, questions))
    }

    pub(super) async fn ask(&self, question: Q) -> Result<Q::Reply, ClientError> {
        let (reply, replied) = oneshot::channel();
        let asked = Asked { question, since: Instant::now(), reply };
        self.waiting.send(asked).await.map_err(|_| ClientError::node_stopped())?;

        replied.await.unwrap_or_else(|_| Err(ClientError::node_stopped()))
    }
}

async fn ask_all<Q: Question>(search: Arc<LeaderSearch>, mut waiting: mpsc::Receiver<Asked<Q>>) {
    let mut taken = Vec::new();
    while waiting.recv_many(&mut taken, MAX_ENDS).await > 0 {
        // Each question gets its whole time to find a leader.
        let newest = taken.iter().map(|asked| asked.since).max().unwrap_or_else(Instant::now);
        let (questions, callers): (Vec<_>, Vec<_>) =
            taken.drain(..).map(|asked| (asked.question, asked.reply)).unzip();

        match ask_once(&search, questions, newest).await {
            Ok(replies) => {
                for (caller, reply) in callers.into_iter().zip(replies) {
                    let _has_stopped_waiting = caller.send(Ok(reply));
                }
            }
            Err(error) => {
                for caller in callers {
                    let _has_stopped_waiting = caller.send(Err(error.clone()));
                }
            }
        }
    }
}

async fn ask_once<Q: Question>(
    search: &LeaderSearch,
    questions: Vec<Q>,
    since: Instant,
) -> Result<Vec<Q::Reply>, ClientError> {
    let count = questions.len();
    let request = Arc::new(Request::Query(Q::query(questions)));
    let answer = search.ask(&request, &mut Attempts::since(since)).await?;

    let replies = Q::replies(answer).filter(|replies| replies.len() == count);
    replies.ok_or_else(ClientError::unexpected)
}

/// Asks whether a command would change nothing.
pub(super) struct IsInEffect(pub(super) Command);

impl Question for IsInEffect {
    type Reply = bool;

    fn query(questions: Vec<Self>) -> Query {
        Query::InEffect(questions.into_iter().map(|question| question.0).collect())
    }

    fn replies(answer: Answer) -> Option<Vec<bool>> {
        match answer {
            Answer::InEffect(replies) => Some(replies),
            _ => None,
        }
    }
}

/// Asks how a job of a queue has ended, if it has.
pub(super) struct EndOf(pub(super) Namespace, pub(super) JobId);

impl Question for EndOf {
    type Reply = Option<JobEnd>;

    fn query(questions: Vec<Self>) -> Query {
        Query::Ends(questions.into_iter().map(|Self(queue, job)| (queue, job)).collect())
    }

    fn replies(answer: Answer) -> Option<Vec<Option<JobEnd>>> {
        match answer {
            Answer::Ends(replies) => Some(replies),
            _ => None,
        }
    }
}
