//! `--timeout`.

use std::process::Stdio;

use crate::cli::{
    process::free_addresses,
    replicated::{ok, one, run},
};

#[test]
fn a_command_that_is_not_done_in_time_ends_with_exit_code_7() {
    let (cluster, _node) = one();
    ok(&cluster, "push q --timeout 10m", "a\n");
    let ended = run(&cluster, "send nobody --timeout 1s", "a\n");
    assert!(ended.code == 7 && ended.err.contains("--timeout: not done after 1s"), "{ended:?}");

    let [nobody] = &free_addresses::<1>()[..] else {
        unreachable!()
    };
    let mut command = cluster.program();
    command.args(["jobs", "q", "--pause", "--peers", nobody, "--timeout", "1s"]);
    cluster.spawn_with(&mut command, Stdio::null(), Stdio::null()).ends_with(7);
}
