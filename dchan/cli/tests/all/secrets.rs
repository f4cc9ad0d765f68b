//! No message repeats a key, a token or a password, wherever it was put.

use std::fs;

use base64::{Engine, prelude::BASE64_STANDARD};
use dchan::tls::{Authority, Tls};

use crate::process::{Cluster, program};

/// Fails if the text has a part of the key: as it is, as a list of bytes, or encoded once more.
#[track_caller]
fn assert_hidden(key: &str, text: &str) {
    // The start of the first line is the same in all keys.
    let secret = &key.lines().nth(1).unwrap()[50..];
    let bytes = format!("{:?}", secret.as_bytes());
    let encoded = BASE64_STANDARD.encode(key);

    for form in [secret, bytes.trim_matches(['[', ']']), &encoded[100..120]] {
        assert!(!text.contains(form), "{text}");
    }
}

/// Returns the forms in which a key ends up in a variable or a file.
fn forms(key: &str) -> Vec<String> {
    [readable_forms(key), damaged_forms(key)].concat()
}

/// Returns a key that has only lost line breaks.
fn readable_forms(key: &str) -> Vec<String> {
    vec![key.replace('\n', " "), key.replace('\n', ""), key.replace("KEY-----\n", "KEY----- ")]
}

fn damaged_forms(key: &str) -> Vec<String> {
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    vec![
        key.replace('\n', "\\n"),
        key.replace("-----\n", " "),
        key.replace("-----END", "----END"),
        BASE64_STANDARD.encode(key),
        body,
    ]
}

#[test]
fn the_library_shows_no_key() {
    let authority = Authority::new().unwrap();
    let issued = authority.issue(["a"]).unwrap();
    let ca = authority.certificate_pem();
    let key = issued.key_pem();

    assert_hidden(key, &format!("{issued:?}"));
    assert_hidden(&authority.key_pem(), &format!("{authority:?}"));
    assert_hidden(key, &format!("{:?}", Tls::from_identity_file(key).unwrap_err()));

    for form in readable_forms(key) {
        Tls::from_pem(ca, issued.certificate_pem(), &form).unwrap();
    }
    for form in forms(key) {
        for error in [
            Tls::from_pem(&form, issued.certificate_pem(), key).unwrap_err(),
            Tls::from_identity_file(&form).unwrap_err(),
        ] {
            assert_hidden(key, &format!("{error} {error:?}"));
        }
        assert_hidden(key, &format!("{:?}", Authority::from_pem(ca, &form).unwrap_err()));
    }
    for form in damaged_forms(key) {
        let identity = format!("{ca}{}{form}", issued.certificate_pem());
        for error in [
            Tls::from_pem(ca, issued.certificate_pem(), &form).unwrap_err(),
            Tls::from_identity_pem(identity).unwrap_err(),
        ] {
            assert_hidden(key, &format!("{error} {error:?}"));
        }
    }
}

#[test]
fn the_command_shows_no_key() {
    let cluster = Cluster::of::<1>();
    let key = Authority::new().unwrap().key_pem();
    let command = || {
        let mut command = cluster.program();
        command.current_dir(cluster.dir.path()).env("DCHAN_PEERS", &cluster.founder);
        command.args(["jobs", "--timeout", "5s"]);
        command
    };

    for form in forms(&key).into_iter().chain([key.clone()]) {
        let mut outputs = vec![command().args(["--identity", &form]).output().unwrap()];
        for name in ["IDENTITY", "DATA", "PEERS", "LISTEN", "CLUSTER", "TRANSPORT", "ROUND_TRIP"] {
            outputs.push(command().env(format!("DCHAN_{name}"), &form).output().unwrap());
        }
        for output in outputs {
            let said = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(2), "{said}");
            assert_hidden(&key, &said);
        }

        let help = command().env("DCHAN_KEY", &form).arg("--help").output().unwrap();
        assert_hidden(&key, &String::from_utf8(help.stdout).unwrap());
    }

    let said = command().env("DCHAN_IDENTITY", &key).output().unwrap().stderr;
    let said = String::from_utf8(said).unwrap();
    assert!(said.contains("not its content") && said.contains("DCHAN_IDENTITY"), "{said}");
    assert_eq!(
        fs::read_dir(cluster.dir.path()).unwrap().count(),
        0,
        "a key is no directory's name"
    );
}

#[test]
fn the_command_shows_no_token_and_no_password() {
    const SECRET: &str = "correct-horse-battery";
    const RANDOM: &str = "4f1c9a7e02b6d83c5e97a1f04b2d6c88";
    let home = tempfile::tempdir().unwrap();

    for (args, token) in [
        (format!("node --http http://admin:{SECRET}@localhost:9001"), ""),
        (format!("node --peers redis://:{SECRET}@localhost:6379"), ""),
        (format!("node --http localhost:9001/?token={SECRET}"), ""),
        (format!("node DCHAN_HTTP_TOKEN={SECRET}"), ""),
        (format!("node --http {RANDOM}"), ""),
        (format!("node --http {SECRET}"), SECRET),
        (format!("node {SECRET}"), SECRET),
        (SECRET.into(), SECRET),
    ] {
        let mut command = program(home.path());
        let output = command.args(args.split(' ')).env("DCHAN_HTTP_TOKEN", token).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert!(
            said.contains("hidden") && !said.contains(SECRET) && !said.contains(RANDOM),
            "{said}"
        );
    }
}
