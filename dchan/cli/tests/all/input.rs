//! Input, options and variables as people save and type them.

use std::{
    fs::{self, File},
    process::Stdio,
};

use crate::{
    calls::{call, serve_script},
    process::Cluster,
};

/// Runs a command with this input to its end, which must have this exit code. Returns its stderr.
#[track_caller]
fn run(cluster: &Cluster, args: &[&str], input: impl AsRef<[u8]>, code: i32) -> String {
    let from = cluster.path("input");
    fs::write(&from, input).unwrap();
    let mut process = cluster.run(args, File::open(from).unwrap().into(), Stdio::null());
    process.ends_with(code);
    process.stderr()
}

/// Sends an input. Returns what a receiver writes, and the stderr of the sender.
#[track_caller]
fn sent(
    cluster: &Cluster,
    options: &[&str],
    input: impl AsRef<[u8]>,
    code: i32,
) -> (Vec<u8>, String) {
    let to = cluster.path("received");
    let mut recv = cluster.recv(&to, &["--until-done"]);
    let said = run(cluster, &[&["send", "lines"], options].concat(), input, code);
    recv.ends_with(0);
    (fs::read(to).unwrap(), said)
}

/// The texts of the waiting jobs of a queue, sorted.
fn waiting(cluster: &Cluster, queue: &str) -> Vec<String> {
    let to = cluster.path("jobs");
    let args = ["jobs", queue, "--json", "--state", "waiting"];
    cluster
        .run(&args, Stdio::null(), File::create(&to).unwrap().into())
        .ends_with(0);
    let jobs: Vec<serde_json::Value> = serde_json::from_slice(&fs::read(to).unwrap()).unwrap();
    let mut texts: Vec<String> =
        jobs.iter().map(|job| job["text"].as_str().unwrap().into()).collect();
    texts.sort_unstable();
    texts
}

/// A text as Windows PowerShell saves it.
fn utf_16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

const PRETTY: &str = "{\n  \"to\": [\n    \"zoë\"\n  ],\n  \"at\": 94.95886283158103\n}\n\n";
const COMPACT: &str = r#"{"at":94.95886283158103,"to":["zoë"]}"#;

#[test]
fn pretty_printed_json_in_utf_16_is_sent_pushed_and_called_with() {
    let cluster = Cluster::start_with_data();
    let _server = serve_script(&cluster, &[], "cat");
    let (one, two) = (utf_16(PRETTY), utf_16(&PRETTY.repeat(2)));
    let line = format!("{COMPACT}\n");
    assert_eq!(sent(&cluster, &["--json"], &two, 0).0, line.repeat(2).as_bytes());
    run(&cluster, &["push", "q", "--json"], &two, 0);
    run(&cluster, &["push", "q", "--json", "--file", "-"], &one, 0);
    assert_eq!(waiting(&cluster, "q"), [COMPACT; 3]);
    call(&cluster, &["--json"], &one).answers(line.as_bytes());
}

#[test]
fn utf_16_without_its_mark_is_refused_with_the_remedy() {
    let cluster = Cluster::start_with_data();
    let marked = utf_16("1\n2\n");
    for option in ["--text", "--json"] {
        let said = run(&cluster, &["push", "q", option], &marked[2..], 4);
        assert!(said.contains("without a byte order mark") && said.contains("iconv"), "{said}");
    }

    run(&cluster, &["push", "q", "--text"], &marked, 0);
    assert_eq!(waiting(&cluster, "q"), ["1", "2"]);
}

#[test]
fn an_error_in_json_names_its_line_and_pushes_no_fragment() {
    let cluster = Cluster::start_with_data();
    let input = format!("{PRETTY}[\n  1\n  2\n]\n3\n");
    let said = run(&cluster, &["push", "stream", "--json"], input, 1);
    assert!(
        said.contains("line 8 is no JSON: expected `,` or `]` at column 3 of its line 3"),
        "{said}"
    );
    assert!(said.contains("the rest of stdin is not read"), "{said}");
    assert!(said.ends_with("pushed=1 known=0 returned=1\n"), "{said}");
    assert_eq!(waiting(&cluster, "stream"), [COMPACT]);

    let (got, said) = sent(&cluster, &["--json"], "\u{feff}1\n\n\nnothing\n2\n\n", 1);
    assert_eq!(got, b"1\n2\n");
    assert!(said.contains("line 4 is no JSON") && said.ends_with("returned=1\n"), "{said}");
}

#[test]
fn a_list_from_windows_causes_one_warning_unless_it_is_read_as_text() {
    let cluster = Cluster::start_with_data();
    for (input, seen) in [
        (b"a.png\nb.png\r\nc.png\r\n".to_vec(), "line 2 ends with a carriage return"),
        ("\u{feff}a.png\nb.png\nc.png\n".into(), "line 1 begins with a byte order mark"),
        (b"a.png\rb.png\rc.png".to_vec(), "line 1 has a carriage return"),
        (utf_16("a.png\nb.png\nc.png\n"), "line 1 looks like UTF-16LE"),
    ] {
        let (got, said) = sent(&cluster, &[], &input, 0);
        assert!(got.starts_with(&input), "{got:?}");
        assert!(said.contains(seen) && said.matches("--text").count() == 1, "{said}");
        let (got, said) = sent(&cluster, &["--text"], &input, 0);
        assert!(got == b"a.png\nb.png\nc.png\n" && !said.contains("--text"), "{got:?} {said}");
    }
    assert!(run(&cluster, &["push", "raw"], "a\r\n", 0).contains("--text"));
    assert!(!run(&cluster, &["push", "raw"], "a\n\x01\r\n", 0).contains("--text"));
    run(&cluster, &["push", "text", "--text", "--after", "0"], utf_16("a\nb\n"), 0);
    assert_eq!(waiting(&cluster, "text"), ["a", "b"]);
}

#[test]
fn jobs_are_the_bytes_of_lines_of_null_terminated_parts_or_of_files() {
    let cluster = Cluster::start_with_data();
    run(&cluster, &["push", "q"], "\u{feff}a\r\n\n", 0);
    run(&cluster, &["push", "q", "--null"], "b\nc\0", 0);
    run(&cluster, &["push", "q", "--file", "-"], "d\r\n\0", 0);
    assert_eq!(waiting(&cluster, "q"), ["", "b\nc", "d\r\n\0", "\u{feff}a\r"]);
}

#[test]
fn what_a_script_leaves_around_a_name_or_a_token_causes_a_warning() {
    let cluster = Cluster::start_with_data();
    let said = run(&cluster, &["push", "mails\r", "--group", "acme "], "a\n", 0);
    assert!(said.contains(r#"is another one than "mails""#), "{said}");
    assert!(said.contains(r#"the group "acme " is another one"#), "{said}");
    assert_eq!(waiting(&cluster, "mails\r"), ["a"]);

    let mut node = cluster.program();
    node.args(["node", "--cluster", "test", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    node.args(["--peers", &cluster.founder])
        .env("DCHAN_HTTP_TOKEN", "'0123456789abcdef'");
    let said = cluster.spawn(&mut node).ready().stderr();
    assert!(said.contains("has quotes around it") && !said.contains("0123456789abcdef"), "{said}");
}

#[test]
fn an_error_in_an_identity_names_its_file() {
    let cluster = Cluster::of::<1>();
    let file = cluster.path("wide.pem");
    fs::write(&file, utf_16("-----BEGIN CERTIFICATE-----\n")).unwrap();

    let output = cluster.program().args(["jobs", "--identity"]).arg(file).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("wide.pem") && said.contains("UTF-16"), "{said}");
}

#[test]
fn an_endless_input_is_refused_when_it_passes_the_limit() {
    let cluster = Cluster::start_with_data();
    for (args, code) in [
        ("call it", 2),
        ("schedule q daily --every 1d", 2),
        ("send lines --file -", 1),
        ("push q --file /dev/zero", 1),
    ] {
        let args = Vec::from_iter(args.split(' '));
        let endless = File::open("/dev/zero").unwrap();
        let mut process = cluster.run(&args, endless.into(), Stdio::null());
        process.ends_with(code);
        assert!(process.stderr().contains("is too long"), "{args:?}: {}", process.stderr());
    }
}

#[test]
fn json_is_refused_as_soon_as_its_encoding_is_too_long_for_an_event() {
    let cluster = Cluster::start_with_data();
    // White space does not count, and the mistake at the end of the second line is not reached.
    let padded = format!("[{}1]", " ".repeat(300_000));
    let long = format!("[{}oops]", "0.5,".repeat(30_000));

    let said = run(&cluster, &["publish", "t", "--json"], format!("{padded}\n{long}\n2\n"), 1);
    assert!(said.contains("line 2 is too long: expected at most 262144 bytes"), "{said}");
    assert!(said.contains("published=2 "), "{said}");
}

#[test]
fn a_tilde_is_the_home_directory_and_is_refused_if_that_path_exists() {
    let cluster = Cluster::start();
    let cwd = tempfile::tempdir().unwrap();
    let start = |data| {
        let mut node = cluster.program();
        node.args(["node", "--cluster", "test"]).current_dir(cwd.path());
        node.env("DCHAN_DATA", data).env("DCHAN_LISTEN", "127.0.0.1:0 ");
        cluster.spawn(node.env("DCHAN_PEERS", format!(" {}, ", cluster.founder)))
    };
    let _new = start("~/new").ready();
    assert!(cluster.path("new/identity").exists() && !cwd.path().join("~").exists());

    fs::create_dir_all(cwd.path().join("~/old")).unwrap();
    let mut refused = start("~/old");
    refused.ends_with(2);
    assert!(refused.stderr().contains(r#""./~/old" exists"#), "{}", refused.stderr());

    let _old = start("./~/old").ready();
    assert!(cwd.path().join("~/old/identity").exists() && !cluster.path("old").exists());
}
