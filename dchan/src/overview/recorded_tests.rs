//! The questions and reports of node service 17, as release 0.3.0 sends and reads them.
//!
//! Each line of the files in `recorded-0.3.0` is a message with its schema in hexadecimal, and then its value as JSON. Fields
//! are matched by name, so they may be added, but not renamed or removed. If a test fails, fix the code and not the files.

use dchan_report::internal::Report;
use dchan_test_support::recorded::assert_compatible;

use super::service::{OVERVIEW, Question};

#[test]
fn questions_are_compatible_with_0_3_0() {
    assert_eq!(OVERVIEW, 17);
    assert_compatible::<Question, released::Question>(include_str!("recorded-0.3.0/questions.txt"));
}

#[test]
fn reports_are_compatible_with_0_3_0() {
    assert_compatible::<Report, released::Report>(include_str!("recorded-0.3.0/reports.txt"));
}

/// The types of release 0.3.0.
mod released {
    use serde::{Deserialize, Serialize};

    type NodeId = u64;
    type JobId = u128;

    #[derive(Default, Serialize, Deserialize)]
    struct JobCounts {
        waiting: usize,
        delayed: usize,
        running: usize,
        failed: usize,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) struct Question {}

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    pub(super) struct Report {
        version: String,
        uptime: f64,
        has_leader: bool,
        fault: Option<String>,
        links: Vec<LinkReport>,
        senders: Vec<SendersReport>,
        receivers: Vec<ReceiverReport>,
        workers: Vec<WorkerReport>,
        servers: Vec<ServerReport>,
        queues: Vec<QueueReport>,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct LinkReport {
        node: NodeId,
        is_up: bool,
        silent: Option<f64>,
        round_trip: Option<f64>,
        cuts: u64,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct SendersReport {
        name: String,
        is_service: bool,
        accepted: f64,
        taken: f64,
        open: u64,
        past: Vec<u64>,
        failed: u64,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct ReceiverReport {
        channel: String,
        taken: f64,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct WorkerReport {
        channel: String,
        places: u64,
        running: u64,
        oldest: Option<(JobId, f64)>,
        done: f64,
        failed: f64,
        failed_in_row: u64,
        last_failure: String,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct ServerReport {
        service: String,
        places: u64,
        running: u64,
        answered: f64,
        failed: f64,
        times: Vec<(u64, u64)>,
        past: Vec<u64>,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct QueueReport {
        name: String,
        counts: JobCounts,
        is_paused: bool,
        pushed: f64,
        done: f64,
        past: Vec<u64>,
        oldest: Option<f64>,
        refusal: Option<String>,
        running: Vec<(JobId, String)>,
        failed: Vec<FailedReport>,
        retried: Option<(String, usize)>,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct FailedReport {
        reason: String,
        count: usize,
        jobs: Vec<FailedJob>,
    }

    #[derive(Serialize, Deserialize)]
    struct FailedJob {
        id: JobId,
        text: String,
        attempts: u32,
        age: f64,
    }
}
