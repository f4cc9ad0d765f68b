//! Validates a peer's hello: decides whether two nodes may connect.

use crate::{
    Addr, Identity,
    wire::{Hello, Refusal, shown},
};

impl Hello {
    /// Checks the hello of a peer against this node's own, which is `self`. `identity` is what the transport has
    /// verified of the peer. It must cover the address in the hello, and `listed`, the address of the peer's node id in
    /// the membership view. What is `None` is not checked.
    pub(crate) fn check(
        &self,
        theirs: &Hello,
        identity: Option<&Identity>,
        listed: Option<&Addr>,
    ) -> Result<(), Refusal> {
        if self.version != theirs.version {
            return Err(Refusal::Version { ours: self.version, theirs: theirs.version });
        }
        // The certificate must cover both addresses. Otherwise a node with a valid certificate for its own host could
        // claim the id of another node and take its place.
        let mut hosts = [Some(&theirs.addr), listed].into_iter().flatten().map(Addr::host);
        // A certificate for any host covers both. The cluster that it is for is compared with this node's below.
        if let Some(identity) = identity
            && !identity.is_for_any_host(&theirs.cluster_name)
            && let Some(host) = hosts.find(|host| !identity.is_for(host))
        {
            return Err(not_for(identity, host));
        }
        if self.cluster_name != theirs.cluster_name {
            let (ours, theirs) = (shown(&self.cluster_name), shown(&theirs.cluster_name));
            return Err(Refusal::ClusterName { ours, theirs });
        }
        if self.transport != theirs.transport {
            let (ours, theirs) = (shown(&self.transport), shown(&theirs.transport));
            return Err(Refusal::Transport { ours, theirs });
        }
        match (self.cluster, theirs.cluster) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                return Err(Refusal::Cluster { ours, theirs });
            }
            _ => {}
        }
        if self.node == theirs.node {
            return Err(Refusal::Oneself);
        }
        match theirs.wanted {
            Some(wanted) if wanted != self.node => {
                Err(Refusal::OtherNode { wanted, found: self.node })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the listener may answer at the address that this node has dialled. TLS has compared that host with
    /// the certificate, unless the certificate is for any host, because TLS does not know the name of the cluster.
    pub(crate) fn check_listener(
        &self,
        identity: Option<&Identity>,
        dialled: &Addr,
    ) -> Result<(), Refusal> {
        let foreign = identity.filter(|it| it.is_for_another_cluster(&self.cluster_name));
        match foreign {
            Some(identity) if !identity.is_for(dialled.host()) => {
                Err(not_for(identity, dialled.host()))
            }
            _ => Ok(()),
        }
    }
}

/// The refusal of a certificate that does not cover `host`.
fn not_for(identity: &Identity, host: &str) -> Refusal {
    let names = identity.names.iter().take(8).map(|name| shown(name)).collect();
    Refusal::Name { names, host: host.into() }
}
