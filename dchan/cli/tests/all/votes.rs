//! Who votes, shown and changed by commands while messages flow.

use std::{
    fs::{self, File},
    io::Write,
    process::Stdio,
    time::Duration,
};

use dchan::core::internal::environment::wall_clock;

use crate::{
    process::{Cluster, Process, until},
    replicated::ok,
};

/// Runs `dchan founders` with these arguments, through the node at `peer`. Returns its exit code, and what it has printed.
fn founders(cluster: &Cluster, peer: &str, args: &[&str]) -> (i32, String) {
    let printed = cluster.path("founders");
    let mut command = cluster.program();
    command.arg("founders").args(args).args(["--cluster", "test", "--peers", peer]);
    let mut process = cluster.spawn(command.stdout(File::create(&printed).unwrap()));
    let code = process.wait().code().unwrap();
    (code, fs::read_to_string(printed).unwrap() + &process.stderr())
}

/// A node that joins the cluster of the node at `peer`, and its address.
fn node(cluster: &Cluster, peer: &str) -> (Process, String) {
    let mut command = cluster.program();
    command.args(["node", "--listen", "127.0.0.1:0", "--cluster", "test", "--peers", peer]);
    let node = cluster.spawn(&mut command).ready();
    let said = node.stderr();
    let (_, addr) = said.split_once("addr=").unwrap();
    let addr = addr.split_whitespace().next().unwrap().to_owned();
    (node, addr)
}

/// Runs a command that joins the cluster, and returns its exit code and all that it has printed.
fn run(cluster: &Cluster, args: &[&str]) -> (i32, String) {
    let printed = cluster.path("printed");
    let mut process = cluster.run(args, Stdio::null(), File::create(&printed).unwrap().into());
    let code = process.wait().code().unwrap();
    (code, fs::read_to_string(printed).unwrap() + &process.stderr())
}

fn recover(cluster: &Cluster, at: usize, option: Option<&str>) -> (i32, String) {
    let done = cluster
        .program()
        .args(["recover", "--data"])
        .arg(cluster.data(at))
        .args(option)
        .output()
        .unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

#[test]
fn a_founder_needs_a_data_directory_unless_that_is_waived() {
    let mut cluster = Cluster::of::<1>();
    cluster.options = vec!["--cluster".into(), "test".into()];
    let mut first = cluster.program();
    let _first = cluster
        .spawn(first.args(cluster.args(0, &["node", "--cluster", "test"])))
        .ready();
    let (_second, second) = node(&cluster, &cluster.founder);
    let (code, text) = run(&cluster, &["founders", "add", &second, "--force"]);
    assert!(code == 1 && text.contains("has no data directory"), "{text}");
    let (code, text) = run(&cluster, &["founders", "add", &second, "--without-data-dir"]);
    assert!(code == 0 && text.contains("Set --peers (DCHAN_PEERS) to 127.0.0.1:"), "{text}");
}

#[test]
fn a_cluster_without_a_majority_is_shown_and_recovered() {
    let cluster = Cluster::of::<3>();
    let [mut survivor, lost @ ..] = [0, 1, 2].map(|at| cluster.node(at)).map(Process::ready);
    let lines = cluster.path("lines");
    fs::write(&lines, "a\nb\nc\n").unwrap();
    let received = cluster.path("received");
    let _receiver = cluster.recv(&received, &[]);
    drop(lost);

    let (code, text) = run(&cluster, &["top", "--json"]);
    assert!(code == 1 && text.contains("\"no-leader\""), "{text}");
    let (code, text) = run(&cluster, &["founders"]);
    assert!(
        code == 1 && text.contains("no-leader") && text.matches("down\n").count() == 2,
        "{text}"
    );
    let (code, text) =
        run(&cluster, &["founders", "remove", &cluster.founders[1], "--within", "6s"]);
    assert!(code == 1 && text.contains("not changed"), "{text}");
    let (code, text) = run(&cluster, &["list"]);
    assert!(code == 0 && text.contains("lines") && text.contains("no leader"), "{text}");
    assert!(run(&cluster, &["jobs"]).1.contains("no-leader"));

    let (code, text) = recover(&cluster, 0, Some("--yes"));
    assert!(code == 3 && text.contains("stop that node first"), "{text}");
    survivor.signal("-TERM");
    survivor.wait();
    let (code, text) = recover(&cluster, 9, Some("--yes"));
    assert!(code == 2 && !cluster.data(9).exists(), "{text}");
    fs::write(cluster.data(8), "").unwrap();
    assert_eq!(recover(&cluster, 8, Some("--yes")).0, 2, "it is a file");
    let (code, text) = recover(&cluster, 0, None);
    assert!(code == 2 && text.contains("confirm with --yes"), "{text}");
    let (code, text) = recover(&cluster, 0, Some("--dry-run"));
    assert!(code == 0 && text.contains(&cluster.founders[2]) && text.contains("index"), "{text}");
    let (code, text) = recover(&cluster, 0, Some("--yes"));
    assert!(code == 0 && text.contains("is the only founder"), "{text}");
    let _survivor = cluster.node(0).ready();
    cluster.send(&lines).ends_with(0);
    assert_eq!(fs::read_to_string(&received).unwrap(), "a\nb\nc\n");
}

/// It cannot register, so the view still has its previous process. The other founders have no view at all.
#[test]
fn a_founder_that_restarts_without_a_majority_is_shown_as_running() {
    let cluster = Cluster::of::<3>();
    let all = [0, 1, 2].map(|at| cluster.node(at)).map(Process::ready);
    // The next fsynced entry also stores that the earlier ones are committed.
    drop(cluster.recv(&cluster.path("received"), &[]));
    drop(all);
    (1..3).for_each(|at| fs::remove_dir_all(cluster.data(at)).unwrap());
    let [survivor, _wiped @ ..] = [0, 1, 2].map(|at| cluster.node(at));
    let (code, text) = run(&cluster, &["top", "--once"]);
    assert!(code == 1 && text.contains("no leader with a quorum"), "{text}");
    let (code, text) = run(&cluster, &["founders"]);
    assert!(code == 1 && text.matches("down\n").count() == 2, "{text}");

    until("top advises a recovery", || {
        let (_, text) = run(&cluster, &["top", "--once"]);
        text.contains("run, but have lost their data directories")
            && text.contains("or run `dchan recover`")
    });

    drop(survivor);
    assert_eq!(recover(&cluster, 0, Some("--yes")).0, 0);
    let _survivor = cluster.node(0).ready();
    until("the problem is gone", || {
        let (_, text) = run(&cluster, &["top", "--json"]);
        text.contains("troubles") && !text.contains("no-leader")
    });
}

#[test]
fn a_first_founder_that_returns_empty_with_its_old_list_reports_a_second_cluster() {
    let cluster = Cluster::of::<3>();
    let with_old_list = |at: usize| {
        let mut command = cluster.program();
        command.args(["node", "--listen", &cluster.founders[at], "--peers", &cluster.founder]);
        cluster.spawn(command.arg("--data").arg(cluster.data(at)))
    };
    let first = with_old_list(0).ready();
    let _others = [1, 2].map(|at| with_old_list(at).ready());
    for added in &cluster.founders[1..] {
        let (code, text) = run(&cluster, &["founders", "add", added]);
        assert_eq!(code, 0, "{text}");
    }
    drop(first);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    let first = with_old_list(0);
    until("it reports the fault", || first.stderr().contains("has founded a second cluster"));
    for _ in 0..6 {
        let (code, text) = run(&cluster, &["founders"]);
        assert!(code == 0 && text.contains(&cluster.founders[2]), "{text}");
    }
}

/// A node that has just joined knows the leader.
#[test]
fn the_leader_is_shown_each_time() {
    let cluster = Cluster::start();
    for _ in 0..10 {
        let (code, text) = founders(&cluster, &cluster.founder, &[]);
        assert!(code == 0 && text.contains("  leader\n"), "{text}");
    }
}

#[test]
fn a_cluster_that_was_tried_out_alone_gets_three_founders_and_loses_the_first() {
    let mut cluster = Cluster::start();
    let first = cluster.founder.clone();
    let (_second, second) = node(&cluster, &first);
    let (_third, third) = node(&cluster, &first);
    let received = cluster.path("received");
    let receiver = cluster.recv(&received, &[]);
    let mut sender = cluster.run(&["send", "lines"], Stdio::piped(), Stdio::null());
    let mut lines = sender.child.stdin.take().unwrap();
    let mut say = |line: &str| {
        writeln!(lines, "{line}").unwrap();
        until("the line arrives", || fs::read_to_string(&received).unwrap().contains(line));
    };
    say("one");
    let (code, text) = founders(&cluster, &first, &["add"]);
    assert_eq!(code, 2, "{text}");
    let (code, text) = founders(&cluster, &first, &["add", &second, &third]);
    assert!(code == 2 && text.contains("found 2 addresses"), "{text}");
    let (code, text) = founders(&cluster, &first, &["remove", &second]);
    assert!(code == 1 && text.contains("is no founder"), "{text}");
    for new in [&second, &third] {
        let (code, text) = founders(&cluster, &first, &["add", new]);
        assert!(code == 0 && text.contains(new.as_str()), "{text}");
    }
    say("two");
    cluster.kill_founder();
    // Another receiver can be opened, so there is a majority.
    let (_fourth, fourth) = node(&cluster, &second);
    let (code, text) = founders(&cluster, &second, &["replace", &first, &fourth]);
    assert!(code == 0 && text.contains(&fourth) && !text.contains(&first), "{text}");
    say("three");
    drop(lines);
    sender.ends_with(0);
    sender.has_ledger(3, 3, 0);
    receiver.signal("-TERM");
}

#[test]
fn the_directory_of_a_trial_does_not_keep_the_only_vote() {
    let cluster = Cluster::of::<3>();
    let mut alone = cluster.program();
    alone.args(["node", "--listen", &cluster.founder, "--peers", &cluster.founder]);
    drop(cluster.spawn(alone.arg("--data").arg(cluster.data(0))).ready());

    let first = cluster.node(0);
    until("it names the way out", || {
        first.stderr().contains("To go on alone, list only this node")
    });
    let _others = [1, 2].map(|at| cluster.node(at)).map(Process::ready);
    let first = first.ready();

    ok(&cluster, "push mails", "a\nb\n");
    until("all replicas vote", || {
        let (_, text) = run(&cluster, &["founders"]);
        text.matches("in step").count() == 3 && !text.contains("no vote yet")
    });
    drop(first);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    assert_eq!(ok(&cluster, "jobs mails --export", "").out.lines().count(), 2);
}

#[test]
fn a_change_that_is_not_confirmed_in_time_may_still_happen() {
    let cluster = Cluster::start();
    let (new, addr) = node(&cluster, &cluster.founder);
    // The leader waits a second for a frozen node before it refuses. On a busy machine the command may use up its time
    // before it sends the change, and is then repeated.
    until("the exit code is 7", || {
        new.signal("-STOP");
        let (code, text) = run(&cluster, &["founders", "add", &addr, "--within", "900ms"]);
        new.signal("-CONT");
        assert!([1, 3, 7].contains(&code), "{code}: {text}");
        assert_eq!(code == 7, text.contains("the change may still happen"), "{text}");
        code == 7
    });
}

#[test]
fn top_names_a_listed_founder_without_a_vote() {
    let cluster = Cluster::of::<3>();
    let mut first = cluster.program();
    first.args(["node", "--listen", &cluster.founder, "--peers", &cluster.founder]);
    let _first = cluster.spawn(&mut first).ready();
    let _others = [1, 2].map(|at| cluster.node(at).ready());
    let is_named = || run(&cluster, &["top", "--json"]).1.contains("\"no-vote\"");
    until("both are named", || {
        let (code, text) = run(&cluster, &["top", "--once"]);
        code == 0 && text.contains("are named as founders, but have no vote")
    });
    for added in &cluster.founders[1..] {
        let (code, text) = run(&cluster, &["founders", "add", added]);
        assert_eq!(code, 0, "{text}");
    }
    until("neither is named", || !is_named());
}

#[test]
fn top_names_a_node_that_has_yielded_to_a_copy_of_its_directory() {
    let cluster = Cluster::of::<3>();
    let [_first, _second, original] = [0, 1, 2].map(|at| cluster.node(at)).map(Process::ready);
    original.signal("-STOP");
    let copied = cluster.path("copy");
    fs::create_dir(&copied).unwrap();
    let files = fs::read_dir(cluster.data(2)).unwrap().map(Result::unwrap);
    for file in files.filter(|file| file.path().is_file()) {
        fs::copy(file.path(), copied.join(file.file_name())).unwrap();
    }
    let args = ["node", "--name", "copy", "--data", copied.to_str().unwrap()];
    let _copy = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    original.signal("-CONT");
    let expected = format!("{} is shut out, because copy (127.0.0.1:", cluster.founders[2]);
    until("it is named", || {
        let (code, text) = run(&cluster, &["top", "--once"]);
        code == 1 && text.contains(&expected)
    });
}

#[test]
fn a_dry_run_of_a_recovery_shows_when_the_queues_last_changed() {
    let cluster = Cluster::of::<1>();
    let founder = cluster.node(0).ready();
    let began = wall_clock();
    let mut push = cluster.run(&["push", "jobs"], Stdio::piped(), Stdio::null());
    push.child.stdin.take().unwrap().write_all(b"job\n").unwrap();
    push.ends_with(0);
    drop(founder);
    let ended = wall_clock();

    let (_, text) = recover(&cluster, 0, Some("--dry-run"));
    let time = text
        .lines()
        .find_map(|line| line.strip_prefix("their last entry"))
        .expect(&text);
    let time: jiff::Timestamp = time.trim().parse().unwrap();
    let time = std::time::SystemTime::try_from(time).unwrap();
    // It is shown in whole seconds.
    assert!(began - Duration::from_secs(1) <= time && time <= ended, "{text}");
}
