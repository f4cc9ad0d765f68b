//! What the other dchan crates use of this one. It is not part of the public API, and can change in any release.

pub use crate::{
    admin::{
        export::Export, founders::change_founders, near_miss::NearMiss, stopped::StoppedQueues,
        workers::WorkerSearch,
    },
    api::backup::{check_backup, export_backup, resume_restored},
    base::{
        content::{self, PART_LEN},
        hash::hash_u64,
        redeliveries::Redeliveries,
        wall_clock::{WallClock, delay_until},
    },
    client::{
        Client, ClientError,
        list::{as_list, has_stopped as list_has_stopped, stop_list},
        ordered::{Destination, Fate, Item, OrderedPusher},
        scan::{ExportedOrError, MAX_FOLLOW_UPS, Scan, ScanProgress},
        time_limit,
    },
    entry::{Arrival, Millis, NewJob, Origin, Outcome, Past, Settings, millis},
    info::{
        JobPage,
        excerpt::{excerpt, padded, start_of},
        exported::ExportedJob,
        failures::{FAILURES_PER_PAGE, Failure, FailurePage, FailureVersion, ReasonCache},
        listed::{FoundJob, JobList, JobView, Listed, Listing, MAX_COUNTED, MAX_SHOWN_RUNNING},
        selection::{Bookmark, Change, Condition, Field, Selection, WaitingFollowUp},
        short_id::ShortId,
        truncated,
    },
    node::{replicated::Replicated, report::replica_rows},
    options::{
        limits::Limits,
        retry::{Retries, retry_policy},
        topic::{MAX_EVENT_LEN, check_pattern, check_topic},
        warnings::push_warnings,
    },
    protocol::MAX_TEXT_LEN,
    push::Push,
    view::{
        budget::{BASE_MEMORY, MEMORY_TAG, MaxMemory},
        tags::{QUEUES_TAG, members, wait_for_members},
    },
};

/// The entry points for fuzzers.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}
