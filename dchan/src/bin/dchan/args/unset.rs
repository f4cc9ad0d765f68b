//! Finds the values that look as if a script had failed to set a variable, and that cost jobs if it has.

use clap::ArgMatches;
use dchan::internal::unset_key_warning;

use super::Command;

/// Returns the warnings for a command. `matches` are those of the whole program.
pub(super) fn warnings(command: &Command, matches: &ArgMatches) -> Vec<String> {
    match command {
        Command::Push(_) => of_keys(&["unique", "id", "ids"], matches),
        Command::Publish(_) => of_keys(&["id", "ids"], matches),
        #[cfg(unix)]
        Command::Work(args) if args.command.get(1..3).is_some_and(|words| words == ["-c", ""]) => {
            vec!["the script after -c is empty, so each job counts as done without any work".into()]
        }
        _ => Vec::new(),
    }
}

fn of_keys(options: &[&str], matches: &ArgMatches) -> Vec<String> {
    let Some((_, matches)) = matches.subcommand() else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    for option in options {
        for key in matches.get_raw(option).into_iter().flatten() {
            warnings.extend(unset_key_warning(&format!("--{option}"), &key.to_string_lossy()));
        }
    }
    warnings
}
