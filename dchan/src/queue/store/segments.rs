use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use super::index::Place;

/// The files of the log, by their numbers. All that is written goes to the last one.
#[derive(Default)]
pub(super) struct Segments {
    by_number: BTreeMap<u32, Segment>,
}

#[derive(Default)]
pub(super) struct Segment {
    pub(super) len: u64,
    /// The unfinished jobs whose records are here.
    pub(super) jobs: usize,
    /// The bytes of these records.
    pub(super) live: u64,
    pub(super) schemas: Arc<Vec<Bytes>>,
}

impl Segments {
    /// Adds a segment if it is new.
    pub(super) fn entry(&mut self, segment: u32) -> &mut Segment {
        self.by_number.entry(segment).or_default()
    }

    pub(super) fn remove(&mut self, segment: u32) {
        self.by_number.remove(&segment);
    }

    pub(super) fn oldest(&self) -> Option<(u32, &Segment)> {
        self.by_number.first_key_value().map(|(number, segment)| (*number, segment))
    }

    /// The size of all files.
    pub(super) fn len(&self) -> u64 {
        self.by_number.values().map(|segment| segment.len).sum()
    }

    /// The size of the records of all unfinished jobs.
    pub(super) fn live(&self) -> u64 {
        self.by_number.values().map(|segment| segment.live).sum()
    }

    /// Notes that the job whose record is at this place is unfinished.
    pub(super) fn enter(&mut self, place: Place) {
        let segment = self.entry(place.segment);
        segment.jobs += 1;
        segment.live += u64::from(place.len);
    }

    /// Notes that the record at this place is no longer needed.
    pub(super) fn leave(&mut self, place: Place) {
        let segment = self.entry(place.segment);
        segment.jobs -= 1;
        segment.live -= u64::from(place.len);
    }

    /// Adds a schema to a segment in memory. Returns its number there, and the bytes, which all segments share.
    pub(super) fn add_schema(&mut self, segment: u32, schema: &[u8]) -> (u32, Bytes) {
        let known =
            |segment: &Segment| segment.schemas.iter().find(|known| *known == schema).cloned();
        let shared = self.by_number.values().rev().find_map(known);
        // A copy, as the bytes may be a part of a large message.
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

/// The number of the segment that has this file. `None` for other files.
pub(super) fn number(file_name: &str) -> Option<u32> {
    let number = file_name.strip_suffix(".log")?.parse().ok()?;
    (self::file_name(number) == file_name).then_some(number)
}

/// The numbers of the segments among these files, in ascending order.
pub(super) fn numbers(file_names: &[String]) -> Vec<u32> {
    let mut numbers: Vec<u32> = file_names.iter().filter_map(|name| number(name)).collect();
    numbers.sort_unstable();
    numbers
}
