//! What the command line says of itself, and wrong usage.

use std::process::Output;

use crate::process::program;

fn dchan(args: &[&str]) -> Output {
    program(&std::env::temp_dir()).args(args).output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn help_tells_of_commands_options_and_exit_codes() {
    let help = dchan(&["--help"]);
    assert!(help.status.success());
    for word in ["node", "recv", "tap", "send", "call", "list", "certs", "Exit codes:", "RUST_LOG"]
    {
        assert!(text(&help.stdout).contains(word), "{word}");
    }
    let options = [
        "--listen",
        "--peers",
        "--cluster",
        "--advertise",
        "--data",
        "--transport",
        "--ca",
        "--cert",
        "--key",
        "--insecure",
        "--tag",
    ];
    let of_recv = ["--capacity", "--count", "--until-done", "--null", "--file", "--headers", "-v"];
    let of_send = [
        "--at-least-once",
        "--attempts",
        "--broadcast",
        "--dead-letters",
        "--null",
        "--file",
        "--header ",
        "-v",
    ];
    let of_work = ["--at-once", "--time-limit", "{}", "DCHAN_ATTEMPT", "DCHAN_JOB_ID"];
    let of_serve = ["--at-once", "--time-limit", "{}", "DCHAN_SERVICE"];
    let of_call = ["--within", "--idempotent", "--all", "--null"];
    for (command, more) in [
        ("node", &["--http", "--http-connections", "--verbose"][..]),
        ("recv", &of_recv),
        ("send", &of_send),
        ("work", &of_work),
        ("serve", &of_serve),
        ("call", &of_call),
        ("list", &["--json", "--with"]),
        ("web", &["--port"]),
    ] {
        let help = dchan(&[command, "--help"]);
        for word in options.iter().chain(more) {
            assert!(text(&help.stdout).contains(word), "{command} {word}");
        }
    }
}

/// None of these gets as far as to look for a cluster.
#[test]
fn wrong_usage_is_named() {
    const ID: &str = "00000000000000000000000000000007";
    let many: Vec<_> = (1..=16).map(|port| format!("127.0.0.1:{port}")).collect();
    for (args, said) in [
        (&["recv"][..], "<NAME>"),
        (&["node", "--listen", "7001", "--peers", "127.0.0.1:7001"], "there is no colon"),
        (&["node", "--founders", "7001"], "there is no colon"),
        (&["recv", "a.*"], "a.*"),
        (&["send", "a>b"], "a>b"),
        (&["sned", "x"], "send"),
        (&["recv", "x", "--until-doen"], "--until-done"),
        (&["node", "--cluster", "", "--peers", "127.0.0.1:1"], "--cluster"),
        (&["node", "--round-trip", "100"], "--round-trip"),
        (&["push", "q", "--unique", &"k".repeat(4097)], "--unique"),
        (&["push", "q", "--local"], "as its own founder"),
        (&["-v", "push", "q", "--copies", "1"], "Each founder has a copy"),
        (&["push", "q", "--copies=1"], "Each founder has a copy"),
        (&["jobs", "--forget", "127.0.0.1:1"], "--export --from DATA/queues"),
        (&["send", "x", "--local"], "unexpected argument '--local'"),
        (&["push", "q", "--ids", ID, "--id", ID], "--ids"),
        (&["push", "q", "--after-batch", ID, "--after", "1s"], "--after <TIME>"),
        (&["push", "q", "--after-batch", ID], "the input has none"),
        (&["push", "q", "--even-if-incomplete"], "needs --after-batch"),
        (&["jobs", "q", "--retrying", "--scheduled"], "cannot be used with"),
        (&["publish", "order.*"], "<TOPIC>"),
        (&["publish", "t", "--remember", "1h"], "--ids"),
        (&["jobs", "q", "--subscribe", "a.>.b"], "--subscribe"),
        (&["jobs", "q", "--unsubscribe", "a", "--may-miss"], "needs --subscribe"),
        (&["founders", "replace", "127.0.0.1:1"], "found 1 addresses"),
        (&["node", "--max-memory", "much"], "expected a size"),
        (&["batch", "--forget"], "<ID>"),
        (&["batch", ID, "--forget-all"], "--forget-all"),
        (&["node", "--listen", "0.0.0.0:0", "--insecure"], "--advertise is missing"),
        (&["node", "--listen", "127.0.0.1:0", "--peers", &many.join(",")], "--peers is 16"),
        (
            &["node", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-behind-proxy"],
            "DCHAN_HTTP_TOKEN",
        ),
        (&["restore", "--resume", "--queue", "a"], "cannot be used with"),
        (&["recv", "x", "--peers", "127.0.0.1:0"], "--peers is 127.0.0.1:0: expected ports from 1"),
        (&["recv", "x", "--peers", "192.0.2.1:7001"], "--listen HOST:0"),
        (&["send", "x", "--file", "/no/such/file"], "cannot send /no/such/file: No such file"),
        (&["send", "x", "--file", "/"], "directory"),
        (&["recv", "x", "--file", "/no/such/file"], "cannot write to /no/such/file: No such file"),
        (&["recv", "x", "--file", "/"], "directory"),
        (&["send", "x", "--dead-letters", "x"], "another channel than 'x'"),
        (&["send", "x", "--header", "shop"], "KEY=VALUE"),
        (&["send", "x", "--header", "dchan.job=1"], "which is reserved"),
        (&["recv", "x", "--headers", "--file", "a"], "cannot be used with"),
        (&["work", "x"], "<COMMAND>"),
        (&["work", "x", "--time-limit", "1x", "--", "true"], "such as 30s"),
        (&["work", "x", "--", "sh", "-c", "echo {}"], "a part of the script"),
        (&["serve", "x", "--", "sh", "-c", "echo {}"], "a part of the script"),
        (&["work", "x", "--", "flock", "l", "-c", "echo {}"], "a part of the script"),
        (&["serve", "x"], "<COMMAND>"),
        (&["call", "x", "--null"], "--all"),
        (&["call", "x", "--within", "1x"], "such as 30s"),
        (&["list", "--with", "gpu"], "as in role=gpu"),
        (&["node", "--http", "9001"], "there is no colon"),
        (&["node", "--tag", "=gpu"], "as in role=gpu"),
        (&["node", "--tag", "dchan.role=gpu"], "reserved"),
        (&["node", "--tag", "my role=gpu"], "no spaces"),
    ] {
        let output = dchan(args);
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {stderr}");
        assert!(stderr.contains(said), "{args:?}: {stderr}");
        assert!(output.stdout.is_empty(), "stdout is for messages");
    }
}

#[test]
fn each_shell_gets_a_script_that_knows_the_commands_and_their_options() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = dchan(&["completions", shell]);
        assert!(script.status.success(), "{shell}: {script:?}");
        for word in ["founders", "wait-for-room"] {
            assert!(text(&script.stdout).contains(word), "{shell}: {word}");
        }
    }

    let bash = dchan(&["completions", "bash"]);
    assert!(text(&bash.stdout).contains("compopt -o filenames"), "paths are not completed as such");

    let unknown = dchan(&["completions", "csh"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(text(&unknown.stderr).contains("bash"), "{unknown:?}");
}
