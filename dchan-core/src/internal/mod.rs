//! What the other dchan crates use of this one. It is not part of the public API, and can change in any release.

pub mod overview;
pub mod queue;

pub use crate::{
    base::{
        ADDRESS_CLAIM, DNS_LOOKUP, Deadline, Erased, OTHER_CLUSTER, WITH_TEXT_FORMS, environment,
        files, fs, retry, secrets,
    },
    log::clamp_setting,
};
