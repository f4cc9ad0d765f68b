//! Opening senders and receivers.
//!
//! The work is done without the message type, so that it is compiled only once. [`Typed`] adds the type at the end.

mod receiver;
mod sender;

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use serde::{Serialize, de::DeserializeOwned};

pub use self::{receiver::OpenReceiver, sender::OpenSender};
use super::{Inner, Node};
use crate::{
    channel::{OpenError, RawReceiver, Receiver, Sender, Settings},
    lane::{DEFAULT_CAPACITY, Volume},
    log::clamp_setting,
    timers::in_runtime,
};

/// The future that opens a sender, receiver, worker, client or server.
pub(super) type Opening<T> = Pin<Box<dyn Future<Output = Result<T, OpenError>> + Send>>;

/// Opens an untyped sender or receiver, and then adds the message type to it. The compiler takes much less time for
/// this future than for an async block.
pub(super) struct Typed<R, F> {
    pub(super) opening: Opening<R>,
    /// `None` once the future has completed.
    pub(super) add_type: Option<F>,
}

impl<R, T, F: FnOnce(R) -> T + Unpin> Future for Typed<R, F> {
    type Output = Result<T, OpenError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        match this.opening.as_mut().poll(cx) {
            Poll::Ready(Ok(raw)) => {
                let add_type = this.add_type.take().expect("a future is ready only once");
                Poll::Ready(Ok(add_type(raw)))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl Node {
    /// Creates a private channel, which has no name that other nodes could look up.
    ///
    /// To share the channel, send its [`Sender`] inside a message, like any other field. The sender can be cloned and
    /// forwarded, and every process that receives it sends directly to this process. To stream the replies to a call, use
    /// [`serve_stream`](Self::serve_stream) instead, whose caller learns how the handler has ended.
    ///
    /// ```
    /// # use dchan_core::{Node, Sender};
    /// # async fn example(node: Node, watchers: Sender<Sender<String>>) -> Result<(), Box<dyn std::error::Error>> {
    /// let (lines, mut received) = node.channel::<String>();
    /// received.skip_unreadable();
    /// watchers.send(lines).await?;
    /// while let Some(line) = received.recv().await? {
    ///     println!("{line}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// [`recv`](Receiver::recv) returns `None` after the last sender in any process has been dropped. When the receiver
    /// is dropped, sends fail and [`closed`](Sender::closed) completes.
    ///
    /// If a sender is lost, `recv` returns [`RecvError::SenderLost`](crate::RecvError::SenderLost) after its messages,
    /// and then goes on with the other senders. Losses on one node that `recv` has not reported yet are one error. A
    /// sender is lost in these cases:
    ///
    /// - Its process is lost, or the message that carries it does not arrive.
    /// - A panic drops it, even if it has clones.
    /// - It is still open when its node's [shutdown](Self::shutdown) stops waiting for jobs and handlers.
    ///
    /// Any other drop is a clean end: that of a task which is aborted or returns an error, or of a handler whose call is
    /// cancelled or times out. If the receiver must tell these from success, end with an explicit last message.
    ///
    /// The receiver buffers up to 65,536 messages and 4 MiB. See [`channel_with_capacity`](Self::channel_with_capacity).
    ///
    /// Use [`item_within`](Receiver::item_within) to set a timeout for each message, and
    /// [`skip_unreadable`](Receiver::skip_unreadable) to skip messages of an incompatible type.
    pub fn channel<T>(&self) -> (Sender<T>, Receiver<T>)
    where
        T: Serialize + DeserializeOwned + Send + 'static,
    {
        self.channel_with_capacity(DEFAULT_CAPACITY.messages as usize)
    }

    /// Creates a private [`channel`](Self::channel) whose senders wait once this many `messages` are buffered or in
    /// flight.
    ///
    /// The value is clamped to the range 1 to 100,000, and has the meaning of [`OpenReceiver::capacity`]. The limit of
    /// 4 MiB applies too.
    pub fn channel_with_capacity<T>(&self, messages: usize) -> (Sender<T>, Receiver<T>)
    where
        T: Serialize + DeserializeOwned + Send + 'static,
    {
        let messages = clamp_setting("capacity", messages, 1..=usize::MAX) as u64;
        let (router, inbox) = self.guard.open_private(Volume { messages, ..DEFAULT_CAPACITY });

        let settings = Settings { settle_on_next: false };
        let raw =
            RawReceiver::new(inbox, self.guard.clone(), settings, Receiver::<T>::values_type());
        let mut receiver = Receiver::new(raw);
        if let Some(time) = self.inner().shared.config.times.item {
            receiver.item_within(time);
        }

        (Sender::new(router, self.guard.clone(), false), receiver)
    }
}

impl Inner {
    /// Wraps a future that opens a channel so that any executor can poll it.
    pub(super) fn opening<T: 'static>(
        &self,
        future: impl Future<Output = Result<T, OpenError>> + Send + 'static,
    ) -> Opening<T> {
        Box::pin(in_runtime(&self.shared.runtime, Box::pin(future)))
    }
}
