//! What differs between machines: suspends, users, few descriptors, no `/proc`, and the rules of Windows for files.

use std::{
    fs,
    net::TcpStream,
    os::unix::{
        fs::{MetadataExt, chown},
        process::CommandExt,
    },
    path::Path,
    process::{Command, Stdio},
};

use dchan_test_support::not_tested;
use serde_json::json;

use crate::{
    clock::{compile_library, library},
    process::{Cluster, Process, free_addresses, until},
    replicated::{json, ok, run, work},
    web::get,
};

const DCHAN: &str = env!("CARGO_BIN_EXE_dchan");
/// A user and a group that own nothing else.
const SERVICE_USER: u32 = 54_321;

/// Starts the sole founder with `command`, which runs the command line with the arguments that are added to it.
fn start_founder(cluster: &Cluster, command: &mut Command) -> Process {
    cluster.spawn_with(command.args(cluster.args(0, &["node"])), Stdio::null(), Stdio::null())
}

fn stop(mut node: Process) {
    node.signal("-TERM");
    node.ends_with(0);
}

fn is_root(cluster: &Cluster) -> bool {
    let is_root = cluster.dir.path().metadata().unwrap().uid() == 0;
    if !is_root {
        not_tested("only root can act as another user, or hide /proc");
    }
    is_root
}

/// Moves the clock that this file controls ahead.
fn set_ahead(cluster: &Cluster, clock: &str, seconds: u64) {
    // A file that is empty for a moment would be a jump of its own.
    fs::write(cluster.path("new"), seconds.to_string()).unwrap();
    fs::rename(cluster.path("new"), cluster.path(clock)).unwrap();
}

#[test]
fn a_suspend_ends_delays_and_a_jump_of_the_wall_clock_does_not() {
    const HOUR: u64 = 3600;
    let cluster = Cluster::of::<1>();
    let Some(library) = library(&cluster) else {
        return;
    };
    let mut command = cluster.program();
    command.env("LD_PRELOAD", library);
    command.env("TEST_WALL_CLOCK", cluster.path("wall"));
    command.env("TEST_BOOT_CLOCK", cluster.path("boot"));
    let _node = start_founder(&cluster, &mut command).ready();

    ok(&cluster, "push q --after 1h", "overdue\n");
    ok(&cluster, "push q --after 20h", "later\n");
    ok(&cluster, "schedule q tick --every 2h", "tick\n");

    set_ahead(&cluster, "wall", 8 * HOUR);
    // This push makes the queue read its clock.
    ok(&cluster, "push q --after 20h", "later\n");
    assert_eq!(json(&cluster, "jobs q --state waiting --json"), json!([]));

    // The worker waits before the suspend, so that no request wakes the queue after it.
    ok(&cluster, "push q", "first\n");
    let output = fs::File::create(cluster.path("ran")).unwrap();
    let _worker = work(&cluster, &["q", "--", "echo", "{}"], output.into());
    let ran = || {
        let text = fs::read_to_string(cluster.path("ran")).unwrap();
        let mut jobs: Vec<String> = text.lines().map(String::from).collect();
        jobs.sort();
        jobs
    };
    until("the worker has run a job", || ran() == ["first"]);
    until("the outcome is stored", || json(&cluster, "jobs q --state running --json") == json!([]));

    set_ahead(&cluster, "boot", 8 * HOUR);
    until("all that was due has run", || ran() == ["first", "overdue", "tick"]);
}

#[test]
fn idle_http_connections_leave_most_descriptors_to_the_node() {
    let cluster = Cluster::of::<1>();
    let http = free_addresses::<1>().remove(0);
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "ulimit -n 64 && exec \"$0\" \"$@\"", DCHAN])
        .env("DCHAN_HTTP", &http);
    let node = start_founder(&cluster, &mut shell).ready();

    let _idle: Vec<_> = (0..64).map(|_| TcpStream::connect(&http).unwrap()).collect();
    // The server accepts connections in order, so it has dealt with all others by now.
    assert_eq!(get(&http, "/live").next().unwrap(), "HTTP/1.1 200 OK");
    ok(&cluster, "push mails", "job\n");
    assert!(!node.stderr().contains("Too many open files"), "{}", node.stderr());
}

#[test]
fn root_is_refused_on_the_directory_of_a_service_and_a_foreign_file_is_named() {
    let cluster = Cluster::of::<1>();
    if !is_root(&cluster) {
        return;
    }

    // The service's user may be unable to reach the executable where it was built.
    let (executable, data) = (cluster.path("dchan"), cluster.data(0));
    assert!(Command::new("cp").arg(DCHAN).arg(&executable).status().unwrap().success());
    chown(cluster.dir.path(), Some(SERVICE_USER), None).unwrap();
    let as_service =
        || start_founder(&cluster, Command::new(&executable).uid(SERVICE_USER).gid(SERVICE_USER));
    let service = as_service().ready();
    ok(&cluster, "push mails", "job\n");
    stop(service);

    let mut root = cluster.node(0);
    root.ends_with(2);
    assert!(root.stderr().contains("belong to user 54321"), "{}", root.stderr());
    assert_eq!(files_of_root(&data), "");

    // Root has written a file by other means, such as a copy.
    let segments = fs::read_dir(data.join("replicated/copy")).unwrap();
    let mut paths = segments.map(|entry| entry.unwrap().path());
    let segment = paths.find(|path| path.extension().is_some_and(|it| it == "log")).unwrap();
    chown(&segment, Some(0), Some(0)).unwrap();
    let service = as_service();
    let complaint = format!("{} belongs to user 0", segment.display());
    until("the log names the file", || service.stderr().contains(&complaint));
}

fn files_of_root(dir: &Path) -> String {
    let found = Command::new("find").arg(dir).args(["-uid", "0"]).output().unwrap();
    assert!(found.status.success(), "{found:?}");
    String::from_utf8(found.stdout).unwrap()
}

#[test]
fn a_worker_runs_as_the_first_process_without_proc_or_dev() {
    let cluster = Cluster::of::<1>();
    if !is_root(&cluster) {
        return;
    }
    let contained = || {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--pid", "--fork", "--kill-child", "sh", "-c"]);
        command
            .args(["mount -t tmpfs none /proc && mount -t tmpfs none /dev && exec \"$@\"", "sh"]);
        command
    };
    if !contained().arg("true").status().is_ok_and(|status| status.success()) {
        return not_tested("`unshare` cannot create namespaces here");
    }

    let _node = start_founder(&cluster, contained().arg(DCHAN)).ready();
    ok(&cluster, "push mails", "job\n");

    // The worker is found through PATH.
    let directory = Path::new(DCHAN).parent().unwrap().display();
    let mut command = contained();
    command.env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()));
    command.args(["dchan", "work", "mails", "--peers", &cluster.founder, "--", "echo", "got {}"]);
    let mut worker = cluster.spawn_with(&mut command, Stdio::null(), Stdio::piped());
    assert_eq!(worker.says("got "), "job");
}

#[test]
fn the_command_runs_through_the_dynamic_loader() {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let Some(loader) = maps.split_whitespace().find(|word| word.contains("/ld-")) else {
        return not_tested("there is no dynamic loader");
    };

    let cluster = Cluster::of::<1>();
    let _node = start_founder(&cluster, Command::new(loader).arg(DCHAN)).ready();
    ok(&cluster, "push mails", "job\n");

    let mut command = Command::new(loader);
    command.args([DCHAN, "work", "mails", "--peers", &cluster.founder, "--", "echo", "got {}"]);
    let mut worker = cluster.spawn_with(&mut command, Stdio::null(), Stdio::piped());
    assert_eq!(worker.says("got "), "job");
    assert!(!worker.stderr().contains("may outlive"), "{}", worker.stderr());
}

#[test]
fn a_salvage_renames_no_directory_with_an_open_file() {
    let cluster = Cluster::of::<1>();
    let Some(library) = compile_library(&cluster, "rename", include_str!("windows_rename.c"))
    else {
        return;
    };
    let node = cluster.node(0).ready();
    ok(&cluster, "push mails", "first\n");
    ok(&cluster, "push mails", "damaged\n");
    stop(node);

    for entry in fs::read_dir(cluster.data(0).join("replicated/copy")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(7).position(|part| part == b"damaged") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }

    let mut command = cluster.program();
    let salvaged = command.env("LD_PRELOAD", library).arg("salvage").arg(cluster.data(0));
    let salvaged = salvaged.output().unwrap();
    assert!(String::from_utf8_lossy(&salvaged.stdout).contains("rebuilt"), "{salvaged:?}");

    let _node = cluster.node(0).ready();
    assert_eq!(json(&cluster, "jobs mails --json")[0]["text"], "first");
}

#[test]
fn certificates_that_expire_are_announced_until_they_are_renewed() {
    const DAY: i64 = 24 * 3600;
    let cluster = Cluster::of::<1>();
    let Some(library) = library(&cluster) else {
        return;
    };
    let certs = |dir: &str, args: &[&str], days_ago: i64| {
        fs::write(cluster.path("wall"), (-days_ago * DAY).to_string()).unwrap();
        let mut command = cluster.program();
        command.env("LD_PRELOAD", &library).env("TEST_WALL_CLOCK", cluster.path("wall"));
        let done = command.arg("certs").args(args).arg("--dir").arg(cluster.path(dir)).output();
        assert!(done.as_ref().unwrap().status.success(), "{done:?}");
    };
    let identity = cluster.path("identity.pem");
    let issue = |dir: &str, days_ago| {
        certs(dir, &["issue", "--any-host", "--lifetime", "365d"], days_ago);
        fs::rename(cluster.path(dir).join("identity.pem"), &identity).unwrap();
    };

    // The CA has 25 days left, and the certificate 20.
    certs("old", &["init"], 3650 - 25);
    issue("old", 365 - 20);
    let http = free_addresses::<1>().remove(0);
    let mut command = cluster.program();
    command.env("DCHAN_IDENTITY", &identity).env("DCHAN_HTTP", &http);
    let node = start_founder(&cluster, &mut command).ready();

    let due = || {
        let due =
            get(&http, "/metrics").filter(|line| line.starts_with("dchan_certificate_renewal_due"));
        due.filter(|line| line.ends_with(" 1")).collect::<Vec<_>>().join("\n")
    };
    let top = || run(&cluster, &format!("top --once --identity {}", identity.display()), "").out;
    for expected in ["certificate of this node expires in", "authority of this node expires in"] {
        until(expected, || node.stderr().contains(expected));
    }
    assert!(due().contains("\"node\"") && due().contains("\"authority\""), "{}", due());
    let shown = top();
    assert!(shown.contains("the certificate of") && shown.contains(" expires in "), "{shown}");
    assert!(shown.contains("the certificate authority of"), "{shown}");

    // The old CA stays trusted, as during a rotation. It does not matter to a node that has a certificate of the new one.
    certs("new", &["init"], 0);
    let both =
        ["old", "new"].map(|dir| fs::read_to_string(cluster.path(dir).join("ca.pem")).unwrap());
    fs::write(cluster.path("new").join("ca.pem"), both.concat()).unwrap();
    issue("new", 0);
    until("no renewal is due", || due().is_empty());
    assert!(
        get(&http, "/metrics").any(|line| line.starts_with("dchan_certificate_remaining_seconds"))
    );
    let shown = top();
    assert!(shown.contains(&cluster.founder) && !shown.contains("expires"), "{shown}");
}
