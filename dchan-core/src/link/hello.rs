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
        if let Some(identity) = identity
            && let Some(host) = hosts.find(|host| !identity.is_for(host))
        {
            let names = identity.names.iter().take(8).map(|name| shown(name)).collect();
            return Err(Refusal::Name { names, host: host.into() });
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
}
