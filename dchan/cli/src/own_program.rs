//! Finds out how this program can be started again.

use std::{
    env,
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
    process::Command,
};

/// What starts this program.
pub(crate) struct OwnProgram {
    pub(crate) executable: PathBuf,
    /// The arguments that precede the program's own. There are some if the executable is the dynamic loader, as in
    /// `ld.so ./dchan node`.
    pub(crate) loader_args: Vec<OsString>,
}

impl OwnProgram {
    pub(crate) fn find() -> io::Result<Self> {
        // On Linux, `current_exe` needs `/proc`.
        let executable = env::current_exe().or_else(|_| executable_by_name())?;
        Ok(Self { executable, loader_args: loader_args() })
    }

    /// Returns a command that starts this program, and has none of its arguments yet.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command.args(&self.loader_args);
        command
    }
}

/// Finds the executable as a shell has found it, by the name with which this process was started.
fn executable_by_name() -> io::Result<PathBuf> {
    let name = PathBuf::from(env::args_os().next().unwrap_or_default());
    let has_directory = name.parent().is_some_and(|parent| parent != Path::new(""));
    if has_directory {
        return Ok(name);
    }

    let search_path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&search_path).map(|dir| dir.join(&name));
    candidates.find(|path| path.is_file()).ok_or_else(|| {
        let message = format!("there is no /proc, and no program {name:?} in PATH");
        io::Error::new(io::ErrorKind::NotFound, message)
    })
}

/// Returns the arguments that the kernel knows of, but that the dynamic loader has hidden from this program.
fn loader_args() -> Vec<OsString> {
    let Ok(command_line) = fs::read("/proc/self/cmdline") else {
        return Vec::new();
    };

    // Each argument ends with a zero byte.
    let words = command_line.strip_suffix(&[0]).unwrap_or(&command_line);
    let words: Vec<&[u8]> = words.split(|byte| *byte == 0).collect();

    let hidden = words.len().saturating_sub(env::args_os().len());
    words[1..=hidden].iter().map(|word| OsString::from_vec(word.to_vec())).collect()
}
