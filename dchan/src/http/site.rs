//! The state that all connections of a server share.

use std::{net::SocketAddr, sync::OnceLock, time::Duration};

use bytes::Bytes;
use dchan_core::{Node, NotReady, tls::Tls};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Auth, HttpOnly, api::Api, events::Events, guard::Access, snapshots::Snapshots};
use crate::overview::Overview;

/// How long the text with the metrics is cached. Many clients that ask and do not read then share a few texts, and cost
/// the node little time.
const MAX_METRICS_AGE: Duration = Duration::from_secs(1);

/// All that the server needs to answer a request. The routes are in `answers`.
#[derive(Debug)]
pub(super) struct Site {
    /// Only programs on this machine can connect.
    is_loopback: bool,
    /// The certificates of the node, if it has any.
    pub(super) tls: Option<Tls>,
    /// The name of the node's cluster.
    pub(super) cluster: String,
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
    pub(super) fn new(
        addr: SocketAddr,
        tls: Option<Tls>,
        cluster: String,
        auth: Option<Auth>,
        only: Option<HttpOnly>,
    ) -> Self {
        Self {
            is_loopback: addr.ip().to_canonical().is_loopback(),
            tls,
            cluster,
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
        if self.is_loopback {
            Access::Machine
        } else {
            Access::Unprotected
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
        ProbedHealth {
            is_live: health.live,
            is_ready: health.ready,
            description: health.to_string(),
        }
    }

    /// The metrics for Prometheus, at most [`MAX_METRICS_AGE`] old. `None` while the node is starting.
    pub(super) fn metrics(&self) -> Option<Bytes> {
        let AttachedNode { node, .. } = self.attached.get()?;

        let mut cached = self.metrics.lock();
        if let Some((made, text)) = &*cached
            && made.elapsed() < MAX_METRICS_AGE
        {
            return Some(text.clone());
        }

        let text = Bytes::from(node.metrics().to_prometheus());
        *cached = Some((Instant::now(), text.clone()));
        Some(text)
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
