//! What the other dchan crates use of this one. It is not part of the public API, and can change in any release.

pub use crate::{
    admin::{
        founders::change_founders, near_miss::NearMiss, stopped::StoppedQueues,
        workers::WorkerSearch,
    },
    api::backup::{check_backup, copy_backup, export_backup, resume_restored},
    base::wall_clock::WallClock,
    client::{
        Client, ClientError,
        list::{MAX_PUSHES_IN_FLIGHT, as_list, has_stopped as list_has_stopped, stop_list},
        ordered::{Destination, Fate, Item, OrderedPusher},
        scan::{ExportedOrError, MAX_FOLLOW_UPS, Scan, ScanProgress},
        texts::JobTexts,
    },
    entry::{Background, JobCause, Millis, Settings, Supplement, millis},
    info::{
        excerpt::{excerpt, start_of},
        exported::ExportedJob,
        listed::{Extent, FoundJob, JobList, JobView, Listing, MAX_COUNTED},
        selection::{Bookmark, Change, Condition, Field, Selection, WaitingFollowUp},
        short_id::ShortId,
    },
    local::{LocalDir, LocalQueue, move_local_queues},
    node::{replicated::Replicated, report::replica_rows},
    options::{
        doubtful::{check_expiry, check_id, check_key},
        limits::Limits,
        retry::Retries,
        topic::{MAX_EVENT_LEN, check_pattern, check_stored_pattern, check_topic},
    },
    protocol::{MAX_SCHEDULED_LEN, MAX_TEXT_LEN},
    push::Push,
    view::{
        budget::{BASE_MEMORY, MEMORY_TAG, MaxMemory},
        tags::QUEUES_TAG,
    },
};

/// The entry points for fuzzers.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}
