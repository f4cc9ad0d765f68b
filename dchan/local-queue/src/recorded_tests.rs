//! The requests and answers of node service 16, and the file `settings`, as release 0.3.0 writes and reads them.
//!
//! Each line of the files in `recorded-0.3.0` has bytes in hexadecimal, and then their value as JSON. Fields and variants are
//! matched by name, so they may be added, but not renamed or removed. If a test fails, fix the code and not the files.

use std::fs;

use dchan_core::StoredMessage;
use dchan_test_support::recorded::{assert_compatible, assert_includes, recordings};

use crate::{
    home::{read_settings, write_settings},
    service::{Answer, QUEUES, Request},
};

#[test]
fn requests_are_compatible_with_0_3_0() {
    assert_eq!(QUEUES, 16);
    assert_compatible::<Request, released::Request>(include_str!("recorded-0.3.0/requests.txt"));
}

#[test]
fn the_request_that_0_7_0_added_is_read() {
    for (bytes, value) in recordings(include_str!("recorded-0.7.0/requests.txt")) {
        assert_includes(&dchan_core::replay::<Request>(&bytes).unwrap(), &value);
    }
}

#[test]
fn answers_are_compatible_with_0_3_0() {
    assert_compatible::<Answer, released::Answer>(include_str!("recorded-0.3.0/answers.txt"));
}

#[test]
fn settings_files_are_compatible_with_0_3_0() {
    for (bytes, value) in recordings(include_str!("recorded-0.3.0/settings.txt")) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("settings");
        fs::write(&file, bytes).unwrap();
        let settings = read_settings(dir.path()).unwrap();
        assert_includes(&settings, &value);

        fs::remove_file(&file).unwrap();
        write_settings(dir.path(), &settings).unwrap();
        let (schema, body): (Vec<u8>, Vec<u8>) =
            postcard::from_bytes(&fs::read(&file).unwrap()).unwrap();
        let written = StoredMessage { schema: schema.into(), value: body.into() };
        let released: released::Settings = written.read().unwrap();
        assert_eq!(serde_json::to_value(released).unwrap(), value);
    }
}

/// The types of release 0.3.0.
mod released {
    use std::time::{Duration, SystemTime};

    use bytes::Bytes;
    use serde::{Deserialize, Serialize};

    type Namespace = String;
    type NodeId = u64;
    type JobId = u128;

    #[derive(Serialize, Deserialize)]
    struct JobCounts {
        waiting: usize,
        delayed: usize,
        running: usize,
        failed: usize,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Request {
        Push(Pushed),
        Status,
        Jobs { queue: Namespace, state: JobState, after: Option<u64>, most: usize },
        Change { queue: Namespace, change: QueueChange },
        Read { queue: Namespace, job: JobId },
        Copy(CopyRequest),
        Copies { queue: Namespace, home: NodeId, after: Option<u64> },
        Forget(Forget),
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Answer {
        Pushed(Result<JobId, Refusal>),
        Status(Vec<QueueStatus>),
        Jobs(Vec<QueueJob>),
        Changed(usize),
        Read(Option<(Bytes, Bytes)>),
        Copies { kept: Vec<JobId>, taken: Vec<JobId>, next: Option<u64> },
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct CopyRequest {
        home: NodeId,
        holders: Vec<NodeId>,
        job: Pushed,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Forget {
        queue: Namespace,
        home: NodeId,
        jobs: Vec<JobId>,
        is_taken_over: bool,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Pushed {
        queue: Namespace,
        id: JobId,
        headers: Vec<(String, String)>,
        schema: Bytes,
        value: Bytes,
        delay: Duration,
        unique: Option<Box<str>>,
        settings: Settings,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct QueueStatus {
        name: Namespace,
        jobs: JobCounts,
        is_paused: bool,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum QueueChange {
        Retry(Option<JobId>),
        Discard(Option<JobId>),
        Pause,
        Resume,
        RetryReason(String, JobId),
        DiscardReason(String, JobId),
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum JobState {
        Waiting,
        Delayed,
        Running,
        Failed,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct QueueJob {
        id: JobId,
        state: JobState,
        attempts: u32,
        pushed_at: SystemTime,
        due_in: Duration,
        reason: Option<String>,
        unique: Option<String>,
        number: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Refusal {
        TooLarge { size: u64, limit: u64 },
        Disk(String),
        NoKeeper(String),
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Settings {
        most: Option<u32>,
        pauses: Option<(Duration, Duration)>,
        copies: Option<usize>,
    }
}
