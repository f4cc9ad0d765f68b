//! The seed for all random choices of a test.

use std::env;

/// The environment variable that sets the seed. To reproduce a failure, set it to the seed that the failure printed.
pub const VARIABLE: &str = "DCHAN_SEED";

/// Returns the seed in `DCHAN_SEED`, or a random seed if the variable is not set.
pub fn draw() -> u64 {
    let given = env::var(VARIABLE).ok().and_then(|seed| seed.parse().ok());
    given.unwrap_or_else(|| fastrand::u64(..))
}
