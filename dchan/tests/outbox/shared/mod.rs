//! What the tests of the outbox share with those of `dchan outbox`, in the command's package.

pub(crate) mod certificates;
pub(crate) mod servers;
pub(crate) mod table;
