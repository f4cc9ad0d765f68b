//! Pushes, lists and imports of more jobs than one request holds.

use dchan::Node;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::{
    process::Cluster,
    replicated::{each, json, ok, one, run},
};

/// More than one part of a printed list.
const MANY: usize = 4500;

/// Returns lines that begin with their numbers from 1, and have at least this length.
fn lines(count: usize, len: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for number in 1..=count {
        lines.push(format!("{number}.{}", "x".repeat(len)));
    }
    lines
}

fn texts(cluster: &Cluster, args: &str) -> Value {
    each(&json(cluster, &format!("jobs {args} --json")), "text")
}

#[test]
fn a_long_list_has_each_job_once_and_in_order() {
    let (cluster, _node) = one();
    let lines = lines(MANY, 1);
    ok(&cluster, "push q --group g", &lines.join("\n"));

    assert_eq!(texts(&cluster, "q --count 1200"), json!(lines[..1200]));
    assert_eq!(texts(&cluster, "q --count 9000 --group g"), json!(lines));
    assert_eq!(texts(&cluster, "q --count 9000 --contains x"), json!(lines));
    assert_eq!(ok(&cluster, "jobs q --state failed --json", "").out, "[]\n");

    let table = ok(&cluster, "jobs q --count 9000", "").out;
    let (counts, jobs) = table.split_once("\n\nJOB ").unwrap();
    assert!(counts.starts_with("QUEUE"), "{counts}");
    let payloads: Vec<_> =
        jobs.lines().skip(1).map(|row| row.split('\'').nth(1).unwrap()).collect();
    assert_eq!(payloads, lines);
}

#[test]
fn the_jobs_of_a_push_share_their_commits() {
    let cluster = Cluster::of::<1>();
    let runtime = Runtime::new().unwrap();
    let builder = Node::builder(&cluster.founder).peers(&cluster.founders);
    let founder = runtime.block_on(builder.data_dir(cluster.data(0)).start()).unwrap();
    let count_commits = || founder.metrics().replica.unwrap().writes.count();
    ok(&cluster, "push q", "");

    // A file is read in one piece. The first job goes alone, and a commit holds at least 1,024 or 512 KiB of the others,
    // unless it has begun before they were all there.
    let before = count_commits();
    ok(&cluster, "push q", &lines(MANY, 10).join("\n"));
    let commits = count_commits() - before;
    assert!(commits <= 10, "{commits}");

    let before = count_commits();
    ok(&cluster, "push q", &lines(60, 132_000).join("\n"));
    let commits = count_commits() - before;
    assert!(commits <= 35, "{commits}");

    runtime.block_on(founder.shutdown()).unwrap();
}

#[test]
fn small_jobs_do_not_overtake_large_ones() {
    let (cluster, _node) = one();
    let mut lines = lines(12, 1);
    for at in [2, 3, 7] {
        lines[at] += &"x".repeat(600_000);
    }

    ok(&cluster, "push q", &lines.join("\n"));
    assert!(texts(&cluster, "q") == json!(lines));
}

#[test]
fn a_refusal_among_many_pushes_in_flight_names_its_own_line() {
    let (cluster, _node) = one();
    ok(&cluster, "push q", "");
    ok(&cluster, "jobs q --at-most 1500", "");

    let lines = lines(MANY, 1);
    let pushed = run(&cluster, "push q", &(lines.join("\n") + "\n"));
    for expected in ["line 1501: ", "not in the queue: line 1501 to line 4500", "pushed=1500 "] {
        assert!(pushed.code == 4 && pushed.err.contains(expected), "{pushed:?}");
    }
    assert_eq!(texts(&cluster, "q --count 9000"), json!(lines[..1500]));
}

#[test]
fn many_removed_jobs_are_revived_in_order() {
    let (cluster, _node) = one();
    let lines = lines(1200, 1);
    ok(&cluster, "push q", &lines.join("\n"));
    let export = ok(&cluster, "jobs q --export", "").out;
    ok(&cluster, "push copy --import", &export);
    ok(&cluster, "jobs copy --discard all", "");

    let repeated = ok(&cluster, "push copy --import", &export);
    assert!(repeated.err.contains("1200 jobs in no queue: discarded"), "{repeated:?}");
    ok(&cluster, "push copy --import --revive", &export);
    assert_eq!(texts(&cluster, "copy --count 9000"), json!(lines));
}
