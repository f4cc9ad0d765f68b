//! Connection management: a node has one connection to each peer, which multiplexes all lanes between the two.
//!
//! Start with `peer`, which follows one peer through its life. `registry` holds all peers, and `shared` the state of
//! the node that they need.
//!
//! A *lane* is the ordered stream of one channel's messages from one node to one receiver. It outlives connections. The
//! *view* is this node's copy of the cluster's list of nodes and receivers, which the *membership* keeps.

mod accept;
mod call_back;
mod calls;
mod current;
mod dial;
mod handshake_limiter;
mod in_lanes;
mod incoming;
mod late;
mod log;
mod name_probe;
mod out_lane;
mod peer;
mod registry;
mod relay;
mod requests;
mod sender_request;
mod senders;
mod shared;
mod tree;

pub(crate) use accept::serve_listener;
pub(crate) use calls::serve_calls;
pub(crate) use late::LATE_JOBS_KEPT;
pub use name_probe::{Answerer, probe_name, resolve};
pub(crate) use out_lane::{
    Ahead, LaneOwner, Missing, OutLane, OutLaneState, ServerLoad, Slot, StreamPart, TakeBack,
};
pub use peer::{Outage, PROXIED_TAG};
pub(crate) use peer::{Peer, stop_lane};
pub(crate) use registry::Peers;
#[cfg(feature = "fuzzing")]
pub(crate) use requests::RequestTable;
pub(crate) use sender_request::{SenderHost, SenderRequest};
pub(crate) use shared::{AwaitedView, Shared};
pub(crate) use tree::Source;
