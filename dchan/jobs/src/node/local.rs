//! What the replicated queues need of the local queues, which nodes may have under the same names.
//!
//! A *local queue* is stored on the disk of one node. A *cluster-wide pause* holds for all local queues of a name, even
//! for those that are created later.

use std::{sync::Arc, time::Duration};

use dchan_core::Namespace;
use futures::future::BoxFuture;
use tokio::time::timeout;

use crate::{
    OpenQueueError,
    client::{Client, ClientError},
    entry::{Origin, Settings},
};

/// How long the leader gets to say that a queue exists. Its answer only saves asking all nodes about a pause.
const EXISTS_TIMEOUT: Duration = Duration::from_secs(1);

/// The local queues of a cluster, as one node sees them.
pub trait LocalQueues: Send + Sync {
    /// Returns whether the local queues with this name have a cluster-wide pause.
    fn is_paused<'a>(&'a self, name: &'a Namespace) -> BoxFuture<'a, bool>;

    /// Begins to move this node's jobs with this name into the replicated queue.
    fn hand_over(self: Arc<Self>, name: &Namespace) -> BoxFuture<'_, Result<(), OpenQueueError>>;
}

/// Creates a queue in the paused state if its name has a cluster-wide pause. Call it before a command that would create
/// the queue. It never undoes a resume of the queue (protocol rule 63).
pub async fn inherit_pause(
    client: &Client,
    local: &dyn LocalQueues,
    name: &Namespace,
) -> Result<(), ClientError> {
    // If no leader answers, the caller's command reports that.
    let exists = client.has_members()
        && matches!(timeout(EXISTS_TIMEOUT, client.status(name)).await, Ok(Ok(Some(_))));
    if exists || !local.is_paused(name).await {
        return Ok(());
    }

    // The founders keep a receipt under this origin, which a resume adds too. They ignore a pause that has one.
    let pause = Origin::of_pause(name, Origin::PAUSE_EVERYWHERE);
    client.adopt(name, Settings::default(), Some(pause)).await
}
