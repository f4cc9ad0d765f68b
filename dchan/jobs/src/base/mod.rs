//! Small helpers that need nothing else of this crate.

pub(crate) mod content;
pub(crate) mod hash;
pub(crate) mod millis;
pub(crate) mod wall_clock;
