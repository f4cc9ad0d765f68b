//! What the other dchan crates use of this one. It is not part of the public API, and can change in any release.

pub use bytesize::ByteSize;

#[cfg(feature = "json")]
pub use crate::json::{
    Json, JsonAnswer, JsonLine, JsonText, JsonWriter, Style, Text, WithTextForms, check_integers,
    fits_64_bits, numbers_in,
};
pub use crate::{
    bom::without_bom,
    command::CommandReport,
    job_cause::JobCause,
    moves::{MoveReport, Obstacle},
    reason_counter::ReasonCounter,
    reasons::{ReasonGroup, are_reasons_alike, group_reasons, reason_contains, reason_matches},
    report::{
        CopyReport, CrashLoopReport, FailedJob, FailedReport, FailureReport, LeaderReport,
        LinkReport, LossReport, QueueReport, ReceiverReport, ReplicaReport, Report, SeenQueue,
        SendersReport, ServerReport, ShortageReport, StallReport, WorkerReport, wall_clock,
    },
    tags::NAME_TAG,
};
