//! Lets a test cluster ask the relays of a node for a fresh round, and see whether that has moved any row.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// How soon a relay tries again while it owes an answer, as another one had the lock.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The relays of one node. Not a part of the API.
#[doc(hidden)]
#[derive(Default)]
pub struct Relays {
    /// The number of the latest request.
    requests: watch::Sender<u64>,
    moves: AtomicU64,
    answers: Mutex<Vec<Weak<Mutex<Answer>>>>,
}

/// How far a relay has got. Not a part of the API.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct Answer {
    /// The last request after which it has made a whole round, or has met a fault.
    request: u64,
    /// The name of its outbox, while it is connected and has no fault.
    pub working_on: Option<String>,
}

/// A relay's own end, which takes part until it is dropped.
pub(crate) struct Responder<'a> {
    relays: &'a Relays,
    /// The latest request when the relay began its current round or connection.
    request: u64,
    answer: Arc<Mutex<Answer>>,
}

impl Relays {
    /// Returns whether no relay runs.
    pub fn is_empty(&self) -> bool {
        self.answers.lock().iter().all(|answer| answer.strong_count() == 0)
    }

    /// Returns a number that grows whenever a relay deletes a row or sets its error.
    pub fn moves(&self) -> u64 {
        self.moves.load(Ordering::SeqCst)
    }

    /// Makes each relay begin a round at once, in which it also tries the rows that wait.
    pub fn request_round(&self) {
        self.requests.send_modify(|request| *request += 1);
    }

    /// Returns the relays that have not answered the latest request.
    pub fn outstanding(&self) -> Vec<Answer> {
        let request = *self.requests.borrow();

        let mut outstanding = Vec::new();
        for answer in self.answers.lock().iter().filter_map(Weak::upgrade) {
            let answer = answer.lock();
            if answer.request < request {
                outstanding.push(answer.clone());
            }
        }
        outstanding
    }

    pub(crate) fn join(&self) -> Responder<'_> {
        let answer = Arc::default();
        let mut answers = self.answers.lock();
        answers.retain(|answer| answer.strong_count() > 0);
        answers.push(Arc::downgrade(&answer));
        Responder { relays: self, request: 0, answer }
    }
}

impl Responder<'_> {
    /// Notes that a round or a connection begins. Returns whether a test waits for it.
    pub(crate) fn begin(&mut self) -> bool {
        self.request = *self.relays.requests.borrow();
        self.answer.lock().request < self.request
    }

    pub(crate) fn on_move(&self) {
        self.relays.moves.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn set_working_on(&self, outbox: Option<&str>) {
        self.answer.lock().working_on = outbox.map(String::from);
    }

    /// Answers the requests that were made before the last [`begin`](Self::begin).
    pub(crate) fn answer(&self) {
        self.answer.lock().request = self.request;
    }

    /// Sleeps until this time, unless a test waits.
    pub(crate) async fn pause_until(&self, end: Instant) {
        let answered = self.answer.lock().request;
        let mut requests = self.relays.requests.subscribe();
        if *requests.borrow_and_update() > answered {
            return sleep_until(end.min(Instant::now() + RETRY_PAUSE)).await;
        }

        tokio::select! {
            biased;
            _ = requests.changed() => {}
            () = sleep_until(end) => {}
        }
    }
}
