//! Encodes a broadcast once for all lanes to other nodes.

use std::{collections::BTreeSet, sync::Arc};

use super::marked;
use crate::{
    LaneId,
    lane::{CopyMark, Encodable, Outbound, SharedEncoder, SharedMessage},
    peers::{OutLane, OutLaneState, Source},
    router::{
        Route, Router, State,
        admission::on_filled_frame,
        encode::{encode_for_all, needs},
        selection::{Outgoing, begin_type, is_named},
    },
    wire::CHUNK,
};

/// Below this size and up to this many nodes, an encoding for each node is cheaper than the locks of a shared one.
const CHEAP_COPIES: (u32, usize) = (4096, 8);

/// What a router needs to share broadcasts among its lanes. It is created by the first broadcast to several.
pub(super) struct Sharing {
    pub(super) source: Arc<Source>,
    encoder: SharedEncoder,
    /// The number of lanes that the source knows, and their highest id. Each change of the lanes changes one of them.
    lanes: (usize, Option<LaneId>),
    /// The lanes are few, and each leads to another node.
    has_few_nodes: bool,
    /// The bytes that were encoded since the yield budget was charged.
    uncharged: u64,
}

/// An encoded broadcast.
pub(super) struct SharedCopy {
    message: SharedMessage,
    /// `None` if the message brings its schema.
    shape: Option<u64>,
    source: Arc<Source>,
}

impl Router {
    /// Encodes a message for all of `lanes` that lead to other nodes. `None` if that does not pay, or if each lane
    /// must encode the message itself: it has a private sender, or fails to encode, which that lane then reports.
    pub(super) fn share(
        &self,
        state: &mut State,
        lanes: &[Route],
        message: &Outgoing,
        (bytes, mark): (u32, CopyMark),
    ) -> Option<SharedCopy> {
        let remote = || lanes.iter().filter(|route| matches!(route, Route::Remote(_)));
        let (count, value) = (remote().count(), message.value.get()?);
        if count < 2 && !(count == 1 && self.peers.shared.config.broadcasts.eager) {
            return None;
        }
        let sharing = self.sharing(state);
        let is_cheap = sharing.has_few_nodes && bytes < CHEAP_COPIES.0;
        if is_cheap && !sharing.source.needs_stream(bytes.into(), count) {
            return None;
        }
        // A mark does no harm in the lanes that need none.
        let meta = marked(message, remote().find_map(|route| route.mark(mark)));
        let (is_described, mut encoded_as) = (is_named(value.sent_type()), None);
        let sizes = (bytes.into(), self.max_message);
        let encoded = sharing.encoder.encode(meta.as_ref(), sizes, |writer| {
            encoded_as = encode_for_all(value, is_described, writer)?;
            Ok(())
        });
        let (encoded, shape) = (encoded.ok()?, encoded_as?);
        sharing.uncharged += u64::from(bytes);
        if sharing.uncharged >= CHUNK as u64 {
            sharing.uncharged = 0;
            on_filled_frame();
        }
        let source = sharing.source.clone();
        let shape = (!is_described).then_some(shape);
        Some(SharedCopy { message: source.append(encoded, count), shape, source })
    }

    /// Returns the state for sharing, whose source knows the present lanes.
    fn sharing<'a>(&self, state: &'a mut State) -> &'a mut Sharing {
        let stream = state.broadcasts.stream;
        let sharing = state.broadcasts.sharing.get_or_insert_with(|| {
            let source = self.peers.new_source(self.namespace.clone(), stream);
            let (encoder, lanes) = Default::default();
            Box::new(Sharing { source, encoder, lanes, has_few_nodes: false, uncharged: 0 })
        });
        let remote = || {
            state.lanes.values().filter_map(|route| match route {
                Route::Remote(lane) => Some::<&Arc<OutLane>>(lane),
                Route::Local(_) => None,
            })
        };
        let lanes =
            remote().fold((0, None), |(count, id), lane| (count + 1, id.max(Some(lane.id))));
        if std::mem::replace(&mut sharing.lanes, lanes) != lanes {
            let nodes = remote().map(|lane| lane.node).collect::<BTreeSet<_>>().len();
            sharing.has_few_nodes = nodes == lanes.0 && nodes <= CHEAP_COPIES.1;
            sharing.source.set_lanes(remote().map(Arc::downgrade).collect());
        }
        sharing
    }
}

impl SharedCopy {
    /// Adds the broadcast to a lane. Returns `false` if the lane needs an encoding of its own, because its receiver has
    /// an earlier version or it has no number left for the type.
    pub(super) fn put(&self, out: &mut OutLaneState, value: &dyn Encodable) -> bool {
        if !out.lane.can_share() {
            return false;
        }
        let of = self.shape.map_or_else(Outbound::described_type, |_| value.sent_type());
        let is_new = !out.lane.is_of_last_type(of);
        if is_new && self.shape.is_none() {
            out.lane.begin_type(of, Vec::new);
        } else if is_new && !begin_type(out, value) {
            return false;
        }
        if out
            .lane
            .accept_shared(&self.message, self.shape, |shape| needs(value, shape))
            .is_err()
        {
            return false;
        }
        if is_new {
            out.lane.on_type_begun(of);
        }
        if out.lane.has_news() {
            out.lane.announce_news();
        }
        out.on_more();
        out.source.get_or_insert_with(|| self.source.clone());
        true
    }
}
