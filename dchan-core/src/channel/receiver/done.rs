//! Receivers that close when their senders have finished.

use super::Receiver;

impl<T: Send + 'static> Receiver<T> {
    /// Makes the receiver close once its senders have finished, so that [`recv`](Self::recv) returns `None` as it does
    /// on an in-process channel.
    ///
    /// The receiver closes when all of these conditions hold:
    ///
    /// - At least one sender was open at the same time as the receiver, even if it sent nothing. Until then, the
    ///   receiver waits, and logs a warning after [`Times::lane`](crate::Times::lane). A sender without messages that
    ///   finishes before the receiver opens leaves no trace, and one that is cut off from it may leave none. Let such a
    ///   sender call [`wait_for_receivers`](crate::Sender::wait_for_receivers) first.
    /// - Every node with senders has dropped all of them or has shut down.
    /// - All of their messages are taken.
    ///
    /// Before the receiver of a named channel closes, it asks every node in the view for senders that have not reached
    /// it yet. It leaves out a node that it cannot reach within [`Times::silence`](crate::Times::silence), and logs a
    /// warning.
    ///
    /// If a sending node is lost instead, for example because its process was killed, `recv` returns
    /// [`RecvError::SenderLost`](crate::RecvError::SenderLost). This happens once the node has been disconnected for
    /// [`Times::lane`](crate::Times::lane), or when a new process has replaced it. The receiver continues with the
    /// remaining senders, and closes after the last one finishes. The same error follows if this node was unreachable
    /// for so long that it was removed from the view, because the senders have gone on without it.
    ///
    /// A sender that is opened after the receiver has closed uses other receivers, or waits for one. To receive from
    /// several senders in sequence, open each sender before the previous one finishes. A dropped sender finishes in the
    /// background, so [`close`](crate::Sender::close) one that must not count for a receiver that is opened right after.
    ///
    /// Call this method once, before the first `recv`. Senders that were lost before the call are not reported.
    pub fn close_when_done(&mut self) {
        self.raw.inbox.with(|core| core.close_when_done());
        self.raw.node.expect_sender(&self.raw.inbox);
    }
}

#[cfg(test)]
#[path = "done_tests.rs"]
mod tests;
