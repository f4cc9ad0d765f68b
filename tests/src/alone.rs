//! Runs a test in a separate process, so that it can measure process-wide resource use while other tests run.

use std::{env, io, process::Command};

/// Tells a process what its only test is for.
const ROLE: &str = "DCHAN_TEST_ROLE";

/// Returns the role of this process if [`run`] started it.
pub fn role() -> Option<String> {
    env::var(ROLE).ok()
}

/// Runs one test of this executable in a separate process, in which [`role`] returns `role`. Returns the test's output.
///
/// Panics if the test fails, or if no test has that name.
pub fn run(test: &str, role: &str) -> io::Result<String> {
    let mut command = Command::new(env::current_exe()?);
    let output = command.args([test, "--exact", "--nocapture"]).env(ROLE, role).output()?;
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    assert!(output.status.success() && printed.contains("1 passed"), "{test}, {role}: {printed}");
    Ok(printed)
}
