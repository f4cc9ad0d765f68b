//! `dchan completions`: prints the script with which a shell completes the commands and options of `dchan`.

use clap::{Command, CommandFactory, ValueHint};
use clap_complete::Shell;

use crate::{
    args::Args,
    exit::{Exit, Failure},
    output::write_to_stdout,
    stop::Stop,
};

pub(crate) const HELP: &str = "\
Examples:
  source <(dchan completions bash)
      in ~/.bashrc; for zsh, put the same with zsh into ~/.zshrc, after compinit
  dchan completions fish > ~/.config/fish/completions/dchan.fish
  dchan completions powershell | Out-String | Invoke-Expression
      in $PROFILE

Exit codes:
  0    the script was printed
  2    usage error
  4    it could not be written";

/// Runs `dchan completions`.
pub(crate) async fn run(shell: Shell, stop: &Stop) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_file_hints(Args::command()), "dchan", &mut script);

    write_to_stdout(String::from_utf8_lossy(&script).into_owned(), stop).await?;
    Ok(Exit::Done)
}

/// Marks all paths as those of files. Only with that hint does bash keep a name with spaces whole, and go on into a directory.
fn with_file_hints(command: Command) -> Command {
    let command = command.mut_args(|arg| match arg.get_value_hint() {
        ValueHint::AnyPath => arg.value_hint(ValueHint::FilePath),
        _ => arg,
    });
    command.mut_subcommands(with_file_hints)
}
