//! The placeholder `{}` in a command's arguments, and the jobs that cannot take its place.
//!
//! A job is data. In an argument, some jobs would instead change what the command does: they would be an option, or name
//! a whole directory in place of one of its files.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::{OsStrExt, OsStringExt},
};

use memchr::memmem;

/// Stands for the job in the arguments.
pub(super) const JOB_PLACEHOLDER: &str = "{}";

/// Where the arguments of a command have the job.
#[derive(Debug)]
pub(super) struct Placeholders {
    /// The job begins an argument at a place where the program looks for options.
    may_be_option: bool,
    /// The job follows a directory, as in `cache/{}`.
    is_in_directory: bool,
}

impl Placeholders {
    /// Returns `None` if no argument has the job.
    ///
    /// A `--` ends the options, unless a program follows it: in `sudo -- rm {}`, it ends only those of sudo.
    pub(super) fn find(args: &[OsString], is_program: impl Fn(&OsStr) -> bool) -> Option<Self> {
        if !args.iter().any(|arg| contains_job(arg)) {
            return None;
        }

        let options_end = args.windows(2).position(|pair| pair[0] == "--" && !is_program(&pair[1]));
        let among_options = &args[..options_end.unwrap_or(args.len())];
        let begins_with_job =
            |arg: &OsString| arg.as_bytes().starts_with(JOB_PLACEHOLDER.as_bytes());

        Some(Self {
            may_be_option: among_options.iter().any(begins_with_job),
            is_in_directory: args.iter().any(|arg| has_job_after_slash(arg)),
        })
    }

    /// Fails with the reason and the remedy if this job must not be in the arguments.
    pub(super) fn check(&self, job: &[u8]) -> Result<(), &'static str> {
        if job.contains(&0) {
            return Err("it has a NUL byte, which no argument can have");
        }
        if job.trim_ascii().is_empty() {
            return Err(
                "it is blank, so `{}` would name nothing. Leave out blank lines with --text, or \
                        let the command read its stdin",
            );
        }
        if self.may_be_option && job.starts_with(b"-") {
            return Err(
                "it begins with `-`, so the command could take it for an option. Write `./{}` for a relative path, \
                 `-- {}` if the command ends its options there, or `sh -c '…' -- {}` for a script",
            );
        }
        if self.is_in_directory && !is_below_directory(job) {
            return Err("it would name the directory before `{}` itself, or a path through `..`. \
                        If that is meant, push whole paths, and give `{}` an argument of its own");
        }
        Ok(())
    }
}

/// Replaces each [`JOB_PLACEHOLDER`] in an argument by the job.
pub(super) fn substitute_job(arg: &OsStr, job: &[u8]) -> OsString {
    let mut filled = Vec::new();
    let mut rest = arg.as_bytes();

    while let Some(at) = memmem::find(rest, JOB_PLACEHOLDER.as_bytes()) {
        filled.extend_from_slice(&rest[..at]);
        filled.extend_from_slice(job);
        rest = &rest[at + JOB_PLACEHOLDER.len()..];
    }

    filled.extend_from_slice(rest);
    OsString::from_vec(filled)
}

/// Whether an argument has a [`JOB_PLACEHOLDER`].
pub(super) fn contains_job(arg: &OsStr) -> bool {
    memmem::find(arg.as_bytes(), JOB_PLACEHOLDER.as_bytes()).is_some()
}

fn has_job_after_slash(arg: &OsStr) -> bool {
    let last_job = memmem::rfind(arg.as_bytes(), JOB_PLACEHOLDER.as_bytes());
    last_job.is_some_and(|at| arg.as_bytes()[..at].contains(&b'/'))
}

/// Whether a directory, followed by this path, names something below that directory.
fn is_below_directory(path: &[u8]) -> bool {
    let parts = || path.split(|byte| *byte == b'/');
    let has_name = parts().any(|part| !matches!(part, b"" | b"."));
    has_name && parts().all(|part| part != b"..")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(args: &str, job: &str) -> Result<(), &'static str> {
        let args: Vec<OsString> = args.split(' ').map(OsString::from).collect();
        let placeholders = Placeholders::find(&args, |word| word == "rm").unwrap();
        placeholders.check(job.as_bytes())
    }

    #[test]
    fn a_job_that_would_change_the_command_is_refused() {
        for (args, job, reason) in [
            ("x{}", "a\0", "NUL"),
            ("-r cache/{}", "", "blank"),
            ("-- {}", " \r", "blank"),
            ("{}", "--help", "option"),
            ("{}.png", "-", "option"),
            ("{} -- {}", "-r", "option"),
            ("-- rm {}", "-r", "option"),
            ("cache/{}", "/", "directory"),
            ("cache/{}", "./.", "directory"),
            ("cache/{}/tmp", "..", "directory"),
            ("{} --out=small/{}", "a/../../b", "directory"),
        ] {
            let refusal = check(args, job).expect_err(args);
            assert!(refusal.contains(reason), "{args} with {job:?}: {refusal}");
        }
    }

    #[test]
    fn the_same_jobs_run_where_they_are_only_data() {
        for (args, job) in [
            ("-- {}", "--help"),
            ("-- rm -- a {}", "-r"),
            ("./{}", "-r"),
            ("--name={}", "-r"),
            ("{}", "a-b"),
            ("{}", "../a"),
            ("{}/tmp", "."),
            ("cache/{}", "./a/b..c"),
            ("cache/{}", "..."),
        ] {
            assert_eq!(check(args, job), Ok(()), "{args} with {job:?}");
        }
    }
}
