//! Prevents shell injection by detecting a [placeholder](JOB_PLACEHOLDER) inside a shell script, where the job would be
//! executed as code.
//!
//! The check covers shells, and some programs that pass a script to a shell. It does not cover other programs, such as
//! ssh or interpreters.

use std::{ffi::OsString, path::Path};

use super::command::{JOB_PLACEHOLDER, contains_job};

/// Shells: they run the first argument behind their options as a script, if `c` is among these.
const SHELLS: [&str; 9] = ["sh", "ash", "bash", "csh", "dash", "fish", "ksh", "tcsh", "zsh"];
/// Programs that give the value of `-c` to a shell, and their other options that have a value.
const SHELL_CALLERS: [(&str, &[u8]); 4] =
    [("flock", b"wE"), ("runuser", b"gGsTuw"), ("sg", b""), ("su", b"gGsTw")];

/// Says why a command is refused: because its jobs would become a part of a script. `None` if it may run. The shell may
/// come after programs such as `env` or `nice`.
pub(super) fn refuse_job_in_script(words: &[OsString]) -> Option<String> {
    let (program, instead) = find_shell_caller(words)
        .map(|caller| (caller, "Let the script read it from stdin".to_owned()))
        .or_else(|| find_shell(words).map(|shell| (shell, as_argument(shell))))?;
    Some(format!(
        "{JOB_PLACEHOLDER} in a script of {program} would make each job a part of the script. {instead}"
    ))
}

/// How a script of a shell gets the job.
fn as_argument(shell: &str) -> String {
    let behind_script = match shell {
        "fish" => "'… $argv[1] …'".to_owned(),
        "csh" | "tcsh" => "'… $1:q …'".to_owned(),
        // The first argument is the name of the script.
        _ => format!("'… \"$1\" …' {shell}"),
    };
    format!("Give it to the script as an argument: {shell} -c {behind_script} {JOB_PLACEHOLDER}")
}

/// Returns the shell that would run jobs as a part of its script, if there is one.
fn find_shell(words: &[OsString]) -> Option<&'static str> {
    let shells = SHELLS.map(|shell| (shell, shell));
    let (shell, args) = find_known(words, &shells)?;
    let (mut args, mut has_script) = (args.iter(), false);
    while let Some(arg) = args.next() {
        let Some(options) = arg.as_encoded_bytes().strip_prefix(b"-") else {
            return (has_script && contains_job(arg)).then_some(shell);
        };
        if options.starts_with(b"-") {
            if options.starts_with(b"-command=") && contains_job(arg) {
                return Some(shell);
            }
            continue;
        }
        has_script |= options.contains(&b'c');
        if has_script && contains_job(arg) {
            return Some(shell);
        }
        // The option's value is the next word, as in `-o pipefail`.
        if options.ends_with(b"o") || options.ends_with(b"O") {
            args.next();
        }
    }
    None
}

/// Returns the program that would give jobs to a shell as a part of a script, if there is one.
fn find_shell_caller(words: &[OsString]) -> Option<&'static str> {
    let callers = SHELL_CALLERS.map(|caller| (caller.0, caller));
    let ((caller, options_with_value), args) = find_known(words, &callers)?;
    let (mut args, mut operands) = (args.iter(), 0);
    // One may come before the script: the file of flock, or the user of su. Behind a second one, `-c` is an option of a
    // command.
    while operands < 2 {
        let arg = args.next()?;
        let Some(options) = arg.as_encoded_bytes().strip_prefix(b"-") else {
            operands += 1;
            continue;
        };
        if options == b"-" {
            return None;
        }
        let is_script =
            options == b"-command" || (!options.starts_with(b"-") && options.ends_with(b"c"));
        let has_script = options.starts_with(b"c") || options.starts_with(b"-command=");
        if (is_script && args.next().is_some_and(|script| contains_job(script)))
            || (has_script && contains_job(arg))
        {
            return Some(caller);
        }
        if !is_script && options.last().is_some_and(|option| options_with_value.contains(option)) {
            args.next();
        }
    }
    None
}

/// Finds the first word that is the path or the name of one of these programs. Returns what is known of that, and the
/// words behind it.
fn find_known<'a, T: Copy>(
    words: &'a [OsString],
    known: &[(&str, T)],
) -> Option<(T, &'a [OsString])> {
    words.iter().enumerate().find_map(|(at, word)| {
        let name = Path::new(word).file_name()?;
        let (_, program) = known.iter().find(|(known, _)| name == *known)?;
        Some((*program, &words[at + 1..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(words: &[&str]) -> Option<String> {
        refuse_job_in_script(&words.iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn no_shell_is_given_a_job_as_a_script() {
        for (words, shell) in [
            (&["sh", "-c", "echo {}"][..], "sh"),
            (&["/bin/bash", "-euo", "pipefail", "-c", "echo {}"], "bash"),
            (&["nice", "-n", "5", "dash", "-ec", "x={}"], "dash"),
            (&["fish", "--command=echo {}"], "fish"),
            (&["flock", "l", "-c", "echo {}"], "flock"),
            (&["flock", "-w", "5", "l", "-c", "echo {}"], "flock"),
            (&["flock", "l", "sh", "-c", "echo {}"], "sh"),
            (&["su", "-s", "/bin/sh", "bob", "-c", "echo {}"], "su"),
            (&["su", "-", "bob", "--command=echo {}"], "su"),
            (&["env", "A=b", "runuser", "-lc", "echo {}", "bob"], "runuser"),
        ] {
            let text = refused(words).unwrap_or_else(|| panic!("{words:?} may run"));
            assert!(text.contains(&format!("in a script of {shell} ")), "{words:?}: {text}");
        }
        for safe in [
            &["sh", "-c", "echo \"$1\"", "sh", "{}"][..],
            &["sh", "./script", "-c", "{}"],
            &["bash", "--norc", "./script", "{}"],
            &["env", "{}"],
            &["flock", "l", "grep", "-c", "{}"],
            &["flock", "-w", "5", "l", "gzip", "-c", "{}"],
            &["flock", "{}", "-c", "echo done"],
            &["runuser", "-u", "bob", "--", "grep", "-c", "{}"],
        ] {
            assert_eq!(refused(safe), None, "{safe:?}");
        }
    }

    #[test]
    fn the_error_says_how_this_shell_gets_an_argument() {
        for (shell, hint) in [
            ("bash", "bash -c '… \"$1\" …' bash {}"),
            ("fish", "fish -c '… $argv[1] …' {}"),
            ("tcsh", "tcsh -c '… $1:q …' {}"),
            ("su", "Let the script read it from stdin"),
        ] {
            let text = refused(&[shell, "-c", "echo {}"]).unwrap();
            assert!(text.ends_with(hint), "{text}");
        }
    }
}
