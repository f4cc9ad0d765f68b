//! The content of a job: its number, and filler up to a size.

use std::sync::LazyLock;

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// The bytes of an ordinary job.
pub(crate) const SMALL: usize = 100;
pub(crate) const LARGE: usize = 16 << 10;
/// The bytes of the largest row of an outbox.
const LARGEST: usize = 100_000;

/// Random letters, because PostgreSQL would compress a pattern, and hardly write anything.
static FILLER: LazyLock<String> = LazyLock::new(|| {
    let mut random = fastrand::Rng::with_seed(0);
    (0..LARGEST).map(|_| random.alphanumeric()).collect()
});

/// A job as a program would have one.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Mail {
    pub(crate) number: u64,
    text: String,
}

impl Mail {
    pub(crate) fn new(number: u64, size: usize) -> Self {
        Self { number, text: filler(size).to_owned() }
    }
}

/// The job with this number, for systems that take bytes.
pub(crate) fn to_bytes(number: u64, size: usize) -> Vec<u8> {
    [&number.to_le_bytes(), filler(size).as_bytes()].concat()
}

pub(crate) fn number_of(job: &[u8]) -> anyhow::Result<u64> {
    anyhow::ensure!(job.len() == SMALL, "a job has {} bytes, not {SMALL}", job.len());
    Ok(u64::from_le_bytes(*job.first_chunk().context("a job has no number")?))
}

fn filler(size: usize) -> &'static str {
    &FILLER[..size - size_of::<u64>()]
}
