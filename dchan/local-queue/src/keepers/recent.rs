//! Deduplicates and orders the pushes of other nodes (protocol rule 50).

use std::{
    collections::{HashMap, VecDeque},
    future::ready,
    sync::Arc,
    time::Duration,
};

use dchan_core::{JobId, Namespace, internal::environment};
use dchan_jobs::PushOutcome;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::oneshot::{self, error::TryRecvError},
    task::JoinError,
    time::Instant,
};

use super::PUSH_TIMEOUT;
use crate::push::Refusal;

/// How long a job id is remembered to deduplicate retries of its push, unless there are more than
/// [`MAX_RETAINED_IDS`] ids.
const ID_RETENTION: Duration = Duration::from_secs(600);
/// Above this number of ids, only the ids of the last [`PUSH_TIMEOUT`] are remembered. A later
/// retry adds its job again.
const MAX_RETAINED_IDS: usize = 128 * 1024;
/// The maximum number of pushes in progress. While the disk hangs, the pushes of callers that time
/// out accumulate.
const MAX_UNDER_WAY: usize = 1024;
/// The allowed difference between the age of a stored job and the age of its push. The store keeps
/// whole seconds, and requests have latency.
const AGE_TOLERANCE: Duration = Duration::from_secs(2);

/// A queue, and the id of a job in it.
type Key = (Namespace, JobId);

/// The deduplication window of a keeper: the pushes in progress, and the recently stored jobs.
///
/// If an answer is lost, the push is retried. The job may be done by then, and must not run again.
#[derive(Default)]
pub(crate) struct RecentPushes(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    under_way: HashMap<Key, Pushing>,
    /// For each queue, a channel that is closed when its latest push has had its turn.
    last_turns: HashMap<Namespace, oneshot::Receiver<()>>,
    stored: HashMap<Key, Stored>,
    /// The keys of `stored` with their times, oldest first. A key that was stored again appears
    /// twice.
    order: VecDeque<(Key, Instant)>,
}

struct Stored {
    at: Instant,
    /// The job was discarded. Its id is free immediately, except for a retry of its own push.
    is_discarded: bool,
}

/// A push in progress, whose result is shared by all callers that wait for it.
type Pushing = Shared<BoxFuture<'static, Result<PushOutcome, Refusal>>>;

/// The position of a push in the order of its queue. The next push proceeds when this is dropped.
pub(crate) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    _next: oneshot::Sender<()>,
}

impl RecentPushes {
    /// Runs a push in its own task, which completes even if the caller is cancelled.
    ///
    /// If a push of the same job is in progress, this waits for that push instead. The job then
    /// only counts as added if this call is a retry (`is_repeat`). If that push finds its unique key
    /// taken, this one may have another key, and runs afterwards.
    pub(crate) fn run<F>(
        self: &Arc<Self>,
        key: Key,
        is_repeat: bool,
        runtime: &Handle,
        push: impl FnOnce(Turn) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<PushOutcome, Refusal>>
    where
        F: Future<Output = Result<PushOutcome, Refusal>> + Send + 'static,
    {
        let mut recent = self.0.lock();
        if let Some(pushing) = recent.under_way.get(&key).cloned() {
            let (this, runtime) = (self.clone(), runtime.clone());
            return Box::pin(async move {
                match pushing.await? {
                    PushOutcome::Added(id) if !is_repeat => {
                        Ok(PushOutcome::Known { id, state: None })
                    }
                    other if other.id() != key.1 => this.run(key, is_repeat, &runtime, push).await,
                    outcome => Ok(outcome),
                }
            });
        }
        if recent.under_way.len() >= MAX_UNDER_WAY {
            let refusal = Refusal::Disk("the disk is too slow for all that is pushed".into());
            return ready(Err(refusal)).boxed();
        }
        let (next, last) = oneshot::channel();
        let push =
            push(Turn { previous: recent.last_turns.insert(key.0.clone(), last), _next: next });
        let (this, ended) = (self.clone(), key.clone());
        let pushed = runtime.spawn(environment::task(async move {
            let pushed = push.await;
            this.0.lock().end(&ended);
            pushed
        }));
        let stopped = |_: JoinError| Refusal::Unconfirmed("the keeper has stopped".into());
        let pushing = pushed.map(move |pushed| pushed.map_err(stopped)?).boxed().shared();
        recent.under_way.insert(key, pushing.clone());
        pushing.boxed()
    }

    /// Returns the outcome for a duplicate push that began `age` ago. Returns `None` if no job with
    /// this id has been stored since [`PUSH_TIMEOUT`] before the push began.
    pub(crate) fn find(&self, queue: &Namespace, id: JobId, age: Duration) -> Option<PushOutcome> {
        let recent = self.0.lock();
        let stored = recent.stored.get(&(queue.clone(), id))?;
        let before_push = stored.at.elapsed().saturating_sub(age);
        if !age.is_zero() && before_push <= AGE_TOLERANCE {
            return Some(PushOutcome::Added(id));
        }
        let is_known = before_push < PUSH_TIMEOUT && !stored.is_discarded;
        is_known.then_some(PushOutcome::Known { id, state: None })
    }

    /// Records that a job was stored now.
    pub(crate) fn add(&self, queue: &Namespace, id: JobId) {
        self.0.lock().add((queue.clone(), id), Instant::now());
    }

    /// Adds the jobs that the previous process stored, each with its age.
    pub(crate) fn add_earlier(
        &self,
        queue: &Namespace,
        jobs: impl Iterator<Item = (JobId, Duration)>,
    ) {
        let (mut recent, now) = (self.0.lock(), Instant::now());
        for (id, age) in jobs {
            recent.add((queue.clone(), id), now.checked_sub(age).unwrap_or(now));
        }
    }

    /// Frees the ids of jobs that were discarded.
    pub(crate) fn on_discarded(&self, queue: &Namespace, jobs: &[u128]) {
        for part in jobs.chunks(MAX_UNDER_WAY) {
            let mut recent = self.0.lock();
            for id in part {
                if let Some(stored) = recent.stored.get_mut(&(queue.clone(), JobId(*id))) {
                    stored.is_discarded = true;
                }
            }
        }
    }
}

impl Recent {
    fn end(&mut self, key: &Key) {
        self.under_way.remove(key);
        let last = self.last_turns.get_mut(&key.0);
        if last.is_some_and(|last| last.try_recv() == Err(TryRecvError::Closed)) {
            self.last_turns.remove(&key.0);
        }
    }

    fn add(&mut self, key: Key, at: Instant) {
        self.stored.insert(key.clone(), Stored { at, is_discarded: false });
        self.order.push_back((key, at));
        while let Some((oldest, at)) = self.order.front() {
            let kept_for = if self.order.len() > MAX_RETAINED_IDS {
                PUSH_TIMEOUT
            } else {
                ID_RETENTION
            };
            if at.elapsed() < kept_for {
                break;
            }
            if self.stored.get(oldest).is_some_and(|stored| stored.at == *at) {
                self.stored.remove(oldest);
            }
            self.order.pop_front();
        }
    }
}

impl Turn {
    /// Waits until all earlier pushes have had their turns.
    pub(crate) async fn wait(&mut self) {
        if let Some(previous) = self.previous.take() {
            // Nothing is ever sent: closing the channel is the signal.
            let _ended = previous.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const KNOWN: Option<PushOutcome> = Some(PushOutcome::Known { id: JobId(7), state: None });
    const ADDED: Option<PushOutcome> = Some(PushOutcome::Added(JobId(7)));

    fn name(name: &str) -> Namespace {
        Namespace::new(name).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_id_is_free_after_ten_seconds_except_for_a_repeat_of_its_push() {
        let (recent, mails) = (RecentPushes::default(), name("mails"));
        let find = |age| recent.find(&mails, JobId(7), SECOND * age);
        recent.add(&mails, JobId(7));
        assert_eq!(recent.find(&name("thumbs"), JobId(7), Duration::ZERO), None);
        advance(SECOND * 9).await;
        assert_eq!([find(0), find(9)], [KNOWN, ADDED]);
        advance(SECOND * 51).await;
        // The second one repeats a later push, which has never arrived.
        assert_eq!([find(0), find(5), find(55), find(60)], [None, None, KNOWN, ADDED]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_push_does_not_get_the_answer_to_another_one_whose_key_was_taken() {
        let (recent, runtime) = (Arc::<RecentPushes>::default(), Handle::current());
        let key = (name("mails"), JobId(7));
        let push = |outcome| recent.run(key.clone(), false, &runtime, move |_| ready(Ok(outcome)));
        let (taken, added) = (PushOutcome::Known { id: JobId(1), state: None }, ADDED.unwrap());
        let (first, second) = (push(taken), push(added));
        assert_eq!((first.await, second.await), (Ok(taken), Ok(added)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_id_of_a_discarded_job_is_free_at_once() {
        let (recent, mails) = (RecentPushes::default(), name("mails"));
        recent.add(&mails, JobId(7));
        recent.on_discarded(&mails, &[7]);
        assert_eq!(recent.find(&mails, JobId(7), Duration::ZERO), None);
        assert_eq!(recent.find(&mails, JobId(7), SECOND), ADDED);
    }

    #[tokio::test(start_paused = true)]
    async fn no_number_of_pushes_makes_it_forget_the_last_ten_seconds() {
        let (recent, mails) = (RecentPushes::default(), name("mails"));
        (0..MAX_RETAINED_IDS as u128 + 100).for_each(|id| recent.add(&mails, JobId(id)));
        assert_eq!(recent.find(&mails, JobId(7), Duration::ZERO), KNOWN);
        advance(PUSH_TIMEOUT).await;
        recent.add(&mails, JobId(0));
        assert_eq!(recent.0.lock().stored.len(), MAX_RETAINED_IDS);
        advance(ID_RETENTION).await;
        recent.add(&mails, JobId(7));
        assert_eq!(recent.0.lock().stored.len(), 1);
    }
}
