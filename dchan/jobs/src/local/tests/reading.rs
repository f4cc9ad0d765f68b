//! What a crash may leave is read whole, and all other changes of the files are found to be damage.

use std::{fs, path::Path};

use super::{snapshot, writer::Writer};
use crate::{
    JobState,
    info::{exported::ExportedJob, selection::Selection},
    local::{
        LocalDir, LocalQueue,
        progress::{self, Progress},
        record::{Record, StoredState},
        replay::Log,
        segment::file_name,
        watermark::Watermark,
    },
};

struct Read {
    jobs: Vec<ExportedJob>,
    damage: Option<String>,
}

impl Read {
    /// Reads a queue, which must not change its files.
    fn of(dir: &Path) -> Self {
        let before = snapshot(dir);
        let [found] = LocalDir::find(dir).unwrap().try_into().unwrap();
        let selection = Selection::new(found.name.clone());
        let queue = LocalQueue::open(found).unwrap();
        let jobs = queue.jobs(&selection).filter_map(|(_, job)| job.ok()).collect();

        assert_eq!(snapshot(dir), before);
        Self { jobs, damage: queue.damage().map(String::from) }
    }

    fn texts(&self) -> Vec<String> {
        self.jobs.iter().map(|job| job.message.read().unwrap()).collect()
    }
}

/// Writes the jobs `a` to `f`, two in each of three segments.
fn three_segments(data_dir: &Path) -> std::path::PathBuf {
    let mut writer = Writer::new(data_dir);
    for (id, text) in (1..).zip(["a", "b", "c", "d", "e", "f"]) {
        if id == 3 || id == 5 {
            writer.rotate();
        }
        writer.push(id, text);
    }
    writer.close()
}

#[test]
fn the_log_of_the_first_release_is_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/local/tests/format-1");
    let log = Log::read(&dir, false).unwrap();
    assert_eq!(log.damage, None);

    let mut found = Vec::new();
    for job in &log.jobs {
        let state = match job.state {
            StoredState::Waiting(_) => "waits",
            StoredState::Running => "runs",
            StoredState::Failed => job.reason.as_deref().unwrap(),
        };
        let number = job.id.0 / 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
        found.push((number, state, job.attempts, job.unique.as_deref()));
    }
    let expected = [
        (1, "waits", 0, None),
        (3, "runs", 3, None),
        (4, "no ink", 1, Some("invoice 4")),
        (5, "waits", 1, None),
        (6, "no paper", 1, None),
        (7, "runs", 1, None),
    ];
    assert_eq!(found, expected);
}

#[test]
fn a_running_job_waits_again_unless_that_was_its_last_attempt() {
    let data = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(data.path());
    writer.set(3, std::time::Duration::from_secs(1));
    for (id, attempts) in [(1, 2), (2, 3)] {
        writer.push(id, "runs");
        writer.append(&Record::Begun { id: id.to_le_bytes(), attempts });
    }

    let read = Read::of(&writer.close());
    let found: Vec<_> = read.jobs.iter().map(|job| (job.state, job.attempts)).collect();
    assert_eq!(found, [(JobState::Waiting, 1), (JobState::Failed, 3)]);
}

#[test]
fn a_segment_that_is_cut_short_is_damaged_only_within_its_fsynced_part() {
    let data = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(data.path());
    writer.push(1, "confirmed");
    let fsynced = writer.offset();
    writer.sync();
    writer.push(2, "torn");
    let dir = writer.crash();

    let path = dir.join(file_name(1));
    let whole = fs::read(&path).unwrap();
    for len in 0..whole.len() {
        for zeros in [0, 100] {
            fs::write(&path, [&whole[..len], &vec![0; zeros]].concat()).unwrap();
            let read = Read::of(&dir);
            assert_eq!(read.damage.is_some(), len < fsynced, "{len} bytes: {:?}", read.damage);
            if len >= fsynced {
                assert_eq!(read.texts(), ["confirmed"]);
            }
        }
    }
}

#[test]
fn each_missing_segment_is_damage_and_leaves_the_other_jobs_readable() {
    for (missing, others) in [(1, "cdef"), (2, "abef"), (3, "abcd")] {
        let data = tempfile::tempdir().unwrap();
        let dir = three_segments(data.path());
        fs::remove_file(dir.join(file_name(missing))).unwrap();

        let read = Read::of(&dir);
        assert_eq!(read.damage, Some(format!("{} is missing", file_name(missing))));
        assert_eq!(read.texts().concat(), others);
    }
}

#[test]
fn a_flipped_bit_anywhere_is_damage_and_loses_no_job() {
    let data = tempfile::tempdir().unwrap();
    let dir = three_segments(data.path());
    for segment in 1..=3 {
        let path = dir.join(file_name(segment));
        let whole = fs::read(&path).unwrap();

        // The last record of the log only says what was fsynced before it.
        let mut fsynced = whole.len();
        if segment == 3 {
            fsynced = Watermark::read(&dir).unwrap().unwrap().len as usize;
        }
        for at in 0..fsynced {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            fs::write(&path, bytes).unwrap();

            let read = Read::of(&dir);
            assert!(read.damage.is_some(), "byte {at} of segment {segment}");
            assert_eq!(read.texts().concat(), "abcdef", "byte {at} of segment {segment}");
        }
        fs::write(&path, whole).unwrap();
    }
}

#[test]
fn damage_in_the_last_segment_is_found_without_the_watermark() {
    let data = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(data.path());
    writer.push(1, "before");
    let start = writer.offset();
    writer.push(2, "destroyed");
    let end = writer.offset();
    writer.push(3, "behind");
    let dir = writer.close();

    fs::remove_file(dir.join("watermark")).unwrap();
    let mut bytes = fs::read(dir.join(file_name(1))).unwrap();
    bytes[start..end].fill(0xee);
    fs::write(dir.join(file_name(1)), bytes).unwrap();

    let read = Read::of(&dir);
    assert_eq!(read.damage, Some(format!("0000000001.log has a corrupted record at byte {start}")));
    assert_eq!(read.texts(), ["before", "behind"]);
}

#[test]
fn jobs_whose_schema_is_destroyed_have_failed_with_a_guessed_one() {
    let data = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(data.path());
    writer.push(1, "intact");
    writer.rotate();
    let schema = writer.offset();
    writer.push(2, "guessed");
    let dir = writer.close();

    let mut bytes = fs::read(dir.join(file_name(2))).unwrap();
    bytes[schema + 4..schema + 9].fill(0xee);
    fs::write(dir.join(file_name(2)), bytes).unwrap();

    let read = Read::of(&dir);
    assert_eq!(read.texts(), ["intact", "guessed"]);
    assert_eq!(read.jobs[1].state, JobState::Failed);
}

#[test]
fn a_finished_job_that_damage_brings_back_does_not_keep_its_key_from_a_later_one() {
    let data = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(data.path());
    writer.push_with_key(1, "finished", Some("key"));
    let start = writer.offset();
    writer.append(&Record::Finished { id: 1u128.to_le_bytes() });
    let end = writer.offset();
    writer.push_with_key(2, "waits", Some("key"));
    let dir = writer.close();

    let mut bytes = fs::read(dir.join(file_name(1))).unwrap();
    bytes[start..end].fill(0xee);
    fs::write(dir.join(file_name(1)), bytes).unwrap();
    assert_eq!(Read::of(&dir).texts(), ["waits"]);
}

#[test]
fn a_segment_whose_creation_was_interrupted_is_left_out() {
    let data = tempfile::tempdir().unwrap();
    let dir = three_segments(data.path());
    let first_record = fs::read(dir.join(file_name(1))).unwrap()[..17].to_vec();
    for len in [0, 9, 17] {
        fs::write(dir.join(file_name(4)), &first_record[..len]).unwrap();
        let read = Read::of(&dir);
        assert_eq!(read.damage, None);
        assert_eq!(read.texts().concat(), "abcdef");
    }
}

#[test]
fn records_behind_the_remains_of_a_failed_write_are_left_out() {
    let data = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(data.path());
    writer.push(1, "confirmed");
    writer.sync();
    writer.append(&Record::Follows { checksum: 7 });
    writer.append(&Record::Finished { id: 1u128.to_le_bytes() });

    let read = Read::of(&writer.crash());
    assert_eq!(read.damage, None);
    assert_eq!(read.texts(), ["confirmed"]);
}

#[test]
fn an_export_leaves_out_the_jobs_that_have_moved() {
    let data = tempfile::tempdir().unwrap();
    let dir = three_segments(data.path());
    let mut progress = Progress::default();
    progress.on_refused(3);
    progress.write(&dir).unwrap();
    assert_eq!(Read::of(&dir).texts().concat(), "def");

    fs::write(dir.join(progress::FILE), "corrupted").unwrap();
    let read = Read::of(&dir);
    assert!(read.damage.as_ref().unwrap().contains("any job may have moved"));
    assert_eq!(read.texts().concat(), "abcdef");
}
