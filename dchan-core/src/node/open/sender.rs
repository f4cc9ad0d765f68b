//! Configuring and opening senders.

use std::{fmt, future::IntoFuture, ops::RangeInclusive, sync::Arc, time::Duration};

use serde::Serialize;
use tokio::time::timeout;

use super::{Opening, Typed};
use crate::{
    Namespace, NamespaceError, Node,
    base::retry::ExponentialBackoff,
    channel::{KeyOf, OpenError, Sender},
    lane::Key,
    log::clamp_setting,
    node::{Inner, guard::NodeGuard},
    router::{AttemptRules, Choice, Pick, Router},
    wire::Flags,
};

/// How long opening a sender waits for the receivers to respond. Connecting to a node takes a few round trips.
const RECEIVER_ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

/// Configures a [`Sender`]. Created by [`Node::sender`]; await it to open the sender.
#[must_use = "a sender is opened when this is awaited"]
pub struct OpenSender<T> {
    pub(in crate::node) options: SenderOptions,
    key_of: Option<KeyOf<T>>,
}

/// The part of an [`OpenSender`] that does not depend on the message type.
pub(in crate::node) struct SenderOptions {
    guard: Arc<NodeGuard>,
    name: Result<Namespace, NamespaceError>,
    pub(in crate::node) choice: Choice,
    at_least_once: bool,
    rules: AttemptRules,
    dead_letters: Option<Result<Namespace, NamespaceError>>,
    keeps_last: bool,
}

impl<T> fmt::Debug for OpenSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSender")
            .field("name", &self.options.name)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a sender on the channel `name`. Configure the returned [`OpenSender`], then await it.
    ///
    /// The future waits up to 250 ms for all receivers in the membership view to respond, so that even the first
    /// messages are balanced across all of them. If the channel has no receivers, the sender opens immediately, and
    /// sends wait until there is one.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the sender cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no sender is opened.
    pub fn sender<T: Serialize + Send + 'static>(&self, name: &str) -> OpenSender<T> {
        let options = SenderOptions {
            guard: self.guard.clone(),
            name: Namespace::new(name),
            choice: Choice::default(),
            at_least_once: false,
            rules: AttemptRules::default(),
            dead_letters: None,
            keeps_last: false,
        };
        OpenSender { options, key_of: None }
    }
}

impl<T> OpenSender<T> {
    /// Restricts the sender to receivers and workers on nodes with the given [tag](Node::set_tags).
    ///
    /// Call this method repeatedly to require several tags.
    ///
    /// ```
    /// # use dchan_core::{Node, OpenError};
    /// # async fn example(node: Node) -> Result<(), OpenError> {
    /// let renders = node.sender::<String>("renders").only("role", "gpu").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The restriction also applies to returned and retried messages, and it follows changes of the tags. If a node
    /// loses the tag, its receivers keep the messages that they already have. While no node has the tag, sends wait.
    ///
    /// On each node, the senders of a channel are grouped by their `only` and [`pick`](Self::pick) settings.
    /// [`flush`](Sender::flush), [`Sender::ledger`], [`attempts`](Self::attempts) and
    /// [`dead_letters`](Self::dead_letters) apply to each group separately. A node can have up to 64 such groups per
    /// channel. A sender that is passed to another process in a message loses the restriction and chooses among all
    /// receivers.
    pub fn only(mut self, key: &str, value: &str) -> Self {
        self.options.choice.only(key, value);
        self
    }

    /// Sets the load-balancing strategy, which chooses among the receivers and workers that have free capacity.
    ///
    /// The default is round-robin.
    pub fn pick(mut self, pick: Pick) -> Self {
        // Senders that name the default share a router with those that leave it out.
        self.options.choice.pick = if pick == Pick::RoundRobin { None } else { Some(pick) };
        self
    }

    /// Sets the maximum number of attempts: how many times [workers](Node::worker) can start processing one message.
    ///
    /// The value is clamped to the range 1 to 15. This option implies [`at_least_once`](Self::at_least_once), with which
    /// the default is 15. A sender with neither makes one attempt. When the last attempt fails, the message becomes a
    /// [dead letter](Self::dead_letters), and its receipt and [`flush`](Sender::flush) report the failure.
    ///
    /// Losing a worker's process counts as an attempt for each message that the worker held. If you set this option,
    /// the same applies to plain receivers, for which the number of attempts is otherwise unlimited.
    ///
    /// All senders of a channel on one node must use the same value.
    pub fn attempts(mut self, attempts: u8) -> Self {
        self.options.rules.attempts =
            Some(clamp_setting("attempts", attempts, 1..=Flags::MAX_ATTEMPTS));
        self.at_least_once()
    }

    /// Sets the delay before a failed message is retried, as exponential backoff with jitter. Retries need
    /// [`attempts`](Self::attempts) or [`at_least_once`](Self::at_least_once).
    ///
    /// With `first..=longest`, the delay is `first` after the first failure and doubles after each further failure, up
    /// to `longest`; a `first` of zero is followed by 1 s. A random jitter of up to 25% is added. The default is 1 to
    /// 30 s, so 15 attempts take at least five minutes. A worker can override the delay with
    /// [`Job::retry_in`](crate::Job::retry_in). If the worker has stopped or was lost, the message is redelivered
    /// without delay.
    ///
    /// During the delay, the message does not occupy a worker's slot. It stays in this node's memory and counts towards
    /// `limits.retained`; when that limit is reached, [`send`](Sender::send) waits. If this node shuts down, the
    /// message's last attempt starts immediately.
    ///
    /// All senders of a channel on one node must use the same value.
    pub fn retry_after(mut self, pauses: RangeInclusive<Duration>) -> Self {
        let (first, longest) = pauses.into_inner();
        let longest = clamp_setting("the end of retry_after", longest, first..=Duration::MAX);
        self.options.rules.backoff = Some(ExponentialBackoff { first, longest });
        self
    }

    /// Sets the channel that serves as the dead-letter queue.
    ///
    /// A message is sent there as a [`DeadLetter`](crate::DeadLetter) if a worker refuses it, its last
    /// [attempt](Self::attempts) fails, or no receiver can decode it.
    ///
    /// Dead letters are delivered at least once. While that channel has no receiver,
    /// this node buffers up to 1,000 dead letters and 16 MiB in memory, and drops the oldest beyond that. A dead letter
    /// whose own processing fails is dropped, unless a sender of `channel` on this node also has this option.
    ///
    /// All senders of a channel on one node must use the same value.
    pub fn dead_letters(mut self, channel: &str) -> Self {
        self.options.dead_letters = Some(Namespace::new(channel));
        self
    }

    /// Enables at-least-once delivery.
    ///
    /// If a receiver's process is lost, or appears to be, before it has acknowledged a message, the sender sends the
    /// message to another receiver. That delivery is marked as [`redelivered`](crate::Delivery::redelivered). Without
    /// this option, delivery is at-most-once, and the outcome of such a message is unknown.
    ///
    /// A receiver acknowledges (takes) a message when `recv` returns it, unless the receiver uses
    /// [`settle_on_next`](crate::OpenReceiver::settle_on_next).
    pub fn at_least_once(mut self) -> Self {
        self.options.at_least_once = true;
        self
    }

    /// Retains this sender's last [broadcast](Sender::broadcast), and delivers it first to every receiver that opens
    /// later.
    ///
    /// Use a retained message for settings and other state that every process needs, like a cluster-wide
    /// `tokio::sync::watch`.
    ///
    /// The message is kept in this process until the channel's last sender on this node is dropped. If several nodes
    /// publish, a new receiver ends up with the newest of their values, according to the wall clocks of those nodes.
    pub fn keep_last(mut self) -> Self {
        self.options.keeps_last = true;
        self
    }

    /// Routes all messages with the same key to the same receiver, in order, for as long as that receiver exists.
    ///
    /// `key` extracts the key from a message, for example a customer id. Keys are compared by their encoded form, so
    /// `7u32` equals `7u64`. When a receiver opens or closes, only the keys that it gains or loses are reassigned.
    /// The keys of a receiver whose process is killed move within about 2 s. [Broadcasts](Sender::broadcast) ignore
    /// keys.
    ///
    /// [Workers](Node::worker) process jobs with the same key one at a time. A failed job blocks later jobs with its
    /// key until it succeeds or is given up, but does not block other keys. [`send`](Sender::send) returns as soon as
    /// the job is queued in this process, so a job can send further jobs with its own key. Queued jobs count towards
    /// `limits.retained`, and `send` only waits when that limit is reached.
    ///
    /// The order is only guaranteed among senders on one node that have the same [`only`](Self::only) and
    /// [`pick`](Self::pick) settings. Jobs with the same key can run concurrently if they come from different nodes or
    /// from senders with different settings.
    ///
    /// ```
    /// # use dchan_core::Node;
    /// # #[derive(serde::Serialize)] struct Order { customer: u64 }
    /// # async fn example(node: Node) -> Result<(), dchan_core::OpenError> {
    /// let orders = node.sender::<Order>("orders").keyed(|order| order.customer).await?;
    /// # Ok(()) }
    /// ```
    pub fn keyed<K: Serialize>(mut self, key: impl Fn(&T) -> K + Send + Sync + 'static) -> Self {
        self.key_of = Some(Arc::new(move |message| Key::of(&key(message))));
        self
    }
}

impl<T: Serialize + Send + 'static> IntoFuture for OpenSender<T> {
    type Output = Result<Sender<T>, OpenError>;
    type IntoFuture = Opening<Sender<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { options, key_of } = self;
        let add_type = Some(move |sender: Sender<()>| sender.with_type(key_of));
        Box::pin(Typed { opening: options.open(), add_type })
    }
}

impl SenderOptions {
    /// Opens the sender. Briefly waits for the lanes to the receivers that are already in the membership view, so that
    /// the first message can go to any of them.
    fn open(self) -> Opening<Sender<()>> {
        self.guard.inner().clone().opening(async move {
            let inner = self.guard.inner().clone();
            let router = inner.acquire_router_with(self.name?, self.choice)?;
            // If this is cancelled, dropping the sender releases the router.
            let mut sender = Sender::new(router.clone(), self.guard, self.at_least_once);
            if self.keeps_last {
                sender.set_keep_last();
            }

            // A sender without such options follows the policy that other senders of the router may have set.
            if self.rules != AttemptRules::default() || self.dead_letters.is_some() {
                let dead_letters = self.dead_letters.transpose()?;
                inner.set_policy(&router, self.rules, dead_letters)?;
            }

            // The sender opens even if some receivers have not answered in time.
            let answered = inner.listed_receivers_answered(&router);
            let _late = timeout(RECEIVER_ANSWER_TIMEOUT, answered).await;
            Ok(sender)
        })
    }
}

impl Inner {
    /// Waits until the receivers and taps of a router that are in the membership view have answered or are unreachable.
    /// Needs a timeout, because they may leave the view meanwhile.
    async fn listed_receivers_answered(&self, router: &Arc<Router>) {
        // Count in the view, because the router may not know the newest receivers yet.
        let receivers = router.chosen(&self.shared.view.borrow()).count();
        router.wait_for_listed(receivers).await;

        let taps = self.shared.view.borrow().receivers_of(&router.namespace.tap()).count();
        if taps > 0 {
            let tap_router = router.wait_for_tap().await;
            tap_router.wait_for_listed(taps).await;
        }
    }
}
