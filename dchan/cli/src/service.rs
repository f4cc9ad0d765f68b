//! What `dchan call`, `dchan serve` and `dchan list` know about services. The requests of a service go through a channel
//! with a reserved prefix, and each server is a receiver of that channel.

use bytes::Bytes;
use dchan::{Namespace, NodeId, View};

use crate::input::largest_message;

/// What a server answers: bytes, or why there are none. A request is a [`Bytes`].
pub(crate) type Answer = Result<Bytes, String>;

/// An upper bound for the bytes that the node adds to a request or an answer, to say which call it belongs to.
const MAX_ENVELOPE_SIZE: u64 = 64;

/// The most bytes that a request to a service, or its answer, can have.
pub(crate) fn largest_payload() -> u64 {
    largest_message() - MAX_ENVELOPE_SIZE
}

/// The name of the channel that the requests of a service go through.
pub(crate) fn channel_of(service: &Namespace) -> String {
    format!("{}{service}", Namespace::SERVICE)
}

/// The name of the service whose requests go through a channel, or `None` if that is a plain channel.
pub(crate) fn service_of(channel: &Namespace) -> Option<&str> {
    channel.as_str().strip_prefix(Namespace::SERVICE)
}

/// The node of each server of a service in the membership view, sorted. A node is listed once for each of its servers.
pub(crate) fn nodes_of_servers(view: &View, service: &Namespace) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    for ((channel, _), node) in view.receivers.iter() {
        if service_of(channel) == Some(service.as_str()) {
            nodes.push(*node);
        }
    }

    nodes.sort_unstable();
    nodes
}
