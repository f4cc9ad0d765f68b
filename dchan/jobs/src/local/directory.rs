//! The directory of a local queue: where it is, its files beside the log, and its removal.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan_core::{
    Namespace, StoredMessage,
    internal::{environment, fs, quoted},
};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use tracing::warn;

use super::{segment, watermark};
use crate::entry::Origin;

/// The subdirectories of a data directory with its local queues, and with the copies of other nodes' jobs.
const QUEUES: &str = "queues";
const COPIES: &str = "queue-copies";

/// The file with the version of the format, of which there has been only one.
pub(super) const FORMAT_FILE: &str = "format";
/// The file that exists if a program had opened the queue on its own disk.
const OWN_FILE: &str = "own";
/// The file with the [`StoredSettings`], as a schema and a value.
const SETTINGS_FILE: &str = "settings";
/// The file that exists if the queue was paused.
const PAUSED_FILE: &str = "paused";
/// The files of a move that an earlier release has begun: its [`Plan`], and the origins of the jobs that have moved last.
const PLAN_FILE: &str = "moving";
const RECEIPTS_FILE: &str = "receipts";

/// The prefix of a directory that is being removed. In the name of a queue, hexadecimal digits follow each `%`.
const TRASH_PREFIX: &str = "%trash-";

/// The directory of a local queue, or of the copies of one. Its methods block.
#[derive(Clone, Debug)]
pub struct LocalDir {
    /// The name of the queue.
    pub name: Namespace,
    /// The directory that has the log.
    pub path: PathBuf,
    /// Whether it holds copies of the jobs of another node, which may have finished them.
    pub has_copies: bool,
}

/// The settings of a local queue. A field is `None` if no program has set it.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StoredSettings {
    #[serde(rename = "most")]
    pub(super) attempts: Option<u32>,
    #[serde(rename = "pauses")]
    pub(super) backoff: Option<(Duration, Duration)>,
    /// How many other nodes have stored each job.
    pub(super) copies: Option<usize>,
}

/// What an earlier release has written down before it began a move.
#[derive(Deserialize)]
struct Plan {
    /// The jobs with lower numbers were to move. Now all do.
    _end: u64,
    /// The id under which the queue's pause has moved.
    pause: Option<u64>,
}

impl LocalDir {
    /// Finds the local queues and copies at `path`, which is the directory of one of them, a data directory, or one in
    /// between.
    ///
    /// # Errors
    ///
    /// Fails if a directory cannot be listed.
    pub fn find(path: &Path) -> io::Result<Vec<Self>> {
        // The name and the kind of a queue are in its path, which `.` would hide.
        let path = path.canonicalize()?;
        let mut found = Self::in_data_dir(&path)?;
        if path.ends_with(COPIES) {
            collect(&path, 2, &mut found)?;
        } else if path.ends_with(QUEUES) || path.parent().is_some_and(|up| up.ends_with(COPIES)) {
            collect(&path, 1, &mut found)?;
        }
        collect(&path, 0, &mut found)?;
        Ok(found)
    }

    /// Finds the local queues and copies in a data directory.
    pub(super) fn in_data_dir(data_dir: &Path) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        collect(&data_dir.join(QUEUES), 1, &mut found)?;
        collect(&data_dir.join(COPIES), 2, &mut found)?;
        Ok(found)
    }

    /// Removes what a crash during a [removal](Self::remove) has left in a data directory.
    pub(super) fn empty_trash(data_dir: &Path) -> io::Result<()> {
        let queues = data_dir.join(QUEUES);
        for name in names_if_present(&queues)? {
            if name.starts_with(TRASH_PREFIX) {
                fs::remove_dir_all(&queues.join(name))?;
            }
        }
        Ok(())
    }

    /// Returns what is wrong with the version of the format, if anything.
    pub(super) fn check_format(&self) -> io::Result<Option<String>> {
        let Some(bytes) = read_if_present(&self.path.join(FORMAT_FILE))? else {
            return Ok(Some(format!("the file `{FORMAT_FILE}` is missing")));
        };
        let is_known = bytes.trim_ascii() == b"1";
        Ok((!is_known).then(|| format!("the file `{FORMAT_FILE}` does not have the version 1")))
    }

    pub(super) fn is_own(&self) -> io::Result<bool> {
        fs::try_exists(&self.path.join(OWN_FILE))
    }

    pub(super) fn settings(&self) -> io::Result<StoredSettings> {
        let Some(bytes) = read_if_present(&self.path.join(SETTINGS_FILE))? else {
            return Ok(StoredSettings::default());
        };

        // The defaults have applied to a queue with such a file before, too.
        Ok(decode_settings(&bytes).unwrap_or_else(|| {
            warn!(dir = %quoted(self.path.display()), "the settings of a local queue are damaged, so its jobs have the defaults");
            StoredSettings::default()
        }))
    }

    /// Returns the origin under which the founders remember the queue's pause, so that it moves once. `salt` is a random
    /// number that stays with the directory.
    pub(super) fn pause(&self, salt: [u8; 8]) -> io::Result<Option<Origin>> {
        let new_id = match read_if_present(&self.path.join(PAUSED_FILE))?.as_deref() {
            // The second has only followed the pause of the replicated queue, which still has that or was resumed.
            None | Some(b"replicated\n") => return Ok(None),
            Some(b"everywhere\n") => Origin::PAUSE_EVERYWHERE,
            Some(_) => u64::from_le_bytes(salt).max(Origin::PAUSE_EVERYWHERE + 1),
        };

        let plan = read_if_present(&self.path.join(PLAN_FILE))?.unwrap_or_default();
        let earlier_id = postcard::from_bytes::<Plan>(&plan).ok().and_then(|plan| plan.pause);
        Ok(Some(Origin::of_pause(&self.name, earlier_id.unwrap_or(new_id))))
    }

    /// Returns the origins of the jobs that an earlier release has moved last. Some of them may still be in the log.
    pub(super) fn earlier_receipts(&self) -> io::Result<Vec<Origin>> {
        let bytes = read_if_present(&self.path.join(RECEIPTS_FILE))?.unwrap_or_default();

        // If the file is damaged, the founders only keep the receipts of one page for ever.
        Ok(postcard::from_bytes(&bytes).unwrap_or_default())
    }

    /// Removes the directory, whose jobs have all moved. The rename is the atomic step.
    pub(super) fn remove(&self) -> io::Result<()> {
        // An earlier try may have failed after the rename. The next start removes what that has left.
        if !fs::try_exists(&self.path)? {
            return Ok(());
        }

        let trash = self
            .path
            .with_file_name(format!("{TRASH_PREFIX}{:016x}", environment::unpredictable()));
        fs::rename(&self.path, &trash)?;
        if let Some(queues) = self.path.parent() {
            fs::sync_dir(queues)?;
        }
        fs::remove_dir_all(&trash)
    }
}

/// Adds the queues that are `depth` levels below `path`.
fn collect(path: &Path, depth: u8, found: &mut Vec<LocalDir>) -> io::Result<()> {
    let mut names = names_if_present(path)?;
    if depth > 0 {
        names.sort_unstable();
        for name in names {
            if !name.starts_with(TRASH_PREFIX) {
                collect(&path.join(name), depth - 1, found)?;
            }
        }
        return Ok(());
    }

    // A watermark counts too, because it shows that segments are lost. Segments beside `meta` are those of a replica.
    let has_file = |file: &str| names.iter().any(|name| name == file);
    let has_segments = !segment::numbers(&names).is_empty() && !has_file("meta");
    if (has_segments || has_file(watermark::FILE))
        && let Some(name) = name_of(path)
    {
        let has_copies = path.ancestors().nth(2).is_some_and(|up| up.ends_with(COPIES));
        found.push(LocalDir { name, path: path.into(), has_copies });
    }
    Ok(())
}

/// Returns the name of the queue in a directory, whose own name is percent-encoded.
fn name_of(dir: &Path) -> Option<Namespace> {
    let decoded = percent_decode_str(dir.file_name()?.to_str()?).decode_utf8().ok()?;
    Namespace::new(&decoded).ok()
}

fn decode_settings(bytes: &[u8]) -> Option<StoredSettings> {
    let (schema, value) = postcard::from_bytes::<(Vec<u8>, Vec<u8>)>(bytes).ok()?;
    StoredMessage { schema: schema.into(), value: value.into() }.read().ok()
}

/// Lists a directory. What does not exist, or is a file, has no names.
fn names_if_present(dir: &Path) -> io::Result<Vec<String>> {
    use io::ErrorKind::{NotADirectory, NotFound};

    match fs::names(dir) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        listed => listed,
    }
}

pub(super) fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}
