//! Options of senders, and opening one.

use std::{
    fmt, future::IntoFuture, marker::PhantomData, ops::RangeInclusive, sync::Arc, time::Duration,
};

use serde::Serialize;
use tokio::time::timeout;

use super::Opening;
use crate::{
    Namespace, NamespaceError, Node,
    channel::{KeyOf, OpenError, Sender},
    lane::Key,
    node::guard::NodeGuard,
    router::{AttemptRules, Choice, Pauses, Pick},
    wire::Flags,
};

/// How long opening a sender waits for receivers to answer. A node that must be dialled takes a few round trips.
const ANSWERS: Duration = Duration::from_millis(250);

/// Options of a new sender. Await it to open the sender.
#[must_use = "a sender is opened when this is awaited"]
pub struct OpenSender<T> {
    guard: Arc<NodeGuard>,
    name: Result<Namespace, NamespaceError>,
    pub(in crate::node) choice: Choice,
    at_least_once: bool,
    rules: AttemptRules,
    dead_letters: Option<Result<Namespace, NamespaceError>>,
    key_of: Option<KeyOf<T>>,
    keeps_last: bool,
    message: PhantomData<fn(T)>,
}

impl<T> fmt::Debug for OpenSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSender").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a sender when the result is awaited. That waits up to 250 ms until all receivers in the membership view
    /// have answered, so that the first messages are spread over all of them. Without receivers, the sender is opened
    /// at once, and sending waits.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future opens nothing.
    pub fn sender<T: Serialize + Send + 'static>(&self, name: &str) -> OpenSender<T> {
        OpenSender {
            guard: self.guard.clone(),
            name: Namespace::new(name),
            choice: Choice::default(),
            at_least_once: false,
            rules: AttemptRules::default(),
            dead_letters: None,
            key_of: None,
            keeps_last: false,
            message: PhantomData,
        }
    }
}

impl<T> OpenSender<T> {
    /// Sends only to receivers and workers on nodes with this [tag](Node::set_tags). Call it again for nodes that have
    /// all of several tags.
    ///
    /// ```
    /// # use dchan_core::{Node, OpenError};
    /// # async fn example(node: Node) -> Result<(), OpenError> {
    /// let renders = node.sender::<String>("renders").only("role", "gpu").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// This is so for messages that are returned or tried again, too, and follows the tags. What a receiver has got when
    /// its node loses the tag stays there. While no node has the tag, sending waits.
    ///
    /// Senders of a channel that choose in another way, by this or by [`pick`](Self::pick), are separate:
    /// [`flush`](Sender::flush), [`Sender::ledger`], [`attempts`](Self::attempts) and
    /// [`dead_letters`](Self::dead_letters) are those of senders that choose alike. A sender that is passed on in a
    /// message chooses from all receivers there. One node can choose in 64 ways for each channel.
    pub fn only(mut self, key: &str, value: &str) -> Self {
        self.choice.only(key, value);
        self
    }

    /// Sets which receiver or worker gets the next message, among those that have room. By default, they take turns.
    pub fn pick(mut self, pick: Pick) -> Self {
        self.choice.pick = Some(pick).filter(|pick| *pick != Pick::RoundRobin);
        self
    }

    /// Sets how many times a [worker](Node::worker) may start to process a message: 1 to 15. Other numbers are set to
    /// the nearest of these. After that, the message is given up: it becomes a [dead letter](Self::dead_letters), and
    /// its receipt and [`flush`](Sender::flush) report the failure. Default 15. More than one attempt requires
    /// [`at_least_once`](Self::at_least_once).
    ///
    /// A message counts as started if its worker's process is lost. With this option, the same is true for plain
    /// receivers, which otherwise allow any number of attempts.
    ///
    /// All senders of a channel on one node must have the same value.
    pub fn attempts(mut self, attempts: u8) -> Self {
        self.rules.attempts = Some(attempts.clamp(1, Flags::MOST_ATTEMPTS));
        self
    }

    /// Sets how long a failed message waits for its next [attempt](Self::attempts): `first` after the first failure, and
    /// twice as long after each further one, up to `longest`. Up to a quarter of the time is added at random. The default
    /// is 1 to 30 s, with which 15 attempts take at least five minutes. A worker can choose another time with
    /// [`Job::retry_in`](crate::Job::retry_in). Messages whose worker has stopped or was lost do not wait.
    ///
    /// Until then the message is in the memory of this node and counts towards `limits.retained`: if that is used up,
    /// [`send`](Sender::send) waits. It takes no place of a worker. At a shutdown of this node, its last attempt begins
    /// at once.
    ///
    /// All senders of a channel on one node must have the same value.
    pub fn retry_after(mut self, pauses: RangeInclusive<Duration>) -> Self {
        let (first, longest) = pauses.into_inner();
        self.rules.pauses = Some(Pauses { first, longest: longest.max(first) });
        self
    }

    /// Sets the channel that gets failed messages, as [`DeadLetter`](crate::DeadLetter)s: those that a worker has
    /// refused, or whose last [attempt](Self::attempts) has failed. Without a receiver they wait in this node: at most
    /// 1,000 and 16 MiB, then the oldest are dropped. They are delivered at least once. One that fails in turn is
    /// dropped, unless a sender of `channel` on this node has this option, too.
    ///
    /// All senders of a channel on one node must have the same value.
    pub fn dead_letters(mut self, channel: &str) -> Self {
        self.dead_letters = Some(Namespace::new(channel));
        self
    }

    /// Sends a message to another receiver if the first one's process is lost, or seems to be, before it is known
    /// whether it has taken the message. The second delivery is marked as
    /// [`redelivered`](crate::Delivery::redelivered). Without this, the fate of such messages is unknown. A message is
    /// taken once `recv` has returned it, unless the receiver
    /// [settles on the next call](crate::OpenReceiver::settle_on_next).
    pub fn at_least_once(mut self) -> Self {
        self.at_least_once = true;
        self
    }

    /// Keeps the last [broadcast](Sender::broadcast) of this sender for receivers that are opened later: each begins with
    /// it. For settings and other state that every process needs, as a `tokio::sync::watch` for the cluster.
    ///
    /// The value is in this process, until the last sender of the channel here is dropped. If several nodes publish, a new
    /// receiver ends up with the newest of their values, by the clocks of these nodes.
    pub fn keep_last(mut self) -> Self {
        self.keeps_last = true;
        self
    }

    /// Sends all messages with equal keys to one receiver, in order, for as long as it is there. `key` returns the key of
    /// a message: an id of a customer, for example.
    ///
    /// Of jobs with equal keys, [workers](Node::worker) get one at a time. One that fails holds up the others with its
    /// key until it is done or given up, and no other jobs. [`send`](Sender::send) returns once a job is in line in this
    /// process, so a job may send others with its own key. They count towards `limits.retained`; only if that is used up,
    /// `send` waits.
    ///
    /// When a receiver is opened or closed, only the keys move that it gets or had. The order holds among the senders of
    /// one node that choose their receivers alike. Jobs with the same key may run at the same time if they come from two
    /// nodes, or from senders that differ in [`only`](Self::only) or [`pick`](Self::pick). Keys are compared by their
    /// encoding, so `7u32` equals `7u64`. [Broadcasts](Sender::broadcast) ignore them.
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

    /// Opens the sender. Waits briefly for lanes to the receivers that the membership view has already, so that the
    /// first message finds them.
    fn into_future(self) -> Self::IntoFuture {
        self.guard.inner().clone().opening(async move {
            let inner = self.guard.inner().clone();
            let router = inner.acquire_router_with(self.name?, self.choice)?;
            // If this is cancelled, dropping the sender releases the router.
            let mut sender = Sender::new(router.clone(), self.guard, self.at_least_once);
            self.key_of.into_iter().for_each(|key_of| sender.set_key(key_of));
            if self.keeps_last {
                sender.set_keep_last();
            }
            if self.rules != AttemptRules::default() || self.dead_letters.is_some() {
                let dead_letters = self.dead_letters.transpose()?;
                inner.set_policy(&router, self.rules, dead_letters)?;
            }
            // The router may not know the newest receivers of the view yet.
            let answered = async {
                let listed = router.chosen(&inner.shared.view.borrow()).count();
                router.wait_for_listed(listed).await;
                let taps = inner.shared.view.borrow().receivers_of(&router.namespace.tap()).count();
                if taps > 0 {
                    router.wait_for_tap().await.wait_for_listed(taps).await;
                }
            };
            let _late = timeout(ANSWERS, answered).await;
            Ok(sender)
        })
    }
}
