//! The holder's side of copies: stores the jobs of other nodes' queues.
//!
//! Each pair of queue and home has its own [`Store`]. A waiting or delayed job in such a store is a
//! copy that is kept for its home. A failed job is a copy that was [taken over](TAKEN_OVER).

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{
    JobId, Namespace, NodeId,
    internal::{environment, fs},
};
use tokio::sync::Mutex;
use tracing::warn;

use super::history::{CopyMark, Runs};
use crate::{
    home::{Unstored, split_headers, with_headers},
    open::{dir_of, name_of},
    push::Refusal,
    queues::{MAX_QUEUES, entries, list},
    service::{Answer, CopyRequest, Forget, Pushed},
    store::{self, JobInfo, NewJob, State, Store},
    targets,
};

/// The state of a copy whose job was taken over. No worker gets a copy, so it never fails otherwise.
pub(crate) const TAKEN_OVER: State = State::Failed;
/// The failure reason that is stored with a copy whose job was taken over.
const TAKEN_OVER_REASON: &str = "taken over";
/// The number of jobs that are listed in one page.
pub(crate) const PAGE_SIZE: usize = 1000;

/// Open stores, by queue and home.
type Stores = BTreeMap<(Namespace, NodeId), Arc<Store>>;

/// The copies that this node keeps, by queue and home.
pub struct KeptCopies {
    dir: PathBuf,
    pub stores: Arc<Mutex<Stores>>,
    /// The first holder takes over a job when its home has been gone for this long, the second
    /// holder after twice this time, and so on.
    pub(crate) takeover_delay: Duration,
}

impl KeptCopies {
    pub(crate) fn new(data_dir: &Path, takeover_delay: Duration) -> Self {
        Self { dir: data_dir.join("queue-copies"), stores: Arc::default(), takeover_delay }
    }

    async fn store(&self, queue: &Namespace, home: NodeId) -> Result<Arc<Store>, Refusal> {
        let mut stores = self.stores.clone().lock_owned().await;
        if let Some(store) = stores.get(&(queue.clone(), home)) {
            return Ok(store.clone());
        }
        if stores.len() >= MAX_QUEUES {
            return Err(Refusal::Disk(format!("it has copies of {MAX_QUEUES} queues already")));
        }
        let too_long = || Refusal::Disk("the name of the queue is too long".into());
        let dir = self.dir_of(queue, home).ok_or_else(too_long)?;
        let key = (queue.clone(), home);
        // The task registers the store itself, so that it is known even if the caller is cancelled.
        let opening = environment::spawn_blocking(move || {
            let store = Arc::new(Store::open(&dir)?);
            stores.insert(key, store.clone());
            Ok(store)
        });
        opening.await.map_err(|_| Refusal::Disk("the node has stopped".into()))?
    }

    fn dir_of(&self, queue: &Namespace, home: NodeId) -> Option<PathBuf> {
        Some(self.dir.join(home.to_string()).join(dir_of(queue)?))
    }

    async fn find(&self, queue: &Namespace, home: NodeId) -> Option<Arc<Store>> {
        self.stores.lock().await.get(&(queue.clone(), home)).cloned()
    }

    /// Opens all stores of copies on disk. Returns the error for each queue whose copies cannot be
    /// opened.
    pub(crate) async fn open_all(&self) -> BTreeMap<Namespace, String> {
        let mut faults = BTreeMap::new();
        for home in list(self.dir.clone()).await {
            let Ok(id) = u64::from_str_radix(&home, 16) else {
                continue;
            };
            for name in list(self.dir.join(&home)).await.iter().filter_map(|dir| name_of(dir)) {
                if let Err(error) = self.store(&name, NodeId(id)).await {
                    faults.insert(name, format!("cannot open copies of jobs: {error}"));
                }
            }
        }
        faults
    }

    /// Stores a copy. It replaces the copy of an earlier job with the same id, whose end this node
    /// has not been notified of yet.
    pub(crate) async fn add(&self, copy: CopyRequest) -> Result<JobId, Refusal> {
        let CopyRequest { home, holders, job, mark } = copy;
        let store = self.store(job.queue(), home).await?;
        let Unstored { id, headers, message, delay, unique } = job.into_unstored();
        let mut body = postcard::to_allocvec(&holders).unwrap_or_else(|_| vec![0]);
        body.extend_from_slice(&with_headers(&headers, message.value));
        let is_outdated = move |store: &Store| {
            store.info(id.0).is_some_and(|known| Label::of(&known).mark != mark)
        };
        if is_outdated(&store) {
            // Another request may replace the copy first.
            let removing = store.write_off_runtime(move |store| {
                if is_outdated(store) {
                    store.finish(&[id.0]);
                }
            });
            removing.await;
        }
        let unique = Label { mark, unique }.to_key(id);
        let (schema, body) = (message.schema, body.into());
        match store
            .push(NewJob { id: id.0, schema, body, delay, unique, attempts: 0 })
            .await?
        {
            store::Insertion::Known(other) if other != id.0 => {
                Err(Refusal::Disk(format!("the copy of job {} is in the way", JobId(other))))
            }
            _ => Ok(id),
        }
    }

    /// Lists one page of copies, separated into kept and taken-over copies.
    pub async fn list(&self, queue: &Namespace, home: NodeId, after: Option<u64>) -> Answer {
        let (mut kept, mut taken, mut next, mut marks) = (Vec::new(), Vec::new(), None, Vec::new());
        if let Some(store) = self.find(queue, home).await {
            // A copy can move to a later state in this list during the call, so this order misses
            // none.
            for state in [State::Delayed, State::Waiting, TAKEN_OVER] {
                let page = store.list(state, after, PAGE_SIZE);
                if page.len() == PAGE_SIZE {
                    let last = page.last().map(|job| job.number);
                    next = next.min(last).or(last);
                }
                let ids = page.iter().map(|job| JobId(job.id));
                if state == TAKEN_OVER {
                    taken.extend(ids);
                } else {
                    kept.extend(ids);
                    marks.extend(page.iter().map(|job| Label::of(job).mark));
                }
            }
        }
        Answer::Copies { kept, taken, next, marks }
    }

    /// Reads a copy, so that its home can restore the job.
    pub(crate) async fn read(&self, queue: Namespace, home: NodeId, job: JobId) -> Option<Pushed> {
        let store = self.find(&queue, home).await?;
        let copy = store
            .read_off_runtime(move |store| read_copy(store, &store.info(job.0)?))
            .await?;
        Some(Pushed::new(queue, &copy.job))
    }

    /// Removes the copies of finished jobs, or marks copies as taken over by another node.
    pub async fn forget(&self, forget: Forget) -> usize {
        let Some(store) = self.find(&forget.queue, forget.home).await else {
            return 0;
        };
        store.write_off_runtime(|store| apply_forget(store, forget)).await
    }

    /// Deletes the stores that are empty and not in use by a request.
    pub(crate) async fn remove_empty(&self) {
        let mut stores = self.stores.lock().await;
        let is_empty = |store: &Arc<Store>| {
            Arc::strong_count(store) == 1 && store.counts() == store::Counts::default()
        };
        let keys: Vec<_> = stores
            .iter()
            .filter(|(_, store)| is_empty(store))
            .map(|(key, _)| key.clone())
            .collect();
        for (queue, home) in keys {
            let (Some(dir), Some(store)) =
                (self.dir_of(&queue, home), stores.remove(&(queue, home)))
            else {
                continue;
            };
            store.close().await;
            let deleted = environment::spawn_blocking(move || delete(&dir)).await;
            if let Err(error) = deleted.unwrap_or_else(|error| Err(error.to_string())) {
                warn!(target: targets::KEPT_COPIES, %home, error, "cannot remove an empty store of copies");
            }
        }
    }

    pub(crate) async fn close(&self) {
        let stores = std::mem::take(&mut *self.stores.lock().await);
        for store in stores.values() {
            store.close().await;
        }
    }
}

/// Does the work of [`KeptCopies::forget`]. Blocks.
fn apply_forget(store: &Store, forget: Forget) -> usize {
    let Forget { jobs, is_taken_over, as_of, .. } = forget;
    if is_taken_over {
        mark_taken_over(store, &jobs);
        return jobs.len();
    }
    let is_later = |at: usize, job: &JobId| {
        let mark = store.info(job.0).and_then(|copy| Label::of(&copy).mark);
        mark.zip(as_of.get(at)).is_some_and(|(mark, as_of)| mark.is_after(*as_of))
    };
    let over = jobs.iter().enumerate().filter(|(at, job)| !is_later(*at, job));
    let over: Vec<u128> = over.map(|(_, job)| job.0).collect();
    store.finish(&over);
    over.len()
}

/// Moves the copies of these jobs to the state [`TAKEN_OVER`]. Blocks.
pub(crate) fn mark_taken_over(store: &Store, jobs: &[JobId]) {
    jobs.iter().for_each(|job| store.fail(job.0, TAKEN_OVER_REASON));
}

/// Removes the copies of jobs that were deleted with their queue. `runs` comes from the queue's
/// tombstone. Blocks.
pub(crate) fn drop_deleted(store: &Store, runs: &Runs) {
    for state in [State::Delayed, State::Waiting] {
        let mut last = None;
        while let page = store.list(state, last, PAGE_SIZE)
            && let Some(end) = page.last()
        {
            last = Some(end.number);
            let deleted = page.iter().filter(|copy| runs.has_had(Label::of(copy).mark));
            store.finish(&deleted.map(|copy| copy.id).collect::<Vec<_>>());
        }
    }
}

/// Deletes a store of copies, and also its home's directory if that is now empty. Blocks.
fn delete(dir: &Path) -> Result<(), String> {
    Store::delete(dir).map_err(|error| error.to_string())?;
    match dir.parent().filter(|home| entries(home).is_empty()) {
        Some(home) => fs::remove_dir(home).map_err(|error| error.to_string()),
        None => Ok(()),
    }
}

/// The metadata of a copy, which is encoded in its unique key: `NUL id run number`, followed by
/// `NUL key` if the job has a key.
///
/// The id makes each label distinct, so a copy is never deduplicated against an earlier job with
/// the same key. Release 0.3 stored the job's own key instead.
#[derive(Debug, PartialEq, Eq)]
struct Label {
    mark: Option<CopyMark>,
    unique: Option<Box<str>>,
}

impl Label {
    fn of(copy: &JobInfo) -> Self {
        Self::parse(JobId(copy.id), copy.unique.as_deref())
    }

    fn parse(id: JobId, key: Option<&str>) -> Self {
        let Some(label) = key.and_then(|key| key.strip_prefix(&format!("\0{id}"))) else {
            return Self { mark: None, unique: key.map(Box::from) };
        };
        let (mark, unique) = label.split_once('\0').map_or((label, None), |(a, b)| (a, Some(b)));
        let mut numbers = mark.split_whitespace().map(|hex| u64::from_str_radix(hex, 16).ok());
        let mark = numbers.next().flatten().zip(numbers.next().flatten());
        Self {
            mark: mark.map(|(run, number)| CopyMark { run, number }),
            unique: unique.map(Box::from),
        }
    }

    fn to_key(&self, id: JobId) -> Option<Box<str>> {
        let mark = self.mark.map(|CopyMark { run, number }| format!(" {run:x} {number:x}"));
        let unique = self.unique.as_ref().map(|key| format!("\0{key}"));
        (mark.is_some() || unique.is_some()).then(|| {
            format!("\0{id}{}{}", mark.unwrap_or_default(), unique.unwrap_or_default()).into()
        })
    }
}

/// A copy whose home is gone.
pub(crate) struct Orphan {
    pub(crate) job: Unstored,
    pub(crate) holders: Vec<NodeId>,
    pub(crate) mark: Option<CopyMark>,
}

/// Reads a copy that the store has listed. Blocks.
pub(crate) fn read_copy(store: &Store, copy: &JobInfo) -> Option<Orphan> {
    let stored = store.read(copy.id);
    if let Err(error) = &stored
        && let Some(held) = store.log_limit().pass("copy")
    {
        warn!(target: targets::KEPT_COPIES, %error, suppressed = held.lines(), "cannot read a copy");
    }
    let stored = stored.ok()??;
    let (holders, rest) = postcard::take_from_bytes::<Vec<NodeId>>(&stored.body).ok()?;
    let body: Bytes = stored.body.slice_ref(rest);
    let (headers, message) = split_headers(stored.schema, body)?;
    let (id, delay, Label { mark, unique }) = (JobId(copy.id), copy.due_in, Label::of(copy));
    Some(Orphan { job: Unstored { id, headers, message, delay, unique }, holders, mark })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_labels_are_written_and_read() {
        let (id, mark) = (JobId(7), Some(CopyMark { run: 171, number: 16 }));
        for (mark, unique, rest) in
            [(mark, None, " ab 10"), (mark, Some("a\0 b"), " ab 10\0a\0 b"), (None, Some(""), "\0")]
        {
            let (label, key) =
                (Label { mark, unique: unique.map(Box::from) }, format!("\0{id}{rest}"));
            assert_eq!(label.to_key(id).as_deref(), Some(&*key));
            assert_eq!(Label::parse(id, Some(&key)), label);
        }
        let released = Label { mark: None, unique: Some("invoice 17".into()) };
        assert_eq!(Label::parse(id, Some("invoice 17")), released);
    }
}
