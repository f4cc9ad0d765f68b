//! A state that maps keys to blobs.

use std::{collections::BTreeMap, io, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::group::{Blobs, Frozen, StateMachine};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Toy {
    pub(super) blobs: BTreeMap<u32, u64>,
    /// The number of keys that were ever added.
    pub(super) added: u64,
}

/// Repeating a command changes nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Command {
    /// The keys of the entry's payloads.
    pub(super) add: Vec<u32>,
    pub(super) remove: Vec<u32>,
}

impl Command {
    pub(super) fn encode(&self) -> Bytes {
        postcard::to_vec(self).unwrap().into()
    }
}

/// Returns the payload of a key. It has no zeros, which a file may have for other reasons.
pub(super) fn payload(key: u32, len: usize) -> Bytes {
    let mut bytes = format!("<{key}>").repeat(len / 3 + 1).into_bytes();
    bytes.truncate(len);
    bytes.into()
}

impl StateMachine for Toy {
    type Output = Duration;

    fn apply(
        &mut self,
        command: &[u8],
        now: Duration,
        blobs: &mut dyn Blobs,
    ) -> io::Result<Duration> {
        let command: Command = postcard::from_bytes(command).map_err(io::Error::other)?;
        for (at, key) in command.add.into_iter().enumerate() {
            self.blobs.entry(key).or_insert_with(|| {
                self.added += 1;
                blobs.keep(at).unwrap()
            });
        }
        command
            .remove
            .iter()
            .filter_map(|key| self.blobs.remove(key))
            .for_each(|blob| blobs.release(blob));
        Ok(now)
    }

    fn freeze(&self) -> Frozen {
        let copy = self.clone();
        Box::new(move |to| to.write_all(&postcard::to_vec(&copy).unwrap()))
    }

    fn load(from: &mut dyn io::Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        postcard::from_bytes(&bytes).map_err(io::Error::other)
    }
}
