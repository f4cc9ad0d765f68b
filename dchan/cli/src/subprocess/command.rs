//! The command line that the user has given, and the process that it becomes for one job.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    os::unix::{ffi::OsStrExt, fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::Command,
};

use anyhow::anyhow;

use super::{
    environment::adapt_to_command,
    placeholder::{Placeholders, substitute_job},
    scripts::refuse_script,
};
use crate::{
    escape::EscapedBytes,
    exit::{Exit, Failure},
};

/// Where the system looks for programs if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// The permissions to execute a file: for its owner, its group and others.
const EXECUTE_BITS: u32 = 0o111;

/// The command that is run for each job.
#[derive(Debug)]
pub(crate) struct JobCommand {
    program: OsString,
    args: Vec<OsString>,
    /// `None` if no argument has the job.
    placeholders: Option<Placeholders>,
}

impl JobCommand {
    /// Makes a command of a program and its arguments, without starting it. Fails if the program is not found or not
    /// executable, or if a shell or an interpreter would run jobs as a part of its script.
    pub(crate) fn new(mut words: Vec<OsString>) -> Result<Self, Failure> {
        if let Some(refusal) = refuse_script(&words) {
            return Err(Failure::new(Exit::Usage, anyhow!(refusal)));
        }
        if words.is_empty() {
            return Err(Failure::new(Exit::Usage, anyhow!("there is no command")));
        }

        let program = words.remove(0);
        let placeholders = Placeholders::find(&words, |word| find_program(word).is_ok());
        let command = Self { program, args: words, placeholders };
        find_program(&command.program).map_err(|error| command.start_failure(&error))?;
        Ok(command)
    }

    /// Whether any argument has a `{}`, which the job replaces.
    pub(crate) fn has_placeholder(&self) -> bool {
        self.placeholders.is_some()
    }

    /// Returns the command for a job, in a process group of its own. Fails if the job [must not be](Placeholders::check)
    /// in the arguments. Whether it is too long for one shows only when the command is started.
    pub(crate) fn for_job(&self, job: &[u8]) -> Result<Command, String> {
        if let Some(placeholders) = &self.placeholders {
            placeholders.check(job)?;
        }

        let mut command = Command::new(&self.program);
        command.args(self.args.iter().map(|arg| substitute_job(arg, job)));
        // This removes the variables with the address, the data directory and the HTTP token of this process's node.
        adapt_to_command(&mut command);
        // Ctrl-C on a terminal sends SIGINT to the group of this process. In a group of its own, the command can
        // finish.
        command.process_group(0);
        Ok(command)
    }

    /// The name of the program, escaped for a terminal.
    pub(crate) fn name(&self) -> String {
        EscapedBytes(self.program.as_bytes()).to_string()
    }

    /// The failure of `dchan work` or `dchan serve` if the program cannot be started.
    pub(crate) fn start_failure(&self, error: &io::Error) -> Failure {
        Failure::new(Exit::Start, anyhow!("cannot start '{}': {error}", self.name()))
    }
}

/// Checks that the system will find a program, and that some user may execute it. It may still fail to start.
fn find_program(program: &OsStr) -> io::Result<()> {
    if program.as_bytes().contains(&b'/') {
        return check_executable(Path::new(program));
    }

    let path = env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "no directory in PATH has it");
    for dir in env::split_paths(&path) {
        match check_executable(&dir.join(program)) {
            Ok(()) => return Ok(()),
            // A later directory may have the program. If none has, this error tells more than that it is missing.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => failure = error,
            Err(_) => {}
        }
    }

    Err(failure)
}

/// Checks that a path is an executable file.
fn check_executable(program: &Path) -> io::Result<()> {
    let metadata = program.metadata()?;
    let can_run = metadata.is_file() && metadata.permissions().mode() & EXECUTE_BITS != 0;
    if can_run {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::PermissionDenied, "it is not executable"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    #[test]
    fn a_job_is_a_part_of_one_argument_whatever_it_contains() {
        let command =
            JobCommand::new(words(&["sh", "{}", "--out={}.small", "a{}b{}", "{"])).unwrap();
        let job = b"a '$(b)'\n{}\xff";
        let command = command.for_job(job).unwrap();
        let args: Vec<&[u8]> = command.get_args().map(OsStr::as_bytes).collect();
        let [out, twice] =
            [&[b"--out=", &job[..], b".small"].concat(), &[b"a", &job[..], b"b", job].concat()];
        assert_eq!(args, [&job[..], out, twice, b"{"]);
    }

    #[test]
    fn only_an_argument_cannot_have_a_null_byte() {
        let command = |args: &[&str]| JobCommand::new(words(args)).unwrap();
        assert!(command(&["sh", "x{}"]).for_job(b"a\0").unwrap_err().contains("NUL"));
        assert!(command(&["sh", "x"]).for_job(b"a\0").is_ok());
    }
}
