//! A founder and relays as processes, for tests that set variables, send signals or read the log.

use std::{path::PathBuf, process::Command};

use dchan_test_support::{Process, free_addresses};
use tempfile::TempDir;

use super::shared::table::WAIT;

pub(super) struct Commands {
    pub(super) founder: Process,
    address: String,
    started: usize,
    /// The home directory of the relays, which also has the logs.
    home: TempDir,
}

impl Commands {
    pub(super) fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let address = free_addresses::<1>().remove(0);

        let mut command = Command::new(env!("CARGO_BIN_EXE_dchan"));
        command.env_clear().args(["node", "--listen", &address, "--peers", &address]);
        command.arg("--data").arg(home.path().join("founder"));
        let founder = Process::start(&mut command, home.path().join("founder.log"));
        Self { founder, address, started: 0, home }
    }

    pub(super) fn relay(&mut self, url: &str, variables: &[(&str, &str)]) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dchan"));
        command
            .env_clear()
            .env("HOME", self.home.path())
            .envs(variables.iter().copied());
        command.args(["outbox", "--listen", "127.0.0.1:0", "--peers", &self.address]);
        command.args(["--url", url]);

        self.started += 1;
        Process::start(&mut command, self.in_home(&format!("relay-{}.log", self.started)))
    }

    pub(super) fn in_home(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }
}

pub(super) async fn until_logged(process: &Process, text: &str) {
    let logged = WAIT.try_until(text, || process.stderr().contains(text)).await;
    assert!(logged.is_ok(), "expected {text:?} in: {}", process.stderr());
}
