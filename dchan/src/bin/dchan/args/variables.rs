//! Reads options from environment variables as well as from the arguments.

use std::ffi::OsString;

use clap::{
    Arg, Command, CommandFactory, Error, FromArgMatches,
    error::{ContextKind, ContextValue},
};

use super::Args;

impl Args {
    /// Parses the arguments, and the variables for options that are not given. If they are wrong, prints the error and
    /// ends the process.
    pub(crate) fn read() -> Self {
        let given: Vec<OsString> = std::env::args_os().collect();
        let mut command = Self::command().mut_subcommands(|command| command.mut_args(unless_empty));
        let parsed = command.try_get_matches_from_mut(&given);
        let parsed = parsed.and_then(|matches| Self::from_arg_matches(&matches));
        parsed.unwrap_or_else(|error| name_variable(error, &command, &given).exit())
    }
}

/// Ignores the option's variable if it is empty: scripts and compose files cannot leave a variable out.
fn unless_empty(arg: Arg) -> Arg {
    let is_empty = |name| std::env::var_os(name).is_some_and(|value| value.is_empty());
    if arg.get_env().is_some_and(is_empty) { arg.env(None::<&str>) } else { arg }
}

/// Adds the name of the variable to the error, if a wrong value comes from one and not from the arguments, `given`.
fn name_variable(mut error: Error, command: &Command, given: &[OsString]) -> Error {
    let Some(ContextValue::String(wrong)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    let Some(option) = wrong.split(' ').next().and_then(|option| option.strip_prefix("--")) else {
        return error;
    };
    let typed = |arg: &OsString| {
        let arg = arg.to_string_lossy();
        arg.strip_prefix("--").and_then(|arg| arg.split('=').next()) == Some(option)
    };
    let mut args = command.get_subcommands().flat_map(Command::get_arguments);
    let variable = args.find(|arg| arg.get_long() == Some(option)).and_then(Arg::get_env);
    if let Some(variable) = variable.filter(|name| std::env::var_os(name).is_some())
        && !given.iter().any(typed)
    {
        let tip = format!("the value is that of the variable {}", variable.display());
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
