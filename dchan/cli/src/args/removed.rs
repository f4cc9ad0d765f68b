//! Explains the options that dchan 0.8 had, and that cannot do what they did.

use std::ffi::OsString;

use clap::{
    Error,
    error::{ContextKind, ContextValue, ErrorKind},
};

/// An option that is refused, and what its user has to do.
struct Removed {
    command: &'static str,
    option: &'static str,
    step: &'static str,
}

const REMOVED: [Removed; 3] = [
    Removed {
        command: "push",
        option: "--local",
        step: "Leave it out. A device that must accept jobs while it is offline runs `dchan node` as its own founder",
    },
    Removed {
        command: "push",
        option: "--copies",
        step: "Leave it out. Each founder has a copy, so with three founders no job is lost with a disk",
    },
    Removed {
        command: "jobs",
        option: "--forget",
        step: "No job is out of reach any more. To get the jobs of a node that will not return, run \
               `dchan jobs NAME --export --from DATA/queues` on its machine",
    },
];

/// Replaces the error for an unknown option by one that names the step, if the option was removed. `given` are the words
/// of the command line.
pub(super) fn explain(error: Error, given: &[OsString]) -> Error {
    if error.kind() != ErrorKind::UnknownArgument {
        return error;
    }
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };

    // No option that may precede the command has a value.
    let mut words = given.iter().skip(1).map(|word| word.to_string_lossy());
    let Some(used) = words.find(|word| !word.starts_with('-')) else {
        return error;
    };

    for Removed { command, option, step } in REMOVED {
        if command == used && option == unknown {
            let text = format!(
                "{option} was for local queues, which dchan 0.9 has replaced by the queues that the founders \
                 replicate; nothing has changed. {step}\n"
            );
            return Error::raw(ErrorKind::UnknownArgument, text);
        }
    }
    error
}
