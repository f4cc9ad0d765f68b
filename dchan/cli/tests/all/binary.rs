//! What is no text arrives byte for byte.

use std::{
    fs::{self, File},
    process::Stdio,
};

use crate::process::Cluster;

/// All bytes, those included that end messages elsewhere.
fn bytes(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 31 % 256) as u8).collect()
}

#[test]
fn files_arrive_as_they_are_up_to_the_limit() {
    const LIMIT: usize = (64 << 20) - 4;
    let cluster = Cluster::start();
    let files = [b"\xef\xbb\xbfone\r\ntwo".to_vec(), Vec::new(), bytes(300_000), bytes(LIMIT)];
    let path = |kind: &str, at: usize| cluster.path(&format!("{kind}{at}")).display().to_string();
    let paths = |kind: &str| (0..files.len()).map(|at| path(kind, at)).collect::<Vec<_>>();
    let (from, to) = (paths("from"), paths("to"));
    from.iter()
        .zip(&files)
        .for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let args = |command: &'static str, files: &[String]| {
        let files = files.iter().map(String::as_str);
        let all: Vec<_> = [command, "lines", "--file"].into_iter().chain(files).collect();
        let owned: Vec<String> = all.into_iter().map(Into::into).collect();
        owned
    };
    let run = |args: Vec<String>| {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        cluster.run(&args, Stdio::null(), Stdio::null())
    };
    let mut recv = run(args("recv", &to));
    let mut send = run(args("send", &from));
    send.ends_with(0);
    send.has_ledger(4, 4, 0);
    recv.ends_with(0);
    for (path, bytes) in to.iter().zip(&files) {
        assert!(fs::read(path).unwrap() == *bytes, "{path}");
    }
    // One that is too large is refused before the others are sent.
    File::create(&from[1]).unwrap().set_len(LIMIT as u64 + 1).unwrap();
    let mut refused = run(args("send", &from));
    refused.ends_with(2);
    let said = refused.stderr();
    assert!(said.contains(&from[1]) && said.contains(&format!("at most {LIMIT}")), "{said}");
}

#[test]
fn a_file_for_which_nothing_came_is_named() {
    let cluster = Cluster::start();
    let [one, two] = ["one", "two"].map(|name| cluster.path(name).display().to_string());
    let args = ["recv", "lines", "--until-done", "--file", &one, &two];
    let mut recv = cluster.run(&args, Stdio::null(), Stdio::null()).ready();
    fs::write(cluster.path("from"), "one\n").unwrap();
    cluster.send(&cluster.path("from")).ends_with(0);
    recv.ends_with(1);
    assert!(recv.stderr().contains(&format!("nothing came for {two}")), "{}", recv.stderr());
    assert_eq!(fs::read(one).unwrap(), b"one");
}

#[test]
fn all_of_stdin_is_a_message_and_a_message_is_all_of_stdout() {
    let cluster = Cluster::start();
    let (from, to) = (cluster.path("from"), cluster.path("to"));
    fs::write(&from, bytes(1000)).unwrap();
    let out = File::create(&to).unwrap().into();
    let mut recv = cluster.run(&["recv", "lines", "--file", "-"], Stdio::null(), out);
    let input = File::open(&from).unwrap().into();
    cluster
        .run(&["send", "lines", "--file", "-"], input, Stdio::null())
        .ends_with(0);
    recv.ends_with(0);
    assert_eq!(fs::read(to).unwrap(), bytes(1000));
}

#[test]
fn messages_that_end_with_a_null_byte_may_have_newlines() {
    let cluster = Cluster::start();
    let (from, to) = (cluster.path("from"), cluster.path("to"));
    let mut all = bytes(1000);
    fs::write(&from, &all).unwrap();
    let mut recv = cluster.recv(&to, &["--null", "--until-done"]);
    let input = File::open(&from).unwrap().into();
    cluster.run(&["send", "lines", "-0"], input, Stdio::null()).ends_with(0);
    recv.ends_with(0);
    // The last one had no end.
    all.push(0);
    assert_eq!(fs::read(to).unwrap(), all);
}

/// As another process at the same end can have left them.
#[cfg(unix)]
#[test]
fn pipes_that_do_not_wait_carry_everything() {
    use std::io::{Read, Write, pipe};

    let cluster = Cluster::start();
    let ((mut out, to), (from, mut input)) = (pipe().unwrap(), pipe().unwrap());
    for end in [std::os::fd::AsFd::as_fd(&to), std::os::fd::AsFd::as_fd(&from)] {
        rustix::io::ioctl_fionbio(end, true).unwrap();
    }
    let args = ["recv", "lines", "--until-done", "--null"];
    let mut recv = cluster.run(&args, Stdio::null(), to.into()).ready();
    let mut send = cluster.run(&["send", "lines", "--null"], from.into(), Stdio::null()).ready();
    // Far more than a pipe holds, and it comes when the sender has long looked for it.
    let all = [bytes(1 << 20), vec![0]].concat();
    input.write_all(&all).unwrap();
    drop(input);
    let mut got = Vec::new();
    out.read_to_end(&mut got).unwrap();
    send.ends_with(0);
    recv.ends_with(0);
    assert!(got == all);
}

/// As people save them on other systems: a line is whatever stands before a newline.
#[test]
fn marks_and_line_ends_of_other_systems_stay() {
    let cluster = Cluster::start();
    let (from, to) = (cluster.path("from"), cluster.path("to"));
    let text = b"\xef\xbb\xbfone\r\n\r\ntwo\rthree\r\n\xff\xfef\0\n";
    fs::write(&from, text).unwrap();
    let mut recv = cluster.recv(&to, &["--until-done"]);
    let mut send = cluster.send(&from);
    send.ends_with(0);
    send.has_ledger(4, 4, 0);
    recv.ends_with(0);
    assert_eq!(fs::read(to).unwrap(), text);
}
