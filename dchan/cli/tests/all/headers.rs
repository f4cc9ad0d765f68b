//! Headers, and the ids of jobs.

use std::{fs, process::Stdio};

use crate::{
    process::Cluster,
    work::{first_line, send, work_script},
};

#[test]
fn a_receiver_shows_the_headers_of_each_message_and_nothing_that_controls_a_terminal() {
    let cluster = Cluster::start();
    let got = cluster.path("got");
    let recv = ["recv", "jobs", "--headers", "--count", "3"];
    let to = fs::File::create(&got).unwrap();
    let mut recv = cluster.run(&recv, Stdio::null(), to.into()).ready();
    let headers = ["--header", "shop=eu", "--header", "mark=\x1b[2J\ta=b"];
    send(&cluster, &headers, "widget\n\x1b[31mred\n").ends_with(0);
    send(&cluster, &[], "plain\n").ends_with(0);
    recv.ends_with(0);
    let fields = "shop=eu\tmark=\\u{1b}[2J\\ta=b\t";
    let expected = format!("{fields}widget\n{fields}\\u{{1b}}[31mred\nplain\n");
    assert_eq!(fs::read_to_string(got).unwrap(), expected);
}

#[test]
fn a_command_gets_the_id_of_its_job_which_is_the_same_in_each_attempt() {
    let cluster = Cluster::start();
    let script = "echo $DCHAN_JOB_ID; test $DCHAN_ATTEMPT = 2";
    let mut work = work_script(&cluster, &[], script);
    let _send = send(&cluster, &["--attempts", "2"], "1\n2\n");
    let mut ids: Vec<String> = (0..4).map(|_| first_line(&mut work)).collect();
    ids.sort();
    assert!(ids[0] == ids[1] && ids[1] != ids[2] && ids[2] == ids[3], "{ids:?}");
    assert!(ids.iter().all(|id| id.trim().len() == 32), "{ids:?}");
}
