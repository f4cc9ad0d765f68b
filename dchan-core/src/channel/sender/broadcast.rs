//! Publishing a message to all receivers of a channel (rule `broadcast-copies`).

use serde::Serialize;
use tokio::task::yield_now;

use super::Sender;
use crate::{
    Headers, SendError,
    lane::Meta,
    router::{Outgoing, must_yield},
    wire::Flags,
};

impl<T: Serialize + Clone + Send + 'static> Sender<T> {
    /// Publishes a copy of the message to every [receiver](crate::Node::receiver) of the channel (fan-out), and returns
    /// the number of copies.
    ///
    /// Returns 0 if the channel has no receivers. [Workers](crate::Node::worker) do not receive broadcasts.
    ///
    /// ```
    /// # use dchan_core::{Node, SendError};
    /// # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let levels = node.sender::<String>("log level").await?;
    /// let told = levels.broadcast("debug".into()).await?;
    /// println!("{told} processes have a new log level");
    /// # Ok(()) }
    /// ```
    ///
    /// This method waits until every receiver has capacity for one more message, so the slowest receiver applies
    /// backpressure. It skips receivers that this node has never reached, and receivers that have no capacity and whose
    /// process has exited. A receiver that was skipped, or was out of the membership view, gets
    /// [`RecvError::Gap`](crate::RecvError::Gap) unless it has chosen to miss broadcasts.
    ///
    /// All receivers get the broadcasts of one node in the same order. At each receiver, broadcasts are also ordered
    /// with the other messages of this sender, unless those have a [key](crate::OpenSender::keyed).
    ///
    /// A receiver is guaranteed to be included if this node opened it before the broadcast, or if another node opened
    /// it and has since sent a message, a call or an answer to this node. The broadcast waits up to 2 s for such a
    /// receiver to appear in the membership view.
    ///
    /// Each copy belongs to one receiver. If that receiver leaves before it takes the copy, the copy is not redelivered
    /// to another receiver, regardless of the sender's options. [`flush`](Self::flush) waits for the copies, except for
    /// copies to receivers opened with [`may_miss`](crate::OpenReceiver::may_miss). It reports a copy as failed if the
    /// receiver's process was lost, but not if the receiver was closed.
    ///
    /// # Errors
    ///
    /// Returns a [`SendError`], which contains the message. No receiver has received a copy in that case: a message
    /// that is too large for one receiver is sent to none.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no receiver gets the message.
    #[doc(alias = "publish")]
    #[doc(alias = "fanout")]
    pub async fn broadcast(&self, value: T) -> Result<usize, SendError<T>> {
        self.broadcast_with(Headers::default(), value).await
    }

    /// Publishes a message with [`Headers`] to every receiver of the channel, and returns the number of copies.
    ///
    /// In all other respects this is the same as [`broadcast`](Self::broadcast). See
    /// [`Permit::header`](crate::Permit::header) for the rules that apply to headers.
    ///
    /// ```
    /// # use dchan_core::{Headers, Sender};
    /// # async fn example(levels: Sender<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let headers = Headers::from_iter([("reason", "incident 7")]);
    /// levels.broadcast_with(headers, "debug".into()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`broadcast`](Self::broadcast), and [`SendError::Encode`] if the headers are invalid.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no receiver gets the message.
    pub async fn broadcast_with(&self, headers: Headers, value: T) -> Result<usize, SendError<T>> {
        if let Err(error) = headers.check() {
            return Err(SendError::Encode { value, reason: error.to_string() });
        }
        if must_yield() {
            yield_now().await;
        }

        let mut message = Outgoing::new(value, Flags::COPY, Meta::with_headers(headers));
        let span = message.begin_span("broadcast", self.name());
        let tap_copy = self.router.copy_for_taps(&message);

        let sent = match self.router().broadcast(&mut message, self.keeps_last).await {
            Ok(copies) => {
                self.router.send_to_taps(tap_copy);
                Ok(copies)
            }
            Err(_) => self.send_error(message).map(|()| 0),
        };

        span.end(sent.as_ref().err().map(SendError::kind));
        sent
    }
}
