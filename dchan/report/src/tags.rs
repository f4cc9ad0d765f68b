//! The tags that several crates read.

/// The tag with the name by which people know a node.
pub const NAME_TAG: &str = "dchan.name";
