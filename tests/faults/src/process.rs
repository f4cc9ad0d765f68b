//! An actor in a process of its own.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    sync::Arc,
    thread::JoinHandle,
};

use dchan_test_support::{ClusterDir, Process};

use crate::{
    player::Notes,
    words::{Order, Said},
};

/// An actor in a process of its own. Dropped, it is killed.
pub(crate) struct ActorProcess {
    pub(crate) process: Process,
    reader: Option<JoinHandle<()>>,
}

impl ActorProcess {
    /// Starts a process. What it tells goes to the notes.
    pub(crate) fn start(dir: &ClusterDir, mut command: Command, notes: Arc<Notes>) -> Self {
        let mut process = dir.start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let stdout = process.child.stdout.take().expect("a pipe");
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines() {
                // The last line of a process that is killed may be half a line.
                let Ok(said) = line.map_err(Into::into).and_then(|line| line.parse()) else {
                    continue;
                };
                notes.hear(said);
            }
            notes.hear(Said::Failed("its process has ended".into()));
        });
        Self { process, reader: Some(reader) }
    }

    pub(crate) fn order(&mut self, order: &Order) {
        let stdin = self.process.child.stdin.as_mut().expect("a pipe");
        writeln!(stdin, "{order}").expect("the actor takes orders");
    }
}

impl Drop for ActorProcess {
    fn drop(&mut self) {
        self.process.kill();
        // What it told before it was killed counts.
        let _read = self.reader.take().map(JoinHandle::join);
    }
}
