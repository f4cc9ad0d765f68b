use serde::Serialize;
use tokio::task::yield_now;

use super::Sender;
use crate::{
    Headers, SendError,
    router::{Outgoing, must_yield, receipt_for},
    wire::Flags,
};

impl<T: Serialize + Clone + Send + 'static> Sender<T> {
    /// Sends a copy of the message to each [receiver](crate::Node::receiver) of the channel, and returns their number.
    /// Without receivers that is 0. [Workers](crate::Node::worker) get none.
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
    /// Waits until each receiver can take one more message, and so for the slowest. All of them get the broadcasts of
    /// one node in the same order, and each gets them in order with the other messages of this sender. A receiver that
    /// this node has never reached is left out, and so is one without room whose process has ended.
    ///
    /// A receiver gets the broadcast if it was opened before by this node, or by a node that has sent a message, a call or
    /// an answer to this one since. The broadcast waits up to 2 s for the membership view to have such a receiver.
    ///
    /// A copy is for one receiver: if that leaves before it has taken the copy, no other one gets it, whatever the
    /// options of the sender. [`flush`](Self::flush) waits for the copies, except those for receivers that
    /// [may miss](crate::OpenReceiver::may_miss) some. It reports those whose receiver's process was lost, and not those
    /// whose receiver was closed.
    ///
    /// # Errors
    ///
    /// See [`SendError`]. The error contains the message, which no receiver has got: one that is too large for any of
    /// them goes to none.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no receiver has got the message.
    #[doc(alias = "publish")]
    #[doc(alias = "fanout")]
    pub async fn broadcast(&self, value: T) -> Result<usize, SendError<T>> {
        self.broadcast_with(Headers::default(), value).await
    }

    /// As [`broadcast`](Self::broadcast), with headers, as [`Permit::header`](crate::Permit::header) sets them for one
    /// receiver.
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
    /// As [`broadcast`](Self::broadcast), also if the headers are not valid.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, no receiver has got the message.
    pub async fn broadcast_with(&self, headers: Headers, value: T) -> Result<usize, SendError<T>> {
        if let Err(error) = headers.check() {
            return Err(SendError::Encode { value, reason: error.to_string() });
        }
        if must_yield() {
            yield_now().await;
        }
        let mut message = Outgoing::new(value, Flags::COPY, receipt_for(headers));
        let span = message.begin_span("broadcast", self.name());
        let tapped = self.copy_for_taps(&message);
        let sent = match self.router().broadcast(&mut message, self.keeps_last).await {
            Ok(copies) => {
                self.send_to_taps(tapped);
                Ok(copies)
            }
            Err(_) => self.send_result(message).map(|()| 0),
        };
        span.end(sent.as_ref().err().map(SendError::kind));
        sent
    }
}
