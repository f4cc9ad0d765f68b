use std::{net::SocketAddr, sync::OnceLock, time::Duration};

use bytes::Bytes;
use dchan_core::{Node, NotReady, tls::Tls};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Auth, api::Api, events::Events, guard::Access};
use crate::overview::Overview;

/// How long the text with the metrics is used again. Many clients that do not read then hold few texts, and cost the node
/// little time.
const MAX_METRICS_AGE: Duration = Duration::from_secs(1);

/// What the server shows.
#[derive(Debug)]
pub(super) struct Site {
    /// Only programs on this machine can connect.
    is_loopback: bool,
    /// The certificates of the node, if it has any.
    pub(super) tls: Option<Tls>,
    /// The name of the node's cluster.
    pub(super) cluster: String,
    /// Empty while the node is starting.
    shown: OnceLock<AttachedNode>,
    metrics: Mutex<Option<(Instant, Bytes)>>,
    pub(super) events: Events,
    pub(super) api: Api,
}

#[derive(Debug)]
struct AttachedNode {
    /// Does not keep the node running.
    node: Node,
    /// For changes of queues.
    overview: Overview,
}

impl Site {
    /// `addr`: where the server listens.
    pub(super) fn new(
        addr: SocketAddr,
        tls: Option<Tls>,
        cluster: String,
        auth: Option<Auth>,
    ) -> Self {
        let is_loopback = addr.ip().to_canonical().is_loopback();
        let (shown, metrics, events) = Default::default();
        Self { is_loopback, tls, cluster, shown, metrics, events, api: Api::new(auth) }
    }

    /// Shows this node from now on, if there was none before.
    pub(super) fn attach(&self, node: &Node) {
        self.shown.get_or_init(|| AttachedNode {
            node: node.that_lets_stop(),
            overview: Overview::new(node),
        });
    }

    /// Who may use a connection without TLS.
    pub(super) fn access_without_tls(&self) -> Access {
        if self.is_loopback {
            Access::Machine
        } else {
            Access::Everyone
        }
    }

    /// Whether the node has stopped.
    pub(super) fn has_stopped(&self) -> bool {
        let shown = self.shown.get();
        shown.is_some_and(|shown| shown.node.health().reasons.contains(&NotReady::Stopped))
    }

    /// Whether the node is live, whether it is ready, and a text that says so.
    pub(super) fn health(&self) -> (bool, bool, String) {
        let Some(AttachedNode { node, .. }) = self.shown.get() else {
            return (true, false, "not ready: it is starting".into());
        };
        let health = node.health();
        (health.live, health.ready, health.to_string())
    }

    /// The metrics for Prometheus, at most [`MAX_METRICS_AGE`] old. `None` while the node is starting.
    pub(super) fn metrics(&self) -> Option<Bytes> {
        let AttachedNode { node, .. } = self.shown.get()?;
        let mut metrics = self.metrics.lock();
        let known = metrics.as_ref().filter(|(made, _)| made.elapsed() < MAX_METRICS_AGE);
        if let Some((_, text)) = known {
            return Some(text.clone());
        }
        let text = Bytes::from(node.metrics().to_prometheus());
        *metrics = Some((Instant::now(), text.clone()));
        Some(text)
    }

    /// For changes of queues. `None` while the node is starting.
    pub(super) fn overview(&self) -> Option<&Overview> {
        self.shown.get().map(|shown| &shown.overview)
    }
}
