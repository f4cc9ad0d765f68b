//! Queues as operators use them: pushes, changes, monitoring, changes of founders, export and import.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    process::Stdio,
};

use serde_json::{Value, json};

use crate::process::{Cluster, Process, until};

/// What a command has printed.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) code: i32,
    pub(super) out: String,
    pub(super) err: String,
}

/// Runs a command to its end. Its arguments are separated by spaces.
pub(super) fn run(cluster: &Cluster, args: &str, input: &str) -> Ended {
    let (from, to) = (cluster.path("input"), cluster.path("output"));
    fs::write(&from, input).unwrap();
    let args: Vec<_> = args.split(' ').collect();
    let mut process =
        cluster.run(&args, File::open(from).unwrap().into(), File::create(&to).unwrap().into());
    let code = process.wait().code().unwrap();
    Ended { code, out: fs::read_to_string(to).unwrap(), err: process.stderr() }
}

/// Runs a command that must succeed.
#[track_caller]
pub(super) fn ok(cluster: &Cluster, args: &str, input: &str) -> Ended {
    let ended = run(cluster, args, input);
    assert_eq!(ended.code, 0, "{args}: {ended:?}");
    ended
}

pub(super) fn json(cluster: &Cluster, args: &str) -> Value {
    let ended = run(cluster, args, "");
    serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{args}: {ended:?}"))
}

/// Returns one field of each object in an array.
pub(super) fn each(array: &Value, field: &str) -> Value {
    array.as_array().unwrap().iter().map(|one| one[field].clone()).collect()
}

pub(super) fn three() -> (Cluster, [Process; 3]) {
    let cluster = Cluster::of::<3>();
    let nodes = [0, 1, 2].map(|at| cluster.node(at)).map(Process::ready);
    (cluster, nodes)
}

pub(super) fn one() -> (Cluster, Process) {
    let cluster = Cluster::of::<1>();
    let node = cluster.node(0).ready();
    (cluster, node)
}

/// Starts a worker. Its options must precede its command.
pub(super) fn work(cluster: &Cluster, args: &[&str], stdout: Stdio) -> Process {
    let mut command = cluster.program();
    command.args(["work", "--listen", "127.0.0.1:0", "--peers", &cluster.founders.join(",")]);
    cluster.spawn_with(command.args(args), Stdio::null(), stdout).ready()
}

pub(super) fn leader(cluster: &Cluster) -> usize {
    let queues = json(cluster, "jobs --json");
    cluster.founders.iter().position(|addr| queues[0]["addr"] == *addr).unwrap()
}

#[test]
fn a_plain_push_is_in_the_backup_and_outlasts_the_disk_of_the_leader() {
    let (cluster, mut nodes) = three();
    let numbers: BTreeSet<_> = (1..=100).map(|number| format!("{number}\n")).collect();
    ok(&cluster, "push mails", &numbers.iter().cloned().collect::<String>());

    let backup = cluster.path("backup").display().to_string();
    ok(&cluster, &format!("backup {backup}"), "");
    let exported = ok(&cluster, &format!("jobs mails --export --from {backup}"), "");
    assert_eq!(exported.out.lines().count(), 100);

    let lost = leader(&cluster);
    nodes[lost].kill();
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    let _replacement = cluster.node(lost).ready();

    let done = cluster.path("done");
    let _worker =
        work(&cluster, &["mails", "--", "echo", "{}"], File::create(&done).unwrap().into());
    until("all jobs have run", || {
        let text = fs::read_to_string(&done).unwrap();
        text.split_inclusive('\n').map(String::from).collect::<BTreeSet<_>>() == numbers
    });
}

#[test]
fn a_queue_is_listed_once_and_changed() {
    let (cluster, _nodes) = three();
    ok(&cluster, "push mails", "a\na\n");
    let pushed = ok(&cluster, "push mails --unique k --after 1h", "c\nc\n");
    assert!(pushed.err.contains("pushed=1 known=1"), "{pushed:?}");
    ok(&cluster, "jobs mails --pause", "");

    let queues = json(&cluster, "jobs --json");
    for (field, value) in
        [("queue", json!(["mails"])), ("paused", json!([true])), ("waiting", json!([2]))]
    {
        assert_eq!(each(&queues, field), value, "{queues}");
    }
    assert_eq!(each(&json(&cluster, "jobs mails --json"), "text"), json!(["c", "a", "a"]));
    let top = json(&cluster, "top --json");
    assert_eq!(each(&top["troubles"], "kind"), json!(["paused"]), "{top}");
    assert_eq!(each(&top["copies"], "state"), json!(["in-step", "in-step", "in-step"]));
    assert_eq!((&top["hints"], each(&top["channels"], "waiting")), (&json!([]), json!([2])));

    assert_eq!(ok(&cluster, "jobs mails --discard delayed", "").out, "1 job discarded\n");
    assert_eq!(ok(&cluster, "jobs mails --delete", "").out, "queue deleted, 2 jobs discarded\n");
    assert_eq!(run(&cluster, "jobs mails", "").code, 1);
}

#[test]
fn pushes_and_workers_outlive_the_leader_and_nothing_is_claimed_without_a_majority() {
    let (cluster, mut nodes) = three();
    let done = cluster.path("done");
    let _worker =
        work(&cluster, &["numbers", "--", "echo", "{}"], File::create(&done).unwrap().into());
    let mut pusher = cluster.run(&["push", "numbers"], Stdio::piped(), Stdio::null());
    let mut input = pusher.child.stdin.take().unwrap();
    let mut push = |numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| writeln!(input, "{number}").unwrap())
    };
    let seen = || Vec::from_iter(fs::read_to_string(&done).unwrap().lines().map(String::from));
    push(0..1);
    until("the first job is done", || !seen().is_empty());
    let first = leader(&cluster);
    push(1..50);
    nodes[first].kill();
    push(50..100);
    until("all jobs are done", || BTreeSet::from_iter(seen()).len() == 100);
    assert_eq!(ok(&cluster, "jobs numbers --pause", "").out, "paused\n");
    assert_eq!(seen().len(), 100, "no job runs twice");
    let top = json(&cluster, "top --json");
    assert!(
        each(&top["troubles"], "kind")
            .as_array()
            .unwrap()
            .contains(&json!("copy-missing")),
        "{top}"
    );
    assert_eq!(each(&top["channels"], "incomplete"), json!([false]), "{top}");

    nodes[leader(&cluster)].kill();
    push(100..101);
    let output = |name| Stdio::from(File::create(cluster.path(name)).unwrap());
    let mut jobs = cluster.run(&["jobs", "numbers", "--resume"], Stdio::null(), output("jobs"));
    let mut top = cluster.run(&["top", "--json"], Stdio::null(), output("top"));
    let (code, said) = (pusher.wait().code().unwrap(), pusher.stderr());
    let expected = if code == 7 {
        "perhaps in the queue: line 101"
    } else {
        "not in the queue: line 101"
    };
    assert!(
        [4, 7].contains(&code) && said.contains(expected) && said.contains("pushed=100 "),
        "{said}"
    );
    jobs.ends_with(4);
    assert!(jobs.stderr().contains("no leader of the replicated queues"), "{}", jobs.stderr());
    assert_eq!(fs::read_to_string(cluster.path("jobs")).unwrap(), "");
    top.ends_with(1);
    let top: Value = fs::read_to_string(cluster.path("top")).unwrap().parse().unwrap();
    assert!(top["troubles"].to_string().contains("queues-no-leader"), "{top}");
    assert_eq!(each(&top["channels"], "incomplete"), json!([true]), "{top}");
}

#[test]
fn a_leader_without_a_majority_names_the_copies_that_it_waits_for() {
    let (cluster, mut nodes) = three();
    ok(&cluster, "push mails", "a\n");
    let survivor = leader(&cluster);
    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    others.into_iter().for_each(|at| nodes[at].kill());
    for command in ["top --json", "jobs mails --pause"] {
        let ran = run(&cluster, command, "");
        let said = ran.out + &ran.err;
        let copies = said.split_once("waits for a majority of the copies [").expect(&said).1;
        let copies = copies.split_once(']').unwrap().0;
        assert!(others.iter().all(|at| copies.contains(&cluster.founders[*at])), "{said}");
    }
}

#[test]
fn jobs_of_a_leader_without_a_majority_do_not_count_as_messages_in_memory() {
    let (cluster, mut nodes) = three();
    ok(&cluster, "push mails", "a\nb\n");
    let survivor = leader(&cluster);
    (1..3).for_each(|offset| nodes[(survivor + offset) % 3].kill());
    // This fails only after the leader's lease has ended, so that `top` gets no report of the queue.
    assert_ne!(run(&cluster, "jobs mails --pause", "").code, 0);
    let top: Value = run(&cluster, "top --json", "").out.parse().unwrap();
    let (mails, troubles) = (&top["channels"][0], top["troubles"].to_string());
    assert!(troubles.contains("queues-no-leader") && !troubles.contains("no-workers"), "{top}");
    assert!(mails["incomplete"] == true && mails["waiting"] == 0, "{top}");
    assert_eq!(mails["in"].to_string(), "0.0");
}

#[test]
fn a_change_of_founders_waits_for_the_queues() {
    let (mut cluster, mut old) = one();
    ok(&cluster, "push mails", "a\n");
    let join = |options: &[&str]| {
        let node = cluster
            .run(&[&["node"], options].concat(), Stdio::null(), Stdio::null())
            .ready();
        let addr = node
            .stderr()
            .split_once("addr=")
            .unwrap()
            .1
            .split_whitespace()
            .next()
            .unwrap()
            .to_owned();
        (node, addr)
    };
    let (_diskless, addr) = join(&[]);
    let refused = run(&cluster, &format!("founders add {addr} --without-data-dir"), "");
    assert!(
        refused.code == 1 && refused.err.contains("cannot keep the replicated queues"),
        "{refused:?}"
    );

    let (_new, addr) = join(&["--data", cluster.data(1).to_str().unwrap()]);
    ok(&cluster, &format!("founders replace {} {addr}", cluster.founder), "");
    old.kill();
    cluster.founders = vec![addr];
    assert_eq!(each(&json(&cluster, "jobs mails --json"), "text"), json!(["a"]));
}

#[test]
fn jobs_in_all_states_are_exported_and_imported_once() {
    let (cluster, _node) = one();
    ok(&cluster, "push old --attempts 1 --header shop=eu", "bad\n");
    let worker = work(&cluster, &["old", "--", "false"], Stdio::null());
    until("the job has failed", || json(&cluster, "jobs --json")[0]["failed"] == 1);
    drop(worker);
    ok(&cluster, "jobs old --pause", "");
    ok(&cluster, "push old --after 1h --unique k --json", "{\"to\": [1, 2.5]}\n");
    let numbers: String = (0..300).map(|number| format!("{number}\n")).collect();
    ok(&cluster, "push old", &format!("{}\n{numbers}", "ä".repeat(300_000)));
    let exported = ok(&cluster, "jobs old --export", "").out;

    assert!(ok(&cluster, "push new --import", &exported).err.contains("pushed=303 known=0"));
    assert!(ok(&cluster, "push new --import", &exported).err.contains("pushed=0 known=303"));
    let parse = |line: &str| {
        let mut job: Value = serde_json::from_str(line).unwrap();
        job["due_in_ms"] = job["due_in_ms"].as_u64().unwrap().div_ceil(1_000_000).into();
        job
    };
    let [before, after] = [&exported, &ok(&cluster, "jobs new --export", "").out]
        .map(|text| Vec::from_iter(text.lines().map(parse)));
    assert!(before == after, "the jobs differ");
    assert_eq!(
        (&after[0]["state"], &after[0]["headers"]),
        (&json!("Failed"), &json!({"shop": "eu"}))
    );
    assert!(ok(&cluster, "jobs new", "").out.contains("ääää"));

    let first = exported.lines().next().unwrap();
    let input =
        [first, "{\"id\": 1}", &first.replace("\"value\":\"", "\"value\":\"////")].join("\n");
    let bad = run(&cluster, "push other --import", &input);
    assert!(bad.code == 1 && bad.err.contains("pushed=1 known=0 returned=2"), "{bad:?}");
    assert!(bad.err.contains("line 3 is no exported job: `value` does not fit"), "{bad:?}");
}

#[test]
fn a_remembered_id_is_not_pushed_again() {
    let (cluster, _node) = one();
    let push = "push mails --id 67e55044-10b1-426f-9247-bb680e5fe0c8 --remember 1h";
    assert!(ok(&cluster, push, "a\n").err.contains("pushed=1"));
    ok(&cluster, "jobs mails --discard all", "");
    assert!(ok(&cluster, push, "a\n").err.contains("pushed=0 known=1"));
    assert_eq!(run(&cluster, "push mails --remember 1h", "").code, 2);
}

#[test]
fn an_export_from_files_has_no_cancelled_job_and_repeats_no_last_attempt() {
    let (cluster, node) = one();
    ok(&cluster, "push q --attempts 1", "a\nb\n");
    let script = "sleep 600";
    let worker = work(&cluster, &["q", "--at-once", "2", "--", "sh", "-c", script], Stdio::null());
    let running = || each(&json(&cluster, "jobs q --state running --json"), "id");
    until("both run", || running().as_array().unwrap().len() == 2);
    let ids = running();
    // The worker must not report that it has stopped the job.
    worker.signal("-STOP");
    ok(&cluster, &format!("jobs q --cancel {}", ids[0].as_str().unwrap()), "");
    drop(node);

    let from_files = format!("jobs q --export --from {}", cluster.data(0).display());
    let exported: Value = serde_json::from_str(&ok(&cluster, &from_files, "").out).unwrap();
    assert_eq!([&exported["id"], &exported["state"]], [&ids[1], &json!("Failed")]);
}

#[test]
fn a_survivor_is_exported_and_recovered_with_its_jobs() {
    let (cluster, nodes) = three();
    ok(&cluster, "push mails", "a\nb\n");
    let (exported, survivor) = (ok(&cluster, "jobs mails --export", "").out, leader(&cluster));
    let data = cluster.data(survivor);
    let from_files =
        |name| run(&cluster, &format!("jobs {name} --export --from {}", data.display()), "");
    assert_eq!(from_files("mails").code, 4, "the node is running");
    drop(nodes);
    assert_eq!(from_files("mails").out, exported);
    assert_eq!(ok(&cluster, &format!("jobs --from {}", data.display()), "").out, "mails\n");
    let other = from_files("males");
    assert!(other.code == 1 && other.err.contains("mails"), "{other:?}");

    let recovered = cluster
        .program()
        .args(["recover", "--yes", "--data"])
        .arg(data)
        .output()
        .unwrap();
    let said = String::from_utf8(recovered.stdout).unwrap();
    assert!(said.contains("epoch 0, term") && said.contains("Later pushes are lost"), "{said}");
    let _survivor = cluster.node(survivor).ready();
    assert_eq!(ok(&cluster, "jobs mails --export", "").out, exported);
}

#[test]
fn the_damaged_copy_of_a_sole_founder_is_reported_and_salvaged() {
    let (cluster, mut node) = one();
    ok(&cluster, "push mails", "first\n");
    ok(&cluster, "push mails", "damaged\n");
    let salvage = || cluster.program().arg("salvage").arg(cluster.data(0)).output().unwrap();
    assert_eq!(salvage().status.code(), Some(3), "the node is running");
    node.signal("-TERM");
    node.ends_with(0);
    assert_eq!(salvage().status.code(), Some(0), "nothing is damaged");
    for file in fs::read_dir(cluster.data(0).join("replicated/copy"))
        .unwrap()
        .map(Result::unwrap)
    {
        let mut bytes = fs::read(file.path()).unwrap();
        if let Some(at) = bytes.windows(7).position(|part| part == b"damaged") {
            bytes[at] ^= 1;
            fs::write(file.path(), bytes).unwrap();
        }
    }
    let node = cluster.node(0).ready();
    until("top names the fault", || run(&cluster, "top --json", "").out.contains("copy-fault"));
    drop(node);
    let salvaged = salvage();
    assert_eq!(salvaged.status.code(), Some(1), "{salvaged:?}");
    let _node = cluster.node(0).ready();
    assert_eq!(json(&cluster, "jobs mails --json")[0]["text"], "first");
}

#[test]
fn a_recovery_ends_the_outage_of_founders_that_have_lost_their_replicas() {
    let (cluster, nodes) = three();
    ok(&cluster, "push mails --after 1h", "kept\n");
    until("all replicas have it", || {
        each(&json(&cluster, "top --json")["copies"], "state")
            == json!(["in-step", "in-step", "in-step"])
    });
    drop(nodes);
    for at in [1, 2] {
        fs::remove_dir_all(cluster.data(at).join("replicated")).unwrap();
    }

    let [survivor, _others @ ..] = [0, 1, 2].map(|at| cluster.node(at)).map(Process::ready);
    until("top advises a recovery", || {
        run(&cluster, "top --once", "")
            .out
            .contains("run `dchan recover` on a founder with its data")
    });

    drop(survivor);
    let mut recover = cluster.program();
    recover.args(["recover", "--yes", "--data"]).arg(cluster.data(0));
    cluster.spawn_with(&mut recover, Stdio::null(), Stdio::null()).ends_with(0);
    let _survivor = cluster.node(0).ready();
    until("nothing is critical", || run(&cluster, "top --once", "").code == 0);
    assert_eq!(each(&json(&cluster, "jobs mails --json"), "text"), json!(["kept"]));
}

#[test]
fn a_change_of_founders_that_the_queues_cannot_follow_is_not_reported_as_done() {
    let (cluster, mut nodes) = three();
    ok(&cluster, "push mails", "a\n");
    // The third founder keeps its vote in the membership, but cannot create a copy.
    nodes[2].kill();
    fs::remove_dir_all(cluster.data(2).join("replicated")).unwrap();
    fs::write(cluster.data(2).join("replicated"), "").unwrap();
    let _third = cluster.node(2).ready();
    let removed = run(&cluster, &format!("founders remove {} --within 6s", cluster.founder), "");
    assert!(removed.code == 7 && removed.err.contains("have not moved to them yet"), "{removed:?}");
    assert!(ok(&cluster, "founders", "").out.contains("former founder, still needed"));
}

#[test]
fn the_founder_that_a_rolled_back_majority_contradicts_rejoins_and_keeps_the_lost_jobs() {
    let (cluster, nodes) = three();
    ok(&cluster, "push q", "first\n");
    let backup = |at: usize| cluster.path(&format!("backup-{at}"));
    for at in [1, 2] {
        nodes[at].signal("-STOP");
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .args([cluster.data(at), backup(at)])
            .status();
        nodes[at].signal("-CONT");
        assert!(copied.unwrap().success());
    }
    for _ in 0..5 {
        ok(&cluster, "push lost", "job\n");
    }
    until("all copies have them", || {
        each(&json(&cluster, "top --json")["copies"], "state")
            == json!(["in-step", "in-step", "in-step"])
    });
    drop(nodes);
    for at in [1, 2] {
        fs::remove_dir_all(cluster.data(at)).unwrap();
        fs::rename(backup(at), cluster.data(at)).unwrap();
    }
    let [_second, third] = [1, 2].map(|at| cluster.node(at)).map(Process::ready);
    until("a push", || run(&cluster, "push q", "later\n").code == 0);

    let aside = cluster.data(0).join("replicated/diverged-1").display().to_string();
    let rejoin = || {
        let node = cluster.node(0).ready();
        until("the copy is reported and replaced", || {
            let top = json(&cluster, "top --json");
            let troubles = top["troubles"].to_string();
            troubles.contains(&aside)
                && troubles.contains("every queue")
                && each(&top["copies"], "state") == json!(["in-step", "in-step", "in-step"])
        });
        node
    };
    drop(rejoin());
    let _first = rejoin();
    drop(third);
    until("it votes", || run(&cluster, "push q", "last\n").code == 0);
    let exported = ok(&cluster, &format!("jobs lost --export --from {aside}"), "");
    assert_eq!(exported.out.lines().count(), 5);
}

#[test]
fn one_job_is_shown_with_its_error_as_lines() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --attempts 1 --group acme --header shop=eu", "a\u{1b}[2Jb\n");
    let id = json(&cluster, "jobs q --json")[0]["id"].as_str().unwrap().to_owned();
    let script = "echo first >&2; echo second >&2; exit 1";
    let _worker = work(&cluster, &["q", "--", "sh", "-c", script], Stdio::null());
    assert_eq!(run(&cluster, &format!("jobs q --wait {id}"), "").code, 1);
    let shown = ok(&cluster, &format!("jobs q {id}"), "").out;
    for part in ["1 of 1", "acme", "shop=eu", r"a\u{1b}[2Jb", "\n  first\n  second\n"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let as_json = || json(&cluster, &format!("jobs q {id} --json"));
    assert_eq!(as_json()["headers"], json!({"shop": "eu"}));
    ok(&cluster, &format!("jobs q --discard {id}"), "");
    assert_eq!(as_json(), json!({"id": id, "queue": "q", "state": "Cancelled"}));
    assert_eq!(run(&cluster, &format!("jobs q {:032}", 1), "").code, 1);
    assert_eq!(run(&cluster, &format!("jobs q {id} --delete"), "").code, 2);
}

#[test]
fn an_interrupted_export_says_that_it_is_incomplete() {
    let (cluster, _node) = one();
    // The second job does not fit into the pipe.
    ok(&cluster, "push q", &format!("a\n{}\n", "b".repeat(2_000_000)));
    let mut export = cluster.run(&["jobs", "q", "--export"], Stdio::null(), Stdio::piped());
    let mut stdout = export.child.stdout.take().unwrap();
    std::io::Read::read_exact(&mut stdout, &mut [0]).unwrap();
    export.signal("-TERM");
    export.ends_with(130);
    assert!(export.stderr().contains("the export is incomplete"), "{}", export.stderr());
}

#[test]
fn a_line_that_is_too_long_for_a_job_is_refused_with_the_limit() {
    let (cluster, _node) = one();
    let ended = run(&cluster, "push q", &("x".repeat(64 << 20) + "\nshort\n"));
    let refusal = "line 1 is too long: expected a job of less than 64 MiB";
    assert!(ended.code == 1 && ended.err.contains(refusal), "{ended:?}");
    assert_eq!(each(&json(&cluster, "jobs --json"), "waiting"), json!([1]));
}
