//! Reads the log of a copy from its first segment to its end, and changes nothing.

use std::{collections::VecDeque, io, sync::Arc};

use openraft::LogIdOptionExt;

use super::{
    DataFile, Disk, Kind,
    failure::{damaged, split_damage},
    record::{self, Meta, Record, Slot},
    watermark::{Mark, Position},
};
use crate::group::{clock::Reading, types::LogId};

const WINDOWS_PER_SEGMENT: u64 = 64;

/// The log of a copy, up to its first record that is not intact.
pub(crate) struct Scan {
    /// This has the latest vote.
    pub(crate) meta: Meta,
    /// The entries after the purged ones.
    pub(crate) slots: VecDeque<Slot>,
    pub(crate) segments: VecDeque<Arc<DataFile>>,
    pub(crate) end: Position,
    pub(crate) mark: Mark,
    /// Why the log is known to have been longer.
    pub(crate) damage: Option<io::Error>,
}

/// The part of a segment that is in memory. The allocator would keep the memory of whole segments for good.
struct Window {
    start: u32,
    bytes: Vec<u8>,
}

impl Scan {
    pub(crate) fn read(disk: &Disk) -> io::Result<Self> {
        let meta = Meta::read(&disk.path)?;
        disk.list()?;
        let mut scan = Self {
            end: (meta.first, 0),
            meta,
            slots: VecDeque::new(),
            segments: VecDeque::new(),
            mark: Mark { sequence: 0, end: (0, 0), clocks: Reading::at(0) },
            damage: None,
        };
        let marked = split_damage(Mark::read(&disk.path))?.map(|mark| scan.mark = mark);
        let chained = split_damage(scan.read_segments(disk))?;
        let consecutive = scan.cut_at_gap();
        scan.damage = marked.and(chained).and(consecutive).and(scan.check_end(disk)).err();
        Ok(scan)
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.id).or(self.meta.purged)
    }

    fn read_segments(&mut self, disk: &Disk) -> io::Result<()> {
        let mut next = Some(self.meta.first);
        while let Some(number) = next {
            let file = disk.file(number)?;
            next = self.read_segment(disk, &file)?.filter(|next| *next > number);
            self.segments.push_back(file);
        }
        Ok(())
    }

    /// Reads the records of a segment, and returns the number of the next segment.
    fn read_segment(&mut self, disk: &Disk, file: &Arc<DataFile>) -> io::Result<Option<u32>> {
        let (mut window, mut at) = (Window { start: 0, bytes: Vec::new() }, 0);
        self.end = (file.number, 0);
        while let Some((record, len)) = window.parse(disk, file, at)? {
            self.end.1 = at + len;
            match record {
                Record::Entry(id) if id.index < self.meta.purged.next_index() => {}
                Record::Entry(id) => self.slots.push_back(Slot { id, file: file.clone(), at, len }),
                Record::Vote(vote) => self.meta.vote = Some(vote),
                Record::Truncate(from) => {
                    self.slots.truncate(self.slots.partition_point(|slot| slot.id.index < from));
                }
                Record::Next(next) => return Ok(Some(next)),
            }
            at += len;
        }
        Ok(None)
    }

    fn cut_at_gap(&mut self) -> io::Result<()> {
        let first = self.meta.purged.next_index();
        let gap = self.slots.iter().zip(first..).position(|(slot, index)| slot.id.index != index);
        let Some(gap) = gap else {
            return Ok(());
        };
        self.slots.truncate(gap);
        Err(damaged(format!("the log lacks the entry {}", first + gap as u64)))
    }

    /// Checks that only records are missing which were never fsynced.
    fn check_end(&self, disk: &Disk) -> io::Result<()> {
        // A segment gets its first byte only after the one before it is complete.
        let is_later = |file: &Arc<DataFile>| {
            file.kind == Kind::Segment && file.number > self.end.0 && file.size() > 0
        };
        if self.end < self.mark.end || disk.files().iter().any(is_later) {
            let (segment, at) = self.end;
            return Err(damaged(format!(
                "the log breaks off at byte {at} of segment {segment}, although more was fsynced"
            )));
        }
        Ok(())
    }
}

impl Window {
    /// Returns the record at the offset `at` and its length, if it is intact. It must follow the previous one.
    fn parse(
        &mut self,
        disk: &Disk,
        file: &DataFile,
        at: u32,
    ) -> io::Result<Option<(Record<LogId>, u32)>> {
        let left = file.size().min(u32::MAX.into()) - u64::from(at);
        loop {
            let rest = &self.bytes[(at - self.start) as usize..];
            let needed = record::claimed_len(rest).min(left);
            if rest.len() as u64 >= needed {
                return record::parse(rest, file.number, at);
            }
            let len = (disk.segment / WINDOWS_PER_SEGMENT).clamp(needed, left);
            *self = Self {
                start: at,
                bytes: disk.read_ahead(file, at.into(), needed as usize, len as usize)?,
            };
        }
    }
}
