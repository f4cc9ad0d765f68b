//! Reads options from environment variables as well as from the arguments.

use std::ffi::{OsStr, OsString};

use clap::{
    Arg, ArgMatches, Command, CommandFactory, Error, FromArgMatches,
    builder::{PossibleValue, TypedValueParser},
    error::{ContextKind, ContextValue, ErrorKind},
};
use dchan::Namespace;
use dchan_core::internal::{quoted, secrets};

use super::{Args, combinations, path::unwrapped, removed};
use crate::{node::HTTP_TOKEN, stderr};

impl Args {
    /// Parses the arguments, and the variables for options that are not given. If they are wrong, prints the error and
    /// ends the process.
    pub(crate) fn read() -> Self {
        let given: Vec<OsString> = std::env::args_os().collect();
        let mut command =
            Self::command().mut_subcommands(|command| command.mut_args(adapt_variable));

        match Self::try_read(&mut command, &given) {
            Ok(args) => args,
            Err(error) => {
                let error = removed::explain(error, &given);
                let error = name_variable(error, &command, &given);
                hide_secrets(error).exit()
            }
        }
    }

    pub(super) fn try_read(command: &mut Command, given: &[OsString]) -> Result<Self, Error> {
        check_names()?;
        let matches = command.try_get_matches_from_mut(given)?;
        let mut args = Self::from_arg_matches(&matches)?;

        args.warnings = combinations::check(&args.command, command, &matches)
            .map_err(|reason| Error::raw(ErrorKind::ArgumentConflict, reason + "\n"))?;
        warn_of_wrapped_names(&matches);
        args.command.limit_joining();
        Ok(args)
    }
}

/// Returns an environment variable. A blank one counts as unset, because scripts and compose files cannot leave a variable
/// out.
pub(crate) fn variable(name: impl AsRef<OsStr>) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !unwrapped(&value.to_string_lossy()).is_empty())
}

/// Returns the token of the HTTP API. Quotes around it are a part of it, because its clients may send them too.
pub(crate) fn http_token() -> Option<String> {
    let token = variable(HTTP_TOKEN)?.to_string_lossy().into_owned();
    if unwrapped(&token) != token.trim() {
        stderr::print(&format!(
            "warning: {HTTP_TOKEN} has quotes around it, which count as a part of the token: remove them, or send them too\n"
        ));
    }

    Some(token)
}

/// Warns of the names of channels, queues and groups that have [what a script can leave around them](warn_if_wrapped).
fn warn_of_wrapped_names(matches: &ArgMatches) {
    let Some((_, matches)) = matches.subcommand() else {
        return;
    };

    for id in matches.ids() {
        if let Ok(Some(names)) = matches.try_get_many::<Namespace>(id.as_str()) {
            for name in names {
                warn_if_wrapped("name", name.as_str());
            }
        }
    }
    if let Ok(Some(group)) = matches.try_get_one::<String>("group") {
        warn_if_wrapped("group", group);
    }
}

/// Warns of whitespace or quotes around the name of a `kind` of thing. They stay, because that very name may be in use.
pub(super) fn warn_if_wrapped(kind: &str, name: &str) {
    let meant = unwrapped(name);
    if meant != name {
        stderr::print(&format!(
            "warning: the {kind} {} is another one than {}: it has a carriage return (as from Windows line ends), a space or \
             quotes around it\n",
            quoted(name),
            quoted(meant)
        ));
    }
}

/// Makes an option ignore its variable if that is blank. Otherwise keeps the help from showing the variable's value, which
/// may be a secret by mistake.
fn adapt_variable(arg: Arg) -> Arg {
    let Some(name) = arg.get_env() else {
        return arg;
    };
    if std::env::var_os(name).is_none() {
        return arg;
    }

    let is_blank = variable(name).is_none();
    if is_blank {
        arg.env(None::<&str>)
    } else {
        arg.hide_env_values(true)
    }
}

/// Refuses a variable whose name begins with a byte order mark, as happens to the first one in an env file that has such a
/// mark. The variable would be ignored, though it may name the data directory.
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
    // The part of the error that holds what the user has typed depends on its kind. For most kinds, `InvalidArg` is only the
    // name of an option.
    let typed_part = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(text)) = error.get(typed_part) else {
        return error;
    };

    let token = variable(HTTP_TOKEN);
    let has_token = token.is_some_and(|token| text.contains(unwrapped(&token.to_string_lossy())));
    if !has_token && secrets::shown(text) == text {
        return error;
    }

    // The reason may quote the value, too.
    let reason = match std::error::Error::source(&error) {
        Some(source) => format!(": {}", source.to_string().replace(unwrapped(text), "…")),
        None => String::new(),
    };
    let is_about_value = typed_part == ContextKind::InvalidValue;
    let subject = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(option)) if is_about_value => {
            format!("invalid value for '{option}',")
        }
        _ => "unexpected argument".into(),
    };
    let mut hidden = format!("{subject} {}{reason}\n", secrets::HIDDEN);

    // The tips for an unknown argument repeat it, while those for a value name its variable.
    if is_about_value && let Some(tip) = error.get(ContextKind::Suggested) {
        hidden += &format!("\n  tip: {tip}\n");
    }

    Error::raw(error.kind(), hidden)
}

/// Adds the name of the variable to the error, if a wrong value comes from one and not from the arguments, `given`.
fn name_variable(mut error: Error, command: &Command, given: &[OsString]) -> Error {
    // clap names the option as in `--listen <HOST:PORT>`.
    let Some(ContextValue::String(usage)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    let Some(option) = usage.split(' ').next().and_then(|option| option.strip_prefix("--")) else {
        return error;
    };

    let mut args = command.get_subcommands().flat_map(Command::get_arguments);
    let arg = args.find(|arg| arg.get_long() == Some(option));
    let Some(variable) = arg.and_then(Arg::get_env) else {
        return error;
    };

    let is_set = std::env::var_os(variable).is_some();
    let is_overridden = given.iter().any(|word| is_option(word, option));
    if is_set && !is_overridden {
        let tip = format!("the value is that of the variable {}", variable.display());
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    error
}

/// Whether a word of the command line is `--OPTION` or `--OPTION=VALUE`.
fn is_option(word: &OsStr, option: &str) -> bool {
    let word = word.to_string_lossy();
    word.strip_prefix("--").and_then(|rest| rest.split('=').next()) == Some(option)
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
        let value = match value.to_str() {
            Some(text) => OsStr::new(unwrapped(text)),
            None => value,
        };
        self.0.parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}
