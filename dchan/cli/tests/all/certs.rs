//! Certificates are made, and never unmade.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use tempfile::TempDir;

/// Runs `dchan certs`.
fn certs(dir: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dchan"));
    command.arg("certs").args(args).arg("--dir").arg(dir).output().unwrap()
}

fn said(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// An authority, and certificates from it.
pub(crate) struct Authority(TempDir);

impl Authority {
    pub(crate) fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        assert!(certs(this.0.path(), &["init"]).status.success());
        this
    }

    /// The directory with the authority's files, and those of its certificates.
    #[cfg(unix)]
    pub(crate) fn dir(&self) -> &Path {
        self.0.path()
    }

    /// The options of a node that has a certificate for these hosts.
    pub(crate) fn options(&self, hosts: &[&str]) -> Vec<String> {
        let done = certs(self.0.path(), &[&["issue"], hosts].concat());
        assert!(done.status.success(), "{}", said(&done.stderr));
        let file = |name: &str, kind| self.0.path().join(format!("{name}.{kind}"));
        let files = [("--ca", file("ca", "pem")), ("--cert", file(hosts[0], "pem"))];
        let files = files.into_iter().chain([("--key", file(hosts[0], "key"))]);
        let text = |path: PathBuf| path.into_os_string().into_string().unwrap();
        files.flat_map(|(option, path)| [option.to_owned(), text(path)]).collect()
    }
}

/// All that is in a directory.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut all: Vec<_> = entries.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    all.sort();
    all
}

fn names(dir: &Path) -> Vec<String> {
    let name = |path: PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
    contents(dir).into_iter().map(|(path, _)| name(path)).collect()
}

#[test]
fn an_authority_and_certificates_are_made_and_what_comes_next_is_said() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("new");
    let init = certs(&dir, &["init"]);
    assert!(init.status.success(), "{}", said(&init.stderr));
    assert!(said(&init.stdout).contains("dchan certs issue HOST --dir"), "{}", said(&init.stdout));
    assert_eq!(names(&dir), [".gitignore", "ca.key", "ca.pem"]);
    let issue = certs(&dir, &["issue", "10.0.0.1", "a.shop"]);
    assert!(issue.status.success(), "{}", said(&issue.stderr));
    for word in ["10.0.0.1, a.shop", "--ca", "--cert", "--key", "renew"] {
        assert!(said(&issue.stdout).contains(word), "{word}: {}", said(&issue.stdout));
    }
    assert_eq!(names(&dir), [".gitignore", "10.0.0.1.key", "10.0.0.1.pem", "ca.key", "ca.pem"]);
    let file = |name| dir.join(name);
    let tls =
        dchan::tls::Tls::from_files(file("ca.pem"), file("10.0.0.1.pem"), file("10.0.0.1.key"));
    assert_eq!(tls.unwrap().names(), ["10.0.0.1", "a.shop"]);
    #[cfg(unix)]
    for (path, _) in contents(&dir) {
        let mode =
            std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&path).unwrap().permissions());
        let key = path.extension().is_some_and(|extension| extension == "key");
        assert!(!key || mode & 0o777 == 0o600, "{} has mode {mode:o}", path.display());
    }
}

#[test]
fn a_viewer_gets_a_certificate_for_its_cluster_that_names_no_host() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(certs(dir, &["init"]).status.success());
    for other in ["a", "--any-host"] {
        assert_eq!(certs(dir, &["issue", "--viewer", other]).status.code(), Some(2), "{other}");
    }

    for (cluster, stem) in [("dchan", "viewer"), ("shop", "viewer-shop")] {
        let issue = certs(dir, &["issue", "--viewer", "--cluster", cluster]);
        assert!(issue.status.success(), "{}", said(&issue.stderr));
        assert!(said(&issue.stdout).contains("openssl pkcs12"), "{}", said(&issue.stdout));

        let file = |kind| dir.join(format!("{stem}.{kind}"));
        let tls =
            dchan::tls::Tls::from_files(dir.join("ca.pem"), file("pem"), file("key")).unwrap();
        assert!(tls.is_for_viewer() && tls.names().is_empty());
        assert_eq!(tls.clusters(), [format!("viewer/{cluster}")]);
    }
}

#[test]
fn an_identity_lasts_as_long_as_its_authority_unless_it_gets_a_lifetime() {
    const DAY: i64 = 24 * 3600;
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(certs(dir, &["init"]).status.success());
    let expiries = |name| dchan::tls::Tls::from_identity_file(dir.join(name)).unwrap().expiries();

    let issue = certs(dir, &["issue", "--any-host"]);
    assert!(said(&issue.stdout).contains("3650 days, until the authority expires"), "{issue:?}");
    let default = expiries("identity.pem");
    assert_eq!(default.node.remaining_seconds, default.authority.remaining_seconds);

    let issue = certs(dir, &["issue", "--any-host", "--cluster", "short", "--lifetime", "90d"]);
    assert!(said(&issue.stdout).contains("good for 90 days:"), "{issue:?}");
    let remaining = expiries("identity-short.pem").node.remaining_seconds;
    assert!((89 * DAY..=90 * DAY).contains(&remaining), "{remaining}");

    for other in ["a", "--viewer"] {
        let refused = certs(dir, &["issue", other, "--lifetime", "90d"]);
        assert_eq!(refused.status.code(), Some(2), "{other}");
    }
}

#[test]
fn nothing_is_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(certs(dir, &["init"]).status.success());
    assert!(certs(dir, &["issue", "a"]).status.success());
    fs::remove_file(dir.join("a.pem")).unwrap();
    fs::write(dir.join("b.pem"), "mine").unwrap();
    let before = contents(dir);
    // All is there, or one of the two; and the name of the authority is no host.
    for args in [&["init"][..], &["issue", "a"], &["issue", "b"], &["issue", "ca"]] {
        let refused = certs(dir, args);
        assert_eq!(refused.status.code(), Some(3), "{args:?}");
        let error = said(&refused.stderr);
        assert!(error.contains("is there already, and nothing is overwritten"), "{error}");
        assert!(refused.stdout.is_empty());
        assert_eq!(contents(dir), before, "{args:?}");
    }
}

#[test]
fn what_cannot_be_made_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let error = |args: &[&str], code| {
        let refused = certs(dir, args);
        assert_eq!(refused.status.code(), Some(code), "{args:?}");
        said(&refused.stderr).to_owned()
    };
    let missing = error(&["issue", "a"], 3);
    assert!(missing.contains("ca.pem") && missing.contains("`dchan certs init`"), "{missing}");
    assert!(certs(dir, &["init"]).status.success());
    for host in ["a:1", "../a", "a/b", "", "node-1.shop.", "10.0.0", "a..b"] {
        let refused = error(&["issue", host], 2);
        assert!(refused.contains(&format!("{host:?} is not a host")), "{refused}");
    }
    assert_eq!(names(dir), ["ca.key", "ca.pem"]);
    assert_eq!(certs(dir, &["issue"]).status.code(), Some(2), "no host is wrong usage");
}
