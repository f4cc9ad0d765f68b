//! Writes a local queue in the format of the releases.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use dchan_core::StoredMessage;
use serde::Serialize;

use crate::local::{
    directory::FORMAT_FILE,
    queue::KEEPS_WATERMARK_NOTE,
    record::{JobRecord, Record, StoredDelay, StoredState},
    segment::file_name,
    watermark::{self, Watermark},
};

pub(super) struct Writer {
    dir: PathBuf,
    /// The number of the last segment, and its bytes.
    segment: u32,
    bytes: Vec<u8>,
    has_schema: bool,
    next_number: u64,
}

impl Writer {
    /// Begins the queue `q` in a data directory.
    pub(super) fn new(data_dir: &Path) -> Self {
        let dir = data_dir.join("queues/q");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(FORMAT_FILE), "1").unwrap();
        fs::write(dir.join("lock"), [b"4711               \n", KEEPS_WATERMARK_NOTE].concat())
            .unwrap();

        let mut this =
            Self { dir, segment: 1, bytes: Vec::new(), has_schema: false, next_number: 0 };
        this.append(&Record::Segment { salt: this.salt() });
        this.append(&Record::Previous { len: 0, checksum: 0 });
        this
    }

    pub(super) fn push(&mut self, id: u128, text: &str) {
        self.push_with_key(id, text, None);
    }

    pub(super) fn push_with_key(&mut self, id: u128, text: &str, unique: Option<&str>) {
        let message = StoredMessage::new(&text.to_owned()).unwrap();
        if !self.has_schema {
            self.append(&Record::Schema(&message.schema));
            self.has_schema = true;
        }

        // The first byte is the number of headers.
        let body = [&[0], &message.value[..]].concat();
        self.append(&Record::Job(JobRecord {
            id: id.to_le_bytes(),
            number: self.next_number,
            pushed_at: 1_700_000_000_000,
            state: StoredState::Waiting(StoredDelay::default()),
            attempts: 0,
            unique,
            reason: None,
            schema: 0,
            body: &body,
        }));
        self.next_number += 1;
    }

    pub(super) fn append(&mut self, record: &Record<'_>) {
        let content = postcard::to_vec(record).unwrap();
        self.bytes.extend(u32::try_from(content.len()).unwrap().to_le_bytes());
        self.bytes.extend(crc32fast::hash(&content).to_le_bytes());
        self.bytes.extend(content);
    }

    /// Returns the length of the last segment.
    pub(super) fn offset(&self) -> usize {
        self.bytes.len()
    }

    /// Makes all that was appended count as fsynced.
    pub(super) fn sync(&mut self) {
        let len = self.bytes.len() as u64;
        let mark = Watermark { oldest: 1, segment: self.segment, salt: self.salt(), len };
        let mut bytes = postcard::to_vec(&mark).unwrap();
        bytes.resize(watermark::LEN, 0);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        fs::write(self.dir.join(watermark::FILE), bytes).unwrap();

        self.append(&Record::Synced { salt: self.salt(), len });
    }

    /// Begins the next segment.
    pub(super) fn rotate(&mut self) {
        fs::write(self.dir.join(file_name(self.segment)), &self.bytes).unwrap();
        let previous = Record::Previous {
            len: self.bytes.len() as u64,
            checksum: crc32fast::hash(&self.bytes),
        };

        self.segment += 1;
        self.bytes.clear();
        self.has_schema = false;
        self.append(&Record::Segment { salt: self.salt() });
        self.append(&previous);
    }

    pub(super) fn set(&self, attempts: u32, backoff: Duration) {
        #[derive(Serialize)]
        struct Settings {
            most: Option<u32>,
            pauses: Option<(Duration, Duration)>,
        }

        let settings = Settings { most: Some(attempts), pauses: Some((backoff, backoff)) };
        let StoredMessage { schema, value } = StoredMessage::new(&settings).unwrap();
        let bytes = postcard::to_vec(&(&schema[..], &value[..])).unwrap();
        fs::write(self.dir.join("settings"), bytes).unwrap();
    }

    /// Writes the last segment, as a crash would leave it. Returns the queue's directory.
    pub(super) fn crash(self) -> PathBuf {
        fs::write(self.dir.join(file_name(self.segment)), &self.bytes).unwrap();
        self.dir
    }

    /// Like [`crash`](Self::crash), after an fsync.
    pub(super) fn close(mut self) -> PathBuf {
        self.sync();
        self.crash()
    }

    fn salt(&self) -> [u8; 8] {
        (0x5a17_5a17_5a17_5a00 + u64::from(self.segment)).to_le_bytes()
    }
}
