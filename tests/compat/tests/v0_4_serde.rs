//! The serde forms that public types had in release 0.4.0 (commit f675b896). This file is never edited.

#![allow(warnings, clippy::all, reason = "it is never edited")]

use std::{fmt::Debug, time::Duration};

use dchan::{
    Cron, JobEnd, JobId, JobState, JobStatus, Priority, PushOutcome, QueueChange, QueueJob,
    QueueStatus, ScheduleStatus, Timing,
    core::{Durations, decode},
    every,
    overview::{Act, ChannelRow, CopyState, Snapshot},
    testing::Cluster,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// Asserts the form of a value by name, as in JSON, and by position, as in postcard.
#[track_caller]
fn has_forms<T>(value: T, named: Value, positional: &[u8])
where
    T: Debug + PartialEq + Serialize + DeserializeOwned,
{
    assert_eq!(json!(value), named);
    assert_eq!(serde_json::from_value::<T>(named).unwrap(), value);
    assert_eq!(decode(positional), Some(value));
}

/// The same for the first variants of an enum, which have no fields.
#[track_caller]
fn has_variants<T>(variants: impl IntoIterator<Item = T>, names: &str)
where
    T: Debug + PartialEq + Serialize + DeserializeOwned,
{
    let mut names = (0..).zip(names.split(' '));
    for variant in variants {
        let (index, name) = names.next().unwrap();
        has_forms(variant, json!(name), &[index]);
    }
}

/// Asserts that a value is read, and is written with all that it had. Its structs may have further fields.
#[track_caller]
fn is_kept<T: Serialize + DeserializeOwned>(recorded: Value) {
    fn includes(found: &Value, recorded: &Value) -> bool {
        match (found, recorded) {
            (Value::Object(found), Value::Object(recorded)) => recorded
                .iter()
                .all(|(name, field)| found.get(name).is_some_and(|found| includes(found, field))),
            (Value::Array(found), Value::Array(recorded)) => {
                found.len() == recorded.len()
                    && found.iter().zip(recorded).all(|(found, item)| includes(found, item))
            }
            _ => found == recorded,
        }
    }
    let found = json!(serde_json::from_value::<T>(recorded.clone()).unwrap());
    assert!(includes(&found, &recorded), "expected {recorded}\n   found {found}");
}

#[track_caller]
fn has_names(found: &Value, names: &str) {
    for name in names.split(' ') {
        assert!(found.get(name).is_some(), "{name} is not in {found}");
    }
}

#[test]
fn enums_have_their_names_and_positions() {
    use JobStatus::*;
    has_variants(
        [Waiting, Delayed, Running, Failed, Done, Cancelled, Unknown, Expired],
        "Waiting Delayed Running Failed Done Cancelled Unknown Expired",
    );
    has_variants([Priority::High, Priority::Normal, Priority::Low], "High Normal Low");
    has_variants(
        [CopyState::InStep, CopyState::CatchingUp, CopyState::Missing],
        "in-step catching-up missing",
    );
    has_forms(Act::Cancel, json!("cancel"), &[4]);
    has_forms(JobEnd::Done, json!("Done"), &[0]);
    has_forms(JobEnd::Failed("no".into()), json!({"Failed": "no"}), b"\x01\x02no");
    has_forms(JobEnd::Cancelled, json!("Cancelled"), &[2]);
    has_forms(JobEnd::Expired, json!("Expired"), &[3]);
    has_forms(JobEnd::Unknown, json!("Unknown"), &[4]);
    has_forms(PushOutcome::Added(JobId(7)), json!({"Added": 7}), &[0, 7]);
    let known = PushOutcome::Known { id: JobId(7), state: Some(JobState::Failed) };
    has_forms(known, json!({"Known": {"id": 7, "state": "Failed"}}), &[1, 7, 1, 3]);
    let discard = QueueChange::DiscardAll(Some(JobState::Delayed));
    has_forms(discard, json!({"DiscardAll": "Delayed"}), &[6, 1, 1]);
    has_forms(every(Duration::from_millis(100)), json!({"Every": 100}), &[0, 100]);
    let cron = Timing::from(Cron::new("@daily").unwrap());
    let named = json!({"Cron": {"expression": "@daily", "zone": "UTC"}});
    has_forms(cron, named, b"\x01\x06@daily\x03UTC");
}

#[test]
fn jobs_queues_and_schedules_have_their_fields() {
    let time = json!({"secs_since_epoch": 1_800_000_000, "nanos_since_epoch": 0});
    is_kept::<QueueJob>(json!({
        "id": 7, "state": "Delayed", "attempts": 2, "pushed_at": time,
        "due_in": {"secs": 3, "nanos": 0}, "reason": "busy", "unique": "key", "number": 9,
        "priority": "High", "group": "acme", "expires_in": {"secs": 4, "nanos": 0},
    }));
    is_kept::<QueueStatus>(json!({
        "name": "mails", "jobs": {"waiting": 1, "delayed": 2, "running": 3, "failed": 4},
        "is_paused": true, "attempts": 3, "fault": "why", "is_closed": true,
        "is_paused_everywhere": true, "is_replicated": true, "limits": "3 at once", "schedules": 2,
    }));
    is_kept::<ScheduleStatus>(json!({
        "name": "often", "timing": {"Every": 100}, "next": time, "last_job": 7, "skipped": 2,
        "problem": "why",
    }));
}

#[test]
fn the_rows_of_the_overview_have_their_fields() {
    is_kept::<ChannelRow>(json!({
        "name": "mails", "replicated": true, "incomplete": true,
        "dispatch": {
            "limits": "3 at once", "held_back": 2, "held_back_by": "3 at once",
            "priorities": [{"priority": "high", "waiting": 2, "oldest": 1.5}],
            "groups": [{"group": "acme", "jobs": 5}],
            "schedules": [
                {"name": "often", "timing": "every 5s", "next": 0.5, "skipped": 1, "problem": "why"},
            ],
            "running": [{"id": "7", "job": "text", "attempts": 1, "ago": 2.5}],
        },
    }));
    is_kept::<Snapshot>(json!({
        "copies": [{
            "node": "one:7001", "state": "catching-up", "reason": "why", "leads": true,
            "founder": true, "votes": true,
        }],
        "hints": [{"kind": "one-disk"}],
    }));
}

#[tokio::test(start_paused = true)]
async fn metrics_have_their_fields() {
    let cluster = Cluster::start(2).founders(1).await;
    let (node, other) = (cluster.node(0), cluster.node(1));
    other.queue::<u32>("mails").replicated().await.unwrap().push(7).await.unwrap();
    let _worker = node.worker::<u32>("idle").await.unwrap();
    let _server = node.serve("echo", async |number: u32| number).await.unwrap();
    let metrics = json!(node.metrics());
    has_names(&metrics, "queue_activity queue_faults");
    has_names(&metrics["list"]["status"], "lacks_vote");
    has_names(&metrics["peers"][other.id().0.to_string()], "needed");
    has_names(&metrics["broadcasts"], "relayed_bytes held_bytes referred_bytes trees moves");
    has_names(&metrics["broadcasts"], "evictions");
    has_names(&metrics["workers"][0], "id namespace slots running done attempts_failed runs");
    has_names(&metrics["servers"][0], "id service slots running failed answered");
    has_names(&metrics["replica"], "has_leader fault");
    let leader = &metrics["replica"]["leader"];
    has_names(leader, "in_step catching_up missing full queues");
    let activity = &leader["queue_activity"]["mails"];
    has_names(activity, "oldest_waiting paused pushed pushes_failed done failed attempts_failed");
    has_names(activity, "waits runs cancelled expired ticks ticks_skipped held_back");
    has_names(activity, "oldest_by_priority");

    let mut durations = Durations::default();
    durations.record(Duration::from_micros(100));
    let mut counts = [0; 21];
    counts[0] = 1;
    assert_eq!(json!(durations), json!({"counts": counts, "sum": {"secs": 0, "nanos": 100_000}}));
}
