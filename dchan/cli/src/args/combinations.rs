//! Finds the options that have no effect beside the others.
//!
//! Such an option is a usage error if the command would change more than was asked without it. Otherwise it gets a
//! warning, so that scripts go on working.
//!
//! clap cannot check these cases. Some depend on values, and it waives a `requires` as soon as the required option
//! conflicts with one that is given.

use clap::{ArgMatches, Args as _, parser::ValueSource};
use dchan::subjects::HEADER;
use dchan_jobs::internal::Condition;

use super::{AllOrOne, Command, JobsArgs, NodeArgs, SendArgs, pushes};

/// The options of `dchan jobs` that change something, and that clap allows beside `--state` or `--count`.
const CHANGES: [&str; 8] =
    ["retry", "run-now", "discard", "cancel", "delete", "pause", "resume", "replicate"];

/// The options of `dchan jobs` that apply only to a selection of jobs.
const SELECTING: [&str; 11] = [
    "state",
    "group",
    "reason",
    "contains",
    "batch",
    "older-than",
    "newer-than",
    "failed-for",
    "retrying",
    "scheduled",
    "dry-run",
];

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
        Command::Push(args) => pushes::check_push(args)?,
        Command::Publish(args) => pushes::check_publish(args)?,
        Command::Restore(args) if args.check => given.warn_of_node_options("with --check"),
        Command::Outbox(args) if args.schema => {
            let case = "with --schema, which only prints the SQL";
            given.warn_of(&["url", "poll", "http", "http-behind-proxy", "http-connections"], case);
            given.warn_of(&["http-only"], case);
            given.warn_of_node_options(case);
        }
        Command::Founders(args) if args.is_removal() => {
            given.warn_of(&["without-data-dir"], "with `remove`");
        }
        Command::Send(args) if args.subject.is_some() => check_subject(args)?,
        Command::Send(args) if !args.broadcast => {
            given.warn_of(&["no-tree"], "without --broadcast")
        }
        Command::Call(args) if args.all => given.warn_of(&["item-within"], "with --all"),
        Command::Call(args) if !args.stream => {
            given.warn_of(&["null"], "without --all or --stream")
        }
        _ => {}
    }

    Ok(given.warnings)
}

/// Checks `dchan send --subject`.
fn check_subject(args: &SendArgs) -> Result<(), String> {
    if !args.broadcast {
        return Err(
            "--subject needs --broadcast: without it, each message goes to one receiver".into()
        );
    }
    if args.headers.iter().any(|(key, _)| key == HEADER) {
        return Err(format!("--subject sets the header {HEADER}, so --header cannot"));
    }
    Ok(())
}

fn check_jobs(args: &JobsArgs, given: &mut GivenOptions) -> Result<(), String> {
    if args.cancel == Some(AllOrOne::All) && args.conditions().is_empty() {
        return Err("`--cancel all` needs a selection, such as --group or --batch. `--discard all` removes all jobs that are not running".into());
    }
    if args.may_miss && args.subscribe.is_none() {
        return Err("--may-miss needs --subscribe".into());
    }
    if args.from.is_some() && !args.export {
        let mut others = CHANGES.into_iter().chain(SELECTING).chain(["count", "json"]);
        if args.queue.is_some() || others.any(|option| given.has(option)) {
            return Err("--from needs --export, unless it stands alone to list the queues".into());
        }
    }

    let change = CHANGES.into_iter().find(|change| given.has(change));
    if args.json && !args.scan.dry_run && (change.is_some() || args.export) {
        return Err("--json is only for a list, a job or a --dry-run; nothing has changed".into());
    }

    if let Some(change) = change {
        if given.has("count") {
            return Err(format!(
                "--count limits only a list, and would not limit --{change}; nothing has changed"
            ));
        }
        if args.change_of_many().is_none()
            && let Some(option) = SELECTING.into_iter().find(|option| given.has(option))
        {
            return Err(format!(
                "--{option} is for many jobs, as with `--retry failed` or `--discard all`, and would not limit this \
                 --{change}; nothing has changed"
            ));
        }
    }

    if args.needs_scan()
        && let Some(mut selection) = args.selection()
    {
        if args.from.is_some() && args.scan.dry_run {
            return Err("an export with --from has no --dry-run, and changes nothing anyway".into());
        }
        selection.conditions.extend(args.change_of_many().map(Condition::Allows));
        selection.check()?;
    }

    if args.scan.dry_run {
        given.warn_of(&["count"], "with --dry-run");
    }
    if args.wait.is_some() {
        given.warn_of(&["state", "count"], "with --wait");
    }
    if args.from.is_some() {
        given.warn_of_node_options("with --from");
    }
    Ok(())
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
