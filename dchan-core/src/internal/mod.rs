//! What the crates of dchan share with each other. It is no part of the API, and may change in any release.

pub mod files;
