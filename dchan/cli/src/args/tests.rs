use clap::{CommandFactory, error::ErrorKind};

use super::*;

fn parse(args: &[&str]) -> Result<Command, clap::Error> {
    Args::try_parse_from(["dchan"].iter().chain(args)).map(|args| args.command)
}

fn node(args: &[&str]) -> NodeArgs {
    match parse(args).unwrap() {
        Command::Node(args) => args.node.or_default_node(),
        Command::Recv(RecvArgs { node, .. })
        | Command::Send(SendArgs { node, .. })
        | Command::List(ListArgs { node, .. }) => node,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_arguments_are_consistent() {
    Args::command().debug_assert();
}

#[test]
fn who_is_in_the_list_founds() {
    let peers = "127.0.0.1:1,127.0.0.1:2";
    assert!(node(&["node", "--listen", "127.0.0.1:2", "--peers", peers]).is_founder());
    assert!(!node(&["node", "--listen", "127.0.0.1:0", "--peers", peers]).is_founder());
    let proxied = ["--listen", "127.0.0.1:9", "--advertise", "127.0.0.1:1", "--peers", peers];
    assert!(node(&[&["node"], &proxied[..]].concat()).is_founder());
}

#[test]
fn a_list_of_founders_may_have_spaces() {
    let expected = ["a:1", "b:2"].map(|addr| addr.parse().unwrap());
    for list in ["a:1,b:2", "a:1, b:2", " a:1 b:2\r", "a:1,\nb:2,\n"] {
        assert_eq!(node(&["list", "--peers", list]).founders(), expected, "{list:?}");
    }
    assert_eq!(node(&["list", "--peers", "a:1", "--peers", "b:2"]).founders(), expected);
    for wrong in ["", " ", ",", "a:1, b"] {
        assert!(parse(&["list", "--peers", wrong]).is_err(), "{wrong:?}");
    }
}

#[test]
fn on_one_machine_all_find_the_first_node() {
    let first = node(&["node"]);
    assert!(first.is_founder());
    assert_eq!(first.listen().to_string(), "127.0.0.1:7001");
    let others =
        [&["recv", "x"][..], &["send", "x"], &["list"], &["node", "--listen", "127.0.0.1:0"]];
    for other in others.map(node) {
        assert!(!other.is_founder(), "{other:?}");
        assert_eq!(other.listen().to_string(), "127.0.0.1:0");
        assert_eq!(other.founders(), [first.listen()]);
    }
    // A node with founders to join is not the first.
    assert!(!node(&["node", "--peers", "127.0.0.1:9"]).is_founder());
}

#[test]
fn what_cannot_be_right_is_refused_before_anything_starts() {
    let long = "x".repeat(256);
    for args in [
        &["recv", "a.*"][..],
        &["send", "a>"],
        &["recv", ""],
        &["send", &long],
        &["recv", "x", "--capacity", "0"],
        &["recv", "x", "--null", "--file", "a"],
        &["recv", "x", "--count", "1", "--file", "a"],
        &["send", "x", "--null", "--file", "a"],
        &["send", "x", "--peers", "7001"],
        &["send", "x", "--attempts", "16"],
        #[cfg(unix)]
        &["work", "x", "--at-once", "0", "--", "true"],
        #[cfg(unix)]
        &["work", "x", "--time-limit", "soon", "--", "true"],
        &["recv", "x", "--dead-letters", "--file", "a"],
        &["call", "a.*"],
        &["call", "x", "--within", "0"],
        &["call", "x", "--stream", "--all"],
        &["call", "x", "--all", "--idempotent"],
        #[cfg(unix)]
        &["serve", "x", "--at-once", "0", "--", "true"],
    ] {
        let error = parse(args).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::ValueValidation | ErrorKind::ArgumentConflict));
    }
}

#[test]
fn each_command_lists_only_its_own_exit_codes() {
    for (help, expected) in [
        (help::NODE, "0 2 3 4 130"),
        (help::PUSH, "0 1 2 3 4 7 130"),
        (help::CALL, "0 2 3 4 5 6 7 130"),
        (help::CERTS, "0 2 3"),
    ] {
        let lines = help.split_once("Exit codes:\n").unwrap().1.lines();
        let codes: Vec<_> = lines.filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(codes.join(" "), expected);
    }
}

#[test]
fn examples_work_as_typed() {
    let mut examples = 0;
    for help in [
        help::ALL,
        help::NODE,
        help::RECV,
        help::SEND,
        #[cfg(unix)]
        help::WORK,
        help::CALL,
        #[cfg(unix)]
        help::SERVE,
        help::LIST,
        help::TOP,
        help::WEB,
        help::CERTS,
    ] {
        for line in help.lines().filter_map(|line| line.strip_prefix("  ")) {
            let Some((_, ours)) = line
                .split_once("dchan ")
                .filter(|(before, _)| before.is_empty() || before.ends_with("| "))
            else {
                continue;
            };
            let ours = ours.split(['|', '>', '<']).next().unwrap();
            let unquoted = ours.split_whitespace().map(|word| word.trim_matches('\''));
            parse(&unquoted.collect::<Vec<_>>()).unwrap();
            examples += 1;
        }
    }
    assert!(examples > 18, "{examples}");
}
