//! Finds the options that have no effect beside the others.
//!
//! Such an option is a usage error if the command would change more than was asked without it. Otherwise it gets a
//! warning, so that scripts go on working.
//!
//! clap cannot check these cases. Some depend on values, and it waives a `requires` as soon as the required option
//! conflicts with one that is given.

use clap::{ArgMatches, Args as _, parser::ValueSource};
use dchan::JobState;

use super::{Cancelled, Command, Discarded, JobsArgs, NodeArgs, WhichJobs};

/// The options of `dchan jobs` that change something, and that clap allows beside `--state` or `--count`.
const CHANGES: [&str; 8] =
    ["retry", "discard", "cancel", "delete", "pause", "resume", "replicate", "forget"];

/// Returns the warnings for a command, or its usage error. `definition` and `matches` are those of the whole program.
pub(super) fn check(
    command: &Command,
    definition: &clap::Command,
    matches: &ArgMatches,
) -> Result<Vec<String>, String> {
    let mut given = GivenOptions::new(definition, matches);
    if given.has("insecure") {
        given.warn_of(&["cert", "key"], "with --insecure");
    }

    match command {
        Command::Jobs(args) => check_jobs(args, &mut given)?,
        Command::Push(args) if args.revive && !args.import => {
            return Err("--revive needs --import".into());
        }
        Command::Restore(args) if args.check => given.warn_of_node_options("with --check"),
        Command::Outbox(args) if args.schema => {
            let case = "with --schema, which only prints the SQL";
            given.warn_of(&["url", "poll", "http", "http-behind-proxy", "http-connections"], case);
            given.warn_of_node_options(case);
        }
        Command::Founders(args) if args.is_removal() => {
            given.warn_of(&["without-data-dir"], "with `remove`");
        }
        Command::Send(args) if !args.broadcast => {
            given.warn_of(&["no-tree"], "without --broadcast")
        }
        Command::Call(args) if !args.all => given.warn_of(&["null"], "without --all"),
        _ => {}
    }

    Ok(given.warnings)
}

fn check_jobs(args: &JobsArgs, given: &mut GivenOptions) -> Result<(), String> {
    if args.cancel == Some(Cancelled::Group) && args.group.is_none() {
        return Err("`--cancel all` needs --group. `--discard all` empties a whole queue".into());
    }
    if args.may_miss && args.subscribe.is_none() {
        return Err("--may-miss needs --subscribe".into());
    }
    if args.from.is_some() && !args.export {
        return Err("--from needs --export".into());
    }

    let names_one_job = matches!(args.cancel, Some(Cancelled::One(_)))
        || matches!(args.retry, Some(WhichJobs::One(_)));
    if names_one_job && args.group.is_some() {
        return Err("expected the id of a job or --group, not both".into());
    }

    if let Some(change) = CHANGES.into_iter().find(|change| given.has(change)) {
        if given.has("count") {
            return Err(format!(
                "--count limits only a list, and would not limit --{change}; nothing has changed"
            ));
        }
        if let Some(state) = args.state
            && changed_state(args) != Some(state.into())
        {
            return Err(format!(
                "--state selects only what is listed or exported, and would not limit --{change}; nothing has \
                 changed. To change the jobs in one state, name it as in `--retry failed` or `--discard failed`"
            ));
        }
    }

    if args.wait.is_some() {
        given.warn_of(&["state", "count"], "with --wait");
    }
    if args.from.is_some() {
        given.warn_of_node_options("with --from");
    }
    Ok(())
}

/// Returns the state to which a change is limited by its own value, as in `--discard failed`.
fn changed_state(args: &JobsArgs) -> Option<JobState> {
    if args.retry == Some(WhichJobs::AllFailed) {
        return Some(JobState::Failed);
    }

    match args.discard? {
        Discarded::All(state) => state,
        Discarded::Jobs(WhichJobs::AllFailed) => Some(JobState::Failed),
        Discarded::Jobs(WhichJobs::One(_)) => None,
    }
}

/// The options on the command line. Variables do not count, because they are set for many commands at once.
struct GivenOptions {
    /// The long names, without their dashes.
    names: Vec<String>,
    warnings: Vec<String>,
}

impl GivenOptions {
    fn new(definition: &clap::Command, matches: &ArgMatches) -> Self {
        let mut names = Vec::new();
        if let Some((name, matches)) = matches.subcommand()
            && let Some(command) = definition.find_subcommand(name)
        {
            for arg in command.get_arguments() {
                if matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
                    names.extend(arg.get_long().map(String::from));
                }
            }
        }

        Self { names, warnings: Vec::new() }
    }

    fn has(&self, option: &str) -> bool {
        self.names.iter().any(|name| name == option)
    }

    /// Adds a warning for each of these options that is given. `case` says when it has no effect.
    fn warn_of(&mut self, options: &[&str], case: &str) {
        for option in options {
            if self.has(option) {
                self.warnings.push(format!("--{option} has no effect {case}"));
            }
        }
    }

    /// Adds the warnings for a command that starts no node.
    fn warn_of_node_options(&mut self, case: &str) {
        let node = node_options();
        let options: Vec<_> = node.get_arguments().filter_map(clap::Arg::get_long).collect();
        self.warn_of(&options, case);
    }
}

/// Returns a command that has only the options of a node.
fn node_options() -> clap::Command {
    NodeArgs::augment_args(clap::Command::new("node"))
}

#[cfg(test)]
#[path = "combinations_tests.rs"]
mod tests;
