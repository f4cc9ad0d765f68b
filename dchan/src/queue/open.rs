//! Opening a queue.

use std::{
    fmt, future::IntoFuture, marker::PhantomData, ops::RangeInclusive, pin::Pin, sync::Arc,
    time::Duration,
};

use dchan_core::{Namespace, NamespaceError, Node, OpenError};
use serde::{Deserialize, Serialize};

use super::{Queue, queues::Queues, store::StoreError};

/// The most attempts of a job, which workers see as a number of 4 bits.
const MOST_ATTEMPTS: u32 = 15;

/// The longest name of a directory that common file systems allow, in bytes.
const LONGEST_DIR: usize = 255;

/// The first pause between attempts, and the longest. With these, 15 attempts outlast an outage of 50 minutes.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));

/// How often a job is tried, and when, as far as programs have set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    most: Option<u32>,
    /// The first pause, and the longest.
    pauses: Option<(Duration, Duration)>,
    /// How many other nodes store each job.
    copies: Option<usize>,
}

impl Settings {
    /// Replaces what `other` has set.
    pub(super) fn set(&mut self, other: &Self) {
        self.most = other.most.or(self.most);
        self.pauses = other.pauses.or(self.pauses);
        self.copies = other.copies.or(self.copies);
    }

    pub(super) fn with_copies(copies: usize) -> Self {
        Self { copies: Some(copies), ..Self::default() }
    }

    /// How many other nodes store each job.
    pub(super) fn copies(&self) -> usize {
        self.copies.unwrap_or(0)
    }

    /// How many times a worker may start a job.
    pub(super) fn most(&self) -> u32 {
        self.most.unwrap_or(MOST_ATTEMPTS)
    }

    /// The pause after so many attempts. Up to a quarter of it is added at random, so that jobs which have failed together
    /// do not come back together.
    pub(super) fn pause_after(&self, attempts: u32) -> Duration {
        let (first, longest) = self.pauses.unwrap_or(PAUSES);
        let pause = first.saturating_mul(1 << attempts.saturating_sub(1).min(30)).min(longest);
        pause.mul_f64(1.0 + fastrand::f64() / 4.0)
    }
}

/// Options of a queue. Await it to open the queue.
#[must_use = "a queue is opened when this is awaited"]
pub struct OpenQueue<T> {
    node: Node,
    queues: Arc<Queues>,
    name: String,
    settings: Settings,
    message: PhantomData<fn(T)>,
}

/// Why a queue was not opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenQueueError {
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] NamespaceError),
    /// The name is too long for a directory, where each byte but `a-z`, `0-9`, `-`, `_` and `.` takes three.
    #[error("the name of the queue is too long for a directory: use a shorter one, or lower case")]
    TooLong,
    /// The node has too many queues.
    #[error("the node has {most} queues already: use one for several kinds of jobs")]
    TooMany {
        /// How many it may have.
        most: usize,
    },
    /// The files of the queue cannot be used. The text says why, and what to do.
    #[error("{0}")]
    Store(String, #[source] Option<std::io::Error>),
    /// The node has stopped, or cannot open the channel.
    #[error(transparent)]
    Node(#[from] OpenError),
}

impl OpenQueueError {
    /// For a failure that has nothing to do with the files.
    pub(super) fn io(error: std::io::Error) -> Self {
        Self::Store("the queue cannot be opened".into(), Some(error))
    }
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
    /// Opens the queue `name` of `node`, whose queues are `queues`.
    pub(crate) fn new(node: Node, queues: Arc<Queues>, name: &str) -> Self {
        let (name, settings) = (name.into(), Settings::default());
        Self { node, queues, name, settings, message: PhantomData }
    }

    /// Has each job stored on the disks of that many other nodes, too, which [keep queues](crate::Builder::keep_queues). If
    /// this node is gone for two minutes, one of them goes on with its jobs. Default 0.
    ///
    /// [`push`](Queue::push) then returns once these nodes have the job. If fewer answer, those get it and a warning is logged;
    /// without any, `push` fails after 10 s. After a start, workers get no jobs before all nodes that keep queues have said
    /// what they have taken over, and none while there is no majority of founders.
    ///
    /// Copies protect against the loss of one disk, and are no replication. A lost copy is never made again, so replacing all
    /// machines one by one loses jobs. A takeover forgets attempts, settings and pauses, so failed and finished jobs can run
    /// again. `docs/work-queues.md` lists all limits.
    #[doc(alias = "replicas")]
    pub fn copies(mut self, nodes: usize) -> Self {
        self.settings.copies = Some(nodes);
        self
    }

    /// Sets how many times a worker may start a job: 1 to 15. Other numbers are set to the nearest of these. After that, the
    /// job stays in the queue as a [failed](super::JobState::Failed) one. Default 15.
    pub fn attempts(mut self, attempts: u8) -> Self {
        self.settings.most = Some(u32::from(attempts).clamp(1, MOST_ATTEMPTS));
        self
    }

    /// Sets how long a failed job waits for its next attempt: `first` after the first failure, and twice as long after each
    /// further one, up to `longest`. Up to a quarter of the time is added at random. The default is 1 s to 10 minutes. A
    /// worker can choose another time with [`Job::retry_in`](dchan_core::Job::retry_in).
    pub fn retry_after(mut self, pauses: RangeInclusive<Duration>) -> Self {
        let (first, longest) = pauses.into_inner();
        self.settings.pauses = Some((first, longest.max(first)));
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
            let place = queues.open(name, settings).await?;
            Ok(Queue::new(place, node, queues))
        })
    }
}

/// The name of the directory of a queue. `None` if no file system allows one so long.
pub(super) fn dir_of(name: &Namespace) -> Option<String> {
    let mut dir = String::new();
    for byte in name.as_str().bytes() {
        // Lower case only, as some file systems do not distinguish.
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => dir.push(byte.into()),
            b'.' if !dir.is_empty() => dir.push('.'),
            _ => dir.push_str(&format!("%{byte:02X}")),
        }
    }
    (dir.len() <= LONGEST_DIR).then_some(dir)
}

/// The name of the queue in a directory that [`dir_of`] has named.
pub(super) fn name_of(dir: &str) -> Option<Namespace> {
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
        let attempts = Settings::default();
        for (after, least) in [(1, 1), (2, 2), (5, 16), (11, 600), (4_000_000_000, 600)] {
            let pause = attempts.pause_after(after).as_secs_f64() / f64::from(least);
            assert!((1.0..=1.25).contains(&pause), "{after}: {pause}");
        }
    }
}
