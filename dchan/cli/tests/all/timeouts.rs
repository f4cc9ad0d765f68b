//! `--timeout`, and the limit on joining without it.

use std::{net::TcpListener, process::Stdio};

use crate::{
    process::{Cluster, free_addresses},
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

#[test]
fn commands_that_end_by_themselves_give_up_without_a_founder() {
    // This socket keeps the port from other tests, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut cluster = Cluster::of::<1>();
    cluster.founders = vec![silent.local_addr().unwrap().to_string()];
    let start = |args: &str| {
        let args = Vec::from_iter(args.split(' '));
        cluster.run(&args, Stdio::null(), Stdio::null())
    };

    let patient = ["push q --timeout 1h", "recv lines", "node"].map(start);
    let ending = [
        "backup -",
        "restore --resume",
        "jobs",
        "list",
        "push q",
        "publish t",
        "send lines",
        "schedule",
        "batch --forget-all",
    ];
    for mut process in ending.map(start) {
        process.ends_with(3);
        let said = process.stderr();
        let error = said.lines().last().unwrap();
        assert!(error.contains("after 30s") && error.contains(&cluster.founders[0]), "{said}");
    }

    for mut process in patient {
        assert!(process.child.try_wait().unwrap().is_none(), "{}", process.stderr());
    }
}
