//! Validates a peer's hello: decides whether two nodes may connect.

use crate::{
    Addr, Identity,
    wire::{Hello, Refusal, shown},
};

/// A refusal repeats at most this many names of the peer's certificate.
const MAX_SHOWN_NAMES: usize = 8;

impl Hello {
    /// Checks the hello of a peer against this node's own, which is `self`.
    ///
    /// `identity` is the peer's certificate, if the transport has verified one. `listed` is the address that the peer's
    /// node id has in the membership view, if it is there.
    pub(crate) fn check(
        &self,
        theirs: &Hello,
        identity: Option<&Identity>,
        listed: Option<&Addr>,
    ) -> Result<(), Refusal> {
        if self.version != theirs.version {
            return Err(Refusal::Version { ours: self.version, theirs: theirs.version });
        }

        // A certificate for any host covers all addresses. Its cluster is compared with this node's below.
        if let Some(identity) = identity
            && !identity.is_for_any_host(&theirs.cluster_name)
        {
            if !identity.is_for(theirs.addr.host()) {
                return Err(not_for(identity, theirs.addr.host()));
            }
            // Without this check, a node with a valid certificate for its own host could claim the id of another node
            // and take its place.
            if let Some(listed) = listed
                && !identity.is_for(listed.host())
            {
                return Err(not_for(identity, listed.host()));
            }
        }

        if self.cluster_name != theirs.cluster_name {
            return Err(Refusal::ClusterName {
                ours: shown(&self.cluster_name),
                theirs: shown(&theirs.cluster_name),
            });
        }
        if self.transport != theirs.transport {
            return Err(Refusal::Transport {
                ours: shown(&self.transport),
                theirs: shown(&theirs.transport),
            });
        }
        // A node that has not joined a cluster yet has no cluster id, and may connect to any cluster of its name.
        if let (Some(ours), Some(theirs)) = (self.cluster, theirs.cluster)
            && ours != theirs
        {
            return Err(Refusal::Cluster { ours, theirs });
        }

        if self.node == theirs.node {
            return Err(Refusal::Oneself);
        }
        if let Some(wanted) = theirs.wanted
            && wanted != self.node
        {
            return Err(Refusal::OtherNode { wanted, found: self.node });
        }

        Ok(())
    }

    /// Checks that the listener may answer at the address that this node has dialled. TLS has compared that host with
    /// the certificate, unless the certificate is for any host, because TLS does not know the name of the cluster.
    pub(crate) fn check_listener(
        &self,
        identity: Option<&Identity>,
        dialled: &Addr,
    ) -> Result<(), Refusal> {
        if let Some(identity) = identity
            && identity.is_for_another_cluster(&self.cluster_name)
            && !identity.is_for(dialled.host())
        {
            return Err(not_for(identity, dialled.host()));
        }
        Ok(())
    }
}

/// The refusal of a certificate that does not cover `host`.
fn not_for(identity: &Identity, host: &str) -> Refusal {
    let names = identity.names.iter().take(MAX_SHOWN_NAMES).map(|name| shown(name)).collect();
    Refusal::Name { names, host: host.into() }
}
