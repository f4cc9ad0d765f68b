//! What the other dchan crates use of this one. It is not part of the public API, and can change in any release.

// The services that one node offers to another.
pub use crate::node::NodeService;
// Helpers that need no node.
pub use crate::{
    backoff::Backoff,
    base::{
        ADDRESS_CLAIM, DNS_LOOKUP, Deadline, Erased, OTHER_CLUSTER, WITH_TEXT_FORMS, environment,
        files, fs, owner, retry, secrets, suspend,
    },
    inline_polled::{InlinePolled, Schedule},
    pattern::{
        ANY_PART, ANY_REST, check_pattern, check_stored_pattern, check_subject, check_topic,
        intersection,
    },
    peers::PROXIED_TAG,
    text::{
        TextForm, counted, escape, escape_json, floor_grapheme_boundary, is_invisible, plain_len,
        plural, quoted, shell_quoted, shortened,
    },
};
// The interface between a node and the durable queues, which store jobs until they are done.
pub use crate::{
    channel::{describe_panic, losing_senders},
    lane::{Attempt, JobOutcome},
    node::{
        BegunJob, EncodedJob, FencedOutcome, FinalCalls, JobState, LentJob, Loan, QueueHost,
        QueueSender,
    },
    spans::{OpenSpan, begin_publishing, begin_pushing},
};
// What the overview needs of a node, beyond its metrics.
pub use crate::{
    inbox::FailedAttempt,
    node::{detours, metrics_of_used_peers, outages, refused_copies, slow_relays},
    peers::Outage,
};
// How the listeners of the HTTP API share the conversion of a message.
pub use crate::{
    channel::{DecodedValues, recv_reusing},
    codec::schema::SenderSchema,
};
// What a founder checks before it founds a cluster, and before it is ready.
pub use crate::{
    node::indirect_founders,
    peers::{Answerer, probe_name, resolve},
};

/// The entry points for fuzzers and benchmarks.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}
