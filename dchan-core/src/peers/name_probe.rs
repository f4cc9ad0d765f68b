//! Asks who listens at one of the addresses of a host name, without keeping a connection.
//!
//! An ordinary dial takes the first address that answers, so it cannot tell that a name leads to several nodes.

use std::{io, net::SocketAddr};

use super::dial::PROBE_ATTEMPT;
use crate::{
    Addr, Boot, ClusterId, Incarnation, NodeId, Transport,
    base::environment,
    link::{HandshakeError, exchange_hello},
    transport::RESOLVER,
    wire::{Hello, Refusal, VERSION},
};

/// A node that has answered a probe.
#[derive(Clone, Debug)]
pub struct Answerer {
    /// Its id.
    pub node: NodeId,
    /// The address that it advertises.
    pub addr: Addr,
    /// `None` if it has neither founded nor joined a cluster yet.
    pub cluster: Option<ClusterId>,
}

/// Returns the addresses that a dial of `name` would try.
pub async fn resolve(name: &Addr) -> io::Result<Vec<SocketAddr>> {
    RESOLVER.resolve(name).await
}

/// Dials `name` as if `at` were its only address, and returns the node that answers there. Returns `None` if none does,
/// or if its settings or its certificate do not fit. The caller must limit the time.
pub async fn probe_name(
    transport: &dyn Transport,
    cluster_name: &str,
    name: &Addr,
    at: SocketAddr,
) -> Option<Answerer> {
    // The probe comes from a node that does not exist, and asks for that node. A listener of any release refuses it
    // without complaint, even the prober's own, and says in the refusal who it is.
    let nobody = NodeId(environment::unpredictable());
    let hello = Hello {
        version: VERSION,
        cluster_name: cluster_name.into(),
        cluster: None,
        transport: transport.name().into(),
        node: nobody,
        incarnation: Incarnation(1),
        boot: Boot(environment::unpredictable()),
        addr: name.clone(),
        attempt: PROBE_ATTEMPT,
        wanted: Some(nobody),
    };

    // A certificate may be valid only for the name, so the transport is not given the IP address.
    let connection = Addr::reaching_only(at, transport.dial(name)).await.ok()?;
    match exchange_hello(connection, &hello, |_| None).await {
        Err(HandshakeError::Refused(Refusal::OtherNode { .. }, Some(theirs))) => {
            Some(Answerer { node: theirs.node, addr: theirs.addr, cluster: theirs.cluster })
        }
        _ => None,
    }
}
