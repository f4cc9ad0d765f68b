use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use super::index::RecordLocation;

/// The segments of the log, by number. All writes go to the last segment.
#[derive(Default)]
pub(super) struct Segments {
    by_number: BTreeMap<u32, Segment>,
}

#[derive(Default)]
pub(super) struct Segment {
    pub(super) len: u64,
    /// The number of unfinished jobs whose records are in this segment.
    pub(super) jobs: usize,
    /// The total size of these records, in bytes.
    pub(super) live: u64,
    pub(super) schemas: Arc<Vec<Bytes>>,
}

impl Segments {
    /// Returns a segment, and adds it if it is new.
    pub(super) fn entry(&mut self, segment: u32) -> &mut Segment {
        self.by_number.entry(segment).or_default()
    }

    pub(super) fn remove(&mut self, segment: u32) {
        self.by_number.remove(&segment);
    }

    pub(super) fn oldest(&self) -> Option<(u32, &Segment)> {
        self.by_number.first_key_value().map(|(number, segment)| (*number, segment))
    }

    /// Returns the total size of all segments.
    pub(super) fn len(&self) -> u64 {
        self.by_number.values().map(|segment| segment.len).sum()
    }

    /// Returns the total size of the records of all unfinished jobs.
    pub(super) fn live(&self) -> u64 {
        self.by_number.values().map(|segment| segment.live).sum()
    }

    /// Counts the record at this location as live data.
    pub(super) fn enter(&mut self, location: RecordLocation) {
        let segment = self.entry(location.segment);
        segment.jobs += 1;
        segment.live += u64::from(location.len);
    }

    /// Stops counting the record at this location as live data.
    pub(super) fn leave(&mut self, location: RecordLocation) {
        let segment = self.entry(location.segment);
        segment.jobs -= 1;
        segment.live -= u64::from(location.len);
    }

    /// Adds a schema to a segment in memory. Returns its index there, and its bytes, which all
    /// segments share.
    pub(super) fn add_schema(&mut self, segment: u32, schema: &[u8]) -> (u32, Bytes) {
        let known =
            |segment: &Segment| segment.schemas.iter().find(|known| *known == schema).cloned();
        let shared = self.by_number.values().rev().find_map(known);
        // The bytes are copied, because they may be a slice of a large message.
        let shared = shared.unwrap_or_else(|| Bytes::copy_from_slice(schema));
        let schemas = Arc::make_mut(&mut self.entry(segment).schemas);
        schemas.push(shared.clone());
        (u32::try_from(schemas.len() - 1).expect("the size of segments is limited"), shared)
    }
}

/// The path of the file of a segment.
pub(super) fn path(dir: &Path, segment: u32) -> PathBuf {
    dir.join(file_name(segment))
}

pub(super) fn file_name(segment: u32) -> String {
    format!("{segment:010}.log")
}

/// Parses the segment number from a file name. Returns `None` for other files.
pub(super) fn number(file_name: &str) -> Option<u32> {
    let number = file_name.strip_suffix(".log")?.parse().ok()?;
    (self::file_name(number) == file_name).then_some(number)
}

/// Returns the numbers of the segments among these files, in ascending order.
pub(super) fn numbers(file_names: &[String]) -> Vec<u32> {
    let mut numbers: Vec<u32> = file_names.iter().filter_map(|name| number(name)).collect();
    numbers.sort_unstable();
    numbers
}
