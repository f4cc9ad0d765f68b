//! The names and forms of the fields in JSON, which scripts read.

use std::{fs, process::Stdio};

use dchan::JobId;
use serde_json::{Value, json};

use crate::{
    calls::serve_script,
    process::{Cluster, until},
    replicated::{json, ok, one, work},
    work::work_script,
};

const ID: JobId = JobId(7);

/// Asserts that an object has these fields with these values.
#[track_caller]
fn assert_values(found: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(found.get(name), Some(value), "{name} in {found}");
    }
}

/// Asserts that an object has these fields, which are separated by spaces.
#[track_caller]
fn assert_names(found: &Value, names: &str) {
    for name in names.split(' ') {
        assert!(found.get(name).is_some(), "{name} is not in {found}");
    }
}

/// Returns the object in an array that has this value in a field.
#[track_caller]
fn find<'a>(array: &'a Value, field: &str, value: &Value) -> &'a Value {
    let found = array.as_array().unwrap().iter().find(|object| object[field] == *value);
    found.unwrap_or_else(|| panic!("no {field} is {value} in {array}"))
}

#[test]
fn queues_and_jobs_have_their_fields() {
    let (cluster, _node) = one();
    let options = "--after 2h --unique key --group acme --attempts 300 --header to=ann";
    ok(&cluster, &format!("push q --id {ID} {options}"), "later\n");
    ok(&cluster, "jobs q --at-most 5", "");

    let queue = &json(&cluster, "jobs --json")[0];
    assert_values(queue, &json!({"queue": "q", "addr": cluster.founder, "at_most": 5}));
    assert_values(queue, &json!({"paused": false, "restoring": false}));
    assert_values(queue, &json!({"waiting": 0, "delayed": 1, "running": 0, "failed": 0}));
    assert_names(queue, "node memory disk");

    let listed = &json(&cluster, "jobs q --json")[0];
    let shown = &json(&cluster, &format!("jobs q {ID} --json"));
    let counted = &json(&cluster, "jobs q --contains later --dry-run --json")["jobs"][0];
    for job in [listed, shown, counted] {
        assert_values(job, &json!({"id": ID.to_string(), "queue": "q", "state": "Delayed"}));
        assert_values(job, &json!({"attempts": 0, "reason": null, "text": "later"}));
        assert_values(job, &json!({"cause": null}));
        assert_values(job, &json!({"unique": "key", "group": "acme"}));
        assert!(job["age"].is_u64(), "{job}");
        assert!((3600..=7200).contains(&job["due_in"].as_u64().unwrap()), "{job}");
    }
    assert_values(shown, &json!({"max_attempts": 300, "headers": {"to": "ann"}}));
    assert_names(shown, "priority runtime failed_ago expires_in");
    assert_names(counted, "matched");
}

#[test]
fn a_batch_has_its_fields() {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push rows --batch {ID}"), "a\nb\n");
    ok(&cluster, &format!("push sums --after-batch {ID}"), "sum\n");

    let batch = json(&cluster, &format!("batch {ID} --json"));
    assert_values(&batch, &json!({"id": ID.to_string(), "closed": true, "ended": false}));
    assert_values(&batch, &json!({"total": 2, "unfinished": 2}));
    assert_values(&batch, &json!({"done": 0, "failed": 0, "removed": 0}));
}

#[test]
fn a_schedule_has_its_fields_also_in_top() {
    let (cluster, _node) = one();
    let options = "--every 1d --priority low --group acme --allow-overlap --text";
    ok(&cluster, &format!("schedule q daily {options}"), "report\r\n");
    ok(&cluster, "schedule q daily --pause", "");
    ok(&cluster, "schedule q daily --run-now", "");

    let schedule = &json(&cluster, "schedule --json")[0];
    assert_values(schedule, &json!({"queue": "q", "name": "daily", "paused": true, "next": null}));
    assert_values(schedule, &json!({"last_status": "waiting", "skipped": 0, "problem": null}));
    let job = &json(&cluster, "jobs q --json")[0];
    assert_values(job, &json!({"id": schedule["last_job"], "text": "report"}));
    assert_values(job, &json!({"priority": "low", "group": "acme"}));

    let top = json(&cluster, "top --json");
    assert_values(&top["copies"][0], &json!({"node": cluster.founder, "state": "in-step"}));
    assert_values(&top["copies"][0], &json!({"leads": true, "founder": true, "votes": true}));
    let dispatch = &find(&top["channels"], "name", &json!("q"))["dispatch"];
    assert_names(dispatch, "limits held_back held_back_by priorities groups running");
    assert_names(&dispatch["schedules"][0], "name timing next skipped problem");
}

#[test]
fn the_line_for_a_command_that_keeps_running_has_its_fields() {
    let (cluster, _node) = one();
    ok(&cluster, "jobs q --subscribe order.*", "");
    ok(&cluster, "publish order.placed --json --header to=ann", "[7]\n");

    let lines = cluster.path("lines");
    let args = ["q", "--keep-running", "--", "sh", "-c", "cat > \"$0\"; true"];
    let _worker = work(&cluster, &[&args[..], &[lines.to_str().unwrap()]].concat(), Stdio::null());
    let line: Value =
        until("the command has its job", || fs::read_to_string(&lines).ok()?.parse().ok());

    assert_values(&line, &json!({"attempt": 1, "job": [7], "topic": "order.placed"}));
    assert_eq!(line["headers"]["to"], "ann");
    assert_names(&line, "id idempotency_key");
}

#[test]
fn top_and_list_have_their_fields() {
    let cluster = Cluster::start();
    let _worker = work_script(&cluster, &[], "true");
    let _server = serve_script(&cluster, &[], "cat");
    let _receiver = cluster.recv(&cluster.path("received"), &[]);

    let top = json(&cluster, "top --json");
    assert_values(&top, &json!({"cluster": "test", "troubles": []}));
    assert_names(&top, "from hints");
    assert_names(&top["nodes"][0], "name silent up version votes leads trip hears of links");
    let channel = find(&top["channels"], "name", &json!("jobs"));
    assert_names(channel, "paused in out waiting past oldest running later failed reasons");
    let worker = &channel["workers"][0];
    assert_names(worker, "node places running job age done fails fails_in_row reason");
    let service = &top["services"][0];
    assert_names(service, "name rate errors p50 p99 usual busy places past");
    assert_names(&service["servers"][0], "node rate errors p50 p99 busy places");

    let list = json(&cluster, "list --json");
    assert_names(&list, "taps servers troubles channels services");
    let founder = find(&list["nodes"], "leader", &json!(true));
    assert_values(founder, &json!({"addr": cluster.founder, "votes": true}));
    assert!(founder["tags"].is_object(), "{founder}");
    let receiver = find(&list["receivers"], "channel", &json!("lines"));
    assert!(receiver["id"].is_string(), "{receiver}");
    assert_eq!(find(&list["nodes"], "id", &receiver["node"])["addr"], receiver["addr"]);
}
