//! Processes of the command line, and clusters of them.

use std::{
    fs::{self, File},
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use dchan_test_support::{ClusterDir, VIOLATION};
pub(crate) use dchan_test_support::{PATIENCE, free_addresses, soon, until_blocking as until};

/// The command line, to be given arguments. What it leaves behind is in `home`, and nothing that the user of these
/// tests has set counts.
pub(crate) fn program(home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dchan"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DCHAN_") {
            command.env_remove(name);
        }
    }
    command.env("TMPDIR", home).env("HOME", home).env("XDG_STATE_HOME", home);
    command.env("TMP", home).env("LOCALAPPDATA", home);
    command.env_remove("RUST_LOG");
    command
}

/// Returns whether child processes ignore SIGHUP, as they do if the tests run under `nohup`.
#[cfg(unix)]
pub(crate) fn is_sighup_ignored() -> bool {
    Command::new("sh").args(["-c", "kill -HUP $$"]).status().unwrap().success()
}

/// Parses the id of a process, as a script has written it.
#[cfg(unix)]
pub(crate) fn parse_pid(text: &str) -> rustix::process::Pid {
    rustix::process::Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

/// A process of the command line. Dropping it kills it, and fails the test if it has logged a protocol violation.
#[derive(Debug)]
pub(crate) struct Process(dchan_test_support::Process);

impl Process {
    /// Starts a process that appends its stderr to that file.
    pub(crate) fn start(command: &mut Command, stderr: PathBuf) -> Self {
        Self(dchan_test_support::Process::start(command, stderr))
    }

    /// A process that writes its stderr to that file.
    #[cfg(target_os = "linux")]
    pub(crate) fn new(child: Child, stderr: PathBuf) -> Self {
        Self(dchan_test_support::Process::new(child, Some(stderr)))
    }

    /// A process whose stderr goes nowhere.
    pub(crate) fn unwatched(child: Child) -> Self {
        Self(dchan_test_support::Process::new(child, None))
    }

    /// Waits until it says that it is ready.
    pub(crate) fn ready(mut self) -> Self {
        until("ready", || {
            let said = self.stderr();
            assert!(self.child.try_wait().unwrap().is_none(), "it has ended: {said}");
            said.contains("ready")
        });
        self
    }

    /// The last line on stderr, as numbers by name.
    pub(crate) fn ledger(&self) -> Vec<(String, u64)> {
        let said = self.stderr();
        let last = said.lines().last().unwrap();
        let pair = |pair: &str| {
            let (name, number) = pair.split_once('=').unwrap_or_else(|| panic!("{said}"));
            (name.to_owned(), number.parse().unwrap())
        };
        last.split(' ').map(pair).collect()
    }

    #[track_caller]
    pub(crate) fn has_ledger(&self, accepted: u64, taken: u64, returned: u64) {
        let names = ["accepted", "taken", "unknown", "dropped", "in-flight", "returned"];
        let numbers = [accepted, taken, 0, 0, 0, returned];
        let expected: Vec<_> = names.iter().map(|name| name.to_string()).zip(numbers).collect();
        assert_eq!(self.ledger(), expected, "{}", self.stderr());
    }
}

impl Deref for Process {
    type Target = dchan_test_support::Process;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

/// The addresses of some founders, and a directory for them and for the nodes that join them.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The founder that [`start`](Self::start) has started. It is dropped before the directory with its log.
    node: Option<Process>,
    pub(crate) dir: ClusterDir,
    pub(crate) founders: Vec<String>,
    /// The first of the founders.
    pub(crate) founder: String,
    /// What all nodes are told.
    pub(crate) options: Vec<String>,
}

impl Cluster {
    /// A cluster with the default name, whose `N` founders are still to be started.
    pub(crate) fn of<const N: usize>() -> Self {
        let (dir, founders) = (ClusterDir::default(), free_addresses::<N>());
        let founder = founders[0].clone();
        Self { node: None, dir, founders, founder, options: Vec::new() }
    }

    /// A cluster named `test`, with a plain node that founded it alone.
    pub(crate) fn start() -> Self {
        Self::start_with(Vec::new())
    }

    /// The same, with more options for all nodes.
    pub(crate) fn start_with(options: Vec<String>) -> Self {
        let mut cluster = Self::of::<1>();
        cluster.options = [vec!["--cluster".into(), "test".into()], options].concat();
        let node = cluster.run_at(&cluster.founder, &["node"], Stdio::null(), Stdio::null());
        cluster.node = Some(node.ready());
        cluster
    }

    /// Like [`start`](Self::start), but the founder has a data directory, and so can store queues.
    pub(crate) fn start_with_data() -> Self {
        let mut cluster = Self::of::<1>();
        cluster.options = vec!["--cluster".into(), "test".into()];
        cluster.start_founder_with_data();
        cluster
    }

    /// Starts the founder of [`start_with_data`](Self::start_with_data). It may have run before.
    pub(crate) fn start_founder_with_data(&mut self) {
        let data = self.data(0);
        let args = ["node", "--data", data.to_str().unwrap()];
        let node = self.run_at(&self.founder, &args, Stdio::null(), Stdio::null());
        self.node = Some(node.ready());
    }

    /// Starts a founder as a plain node with a data directory.
    pub(crate) fn node(&self, at: usize) -> Process {
        self.spawn_with(self.program().args(self.args(at, &["node"])), Stdio::null(), Stdio::null())
    }

    /// Adds the addresses and the data directory of a founder to a command's arguments.
    pub(crate) fn args(&self, at: usize, args: &[&str]) -> Vec<String> {
        let (data, peers) = (self.data(at), self.founders.join(","));
        let more =
            ["--listen", &self.founders[at], "--peers", &peers, "--data", data.to_str().unwrap()];
        [args, &more].concat().into_iter().map(Into::into).collect()
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.dir.data(at)
    }

    /// What the founder has said.
    pub(crate) fn founder_said(&self) -> String {
        self.node.as_ref().unwrap().stderr()
    }

    /// Stops the founder: nobody is left who could change the list.
    #[cfg(unix)]
    pub(crate) fn stop_founder(&mut self) {
        let mut node = self.node.take().unwrap();
        node.signal("-TERM");
        node.ends_with(0);
    }

    /// Ends the founder as `kill -9` does.
    pub(crate) fn kill_founder(&mut self) {
        self.node.take();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The command line, to be given arguments.
    pub(crate) fn program(&self) -> Command {
        program(self.dir.path())
    }

    /// Starts a receiver that writes to that file.
    pub(crate) fn recv(&self, to: &Path, more: &[&str]) -> Process {
        let args = [&["recv", "lines"], more].concat();
        self.run(&args, Stdio::null(), File::create(to).unwrap().into()).ready()
    }

    /// Starts a sender of that file.
    pub(crate) fn send(&self, from: &Path) -> Process {
        self.run(&["send", "lines"], File::open(from).unwrap().into(), Stdio::null())
    }

    /// Starts a node that joins.
    pub(crate) fn run(&self, args: &[&str], stdin: Stdio, stdout: Stdio) -> Process {
        self.run_at("127.0.0.1:0", args, stdin, stdout)
    }

    /// Starts a node that listens at that address.
    pub(crate) fn run_at(
        &self,
        listen: &str,
        args: &[&str],
        stdin: Stdio,
        stdout: Stdio,
    ) -> Process {
        let mut command = self.program();
        command
            .args(args)
            .args(["--listen", listen, "--peers", &self.founders.join(",")]);
        self.spawn_with(command.args(&self.options), stdin, stdout)
    }

    /// Runs a shell script on a terminal with 24 lines of 80 characters: what is written to its stdin is typed there.
    /// `$PROGRAM` is the path of the command line, which may have spaces. `None` if that is not possible here.
    #[cfg(target_os = "linux")]
    pub(crate) fn on_terminal(&self, script: &str) -> Option<Process> {
        let typescript = self.path("typescript");
        fs::write(&typescript, "").unwrap();
        let mut terminal = Command::new("script");
        terminal
            .args(["-qefc", &format!("stty rows 24 cols 80; {script}")])
            .arg(&typescript);
        terminal
            .env("PROGRAM", env!("CARGO_BIN_EXE_dchan"))
            .env("TERM", "xterm")
            .env("TMPDIR", self.dir.path())
            .env_remove("DCHAN_LISTEN");
        let Ok(child) = terminal.stdin(Stdio::piped()).stdout(Stdio::null()).spawn() else {
            dchan_test_support::not_tested("there is no program `script`");
            return None;
        };
        Some(Process::new(child, typescript))
    }

    /// Starts a process that keeps what it says.
    pub(crate) fn spawn(&self, command: &mut Command) -> Process {
        Process(self.dir.start(command))
    }

    /// The same, with this standard input and output.
    pub(crate) fn spawn_with(&self, command: &mut Command, stdin: Stdio, stdout: Stdio) -> Process {
        self.spawn(command.stdin(stdin).stdout(stdout))
    }
}

#[test]
#[should_panic = "peer down"]
fn a_logged_violation_of_the_protocol_fails_a_test() {
    assert!(include_str!("../../../../dchan-core/src/link/error.rs").contains(VIOLATION));
    let cluster = Cluster::of::<1>();
    fs::write(cluster.path("log"), format!("WARN peer down error={VIOLATION}\n")).unwrap();
    drop(Process::start(
        cluster.program().arg("--help").stdout(Stdio::null()),
        cluster.path("log"),
    ));
}
