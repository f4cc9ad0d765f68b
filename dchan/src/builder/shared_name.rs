//! Notices founders that share one host name, as the replicas of a service do.
//!
//! Each of them would take that entry in the list of founders for itself, and found a cluster of its own. So a founder
//! asks who answers at the addresses of its name that are not this machine's. Such an address alone proves nothing,
//! because a host can have a private and a public one. A *namesake* is another node that advertises the same name.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    slice,
    sync::{Arc, OnceLock},
    time::Duration,
};

use dchan_core::{
    Addr, MembershipError, Node, NodeId, Transport,
    internal::{Answerer, environment, probe_name, resolve},
};
use futures::future::join_all;
use tokio::time::{Instant, error::Elapsed, sleep, timeout_at};
use tracing::{error, warn};

use super::{Builder, addrs::CheckedAddrs, own_addr::is_local};
use crate::{StartError, node_name::SHARED_NAME_TAG, same_addr::find_same};

/// How long one survey may take. A firewall that drops the probes delays a founder's first start by this time.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two surveys.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// For how long surveys go on after the start, and after they have last found a second cluster. DNS may list a replica
/// only once that is ready, and caches add to that.
const WATCH_TIME: Duration = Duration::from_secs(600);
/// For how long a second cluster is reported after its last answer. A load balancer leads only some probes to it.
const REPORT_TIME: Duration = Duration::from_secs(30);
/// How many addresses of the name are probed, at most.
const MAX_ADDRESSES: usize = 16;

/// The host name of a founder, and the means to probe its addresses.
#[derive(Debug)]
pub(super) struct OwnName {
    name: Addr,
    cluster_name: String,
    transport: Arc<dyn Transport>,
    has_other_founders: bool,
    /// The name is known to belong to a proxy, which may be on another machine.
    is_proxied: bool,
    /// The address of the namesake for which the start was refused.
    refused_for: OnceLock<SocketAddr>,
}

/// An address of the name that is not this machine's.
struct Elsewhere {
    at: SocketAddr,
    /// This may be the node itself, if the address is mapped to its own.
    answerer: Option<Answerer>,
}

impl Builder {
    /// Returns the name of the node that advertises `me`, unless no founder could share it.
    pub(super) fn own_name(
        &self,
        addrs: &CheckedAddrs,
        me: &Addr,
        transport: Arc<dyn Transport>,
    ) -> Option<Arc<OwnName>> {
        let is_founder = !addrs.joins && self.membership.is_none();
        let is_name = me.host().parse::<IpAddr>().is_err() && !me.is_loopback();
        // The hosts of other transports need not be names in DNS.
        let uses_dns = matches!(transport.name(), "grpc" | "quic");
        if !is_founder || !is_name || !uses_dns {
            return None;
        }

        Some(Arc::new(OwnName {
            name: me.clone(),
            cluster_name: self.config.cluster_name.clone(),
            transport,
            has_other_founders: addrs.has_other_founders(me),
            is_proxied: self.is_proxied(),
            refused_for: OnceLock::new(),
        }))
    }
}

impl OwnName {
    /// Fails if the node `me`, which has no cluster yet, would found one beside that of a namesake.
    ///
    /// The node must accept connections meanwhile. Of two that start at once, at least one then finds the other.
    pub(super) async fn check(self: Arc<Self>, me: NodeId) -> Result<(), MembershipError> {
        let Ok(surveyed) = self.survey().await else {
            warn!(name = %self.name, "DNS has not answered in time, so it is not known yet whether other founders share this name");
            return Ok(());
        };

        let mut doubtful = Vec::new();
        for Elsewhere { at, answerer } in surveyed {
            let Some(answerer) = answerer else {
                doubtful.push(at);
                continue;
            };
            if answerer.node == me {
                continue;
            }

            // With other founders, this node finds their cluster and joins it, as when it replaces its namesake.
            let would_join = self.has_other_founders && answerer.cluster.is_some();
            if self.is_namesake(&answerer) && !would_join {
                self.refused_for.get_or_init(|| at);
                return Err(MembershipError::Refused(self.error(at).to_string()));
            }
            doubtful.push(at);
        }

        if !doubtful.is_empty() && !self.is_proxied {
            warn!(
                name = %self.name,
                addresses = ?doubtful,
                "the name of this founder has addresses that are not this machine's. That is right if they are mapped to \
                 it, but several founders must not share a name"
            );
        }
        Ok(())
    }

    /// Returns the error of a start that [`check`](Self::check) has refused.
    pub(super) fn refusal(&self) -> Option<StartError> {
        self.refused_for.get().map(|at| self.error(*at))
    }

    /// Looks for second clusters in the background, for a while. The overview reports those that the node's tag names.
    pub(super) fn watch(self: Arc<Self>, node: &Node) {
        let node = node.that_lets_stop();
        tokio::spawn(environment::task(async move {
            tokio::select! {
                biased;
                () = node.closing() => {}
                () = self.report_second_clusters(&node) => {}
            }
        }));
    }

    async fn report_second_clusters(&self, node: &Node) {
        let mut last_answers = BTreeMap::new();
        let mut reported = None;
        let mut end = Instant::now() + WATCH_TIME;

        while Instant::now() < end {
            for at in self.second_clusters(node).await {
                end = Instant::now() + WATCH_TIME;
                if last_answers.insert(at, Instant::now()).is_none() {
                    error!(
                        name = %self.name,
                        other = %at,
                        "a second cluster runs under the name of this founder, and each has only its own jobs: give each \
                         founder a name of its own"
                    );
                }
            }
            last_answers.retain(|_, answered| answered.elapsed() < REPORT_TIME);

            let addresses: Vec<_> = last_answers.keys().map(SocketAddr::to_string).collect();
            let tag = (!addresses.is_empty()).then(|| addresses.join(" "));
            if tag != reported {
                node.set_reserved_tag(SHARED_NAME_TAG, tag.clone());
                reported = tag;
            }

            sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Returns the addresses of the namesakes that are in another cluster than `node`.
    async fn second_clusters(&self, node: &Node) -> Vec<SocketAddr> {
        let own_cluster = node.view().borrow().cluster;

        // After a timeout, the next survey asks again.
        let surveyed = self.survey().await.unwrap_or_default();

        let mut found = Vec::new();
        for Elsewhere { at, answerer } in surveyed {
            if let Some(answerer) = answerer
                && self.is_namesake(&answerer)
                && answerer.cluster.is_some()
                && answerer.cluster != own_cluster
            {
                found.push(at);
            }
        }
        found
    }

    /// Probes the addresses of the name that are not this machine's. Fails if DNS takes too long.
    async fn survey(&self) -> Result<Vec<Elsewhere>, Elapsed> {
        let deadline = Instant::now() + SURVEY_TIMEOUT;

        // A name that does not resolve yet leads to no other node either. Those who dial it report the error.
        let Ok(mut addresses) = timeout_at(deadline, resolve(&self.name)).await? else {
            return Ok(Vec::new());
        };
        addresses.retain(|at| !is_local(*at));
        addresses.sort();
        addresses.dedup();
        addresses.truncate(MAX_ADDRESSES);

        Ok(join_all(addresses.into_iter().map(|at| self.probe(at, deadline))).await)
    }

    async fn probe(&self, at: SocketAddr, deadline: Instant) -> Elsewhere {
        let probing = probe_name(&*self.transport, &self.cluster_name, &self.name, at);
        let answerer = timeout_at(deadline, probing).await.ok().flatten();
        Elsewhere { at, answerer }
    }

    /// A node with another name may merely have got an address that a cache still has for this one.
    fn is_namesake(&self, answerer: &Answerer) -> bool {
        find_same(&answerer.addr, slice::from_ref(&self.name)).is_some()
    }

    fn error(&self, other: SocketAddr) -> StartError {
        StartError::SharedName { name: self.name.clone(), other }
    }
}
