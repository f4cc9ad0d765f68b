//! Opening a queue: its options, its errors and the name of its directory.

use std::{
    fmt, future::IntoFuture, marker::PhantomData, ops::RangeInclusive, pin::Pin, sync::Arc,
    time::Duration,
};

use dchan_core::{
    Namespace, Node,
    internal::{clamp_setting, retry::RetryPolicy},
};
use dchan_jobs::{
    OpenQueueError,
    internal::{Settings as ReplicatedSettings, retry_policy},
};
use serde::{Deserialize, Serialize};

use crate::{Queue, queues::Queues, store::StoreError};

/// The longest directory name that common file systems allow, in bytes.
const MAX_DIR_NAME_LEN: usize = 255;

/// The settings of a queue. A field is `None` if no program has set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The maximum number of attempts for each job.
    pub most: Option<u32>,
    /// The first and the longest backoff delay.
    pub(crate) pauses: Option<(Duration, Duration)>,
    /// How many other nodes store each job.
    copies: Option<usize>,
}

impl Settings {
    /// Overwrites the fields that are set in `other`.
    pub(crate) fn set(&mut self, other: &Self) {
        self.most = other.most.or(self.most);
        self.pauses = other.pauses.or(self.pauses);
        self.copies = other.copies.or(self.copies);
    }

    pub(crate) fn has_copies_set(&self) -> bool {
        self.copies.is_some()
    }

    pub(crate) fn with_attempts(attempts: u8) -> Self {
        let most = clamp_setting("attempts", attempts.into(), 1..=RetryPolicy::MAX_ATTEMPTS);
        Self { most: Some(most), ..Self::default() }
    }

    pub(crate) fn with_backoff(pauses: RangeInclusive<Duration>) -> Self {
        let (first, longest) = pauses.into_inner();
        let longest = clamp_setting("the end of retry_after", longest, first..=Duration::MAX);
        Self { pauses: Some((first, longest)), ..Self::default() }
    }

    pub(crate) fn with_copies(copies: usize) -> Self {
        Self { copies: Some(copies), ..Self::default() }
    }

    /// Returns how many other nodes store each job.
    pub(crate) fn copies(&self) -> usize {
        self.copies.unwrap_or(0)
    }

    /// Returns the policy for failed jobs.
    pub(crate) fn retry_policy(&self) -> RetryPolicy {
        retry_policy(self.most, self.pauses)
    }
}

impl From<&Settings> for ReplicatedSettings {
    fn from(own: &Settings) -> Self {
        Self { attempts: own.most, backoff: own.pauses, keep_outcomes: None }
    }
}

/// A builder for a [`Queue`], returned by `Node::local_queue`. Await it to open the
/// queue.
///
/// The options apply to the node's whole queue, including the jobs that are already in it, and
/// survive a restart. A keeper only receives them together with a job, so set them in every program
/// that pushes to the queue.
#[must_use = "a queue is opened when this is awaited"]
pub struct OpenQueue<T> {
    pub(crate) node: Node,
    pub(crate) queues: Arc<Queues>,
    pub(crate) name: String,
    pub(crate) settings: Settings,
    message: PhantomData<fn(T)>,
}

/// Wraps an error that is not caused by the queue's files.
pub(crate) fn io_error(error: std::io::Error) -> OpenQueueError {
    OpenQueueError::Store("the queue cannot be opened".into(), Some(error))
}

impl From<StoreError> for OpenQueueError {
    fn from(error: StoreError) -> Self {
        let source = std::error::Error::source(&error)
            .map(|source| std::io::Error::other(source.to_string()));
        Self::Store(error.to_string(), source)
    }
}

impl<T> fmt::Debug for OpenQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenQueue").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<T> OpenQueue<T> {
    /// Creates a builder for the queue `name`. `queues` is the registry of the queues of `node`.
    pub fn new(node: Node, queues: Arc<Queues>, name: &str) -> Self {
        let (name, settings) = (name.into(), Settings::default());
        Self { node, queues, name, settings, message: PhantomData }
    }

    /// Stores a copy of each job on the disks of `nodes` other
    /// keepers. Default 0.
    ///
    /// If the node with the queue has been out of the membership view for two minutes (four times
    /// `times.lane`), a keeper with copies takes over its jobs. With the default settings, this
    /// failover takes about 140 s in total.
    ///
    /// [`push`](Queue::push) returns once all copies are fsynced. If fewer keepers answer, the job
    /// gets fewer copies, and a warning is logged. If no keeper answers, `push` fails after 10 s.
    /// After a start, the queue delivers no jobs until all keepers have reported which jobs they
    /// have taken over. It also delivers no jobs while the founders (the Raft voters) have no
    /// quorum.
    ///
    /// Copies protect against the loss of one disk, but they are not replication. A lost copy is
    /// never recreated, so replacing all machines one by one loses jobs. A takeover forgets
    /// attempts, settings and pauses, and failed or finished jobs can run again.
    /// `docs/internals/keepers.md` lists all limits. A [replicated](Self::replicated) queue has
    /// none of them.
    #[deprecated(since = "0.4.0", note = "use `node.jobs`, which moves the existing jobs, too")]
    #[doc(alias = "replicas")]
    pub fn copies(mut self, nodes: usize) -> Self {
        self.settings.copies = Some(nodes);
        self
    }

    /// Sets the maximum number of attempts for each job. The value is clamped to 1 to 15. Default
    /// 15.
    ///
    /// A job that has used all its attempts stays in the queue as a
    /// [failed](dchan_jobs::JobState::Failed) job, so the queue is its own dead-letter queue.
    pub fn attempts(mut self, attempts: u8) -> Self {
        self.settings.set(&Settings::with_attempts(attempts));
        self
    }

    /// Sets the exponential backoff between attempts, as `first..=longest`. Default 1 s to 10
    /// minutes.
    ///
    /// A job waits for `first` after its first failure. The delay doubles after each further
    /// failure, up to `longest`, and up to 25% of jitter is added. A worker can choose the delay of
    /// a single retry with [`Job::retry_in`](dchan_core::Job::retry_in).
    pub fn retry_after(mut self, pauses: RangeInclusive<Duration>) -> Self {
        self.settings.set(&Settings::with_backoff(pauses));
        self
    }
}

impl<T: 'static> IntoFuture for OpenQueue<T> {
    type Output = Result<Queue<T>, OpenQueueError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { node, queues, name, settings, .. } = self;
        Box::pin(async move {
            let name = Namespace::new(&name)?;
            let backend = queues.open(name, settings).await?;
            Ok(Queue::new(backend, node, queues))
        })
    }
}

/// Returns the percent-encoded directory name of a queue, or `None` if it would be too long.
pub(crate) fn dir_of(name: &Namespace) -> Option<String> {
    let mut dir = String::new();
    for byte in name.as_str().bytes() {
        // Upper case is escaped, because some file systems are case-insensitive.
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => dir.push(byte.into()),
            b'.' if !dir.is_empty() => dir.push('.'),
            _ => dir.push_str(&format!("%{byte:02X}")),
        }
    }
    (dir.len() <= MAX_DIR_NAME_LEN).then_some(dir)
}

/// Decodes a directory name from [`dir_of`] to the name of its queue.
pub(crate) fn name_of(dir: &str) -> Option<Namespace> {
    let (mut bytes, mut rest) = (Vec::new(), dir.as_bytes());
    while let Some((first, more)) = rest.split_first() {
        rest = more;
        bytes.push(if *first == b'%' {
            let (hex, more) = rest.split_at_checked(2)?;
            rest = more;
            u8::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok()?
        } else {
            *first
        });
    }
    Namespace::new(std::str::from_utf8(&bytes).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_has_a_directory_that_tells_it() {
        let long = "x".repeat(255);
        for (name, dir) in [
            ("mails.eu-1", "mails.eu-1"),
            ("Mails", "%4Dails"),
            ("..", "%2E."),
            ("a/../b c", "a%2F..%2Fb%20c"),
            ("käse%", "k%C3%A4se%25"),
            (&long, &long),
        ] {
            let name = Namespace::new(name).unwrap();
            assert_eq!(dir_of(&name).as_deref(), Some(dir));
            assert_eq!(name_of(dir), Some(name));
        }
        assert_eq!(dir_of(&Namespace::new(&"X".repeat(86)).unwrap()), None);
        assert_eq!([name_of("%4"), name_of("%zz"), name_of("%FF")], [None, None, None]);
    }

    #[test]
    fn pauses_grow_up_to_the_longest() {
        let backoff = Settings::default().retry_policy().backoff;
        for (after, seconds) in [(1, 1), (2, 2), (5, 16), (11, 600), (4_000_000_000, 600)] {
            assert_eq!(backoff.after(after), Duration::from_secs(seconds), "{after}");
        }
    }
}
