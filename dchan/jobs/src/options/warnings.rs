//! The warnings for options that lose no job, but can hardly be meant.

pub(crate) const REMEMBERS_RANDOM_ID: &str = "`remember` has no effect without `id`: it keeps the id taken, which is random, and no unique key";

pub(crate) const KEEPS_NO_OUTCOMES: &str =
    "`keep_outcomes` is 0, so `outcome` and `state` say `Unknown` for every job that is over";
