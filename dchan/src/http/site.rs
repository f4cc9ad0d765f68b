//! The state that all connections of a server share.

use std::{net::SocketAddr, sync::OnceLock, time::Duration};

use bytes::Bytes;
use dchan_core::{Node, NotReady, tls::Tls};
use dchan_report::internal::CommandReport;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Auth, HttpOnly, Token, api::Api, events::Events, guard::Access, snapshots::Snapshots};
use crate::overview::Overview;

/// How long the text with the metrics is cached. Many clients that ask and do not read then share a few texts, and cost
/// the node little time.
const MAX_METRICS_AGE: Duration = Duration::from_secs(1);

/// The metrics of a node that is starting. It may wait for a quorum for ever, which must raise the same alert as the loss
/// of one.
const METRICS_WHILE_STARTING: &str = "\
# HELP dchan_ready 1 if the node is a member of its cluster, otherwise 0. For readiness probes.
# TYPE dchan_ready gauge
dchan_ready 0
# HELP dchan_quorum 1 if a leader with a quorum is responding, otherwise 0.
# TYPE dchan_quorum gauge
dchan_quorum 0
";

/// What decides who may use which routes of a server.
#[derive(Debug, Default)]
pub(crate) struct Protection {
    /// The certificates of the node, if it has any.
    pub(crate) tls: Option<Tls>,
    /// The name of the node's cluster.
    pub(crate) cluster: String,
    /// Without this, the API is off. Its token also opens the dashboard.
    pub(crate) auth: Option<Auth>,
    /// A token that opens only the dashboard, for a server without the API.
    pub(crate) page_token: Option<Token>,
    pub(crate) only: Option<HttpOnly>,
}

/// All that the server needs to answer a request. The routes are in `answers`.
#[derive(Debug)]
pub(super) struct Site {
    /// Only programs on this machine can connect.
    is_loopback: bool,
    /// The certificates of the node, if it has any.
    pub(super) tls: Option<Tls>,
    /// The name of the node's cluster.
    pub(super) cluster: String,
    /// What the dashboard asks for on plain HTTP.
    page_token: Option<Token>,
    /// Empty while the node is starting.
    attached: OnceLock<AttachedNode>,
    /// The cached text of the metrics, and when it was made.
    metrics: Mutex<Option<(Instant, Bytes)>>,
    pub(super) events: Events,
    pub(super) api: Api,
}

#[derive(Debug)]
struct AttachedNode {
    /// Does not keep the node running.
    node: Node,
    /// Carries out the page's actions, and looks up its jobs.
    overview: Overview,
    snapshots: Snapshots,
}

/// The node's health, as the probes report it.
pub(super) struct ProbedHealth {
    pub(super) is_live: bool,
    pub(super) is_ready: bool,
    /// The body of a probe's response.
    pub(super) description: String,
}

impl Site {
    /// Creates the site of a server that listens on `addr`.
    pub(super) fn new(addr: SocketAddr, protection: Protection) -> Self {
        let Protection { tls, cluster, auth, page_token, only } = protection;
        Self {
            is_loopback: addr.ip().to_canonical().is_loopback(),
            tls,
            cluster,
            page_token: auth.map(|auth| auth.token).or(page_token),
            attached: OnceLock::new(),
            metrics: Mutex::new(None),
            events: Events::default(),
            api: Api::new(auth, only),
        }
    }

    /// Reports on this node from now on. Only the first call has an effect.
    pub(super) fn attach(&self, node: &Node) {
        self.attached.get_or_init(|| AttachedNode {
            node: node.that_lets_stop(),
            overview: Overview::new(node),
            snapshots: Snapshots::new(node),
        });
    }

    /// What is known of a client that connects without TLS.
    pub(super) fn access_without_tls(&self) -> Access {
        if !self.is_loopback {
            return Access::Unprotected;
        }

        match self.page_token {
            Some(token) => Access::MachineWithToken(token),
            None if self.tls.is_some() => Access::MachineWithoutProof,
            None => Access::Machine,
        }
    }

    /// Whether the node has stopped.
    pub(super) fn has_stopped(&self) -> bool {
        let Some(AttachedNode { node, .. }) = self.attached.get() else {
            return false;
        };
        node.health().reasons.contains(&NotReady::Stopped)
    }

    /// Returns the health of the node. A starting node is live, because it may wait a long time for the founders.
    pub(super) fn health(&self) -> ProbedHealth {
        let Some(AttachedNode { node, .. }) = self.attached.get() else {
            let description = "not ready: it is starting".into();
            return ProbedHealth { is_live: true, is_ready: false, description };
        };

        let health = node.health();
        if health.ready
            && let Some(command) = CommandReport::current()
        {
            let description = format!("not ready: {}", command.why_not_ready());
            return ProbedHealth { is_live: true, is_ready: false, description };
        }

        ProbedHealth {
            is_live: health.live,
            is_ready: health.ready,
            description: health.to_string(),
        }
    }

    /// The metrics for Prometheus, at most [`MAX_METRICS_AGE`] old.
    pub(super) fn metrics(&self) -> Bytes {
        let Some(AttachedNode { node, .. }) = self.attached.get() else {
            return METRICS_WHILE_STARTING.into();
        };

        let mut cached = self.metrics.lock();
        if let Some((made, text)) = &*cached
            && made.elapsed() < MAX_METRICS_AGE
        {
            return text.clone();
        }

        let text = Bytes::from(node.metrics().to_prometheus());
        *cached = Some((Instant::now(), text.clone()));
        text
    }

    /// Returns the snapshots for the page, or `None` while the node is starting.
    pub(super) fn snapshots(&self) -> Option<&Snapshots> {
        self.attached.get().map(|attached| &attached.snapshots)
    }

    /// Returns the overview for the page's actions and jobs, or `None` while the node is starting.
    pub(super) fn overview(&self) -> Option<&Overview> {
        self.attached.get().map(|attached| &attached.overview)
    }
}
