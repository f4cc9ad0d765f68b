//! Reads the log of a replica from its first segment to its end, and changes nothing.
//!
//! A crash can tear the last records, which is harmless if they were never fsynced. The *mark*, a file of its own, says
//! how far the log was fsynced. So a log that ends before the mark is *damaged*. An entry's *slot* says where its
//! record is.

use std::{collections::VecDeque, io, sync::Arc};

use openraft::LogIdOptionExt;

use super::{
    DataFile, Disk, Kind,
    failure::{damaged, split_damage},
    record::{self, Meta, Record, Slot},
    watermark::{Mark, Position},
};
use crate::group::{clock::Reading, types::LogId};

/// In how many parts a full segment is read.
const WINDOWS_PER_SEGMENT: u64 = 64;

/// The log of a replica, up to its first record that is not intact.
pub(crate) struct Scan {
    /// The content of the file `meta`, but with the latest vote in the log.
    pub(crate) meta: Meta,
    /// The entries after the purged ones.
    pub(crate) slots: VecDeque<Slot>,
    pub(crate) segments: VecDeque<Arc<DataFile>>,
    /// The position after the last intact record.
    pub(crate) end: Position,
    pub(crate) mark: Mark,
    /// The first damage that was found. The log may then have had more entries than `slots` has.
    pub(crate) damage: Option<io::Error>,
}

/// The part of a segment that is in memory. If whole segments were read, the allocator would keep that memory for good.
struct Window {
    start: u32,
    bytes: Vec<u8>,
}

impl Scan {
    /// Reads the log. Damage of the log or of the mark is no error, but is left in [`damage`](Self::damage).
    pub(crate) fn read(disk: &Disk) -> io::Result<Self> {
        let meta = Meta::read(&disk.path)?;
        disk.find_files()?;
        let mut scan = Self {
            end: Position::start_of(meta.first),
            meta,
            slots: VecDeque::new(),
            segments: VecDeque::new(),
            // This stays if the mark is damaged. It lies before every segment, so no log ends before it.
            mark: Mark { sequence: 0, end: Position::start_of(0), clocks: Reading::at(0) },
            damage: None,
        };

        // Each step runs even if an earlier one has found damage, because an export or a salvage uses what is left.
        let mark_check = split_damage(scan.read_mark(disk))?;
        let segments_check = split_damage(scan.read_segments(disk))?;
        let gap_check = scan.cut_at_gap();
        let end_check = scan.check_end(disk);

        scan.damage = mark_check.and(segments_check).and(gap_check).and(end_check).err();
        Ok(scan)
    }

    /// Returns the id of the last entry, which may be purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.id).or(self.meta.purged)
    }

    fn read_mark(&mut self, disk: &Disk) -> io::Result<()> {
        self.mark = Mark::read(&disk.path)?;
        Ok(())
    }

    /// Follows the chain of segments, in which the last record of each names the next one.
    fn read_segments(&mut self, disk: &Disk) -> io::Result<()> {
        let mut number = self.meta.first;
        loop {
            let file = disk.file(number)?;
            let next = self.read_segment(disk, &file)?;
            self.segments.push_back(file);

            match next {
                // The numbers must ascend, so that no chain can be a cycle.
                Some(next) if next > number => number = next,
                _ => return Ok(()),
            }
        }
    }

    /// Reads the records of a segment, and returns the number of the next segment.
    fn read_segment(&mut self, disk: &Disk, file: &Arc<DataFile>) -> io::Result<Option<u32>> {
        let mut window = Window { start: 0, bytes: Vec::new() };
        let mut offset = 0;
        self.end = Position::start_of(file.number);

        while let Some((record, len)) = window.parse(disk, file, offset)? {
            self.end.offset = offset + len;
            match record {
                // A purge releases only whole segments, so the first segment can begin with purged entries.
                Record::Entry(id) if id.index < self.meta.purged.next_index() => {}
                Record::Entry(id) => {
                    self.slots.push_back(Slot { id, file: file.clone(), offset, len })
                }
                Record::Vote(vote) => self.meta.vote = Some(vote),
                Record::Truncate(from) => {
                    let kept = self.slots.partition_point(|slot| slot.id.index < from);
                    self.slots.truncate(kept);
                }
                Record::Next(next) => return Ok(Some(next)),
            }
            offset += len;
        }
        Ok(None)
    }

    /// Drops the entries from the first gap in their indexes on, and returns that gap as damage.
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
        if self.end < self.mark.end || self.has_later_segment(disk) {
            let Position { segment, offset } = self.end;
            return Err(damaged(format!(
                "the log breaks off at byte {offset} of segment {segment}, although more was fsynced"
            )));
        }
        Ok(())
    }

    /// Returns whether a segment beyond the end of the log has been written to. That proves a loss, because a segment
    /// gets its first byte only after the previous segment is complete and fsynced.
    fn has_later_segment(&self, disk: &Disk) -> bool {
        disk.files().iter().any(|file| {
            file.kind == Kind::Segment && file.number > self.end.segment && file.size() > 0
        })
    }
}

impl Window {
    /// Returns the record at `offset` and its length, if it is intact. Call this for each record of a segment in turn.
    fn parse(
        &mut self,
        disk: &Disk,
        file: &DataFile,
        offset: u32,
    ) -> io::Result<Option<(Record<LogId>, u32)>> {
        let left_in_file = file.size().min(u32::MAX.into()) - u64::from(offset);

        // This can take two reads, as the length of the record is only known once its header is in the window.
        loop {
            let rest = &self.bytes[(offset - self.start) as usize..];
            // A torn or damaged record can claim any length.
            let needed = record::claimed_len(rest).min(left_in_file);
            if rest.len() as u64 >= needed {
                return record::parse(rest, file.number, offset);
            }

            let wanted = (disk.segment_size / WINDOWS_PER_SEGMENT).clamp(needed, left_in_file);
            self.bytes = disk.read_ahead(file, offset.into(), needed as usize, wanted as usize)?;
            self.start = offset;
        }
    }
}
