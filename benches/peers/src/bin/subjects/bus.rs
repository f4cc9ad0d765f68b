//! What an instance needs of a system.

use dchan_benches::Msg;
use futures::stream::BoxStream;

/// An instance's one connection to a system.
pub(crate) trait Bus: Send + Sync + 'static {
    /// The address that further instances connect to.
    fn address(&self) -> String;

    fn subscribe(&self, subject: String) -> impl Future<Output = anyhow::Result<Events>> + Send;

    /// Ends a subscription whose events are no longer read, unless dropping them has done that.
    fn unsubscribe(&self, _subject: String) -> impl Future<Output = anyhow::Result<()>> + Send {
        async { Ok(()) }
    }

    /// Waits until all subscriptions so far are in effect, unless `subscribe` has done that.
    fn settle(&self) -> impl Future<Output = anyhow::Result<()>> + Send {
        async { Ok(()) }
    }

    /// Publishes each message to its subject. Waits for no round trip.
    fn publish(&self, batch: Vec<(String, Msg)>)
    -> impl Future<Output = anyhow::Result<()>> + Send;
}

pub(crate) type Events = BoxStream<'static, anyhow::Result<Event>>;

pub(crate) enum Event {
    Message(Msg),
    /// The system says that messages may be missing.
    Gap,
}
