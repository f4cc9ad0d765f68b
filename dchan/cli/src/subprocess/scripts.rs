//! Prevents shell injection by detecting a [placeholder](JOB_PLACEHOLDER) inside a shell script, where the job would be
//! executed as code.
//!
//! The check covers shells, some programs that pass a script to a shell, and well-known interpreters.

use std::{ffi::OsString, path::Path};

use super::{
    interpreters::find_interpreter,
    placeholder::{JOB_PLACEHOLDER, contains_job},
};

/// Shells: they run the first argument behind their options as a script, if `c` is among these.
const SHELLS: [&str; 9] = ["sh", "ash", "bash", "csh", "dash", "fish", "ksh", "tcsh", "zsh"];

const SHELL_CALLERS: [ShellCaller; 5] = [
    ShellCaller { name: "flock", options_with_value: b"wE" },
    ShellCaller { name: "runuser", options_with_value: b"gGsTuw" },
    ShellCaller { name: "script", options_with_value: b"BEIOTmo" },
    ShellCaller { name: "sg", options_with_value: b"" },
    ShellCaller { name: "su", options_with_value: b"gGsTw" },
];

/// A program that gives the value of its option `-c` to a shell.
#[derive(Clone, Copy)]
struct ShellCaller {
    name: &'static str,
    /// The letters of its other options that take the next word as their value.
    options_with_value: &'static [u8],
}

/// Returns the error for a command whose jobs would become a part of a script, as in `sh -c 'echo {}'`, or whose
/// script is blank. Returns `None` if the command may run. The shell may come after programs such as `env` or `nice`.
pub(super) fn refuse_script(words: &[OsString]) -> Option<String> {
    if let Some(shell) = find_blank_script(words) {
        return Some(format!(
            "the script of {shell} is blank, so each job would count as done without any work. Is a variable unset?"
        ));
    }
    if let Some(caller) = find_shell_caller(words) {
        return Some(refusal(caller, "let the script read it from stdin"));
    }

    if let Some(shell) = find_shell(words) {
        return Some(refusal(shell, &advice_for(shell)));
    }

    let (name, interpreter) = find_interpreter(words)?;
    Some(refusal(name, interpreter.advice))
}

fn refusal(program: &str, advice: &str) -> String {
    format!(
        "{JOB_PLACEHOLDER} in a script of {program} would make each job a part of the script. If the braces are the \
         script's own, put it into a file. If not: {advice}"
    )
}

/// Says how a script of this shell can get the job safely.
fn advice_for(shell: &str) -> String {
    let behind_script = match shell {
        "fish" => "'… $argv[1] …'".to_owned(),
        "csh" | "tcsh" => "'… $1:q …'".to_owned(),
        // The first argument is the name of the script.
        _ => format!("'… \"$1\" …' {shell}"),
    };
    format!("give it to the script as an argument: {shell} -c {behind_script} {JOB_PLACEHOLDER}")
}

/// Returns the shell whose script is blank, as in `sh -c "$UNSET"`.
fn find_blank_script(words: &[OsString]) -> Option<&'static str> {
    let (index, args) = find_first_of(words, &SHELLS)?;
    let at = args.iter().position(|arg| !arg.as_encoded_bytes().starts_with(b"-"))?;

    let follows_option_c = args[..at].last()?.as_encoded_bytes().ends_with(b"c");
    let is_blank = args[at].as_encoded_bytes().trim_ascii().is_empty();
    (follows_option_c && is_blank).then_some(SHELLS[index])
}

/// Returns the shell that would run jobs as a part of its script, if there is one.
fn find_shell(words: &[OsString]) -> Option<&'static str> {
    let (index, args) = find_first_of(words, &SHELLS)?;
    let shell = SHELLS[index];

    let mut args = args.iter();
    let mut has_option_c = false;
    while let Some(arg) = args.next() {
        // A `+` switches options off, as in `+x`.
        let [b'-' | b'+', options @ ..] = arg.as_encoded_bytes() else {
            // After `-c`, the first operand is the script. Later words are the script's arguments, where a job is safe.
            let is_script_with_job = has_option_c && contains_job(arg);
            return is_script_with_job.then_some(shell);
        };

        // Of the long options, only that of fish holds a script.
        if options.starts_with(b"-") {
            if options.starts_with(b"-command=") && contains_job(arg) {
                return Some(shell);
            }
            if options == b"-rcfile" || options == b"-init-file" {
                // The option's value is no operand.
                args.next();
            }
            continue;
        }

        // The script may be attached to the option, or begin with a dash itself.
        has_option_c |= options.contains(&b'c');
        if has_option_c && contains_job(arg) {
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
    let names = SHELL_CALLERS.map(|caller| caller.name);
    let (index, args) = find_first_of(words, &names)?;
    let caller = SHELL_CALLERS[index];

    // `./script` is the user's own program.
    let path = &words[words.len() - args.len() - 1];
    if path.as_encoded_bytes().starts_with(b".") {
        return None;
    }

    let mut args = args.iter();
    let mut operands = 0;
    // One operand may come before the script: the file of flock, or the user of su. A second operand is a command, and a
    // later `-c` is an option of that command.
    while operands < 2 {
        let arg = args.next()?;
        let Some(options) = arg.as_encoded_bytes().strip_prefix(b"-") else {
            operands += 1;
            continue;
        };

        // `--` ends the options.
        if options == b"-" {
            return None;
        }

        // The script is in the option's own word, as in `-cSCRIPT` and `--command=SCRIPT`.
        let has_attached_script = options.starts_with(b"c") || options.starts_with(b"-command=");
        if has_attached_script && contains_job(arg) {
            return Some(caller.name);
        }

        // The script is the next word, as after `-c`, `-lc` and `--command`.
        let is_long = options.starts_with(b"-");
        let is_before_script = options == b"-command" || (!is_long && options.ends_with(b"c"));
        if is_before_script {
            let script = args.next()?;
            if contains_job(script) {
                return Some(caller.name);
            }
        } else if options.last().is_some_and(|option| caller.options_with_value.contains(option)) {
            // The option's value is no operand.
            args.next();
        }
    }

    None
}

/// Finds the first word that is the name or the path of one of `programs`. Returns the index of that program, and the
/// words behind it.
fn find_first_of<'a>(words: &'a [OsString], programs: &[&str]) -> Option<(usize, &'a [OsString])> {
    words.iter().enumerate().find_map(|(at, word)| {
        let name = Path::new(word).file_name()?;
        let index = programs.iter().position(|program| name == *program)?;
        Some((index, &words[at + 1..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(words: &[&str]) -> Option<String> {
        refuse_script(&words.iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn no_shell_is_given_a_job_as_a_script() {
        for (words, shell) in [
            (&["sh", "-c", "echo {}"][..], "sh"),
            (&["/bin/bash", "-euo", "pipefail", "-c", "echo {}"], "bash"),
            (&["nice", "-n", "5", "dash", "-ec", "x={}"], "dash"),
            (&["bash", "+x", "+o", "history", "-c", "echo {}"], "bash"),
            (&["bash", "--rcfile", "f", "-c", "echo {}"], "bash"),
            (&["fish", "--command=echo {}"], "fish"),
            (&["flock", "l", "-c", "echo {}"], "flock"),
            (&["flock", "-w", "5", "l", "-c", "echo {}"], "flock"),
            (&["flock", "l", "sh", "-c", "echo {}"], "sh"),
            (&["script", "-qc", "echo {}", "/dev/null"], "script"),
            (&["env", "-S", "sh -c 'echo {}'"], "env"),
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
            ("su", "let the script read it from stdin"),
        ] {
            let text = refused(&[shell, "-c", "echo {}"]).unwrap();
            assert!(text.ends_with(hint), "{text}");
        }
    }
}
