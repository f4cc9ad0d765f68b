//! Collects a node's metrics, and writes its periodic log lines.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tracing::{info, warn};

use super::{Health, Inner, Node, expiry_log::ExpiryLog};
use crate::{
    Breach, Namespace,
    channel::log_suppressed_failures,
    metrics::{BroadcastMetrics, ListMetrics, Metrics, NamespaceMetrics, PeerMetrics},
    peers::Peer,
};

/// The interval between health checks. Even an idle node wakes up for them.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    /// Returns a snapshot of the node's metrics.
    ///
    /// This briefly locks each peer and lane, so call it about once per second rather than for each message.
    pub fn metrics(&self) -> Metrics {
        let mut metrics = metrics_of_used_peers(self);
        for (id, addr) in self.inner().peers.listed() {
            metrics.peers.entry(id).or_insert_with(|| PeerMetrics::unused(addr));
        }
        metrics
    }

    /// Returns a function that reports the protocol violations of peers on established connections, by kind. The
    /// function does not keep the node alive. Test clusters use it to check that there are no violations.
    #[doc(hidden)]
    pub fn violations(&self) -> Box<dyn Fn() -> BTreeMap<&'static str, u64> + Send + Sync> {
        let violations = self.inner().shared.violations.clone();
        Box::new(move || violations.read())
    }
}

/// Like [`Node::metrics`], but leaves out the nodes in the view that this node has had nothing to do with.
pub fn metrics_of_used_peers(node: &Node) -> Metrics {
    node.inner().metrics()
}

impl Inner {
    /// Collects the metrics, which briefly locks each peer and lane.
    fn metrics(&self) -> Metrics {
        let health = self.health();
        let view = self.shared.view.borrow().clone();
        let list = ListMetrics {
            version: view.version,
            leader: view.leader,
            nodes: view.nodes.len(),
            receivers: view.receivers.len(),
            status: self.membership.status(),
        };
        let (workers, servers) = self.workers_and_servers();

        Metrics {
            node: self.shared.me.id,
            uptime: self.shared.started.elapsed(),
            live: health.live,
            ready: health.ready,
            tasks: self.shared.tasks.len(),
            certificates: self.shared.transport.certificate_expiries(),
            handshakes_failed: self.shared.counters.handshakes_failed.read(),
            breaches: self.shared.counters.breaches.read(),
            list,
            peers: self.peers.all().iter().map(|peer| (peer.id, peer.metrics())).collect(),
            namespaces: self.namespaces(),
            replica: self.queue_metrics.replica(),
            outboxes: self.queue_metrics.outboxes(),
            workers,
            servers,
            quorum_requests_given_up: self.calls.given_up.count(),
            retained: self.shared.budget.metrics(),
            retained_jobs: self.shared.job_budget.metrics(),
            broadcasts: self.broadcast_metrics(),
            ledger: self.total_ledger(),
        }
    }

    /// Collects the metrics of the broadcasts that travel as streams, and through other nodes.
    fn broadcast_metrics(&self) -> BroadcastMetrics {
        let counters = &self.shared.counters.streams;
        let routers = self.all_routers();
        // A router has a source once it has sent one broadcast to several lanes. The source appends the broadcasts to a
        // stream, which other nodes may relay along a tree.
        let sources = routers.iter().filter_map(|router| router.source());
        BroadcastMetrics {
            relayed_bytes: counters.relayed.load(Relaxed),
            held_bytes: self.peers.followed_bytes(),
            referred_bytes: counters.referred.load(Relaxed),
            trees: sources.filter(|source| source.has_tree()).count(),
            moves: counters.moves.load(Relaxed),
            evictions: counters.evictions.read(),
        }
    }

    /// Returns the metrics of each channel with local senders or receivers, including the request channels of services.
    /// Private channels and reply channels are omitted.
    fn namespaces(&self) -> BTreeMap<Namespace, NamespaceMetrics> {
        let view = self.shared.view.borrow().clone();
        let mut routers = self.all_routers();
        routers.retain(|router| !router.namespace.is_unlisted());
        let mut channels: BTreeMap<Namespace, NamespaceMetrics> = BTreeMap::new();

        // The sending side: the metrics of a channel are the sum over its routers.
        for router in routers {
            let mut metrics = router.metrics();
            if router.choice.has_tags() {
                // This router only knows the receivers that match its tags.
                metrics.receivers = view.receivers_of(&router.namespace).count();
            }
            channels.entry(router.namespace.clone()).or_default().add_senders(&metrics);
        }

        // The receiving side. For a channel without a router, the view provides the number of receivers.
        for inbox in self.inboxes() {
            if inbox.namespace.is_unlisted() {
                continue;
            }

            let entry =
                channels.entry(inbox.namespace.clone()).or_insert_with(|| NamespaceMetrics {
                    receivers: view.receivers_of(&inbox.namespace).count(),
                    ..NamespaceMetrics::default()
                });
            let queued = inbox.queued();
            entry.receivers_here += 1;
            entry.queued += queued.messages;
            entry.queued_bytes += queued.bytes;
            entry.taken_here += inbox.read(|core| core.taken());
            // All receivers of a channel share one counter.
            entry.undecodable = inbox.undecodable.count();
        }
        channels
    }

    /// Logs changes of the node's health, certificates that are about to expire, and the number of suppressed log lines,
    /// until the node stops.
    pub(super) async fn observe(self: Arc<Self>) {
        let stopping = self.shared.stopping.clone();
        // A node that has just started counts as healthy, so that is not logged.
        let mut last_logged = Health::of(Vec::new());
        let mut expiry_log = ExpiryLog::new();

        loop {
            expiry_log.check(&*self.shared.transport);

            let pause = self.shared.timers.sleep(HEALTH_CHECK_INTERVAL);
            if stopping.run_until_cancelled(pause).await.is_none() {
                return;
            }

            // A change that the rate limit suppresses is logged at a later check, if it lasts.
            let health = self.health();
            if health != last_logged && self.shared.log.pass("health").is_some() {
                health.log();
                last_logged = health;
            }

            self.log_suppressed();
        }
    }

    /// Logs how many similar lines were suppressed lately. Called periodically, so that the end of a flood is logged
    /// even if no such line follows.
    fn log_suppressed(&self) {
        for (kind, suppressed) in self.shared.log.overdue() {
            // Use the same level as the suppressed lines.
            if kind == Peer::LINK || kind == Breach::Unfinished.name() {
                info!(kind, suppressed, "similar log lines were suppressed");
            } else {
                warn!(kind, suppressed, "similar log lines were suppressed");
            }
        }

        for inbox in self.inboxes() {
            for (kind, suppressed) in inbox.undecodable.overdue() {
                let namespace = &inbox.namespace;
                warn!(%namespace, kind, suppressed, "similar log lines were suppressed");
            }
            log_suppressed_failures(&inbox, inbox.failure_log.overdue());
        }

        // `noisy` lists the peers with suppressed lines, so that the others need not be visited.
        let noisy = std::mem::take(&mut *self.shared.noisy.lock());
        for peer in noisy.into_iter().filter_map(|id| self.peers.known(id)) {
            let up = peer.is_up();
            for (kind, suppressed) in peer.log.overdue() {
                info!(peer = %peer.id, kind, suppressed, up, "similar log lines were suppressed");
            }

            // Lines that are not due yet are left for the next check.
            if peer.log.has_suppressed() {
                self.shared.noisy.lock().insert(peer.id);
            }
        }
    }
}
