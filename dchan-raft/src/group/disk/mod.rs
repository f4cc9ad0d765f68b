//! The files of a member, as docs/internals/files.md describes them. Everything here blocks, except [`Disk::run`].
//!
//! - A *replica* is what one member stores: a log, and a checkpoint of the state after some entry.
//! - The log is a chain of files, its *segments*, which consist of records.
//! - A *blob* is a payload that the state refers to by number. It stays in the segment in which it has arrived, until a
//!   compaction moves it to a file that has only blobs.
//! - *Damage* means that something which was stored is missing or has changed.

pub(crate) mod blobs;
pub(crate) mod blocks;
pub(crate) mod checkpoint;
pub(crate) mod failure;
mod files;
pub(crate) mod home;
pub(crate) mod record;
pub(crate) mod scan;
pub(crate) mod small_file;
pub(crate) mod throttle;
pub(crate) mod watermark;
pub(crate) mod writer;

pub(crate) use files::{DataFile, Disk, Kind};
