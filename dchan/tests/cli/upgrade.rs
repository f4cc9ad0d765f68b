//! Nodes of an earlier release beside those of this one, in the midst of an upgrade: of the first release, or of the
//! one whose commit the variable `DCHAN_OLD_RELEASE` has.

use std::{
    env,
    fs::{self, File},
    io::{BufWriter, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use tokio::time::Instant;

use crate::cli::process::{Cluster, Process, until};

const FIRST_RELEASE: &str = "d53dd5f";
/// How long an old node stays among new ones.
const TOGETHER: Duration = Duration::from_secs(60);

/// The program of the old release, which is built when it is not there yet.
fn old_release() -> PathBuf {
    let release = env::var("DCHAN_OLD_RELEASE").unwrap_or(FIRST_RELEASE.into());
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join(&release);
    let program = home.join("target/debug/dchan");
    if program.exists() {
        return program;
    }
    fs::create_dir_all(&home).unwrap();
    let run = |program: &str, args: &[&str], at: &Path| {
        let status = Command::new(program).args(args).current_dir(at).status();
        assert!(status.unwrap().success(), "{program} {args:?}");
    };
    let sources = home.join("sources.tar");
    let to = format!("--output={}", sources.display());
    // From the root of the repository, or it is only what is in this directory.
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    run("git", &["archive", &to, &release], root);
    run("tar", &["-xf", "sources.tar"], &home);
    run("cargo", &["build", "--package=dchan", "--bin=dchan", "--target-dir=target"], &home);
    program
}

/// Three founders, and who joins them, each of the old or the new version.
struct Upgrade {
    cluster: Cluster,
    old: PathBuf,
}

impl Upgrade {
    fn run(&self, is_old: bool, name: &str, args: &[&str], from: Stdio, to: Stdio) -> Process {
        let new = PathBuf::from(env!("CARGO_BIN_EXE_dchan"));
        let mut command = Command::new(if is_old { &self.old } else { &new });
        command.args(args).args(["--peers", &self.cluster.founders.join(",")]);
        command.env("TMPDIR", self.cluster.dir.path()).env_remove("RUST_LOG");
        Process::start(command.stdin(from).stdout(to), self.cluster.path(name))
    }

    fn founder(&self, is_old: bool, number: usize) -> Process {
        let data = self.cluster.data(number);
        let args =
            ["node", "--listen", &self.cluster.founders[number], "--data", data.to_str().unwrap()];
        // A file for each version, as its first word is awaited.
        let name = format!("{} founder {number}", version(is_old));
        self.run(is_old, &name, &args, Stdio::null(), Stdio::null())
    }

    fn recv(&self, is_old: bool) -> Process {
        let to = File::create(self.cluster.path(&format!("{} lines", version(is_old)))).unwrap();
        let args = ["recv", "lines", "--listen", "127.0.0.1:0"];
        self.run(is_old, &format!("{} recv", version(is_old)), &args, Stdio::null(), to.into())
            .ready()
    }

    fn send(&self, is_old: bool) -> Process {
        let args = ["send", "lines", "--listen", "127.0.0.1:0"];
        let name = format!("{} send", version(is_old));
        self.run(is_old, &name, &args, Stdio::piped(), Stdio::null()).ready()
    }

    /// What all have said, but for what they say of themselves in good order.
    fn complaints(&self) -> String {
        let files = fs::read_dir(self.cluster.dir.path()).unwrap().map(|file| file.unwrap().path());
        let logs =
            files.filter(|path| path.is_file() && !path.to_str().unwrap().ends_with("lines"));
        let mut complaints = String::new();
        for path in logs {
            let name = path.file_name().unwrap().display().to_string();
            // When a node of the first release stops, openraft complains: that cannot be mended any more.
            let is_known = |line: &str| name.starts_with("old") && line.contains(" openraft::");
            let said = fs::read_to_string(&path).unwrap();
            let complains = |line: &&str| line.contains("ERROR") || line.contains("protocol");
            for line in said.lines().filter(complains).filter(|line| !is_known(line)) {
                complaints += &format!("{name}: {line}\n");
            }
        }
        complaints
    }
}

fn version(is_old: bool) -> &'static str {
    if is_old { "old" } else { "new" }
}

/// Writes numbered lines until it is told to stop, some hundred a second. Returns how many.
fn write_lines(send: &mut Process, name: &str, stop: &AtomicBool) -> u64 {
    let mut to = BufWriter::new(send.child.stdin.take().unwrap());
    let mut number = 0;
    while !stop.load(Relaxed) {
        for _ in 0..10 {
            writeln!(to, "{name} {number}").unwrap();
            number += 1;
        }
        to.flush().unwrap();
        thread::sleep(Duration::from_millis(10));
    }
    number
}

#[test]
#[ignore = "takes two minutes, and ten more the first time: it builds the old release"]
fn three_founders_are_replaced_while_lines_flow_and_an_old_node_stays() {
    let upgrade = Upgrade { cluster: Cluster::of::<3>(), old: old_release() };
    let mut founders: Vec<_> = (0..3).map(|number| upgrade.founder(true, number)).collect();
    founders = founders.into_iter().map(Process::ready).collect();
    let mut receivers = [true, false].map(|is_old| upgrade.recv(is_old));
    let mut senders = [true, false].map(|is_old| upgrade.send(is_old));
    let stop = AtomicBool::new(false);
    let sent = thread::scope(|scope| {
        let [old, new] = &mut senders;
        let old = scope.spawn(|| write_lines(old, "old", &stop));
        let new = scope.spawn(|| write_lines(new, "new", &stop));
        for (number, founder) in founders.iter_mut().enumerate() {
            founder.signal("-TERM");
            founder.ends_with(0);
            *founder = upgrade.founder(false, number).ready();
        }
        let began = Instant::now();
        until("they have been together for a while", || began.elapsed() > TOGETHER);
        stop.store(true, Relaxed);
        [old.join().unwrap(), new.join().unwrap()]
    });
    for (sender, sent) in senders.iter_mut().zip(sent) {
        sender.ends_with(0);
        sender.has_ledger(sent, sent, 0);
    }
    for process in receivers.iter_mut().chain(&mut founders) {
        process.signal("-TERM");
        process.ends_with(0);
    }
    let got = ["old lines", "new lines"]
        .map(|name| fs::read_to_string(upgrade.cluster.path(name)).unwrap());
    assert!(got.iter().all(|got| !got.is_empty()), "both receivers took some");
    let mut got: Vec<_> = got.iter().flat_map(|got| got.lines()).collect();
    got.sort_unstable();
    let lines = |name, count| (0..count).map(move |number| format!("{name} {number}"));
    let mut expected: Vec<_> = lines("old", sent[0]).chain(lines("new", sent[1])).collect();
    expected.sort_unstable();
    assert!(got == expected, "{} lines of {}", got.len(), expected.len());
    assert_eq!(upgrade.complaints(), "");
}
