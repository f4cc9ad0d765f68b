//! Encodes a broadcast once for all lanes to other nodes. It touches only those lanes and their [`Source`].
//!
//! Each lane then holds only a slice of the shared bytes. The router's [`Source`] decides whether those travel directly
//! or through a tree of relays (see `docs/internals/protocol/broadcasts.md#streams-and-trees`).
//!
//! A value's *shape* is a number that says which part of the schema it needs. A lane uses it to find out whether its
//! receiver needs more of the type's schema. A type that postcard cannot represent is *named*: written with field
//! names. Its messages are *described*, which means that each begins with its own schema and needs no shape.

use std::{collections::BTreeSet, sync::Arc};

use super::marked;
use crate::{
    LaneId,
    codec::schema::SentSchema,
    lane::{CopyMark, Encodable, Outbound, SharedEncoder, SharedMessage},
    peers::{OutLaneState, Source},
    router::{
        admission::on_filled_frame,
        encode::{encode_for_all, log_len_for},
        lanes::Lanes,
        selection::{Outgoing, try_begin_type},
    },
    wire::{CHUNK, FilterNote},
};

/// Below this size in bytes, and for up to [`MAX_CHEAP_NODES`], an encoding for each node is cheaper than the locks of
/// a shared one.
const CHEAP_COPY_BYTES: u32 = 4096;
const MAX_CHEAP_NODES: usize = 8;

/// What a router needs to share broadcasts among its lanes. It is created by the first broadcast to several.
pub(super) struct Sharing {
    source: Arc<Source>,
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
    /// The bytes include the mark of the broadcast.
    is_marked: bool,
    source: Arc<Source>,
}

impl Sharing {
    pub(super) fn new(source: Arc<Source>) -> Self {
        Self {
            source,
            encoder: SharedEncoder::default(),
            lanes: LaneSet::default(),
            has_few_nodes: false,
            uncharged: 0,
        }
    }

    pub(super) fn source(&self) -> Arc<Source> {
        self.source.clone()
    }

    /// Tells the source of any change of the lanes.
    pub(super) fn follow(&mut self, lanes: &Lanes) {
        let mut set = LaneSet::default();
        for lane in lanes.active_remote() {
            set.count += 1;
            set.highest_id = set.highest_id.max(Some(lane.id));
        }

        if self.lanes != set {
            self.lanes = set;
            let nodes: BTreeSet<_> = lanes.active_remote().map(|lane| lane.node).collect();
            self.has_few_nodes = nodes.len() == set.count && nodes.len() <= MAX_CHEAP_NODES;
            self.source.set_lanes(lanes.active_remote().map(Arc::downgrade).collect());
        }
    }

    /// Encodes a message for `count` lanes, with `mark` in it. `None` if that does not pay, or if each lane must encode
    /// the message itself: it has a private sender, or fails to encode, which that lane then reports. A private sender
    /// is the `Sender` of a private channel inside the value.
    pub(super) fn encode(
        &mut self,
        count: usize,
        message: &Outgoing,
        bytes: u32,
        mark: Option<CopyMark>,
        max_message: u64,
    ) -> Option<SharedCopy> {
        let value = message.value.get()?;
        let is_cheap = self.has_few_nodes && bytes < CHEAP_COPY_BYTES;
        // Even a cheap broadcast is shared if the source sends it through relays. Asking may start that stream.
        if is_cheap && !self.source.needs_stream(bytes.into(), count) {
            return None;
        }

        let meta = marked(message, mark, None);
        let schema = SentSchema::of(value.sent_type());
        let is_described = schema.is_named();
        let mut shape = None;
        let encoded = self.encoder.encode(meta.as_ref(), (bytes.into(), max_message), |writer| {
            shape = encode_for_all(value, is_described, writer, &schema)?;
            Ok(())
        });
        let encoded = encoded.ok()?;
        // A value with a private sender has no shape here.
        let shape = shape?;

        // A sending task must yield now and then, which is counted by the frames that it fills. These bytes fill no
        // frame of a lane, so each chunk of them is counted as one.
        self.uncharged += u64::from(bytes);
        if self.uncharged >= CHUNK as u64 {
            self.uncharged = 0;
            on_filled_frame();
        }

        let source = self.source.clone();
        Some(SharedCopy {
            message: source.append(encoded, count),
            shape: if is_described { None } else { Some(shape) },
            is_marked: mark.is_some(),
            source,
        })
    }
}

impl SharedCopy {
    /// Whether these bytes say all that a lane's copy must say.
    pub(super) fn serves(&self, mark: Option<CopyMark>, note: Option<FilterNote>) -> bool {
        note.is_none() && (self.is_marked || mark.is_none())
    }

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
