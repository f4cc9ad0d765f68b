//! What is going on in a cluster, and what is wrong.

use std::{
    fs::{self, File},
    process::Stdio,
};

use serde_json::Value;

use crate::process::{Cluster, Process, until};

/// What `dchan top` writes to a file, when it ends with that code.
pub(crate) fn top(cluster: &Cluster, more: &[&str], code: i32) -> String {
    output(cluster, &[&["top"], more].concat(), code)
}

/// What a command writes to a file, when it ends with that code.
fn output(cluster: &Cluster, args: &[&str], code: i32) -> String {
    let to = cluster.path("top");
    cluster
        .run(args, Stdio::null(), File::create(&to).unwrap().into())
        .ends_with(code);
    fs::read_to_string(to).unwrap()
}

#[test]
fn a_cluster_is_shown_without_the_node_that_looks_at_it() {
    let cluster = Cluster::start();
    let _receiver = cluster.run(&["recv", "a\x1b[2J\nb"], Stdio::null(), Stdio::null()).ready();

    let shown: Value = serde_json::from_str(&top(&cluster, &["--json"], 0)).unwrap();
    assert_eq!((&shown["cluster"], &shown["troubles"]), (&"test".into(), &Value::Array(vec![])));
    let names: Vec<_> =
        shown["nodes"].as_array().unwrap().iter().map(|node| &node["name"]).collect();
    assert_eq!(names.len(), 2, "{shown:#}");
    assert!(names.contains(&&cluster.founder.as_str().into()), "{shown:#}");

    for options in [&["--once"][..], &[]] {
        let shown = top(&cluster, options, 0);
        assert!(shown.starts_with("test at ") && shown.contains(" UTC: no problems\n"), "{shown}");
        assert!(shown.contains("   NODES 2 ") && shown.contains(&cluster.founder), "{shown}");
        assert!(shown.chars().all(|char| char == '\n' || !char.is_control()), "{shown}");
    }
}

#[test]
fn nodes_have_names_beside_their_addresses() {
    let cluster = Cluster::start();
    let _named = cluster
        .run(&["recv", "a", "--name", "web-2/shop"], Stdio::null(), Stdio::null())
        .ready();

    let shown = top(&cluster, &["--once"], 0);
    assert!(shown.contains(" web-2/shop (127.0.0.1:"), "{shown}");
    assert!(shown.contains(&format!("dchan ({})", cluster.founder)), "{shown}");
    assert!(output(&cluster, &["list"], 0).contains(" web-2/shop"));
    output(&cluster, &["list", "--name", "a\x1b[2J"], 2);
}

#[test]
fn a_script_does_not_wait_for_ever_for_a_node() {
    let mut cluster = Cluster::start();
    cluster.stop_founder();
    assert_eq!(top(&cluster, &["--once"], 3), "");
}

#[test]
fn a_founder_that_has_stopped_before_the_look_is_missed() {
    let cluster = Cluster::of::<3>();
    let nodes: Vec<_> = (0..3).map(|at| cluster.node(at)).collect();
    let mut nodes: Vec<_> = nodes.into_iter().map(Process::ready).collect();
    nodes[2].signal("-TERM");
    nodes[2].ends_with(0);
    let (to, expected) = (cluster.path("top"), format!("{} is down", cluster.founders[2]));
    // It may be in the view for a while, if the others had to elect a leader when it left.
    until("it is missed", || {
        let shown = File::create(&to).unwrap().into();
        let status = cluster.run(&["top", "--once"], Stdio::null(), shown).wait();
        // It may only be restarting, so this is a warning. If its name is still known, the address is in parentheses.
        let text = fs::read_to_string(&to).unwrap().replace(')', "");
        status.code() == Some(0) && text.contains(&expected)
    });
}

/// Shows the cluster on a terminal until `end` is typed or, if it is empty, a signal comes. Returns what the terminal has
/// got. `None` if there is none.
#[cfg(target_os = "linux")]
fn on_terminal(cluster: &Cluster, end: &[u8]) -> Option<String> {
    use std::io::Write;

    use rustix::process::{Signal, kill_process};

    use crate::process::parse_pid;

    let founder = &cluster.founder;
    let id = cluster.path("id");
    let top = format!(
        "echo $$ >{}; exec \"$PROGRAM\" top -v --cluster test --peers {founder}",
        id.display()
    );
    let mut terminal = cluster.on_terminal(&format!("sh -c '{top}'; echo code $?; stty -a"))?;
    until("it shows the cluster", || terminal.stderr().contains("CHANNELS"));
    if end.is_empty() {
        let id = fs::read_to_string(id).unwrap();
        kill_process(parse_pid(&id), Signal::TERM).unwrap();
    } else {
        terminal.child.stdin.as_mut().unwrap().write_all(end).unwrap();
    }
    terminal.ends_with(0);
    Some(terminal.stderr())
}

#[cfg(target_os = "linux")]
#[test]
fn the_terminal_is_given_back_before_the_log_goes_on() {
    let cluster = Cluster::start();
    for end in [&b"q"[..], b"\x03", b""] {
        let Some(got) = on_terminal(&cluster, end) else {
            return;
        };
        let (before, rest) = got.split_once("\x1b[?1049h").unwrap();
        let (shown, after) = rest.split_once("\x1b[?1049l").unwrap();
        assert!(before.contains("INFO") && !shown.contains("INFO"), "{got}");
        assert!(after.contains("INFO") && after.contains("code 0"), "{got}");
        assert!(after.contains(" icanon") && after.contains(" echo "), "{got}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_terminal_that_closes_ends_it_gracefully() {
    let cluster = Cluster::start();
    let founder = &cluster.founder;
    let code = cluster.path("code");
    let top = format!("\"$PROGRAM\" top --cluster test --peers {founder}");
    let script = format!("trap : HUP; {top}; echo $? >{}", code.display());
    let Some(terminal) = cluster.on_terminal(&script) else {
        return;
    };
    until("it shows the cluster", || terminal.stderr().contains("CHANNELS"));
    drop(terminal);
    until("it ends", || fs::read_to_string(&code).is_ok_and(|code| code.ends_with('\n')));
    assert_eq!(fs::read_to_string(code).unwrap(), "0\n");
}

#[cfg(target_os = "linux")]
#[test]
fn a_terminal_without_colours_gets_no_escape_sequences() {
    let cluster = Cluster::start();
    let founder = &cluster.founder;
    for (variables, options, is_plain) in
        [("NO_COLOR=", "--once", false), ("NO_COLOR=1", "--once", true), ("TERM=dumb", "", true)]
    {
        let top =
            format!("{variables} \"$PROGRAM\" top {options} --cluster test --peers {founder}");
        let Some(mut terminal) = cluster.on_terminal(&top) else {
            return;
        };
        terminal.ends_with(0);
        let got = terminal.stderr();
        assert!(got.contains("no problems") && got.contains('\x1b') != is_plain, "{top}: {got}");
    }
}
