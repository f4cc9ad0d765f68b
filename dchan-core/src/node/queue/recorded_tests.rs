//! The request and the answer of node service 0, as release 0.3.0 sends and reads them, with their schemas.
//!
//! Fields and variants are matched by name, so they may be added, but not renamed or removed. If a test fails, fix the code
//! and not the bytes.

use super::find::JobsHere;
use crate::{JobId, node::node_service::JOBS, received_as, replay, wire::NackReason};

const REQUEST: &[u8] = include_bytes!("recorded-0.3.0/request.bin");
const ANSWER: &[u8] = include_bytes!("recorded-0.3.0/answer.bin");

#[test]
fn the_request_is_compatible_with_0_3_0() {
    assert_eq!(JOBS, 0);
    let jobs: Vec<JobId> = replay(REQUEST).unwrap();
    assert_eq!(jobs, [JobId(1), JobId(u128::MAX)]);
    let released: Vec<released::JobId> = received_as(&jobs).unwrap();
    assert_eq!(released, [1, u128::MAX]);
}

#[test]
fn the_answer_is_compatible_with_0_3_0() {
    let answer: JobsHere = replay(ANSWER).unwrap();
    assert_eq!(answer.in_hand, [JobId(1), JobId(u128::MAX)]);
    assert_eq!(answer.done, [JobId(2)]);
    let failed = [
        (JobId(3), NackReason::Returned),
        (JobId(4), NackReason::Failed("busy".into())),
        (JobId(5), NackReason::Refused("bounced".into())),
        (JobId(6), NackReason::Undecodable),
        (JobId(7), NackReason::Later("throttled".into(), 1500)),
    ];
    assert_eq!(answer.failed, failed);
    assert_eq!(received_as::<released::JobsHere>(&answer).unwrap(), replay(ANSWER).unwrap());
}

/// The types of release 0.3.0.
mod released {
    use serde::Deserialize;

    pub(super) type JobId = u128;

    #[derive(Debug, PartialEq, Deserialize)]
    pub(super) struct JobsHere {
        in_hand: Vec<JobId>,
        done: Vec<JobId>,
        failed: Vec<(JobId, NackReason)>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum NackReason {
        Returned,
        Failed(String),
        Refused(String),
        Undecodable,
        Later(String, u64),
    }
}
