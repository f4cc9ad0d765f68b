//! Notices of what cannot be tested on this machine.

use std::{env, io::Write, thread};

/// Turns a [missing program](missing_program) into a failure. `.ci/run` sets it.
const REQUIRE_PROGRAMS: &str = "DCHAN_TEST_REQUIRE_PROGRAMS";

/// Says that the running test, or a part of it, is left out. Unlike `eprintln!`, this is shown for a test that passes.
pub fn not_tested(reason: &str) {
    // The harness names each thread after its test.
    let thread = thread::current();
    let test = thread.name().unwrap_or("a test");

    // A single write, so that other output cannot split the line.
    let notice = format!("\nnot tested: {test}: {reason}\n");
    std::io::stderr().write_all(notice.as_bytes()).expect("stderr is open");
}

/// Says that the running test is left out for lack of a program that `.ci/run` installs.
///
/// # Panics
///
/// If the environment variable `DCHAN_TEST_REQUIRE_PROGRAMS` is set.
#[track_caller]
pub fn missing_program(program: &str) {
    let reason = format!("there is no program `{program}`");
    assert!(env::var_os(REQUIRE_PROGRAMS).is_none(), "{reason}, and {REQUIRE_PROGRAMS} is set");
    not_tested(&reason);
}
