//! Finds the options that are valid, but can hardly be meant. They get a warning.

use std::time::Duration;

pub(crate) const REMEMBERS_RANDOM_ID: &str = "`remember` has no effect without `id`: it keeps the id taken, which is random, and no unique key";

pub(crate) const KEEPS_NO_OUTCOMES: &str =
    "`keep_outcomes` is 0, so `outcome` and `state` say `Unknown` for every job that is over";

/// Returns the warnings for a push with this unique key, delay and expiry.
pub fn push_warnings(
    unique: Option<&str>,
    delay: Duration,
    expiry: Option<Duration>,
) -> impl Iterator<Item = &'static str> + use<> {
    let empty_key = (unique == Some("")).then_some(
        "the unique key is empty, so all jobs with an empty key are duplicates of each other",
    );
    let never_due = expiry.is_some_and(|expiry| expiry <= delay).then_some(
        "the job expires before its delay ends, so it never runs: the expiry counts from the push",
    );
    empty_key.into_iter().chain(never_due)
}
