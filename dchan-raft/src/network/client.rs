//! The sending side of requests between nodes. It validates each response before the caller gets it.

use std::{sync::Arc, time::Duration};

use dchan_core::{Addr, ClusterId, NodeId, Requests, View};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{SetOnce, watch};

use super::{CallError, ClusterStatus, Envelope, Profile, Request, Response, Summary, validate};
use crate::{
    storage::{Raft, Store},
    telemetry::{Malformed, Telemetry},
    types::{Epoch, decode},
};

/// The membership view of this node, which its users watch.
pub(crate) type SharedView = Arc<watch::Sender<Arc<View>>>;

/// Sends requests to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct PeerClient {
    pub(crate) requests: Requests,
    pub(crate) view: SharedView,
    pub(crate) store: Store,
    /// Set when openraft has started.
    pub(crate) raft: Arc<SetOnce<Raft>>,
    pub(crate) telemetry: Arc<Telemetry>,
    /// The leader that another node has named, which may be none of the founders that this node knows.
    pub(crate) referral: Arc<Mutex<Option<(NodeId, Addr)>>>,
}

impl PeerClient {
    /// The cluster that this node belongs to.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.store.cluster().id
    }

    /// The address of a node in the view. It may be newer than the one in the Raft membership.
    pub(crate) fn addr_of(&self, id: NodeId) -> Option<Addr> {
        self.view.borrow().nodes.get(&id).map(|node| node.addr.clone())
    }

    /// Returns the lowest term that this node refuses from the node `from`. A voter may use any term that openraft can
    /// handle, and so may every node until this node knows the voters.
    pub(crate) fn term_limit(&self, from: NodeId) -> u64 {
        let Some(raft) = self.raft.get() else {
            return validate::TERM_AND_INDEX_LIMIT;
        };

        let mut voters = raft.voter_ids().peekable();
        if voters.peek().is_none() || voters.any(|id| id == from.0) {
            return validate::TERM_AND_INDEX_LIMIT;
        }

        validate::term_limit_without_vote(raft.metrics().borrow_watched().current_term)
    }

    /// Whether the node at `addr` is the node `id`. `false` can also mean that none was found there within `timeout`.
    pub(crate) async fn is_at(&self, id: NodeId, addr: &Addr, timeout: Duration) -> bool {
        let found = self.requests.identify(addr, timeout).await;
        found.is_ok_and(|info| info.id == id)
    }

    /// Asks a node which cluster it belongs to.
    pub(crate) async fn status_of(
        &self,
        to: NodeId,
        at: &Addr,
        timeout: Duration,
    ) -> Result<ClusterStatus, CallError> {
        match self.call(to, at, Request::Status, timeout).await? {
            Response::Status(status) => Ok(status),
            _ => Err(CallError::Unexpected),
        }
    }

    /// Asks a node for its profile.
    pub(crate) async fn profile_of(
        &self,
        to: NodeId,
        at: &Addr,
        timeout: Duration,
    ) -> Result<Profile, CallError> {
        match self.call(to, at, Request::Profile, timeout).await? {
            Response::Profile(profile) => Ok(profile),
            _ => Err(CallError::Unexpected),
        }
    }

    /// Asks a node for the summary of its log. Returns `None` if it answers, but there is nothing to compare: its log is
    /// empty, or one of the two logs is from before a recovery of the cluster. Logs of different epochs never meet in
    /// Raft (see `fence`).
    pub(crate) async fn summary_of(
        &self,
        to: NodeId,
        at: &Addr,
        timeout: Duration,
    ) -> Result<Option<Summary>, CallError> {
        let Response::Summary(summary) = self.call(to, at, Request::Summary, timeout).await? else {
            return Err(CallError::Unexpected);
        };

        let their_epoch = summary.log.lineage.last().map(|last| Epoch::of(last.index));
        if their_epoch != Some(self.epoch()) || self.is_fenced() {
            return Ok(None);
        }
        Ok(Some(summary))
    }

    /// Sends a request to the node `to`, expected at the address `at`, and returns its validated response.
    ///
    /// # Errors
    ///
    /// A refusal by the node is also returned as an error: [`CallError::Refused`].
    pub(crate) async fn call(
        &self,
        to: NodeId,
        at: &Addr,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        // A node whose log is from before the cluster's last recovery takes no part in Raft.
        if request.is_raft_rpc() && self.is_fenced() {
            return Err(CallError::Fenced);
        }

        let envelope = Envelope { cluster: self.cluster(), request };
        let response = self.send(to, at, envelope, timeout).await?;

        // A node answers with its epoch instead if it finds that this node has missed a recovery.
        if let Response::Recovered(notice) = &response {
            self.on_recovery_notice(notice).await;
        }
        Ok(response)
    }

    /// Sends a request, and decodes and validates its response.
    async fn send(
        &self,
        to: NodeId,
        at: &Addr,
        envelope: Envelope,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let bytes = self.requests.ask(to, at, envelope.encode()?, timeout).await?;

        let response = decode(&bytes).inspect_err(|error| {
            self.telemetry.report_malformed(Malformed::Response, error);
        })?;
        if let Err(reason) = validate::response(&response, self.term_limit(to)) {
            self.telemetry.report_malformed(Malformed::Response, &reason);
            return Err(CallError::Unexpected);
        }

        match response {
            Response::Refused(reason) => Err(CallError::Refused(reason)),
            response => Ok(response),
        }
    }
}
