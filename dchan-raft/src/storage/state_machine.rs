//! The state machine of openraft. It keeps its state in memory, and rebuilds it from the latest snapshot and the log.

use std::{io, sync::Arc};

use bytes::Bytes;
use dchan_core::{ClusterId, View};
use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{AppliedView, History, ReplicatedState, Store, snapshot::SnapshotStore};
use crate::{
    telemetry::Telemetry,
    types::{Command, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, decode, encode},
};

/// Applies committed entries, and publishes the resulting view.
#[derive(Debug)]
pub(crate) struct StateMachine {
    state: ReplicatedState,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: SnapshotStore,
    history: Arc<Mutex<History>>,
    applied_view: Arc<Mutex<AppliedView>>,
    published_view: Arc<watch::Sender<Arc<View>>>,
    telemetry: Arc<Telemetry>,
    /// Keeps the task tracker waiting until openraft has released the state machine.
    token: Option<TaskTrackerToken>,
}

impl StateMachine {
    /// Creates an empty state machine, to which openraft then applies the latest snapshot and the log. It publishes the
    /// view to `published_view`. `token` makes the task tracker wait for it.
    pub(crate) fn new(
        store: &Store,
        cluster: ClusterId,
        published_view: Arc<watch::Sender<Arc<View>>>,
        telemetry: Arc<Telemetry>,
        token: Option<TaskTrackerToken>,
    ) -> Self {
        Self {
            state: ReplicatedState::new(cluster),
            last_applied: None,
            membership: StoredMembership::default(),
            snapshots: store.snapshots(),
            history: store.history().clone(),
            applied_view: store.inner.applied_view.clone(),
            published_view,
            telemetry,
            token,
        }
    }

    /// Applies a command, and remembers its changes if they make a new version of the view.
    fn apply_command(&mut self, command: &Command) {
        let before = self.state.view.version;
        self.state.apply(command, &self.telemetry);
        if self.state.view.version != before {
            self.history.lock().push(command.changes.clone());
        }
    }

    /// Publishes the view if it is newer than the published one. That can be ahead on a former watcher, which was sent
    /// the view before it ran Raft. Keeps the published leader, which is not part of the replicated state.
    fn publish_view(&self) {
        let view = &self.state.view;
        *self.applied_view.lock() = AppliedView::new(self.last_applied, view.clone());

        self.published_view.send_if_modified(|published| {
            let is_outdated = published.version < view.version || published.cluster != view.cluster;
            if !is_outdated {
                return false;
            }

            let mut next = view.clone();
            next.leader = published.leader;
            *published = Arc::new(next);
            true
        });
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut responses = Vec::new();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            self.last_applied = Some(entry.log_id);
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => self.apply_command(command),
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                }
            }

            // Only an entry that was proposed through this node has a caller that waits for it.
            if let Some(responder) = responder {
                responses.push((responder, self.state.view.version));
            }
        }

        // Publish before responding, so that the callers find their changes in the view.
        self.publish_view();
        for (responder, version) in responses {
            responder.send(version);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            meta: SnapshotMeta {
                last_log_id: self.last_applied,
                last_membership: self.membership.clone(),
            },
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
            _token: self.token.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        self.state =
            decode(&data).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.snapshots.save(meta.clone(), data).await?;

        // The changes that have led to the snapshot are unknown, so watchers that are behind get the whole view.
        self.history.lock().restart(self.state.view.version);
        self.publish_view();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.load().await
    }
}

/// Builds a snapshot from a copy of the state, while the state machine continues to apply entries.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta,
    state: ReplicatedState,
    snapshots: SnapshotStore,
    /// Openraft stops without waiting for the builder, which keeps the data directory locked.
    _token: Option<TaskTrackerToken>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = self.state.clone();
        let meta = self.meta.clone();
        let data = self
            .snapshots
            .run_blocking(move || encode(&state).map_err(io::Error::other))
            .await?;

        self.snapshots.save(meta.clone(), data.clone()).await?;
        tracing::debug!(bytes = data.len(), %meta, "made a snapshot");
        Ok(Snapshot { meta, snapshot: data })
    }
}
