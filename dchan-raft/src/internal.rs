//! What the other dchan crates use of this one. It is not part of the public API, and can change in any release.

pub use crate::{
    group::{
        Annotate, Blobs, DIR_NAME, Deposed, DiskSpeed, FoundError, Frozen, Group, GroupConfig,
        MAX_ENTRY, MEMBER_TAG, PinnedBlobs, Replica, ReplicaState, SeqMap, StateMachine, Status,
        StoppedReplica, Term,
    },
    membership::{check_before_start, is_log_erased},
};

/// The entry points for fuzzers.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}
