//! Opens subjects: lists the process as a publisher, and opens its receiver (protocol rule 89).
//!
//! A process is *listed* as a publisher by a receiver on a second channel, to which nothing is sent. Of two processes
//! that open a name, the later one therefore sees the earlier. A later publisher has a lane to each earlier receiver from
//! its start. A later receiver asks the earlier publishers to confirm that they have lanes to it.

mod confirmation;
mod registry;

use std::{any::TypeId, fmt, future::IntoFuture, marker::PhantomData, sync::Arc};

use futures::future::{OptionFuture, join};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use self::registry::Registry;
use super::{
    Node,
    open::{Opening, Typed},
};
use crate::{
    Namespace, NamespaceError, OpenError, Receiver, Sender,
    channel::RawReceiver,
    router::Choice,
    subjects::{Dispatcher, Source, Subjects, Table, TableGuard},
};

/// Configures [`Subjects`]. Created by [`Node::subjects`]; await it to open them.
#[must_use = "subjects are opened when this is awaited"]
pub struct OpenSubjects<T> {
    options: SubjectsOptions,
    message: PhantomData<fn() -> T>,
}

/// Opens [`Subjects`] that only publish, when it is awaited. Created by [`OpenSubjects::publish_only`].
#[must_use = "subjects are opened when this is awaited"]
pub struct OpenPublishOnly<T>(OpenSubjects<T>);

/// The part of an [`OpenSubjects`] that does not depend on the message type.
struct SubjectsOptions {
    node: Node,
    name: Result<Namespace, NamespaceError>,
}

/// What opening a receiver needs to know of its message type.
#[derive(Clone, Copy)]
struct MessageType {
    /// See [`Receiver::values_type`].
    values: TypeId,
    into_source: fn(RawReceiver) -> Box<dyn Source>,
}

/// The receiver that lists this process as a publisher. The mutex is never locked, and only makes it `Sync`.
type Listing = Mutex<Receiver<()>>;

/// The names that this process has open.
#[derive(Default)]
pub(super) struct OpenNames {
    listings: Registry<Namespace, Listing>,
    tables: Registry<(Namespace, TypeId), TableGuard>,
}

impl Node {
    /// Opens the [subjects](crate::subjects) of the channel `name`, to publish and to subscribe. Await the result.
    ///
    /// The future completes once this process is in the membership view, which needs a quorum, and the other processes
    /// that have the name open know of it. It waits up to 2 s for them. One that takes longer causes a
    /// [`Gap`](crate::RecvError::Gap) when it is heard again or leaves the view.
    ///
    /// If this process has the name open with the same type, the handles share one receiver, and nothing is waited for.
    /// `T` can differ between processes, as it can for a [receiver](Self::receiver).
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the subjects cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nothing stays open.
    #[doc(alias = "pubsub")]
    pub fn subjects<T>(&self, name: &str) -> OpenSubjects<T> {
        let options = SubjectsOptions { node: self.clone(), name: Namespace::new(name) };
        OpenSubjects { options, message: PhantomData }
    }
}

impl<T> OpenSubjects<T> {
    /// Opens no receiver, so that this process gets none of the messages. The handle cannot subscribe.
    pub fn publish_only(self) -> OpenPublishOnly<T> {
        OpenPublishOnly(self)
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> IntoFuture for OpenSubjects<T> {
    type Output = Result<Subjects<T>, OpenError>;
    type IntoFuture = Opening<Subjects<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let message_type = MessageType {
            values: Receiver::<T>::values_type(),
            into_source: |raw| Box::new(Receiver::<T>::new(raw)),
        };
        let opening = self.options.open(Some(message_type));
        Box::pin(Typed { opening, add_type: Some(Subjects::with_type) })
    }
}

impl<T: 'static> IntoFuture for OpenPublishOnly<T> {
    type Output = Result<Subjects<T>, OpenError>;
    type IntoFuture = Opening<Subjects<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = self.0.options.open(None);
        Box::pin(Typed { opening, add_type: Some(Subjects::with_type) })
    }
}

impl<T> fmt::Debug for OpenSubjects<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSubjects")
            .field("name", &self.options.name)
            .finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for OpenPublishOnly<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OpenPublishOnly").field(&self.0).finish()
    }
}

impl SubjectsOptions {
    /// Opens the name, with a receiver if there is a `message_type`.
    fn open(self, message_type: Option<MessageType>) -> Opening<Subjects<()>> {
        let Self { node, name } = self;
        node.inner().clone().opening(async move {
            let name = name?;
            let inner = node.inner();
            let names = &inner.subjects;

            // The router comes first, so that it has its lanes whenever this process confirms a version.
            let router = inner.acquire_router_with(name.clone(), Choice::for_subjects())?;
            let sender = Sender::new(router, node.guard.clone(), false);

            // The two registrations run together, so that the leader can commit them in one entry.
            let listing = names.listings.get_or_open(name.clone(), node.list_as_publisher(&name));
            let table = OptionFuture::from(message_type.map(|message_type| {
                let key = (name.clone(), message_type.values);
                names.tables.get_or_open(key, node.open_table(&name, message_type))
            }));
            let (listing, table) = join(listing, table).await;
            let listing = listing?;
            let table = table.transpose()?;

            // The router needs lanes to the earlier receivers, and to that of this process.
            let version = inner.shared.view.borrow().version;
            inner.wait_until_applied(version).await?;
            Ok(Subjects::new(sender, table, listing))
        })
    }
}

impl Node {
    /// Lists this process in the view as a publisher, for as long as the returned receiver is open.
    async fn list_as_publisher(&self, name: &Namespace) -> Result<Listing, OpenError> {
        self.inner().serve_confirmations()?;
        let receiver = self.receiver(name.publishers().as_str()).await?;
        Ok(Mutex::new(receiver))
    }

    /// Opens a receiver, waits until the publishers know it, and starts its dispatcher.
    async fn open_table(
        &self,
        name: &Namespace,
        message_type: MessageType,
    ) -> Result<TableGuard, OpenError> {
        let inner = self.inner();
        let opening = self.receiver::<()>(name.as_str()).may_miss().report_gaps();
        let receiver = opening.open_raw(message_type.values).await?;
        let inbox = receiver.inbox().clone();
        let unconfirmed = inner.wait_for_confirmations(name).await;

        let table = Arc::new(Table::new());
        let source = (message_type.into_source)(receiver);
        let dispatcher = Dispatcher::new(source, table.clone(), unconfirmed);
        let unused = CancellationToken::new();
        let dispatching = unused.clone().run_until_cancelled_owned(dispatcher.run());
        inner.shared.spawn_until_stopped(async move {
            dispatching.await;
        });

        Ok(TableGuard { table, inbox, _dispatcher: unused.drop_guard() })
    }
}
