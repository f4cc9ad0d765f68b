//! Encodes a broadcast once for all lanes to other nodes.
//!
//! Each lane then holds only a slice of the shared bytes. The router's [`Source`] decides whether those travel directly
//! or through a tree of relays (protocol rules 70 to 75).
//!
//! A value's *shape* is a fingerprint of the serde calls that encode it. A lane uses it to find out whether its
//! receiver needs more of the type's schema. A type that postcard cannot represent is *named*: written with field
//! names. Its messages are *described*, which means that each begins with its own schema and needs no shape.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::marked;
use crate::{
    LaneId, ReceiverId,
    lane::{CopyMark, Encodable, Outbound, SharedEncoder, SharedMessage},
    peers::{OutLane, OutLaneState, Source},
    router::{
        Route, Router, State,
        admission::on_filled_frame,
        encode::{encode_for_all, log_len_for},
        selection::{Outgoing, is_named, try_begin_type},
    },
    wire::CHUNK,
};

/// Below this size in bytes, and for up to [`MAX_CHEAP_NODES`], an encoding for each node is cheaper than the locks of
/// a shared one.
const CHEAP_COPY_BYTES: u32 = 4096;
const MAX_CHEAP_NODES: usize = 8;

/// What a router needs to share broadcasts among its lanes. It is created by the first broadcast to several.
pub(super) struct Sharing {
    pub(super) source: Arc<Source>,
    encoder: SharedEncoder,
    /// The lanes that the source knows.
    lanes: LaneSet,
    /// There are at most `MAX_CHEAP_NODES` lanes to other processes, and no two of them lead to the same node.
    has_few_nodes: bool,
    /// The bytes that were encoded since the yield budget was charged.
    uncharged: u64,
}

/// Identifies a set of lanes to other nodes. A new lane has a higher id than all before it, so each change of the set
/// changes one of the two fields.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct LaneSet {
    count: usize,
    highest_id: Option<LaneId>,
}

/// An encoded broadcast.
pub(super) struct SharedCopy {
    message: SharedMessage,
    /// `None` if the message brings its schema.
    shape: Option<u64>,
    source: Arc<Source>,
}

impl Router {
    /// Encodes a message for all of `lanes` that lead to other nodes. `None` if that does not pay, or if each lane must
    /// encode the message itself: it has a private sender, or fails to encode, which that lane then reports. A private
    /// sender is the `Sender` of a private channel inside the value.
    pub(super) fn share(
        &self,
        state: &mut State,
        lanes: &[Route],
        message: &Outgoing,
        bytes: u32,
        mark: CopyMark,
    ) -> Option<SharedCopy> {
        let value = message.value.get()?;
        let mut remote = lanes.iter().filter(|route| matches!(route, Route::Remote(_)));
        let count = remote.clone().count();
        let min_lanes = if self.peers.shared.config.broadcasts.eager {
            1
        } else {
            2
        };
        if count < min_lanes {
            return None;
        }

        let sharing = self.sharing(state);
        let is_cheap = sharing.has_few_nodes && bytes < CHEAP_COPY_BYTES;
        // Even a cheap broadcast is shared if the source sends it through relays. Asking may start that stream.
        if is_cheap && !sharing.source.needs_stream(bytes.into(), count) {
            return None;
        }

        // All lanes get the same bytes. If any lane needs a mark, all get it, which does no harm in the others.
        let meta = marked(message, remote.find_map(|route| route.mark(mark)));
        let is_described = is_named(value.sent_type());
        let mut shape = None;
        let encoded =
            sharing
                .encoder
                .encode(meta.as_ref(), (bytes.into(), self.max_message), |writer| {
                    shape = encode_for_all(value, is_described, writer)?;
                    Ok(())
                });
        let encoded = encoded.ok()?;
        // A value with a private sender has no shape here.
        let shape = shape?;

        // A sending task must yield now and then, which is counted by the frames that it fills. These bytes fill no
        // frame of a lane, so each chunk of them is counted as one.
        sharing.uncharged += u64::from(bytes);
        if sharing.uncharged >= CHUNK as u64 {
            sharing.uncharged = 0;
            on_filled_frame();
        }

        let source = sharing.source.clone();
        Some(SharedCopy {
            message: source.append(encoded, count),
            shape: if is_described { None } else { Some(shape) },
            source,
        })
    }

    /// Returns the state for sharing, after it has told the source of any change of the lanes.
    fn sharing<'a>(&self, state: &'a mut State) -> &'a mut Sharing {
        let stream = state.broadcasts.stream;
        let sharing = state.broadcasts.sharing.get_or_insert_with(|| {
            Box::new(Sharing {
                source: self.peers.new_source(self.namespace.clone(), stream),
                encoder: SharedEncoder::default(),
                lanes: LaneSet::default(),
                has_few_nodes: false,
                uncharged: 0,
            })
        });

        let mut lanes = LaneSet::default();
        for lane in remote_lanes(&state.lanes) {
            lanes.count += 1;
            lanes.highest_id = lanes.highest_id.max(Some(lane.id));
        }

        if sharing.lanes != lanes {
            sharing.lanes = lanes;
            let nodes: BTreeSet<_> = remote_lanes(&state.lanes).map(|lane| lane.node).collect();
            sharing.has_few_nodes = nodes.len() == lanes.count && nodes.len() <= MAX_CHEAP_NODES;
            sharing
                .source
                .set_lanes(remote_lanes(&state.lanes).map(Arc::downgrade).collect());
        }
        sharing
    }
}

impl SharedCopy {
    /// Adds the broadcast to a lane. Returns `false` if the lane needs an encoding of its own, because it has no
    /// number left for the type.
    pub(super) fn try_put(&self, out: &mut OutLaneState, value: &dyn Encodable) -> bool {
        let sent_type = match self.shape {
            Some(_) => value.sent_type(),
            None => Outbound::described_type(),
        };
        let is_new = !out.lane.is_of_last_type(sent_type);
        if is_new {
            if self.shape.is_none() {
                out.lane.begin_type(sent_type);
            } else if !try_begin_type(out, value) {
                return false;
            }
        }

        let accepted = out
            .lane
            .accept_shared(&self.message, self.shape, |shape| log_len_for(value, shape));
        if accepted.is_err() {
            return false;
        }

        if is_new {
            out.lane.on_type_begun(sent_type);
        }
        if out.lane.has_schema_update() {
            out.lane.announce_schema_update();
        }
        out.grow_allowance();
        if out.source.is_none() {
            out.source = Some(self.source.clone());
        }
        true
    }
}

fn remote_lanes(lanes: &BTreeMap<ReceiverId, Route>) -> impl Iterator<Item = &Arc<OutLane>> {
    lanes.values().filter_map(|route| match route {
        Route::Remote(lane) => Some(lane),
        Route::Local(_) => None,
    })
}
