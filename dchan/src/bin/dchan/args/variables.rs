//! Reads options from environment variables as well as from the arguments.

use std::ffi::{OsStr, OsString};

use clap::{
    Arg, Command, CommandFactory, Error, FromArgMatches,
    builder::{PossibleValue, TypedValueParser},
    error::{ContextKind, ContextValue, ErrorKind},
};
use dchan::core::internal::secrets;

use super::{Args, path::unwrapped};
use crate::node::HTTP_TOKEN;

impl Args {
    /// Parses the arguments, and the variables for options that are not given. If they are wrong, prints the error and
    /// ends the process.
    pub(crate) fn read() -> Self {
        let given: Vec<OsString> = std::env::args_os().collect();
        let mut command =
            Self::command().mut_subcommands(|command| command.mut_args(adapt_variable));
        let parsed = check_names().and_then(|()| command.try_get_matches_from_mut(&given));
        let parsed = parsed.and_then(|matches| Self::from_arg_matches(&matches));
        parsed.unwrap_or_else(|error| hide_secrets(name_variable(error, &command, &given)).exit())
    }
}

/// Returns a variable unless it is blank: scripts and compose files cannot leave a variable out.
pub(crate) fn variable(name: impl AsRef<OsStr>) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !unwrapped(&value.to_string_lossy()).is_empty())
}

/// Ignores the option's variable if it is blank. The help does not show its value, which may be a secret by mistake.
fn adapt_variable(arg: Arg) -> Arg {
    let name = arg.get_env().filter(|name| std::env::var_os(name).is_some());
    match name.map(variable) {
        None => arg,
        Some(None) => arg.env(None::<&str>),
        Some(Some(_)) => arg.hide_env_values(true),
    }
}

/// Refuses the first variable of a file with a byte order mark. It would be ignored, and it may name the data directory.
fn check_names() -> Result<(), Error> {
    for (name, _) in std::env::vars_os() {
        if let Some(name) = name.to_string_lossy().strip_prefix("\u{feff}DCHAN_") {
            let text = format!(
                "the name of the variable DCHAN_{name} begins with a byte order mark: save its file without one\n"
            );
            return Err(Error::raw(ErrorKind::InvalidValue, text));
        }
    }

    Ok(())
}

/// Keeps the error from repeating a key, a token or a password that was put in the wrong place.
fn hide_secrets(error: Error) -> Error {
    // The other errors name an option here, and nothing that the user has typed.
    let typed = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(text)) = error.get(typed) else {
        return error;
    };

    let token = variable(HTTP_TOKEN);
    let has_token = token.is_some_and(|token| text.contains(unwrapped(&token.to_string_lossy())));
    if !has_token && secrets::shown(text) == text {
        return error;
    }

    // The reason may quote the value, too.
    let reason = std::error::Error::source(&error).map(ToString::to_string);
    let reason = reason.map(|reason| format!(": {}", reason.replace(unwrapped(text), "…")));
    let place = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(option)) if typed == ContextKind::InvalidValue => {
            format!("invalid value for '{option}',")
        }
        _ => "unexpected argument".into(),
    };
    let mut hidden = format!("{place} {}{}\n", secrets::HIDDEN, reason.unwrap_or_default());

    // The tips for an unknown argument repeat it, while those for a value name its variable.
    if typed == ContextKind::InvalidValue
        && let Some(tip) = error.get(ContextKind::Suggested)
    {
        hidden += &format!("\n  tip: {tip}\n");
    }

    Error::raw(error.kind(), hidden)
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

/// Parses a value without [what an env file leaves around it](unwrapped).
#[derive(Clone, Debug)]
pub(super) struct Unwrapped<P>(pub(super) P);

impl<P: TypedValueParser> TypedValueParser for Unwrapped<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, Error> {
        self.0.parse_ref(
            command,
            arg,
            value.to_str().map_or(value, |text| unwrapped(text).as_ref()),
        )
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}
