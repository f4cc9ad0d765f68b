//! Opens subjects: a router, a receiver with its dispatcher, and a listing as a [`publisher`] (rule `subject-listing`).

mod publisher;
mod registry;
mod watch;

use std::{any::TypeId, fmt, future::IntoFuture, marker::PhantomData, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    publisher::{Publisher, Publishers},
    registry::Registry,
    watch::Watch,
};
use super::{
    Node,
    open::{Opening, Typed},
};
use crate::{
    Namespace, NamespaceError, OpenError, Receiver, Sender,
    channel::RawReceiver,
    router::{Choice, Router},
    subjects::{Dispatcher, OpenName, Roster, Source, Subjects, Table},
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

/// The names that this process has open.
#[derive(Default)]
pub(super) struct OpenNames {
    /// By name and message type. Those that only publish have no type.
    names: Registry<(Namespace, Option<TypeId>), OpenName>,
    publishers: Publishers,
    /// The openings that register their listings or greet. A shutdown closes it.
    introductions: TaskTracker,
    /// Whether this process replies to greetings, which it does from its first name on.
    serves_greetings: Mutex<bool>,
}

impl OpenNames {
    /// Prepares the names for the node's shutdown. Openings get `grace` to [finish](Node::introduce), and each publisher
    /// [admits](Publisher::try_admit_absence) it if it was out of the view.
    pub(super) async fn prepare_shutdown(&self, grace: Duration) {
        self.introductions.close();
        let _late = timeout(grace, self.introductions.wait()).await;

        let publishers = self.publishers.all();
        join_all(publishers.iter().map(|publisher| publisher.try_admit_absence())).await;
    }
}

impl Node {
    /// Opens the [subjects](crate::subjects) of the channel `name`, to publish and to subscribe. Await the result.
    ///
    /// The future completes once this process is in the membership view, which needs a quorum, and the other processes
    /// that have the name open know of it. It waits up to 2 s for them. One that takes longer causes a
    /// [`Gap`](crate::RecvError::Gap) when it is heard again or leaves the view.
    ///
    /// If this process has the name open with the same type, the handles share one receiver, and the future is ready.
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
        Box::pin(Typed { opening, add_type: Some(Subjects::new) })
    }
}

impl<T: 'static> IntoFuture for OpenPublishOnly<T> {
    type Output = Result<Subjects<T>, OpenError>;
    type IntoFuture = Opening<Subjects<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = self.0.options.open(None);
        Box::pin(Typed { opening, add_type: Some(Subjects::new) })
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
    /// Opens the name, unless this process has it open. It gets a receiver if there is a `message_type`.
    fn open(self, message_type: Option<MessageType>) -> Opening<Arc<OpenName>> {
        let Self { node, name } = self;
        node.inner().clone().opening(async move {
            let name = name?;
            if node.inner().is_closing() {
                return Err(OpenError::NodeStopped);
            }

            let key = (name.clone(), message_type.map(|message_type| message_type.values));
            let names = &node.inner().subjects.names;
            names.get_or_open(key, node.open_name(name, message_type)).await
        })
    }
}

impl Node {
    async fn open_name(
        &self,
        name: Namespace,
        message_type: Option<MessageType>,
    ) -> Result<OpenName, OpenError> {
        let inner = self.inner();
        inner.serve_greetings()?;
        let router = inner.acquire_router_with(name.clone(), Choice::for_subjects())?;
        let sender = Sender::new(router.clone(), self.guard.clone(), false);

        // The tasks end when the name is closed, or the opening is cancelled.
        let closed = CancellationToken::new();
        let close_on_drop = closed.clone().drop_guard();

        // The receiver comes first, so that a view with the listing has it too.
        let mut table = None;
        if let Some(message_type) = message_type {
            table = Some(self.open_table(&name, message_type, &closed).await?);
        }

        let name = OpenName { sender, table, _close_on_drop: close_on_drop };
        self.introduce(name, router, closed).await
    }

    /// [Lists](Self::list_and_greet) a name in a task that outlasts a cancelled opening by `times.suspect`. A listing
    /// that leaves the view before it has greeted is a gap for the other processes (rule `subject-gaps`).
    async fn introduce(
        &self,
        name: OpenName,
        router: Arc<Router>,
        closed: CancellationToken,
    ) -> Result<OpenName, OpenError> {
        let inner = self.inner();
        let introduction = inner.subjects.introductions.token();
        if inner.subjects.introductions.is_closed() {
            return Err(OpenError::NodeStopped);
        }

        let node = self.that_lets_stop();
        let grace = inner.shared.config.times.suspect;
        let (mut opener, opened) = oneshot::channel();
        inner.shared.spawn_until_stopped(async move {
            let _introduction = introduction;
            let giving_up = async {
                opener.closed().await;
                sleep(grace).await;
            };
            let listed = tokio::select! {
                biased;
                listed = node.list_and_greet(router, name.table.clone(), closed) => listed,
                () = giving_up => return,
            };

            // If the opening was cancelled, this drops the name, which closes it.
            let _cancelled = opener.send(listed.map(|()| name));
        });
        opened.await.unwrap_or(Err(OpenError::NodeStopped))
    }

    /// Registers the listing of a name, and greets the other processes. The listing stays until `closed` is cancelled.
    async fn list_and_greet(
        &self,
        router: Arc<Router>,
        table: Option<Arc<Table>>,
        closed: CancellationToken,
    ) -> Result<(), OpenError> {
        let inner = self.inner();
        let listing = self.receiver::<()>(router.namespace.publishers().as_str()).await?;

        let publisher = Publisher::new(inner.clone(), router, listing.id(), table.clone());
        publisher.greet_all().await?;
        if let Some(table) = table {
            let watch = Watch::new(publisher.clone(), table);
            self.spawn_until(&closed, watch.run());
        }

        inner.shared.spawn_until_stopped(async move {
            closed.cancelled().await;
            let has_admitted = publisher.try_admit_absence().await;
            publisher.wait_for_last_messages().await;
            drop(listing);

            if !has_admitted {
                publisher.admit_absence().await;
            }
        });
        Ok(())
    }

    /// Opens a receiver, whose messages go to the returned table until `closed` is cancelled.
    async fn open_table(
        &self,
        name: &Namespace,
        message_type: MessageType,
        closed: &CancellationToken,
    ) -> Result<Arc<Table>, OpenError> {
        let opening = self.receiver::<()>(name.as_str());
        let receiver = opening.open_for_subjects(message_type.values).await?;

        let table = Table::new(receiver.inbox().clone(), Roster::new(self.id()));
        let source = (message_type.into_source)(receiver);
        self.spawn_until(closed, Dispatcher::new(source, table.clone()).run());
        self.spawn_until(closed, table.clone().send_updates());
        Ok(table)
    }

    fn spawn_until(
        &self,
        closed: &CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = closed.clone().run_until_cancelled_owned(task);
        self.inner().shared.spawn_until_stopped(async move {
            task.await;
        });
    }
}
