//! Data directories as they really come: named in env files, behind links, and shared with other users and commands.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::SystemTime,
};

use crate::{
    process::{Cluster, Process},
    replicated::{ok, one},
};

fn stop(mut node: Process) {
    node.signal("-TERM");
    node.ends_with(0);
}

/// Returns a cluster whose only founder has a job in the queue `mails`, and is stopped.
fn stopped() -> Cluster {
    let (cluster, node) = one();
    ok(&cluster, "push mails", "a\n");
    stop(node);
    cluster
}

/// Returns a command whose variables are those of the founder, each with `end` after its value.
fn with_variables(cluster: &Cluster, args: &str, end: &str) -> Command {
    let mut command = cluster.program();
    command
        .args(args.split(' '))
        .current_dir(cluster.dir.path())
        .stdin(Stdio::null());
    for (name, value) in [
        ("DCHAN_DATA", cluster.data(0).to_str().unwrap()),
        ("DCHAN_LISTEN", &cluster.founder),
        ("DCHAN_PEERS", &cluster.founder),
        ("DCHAN_TRANSPORT", "grpc"),
        ("DCHAN_ADVERTISE", ""),
    ] {
        command.env(name, format!("{value}{end}"));
    }
    command
}

/// Runs a command, and returns its exit code and all that it has printed.
fn ended(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Returns when each file and directory below `dir` was last written.
fn written(dir: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut all = BTreeMap::from([(dir.into(), fs::metadata(dir).unwrap().modified().unwrap())]);
    for entry in fs::read_dir(dir).into_iter().flatten() {
        all.extend(written(&entry.unwrap().path()));
    }
    all
}

#[test]
fn a_new_directory_is_its_owners_alone_and_an_old_one_keeps_its_mode() {
    let cluster = Cluster::of::<1>();
    let data = cluster.data(0);
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();

    let _node = cluster.node(0).ready();
    ok(&cluster, "push mails", "a\n");
    ok(&cluster, &format!("push own --data {}", cluster.path("new/data").display()), "a\n");
    ok(&cluster, &format!("backup {}", cluster.path("backup").display()), "");

    assert_eq!(mode(&data), 0o755);
    for dir in [data.join("replicated"), cluster.path("new"), cluster.path("new/data")] {
        assert_eq!(mode(&dir), 0o700, "{dir:?}");
    }
    assert_eq!(mode(&cluster.path("backup")), 0o600);

    for (mode, is_public) in [(0o644, true), (0o600, false)] {
        fs::set_permissions(cluster.path("output"), Permissions::from_mode(mode)).unwrap();
        let said = ok(&cluster, "jobs mails --export", "").err;
        assert_eq!(said.contains("all users may read"), is_public, "{said}");
    }
}

#[test]
fn what_an_env_file_leaves_around_a_value_starts_no_empty_cluster() {
    let cluster = stopped();
    let quoted = format!("\"{}\"\r", cluster.data(0).display());

    let mut windows = with_variables(&cluster, "node", "\r");
    let mut spaces = with_variables(&cluster, "node", " ");
    let mut quotes = with_variables(&cluster, "node", "");
    for command in [&mut windows, &mut spaces, quotes.env("DCHAN_DATA", quoted)] {
        let node = cluster.spawn(command).ready();
        assert!(ok(&cluster, "jobs", "").out.contains("mails"), "{command:?}");
        stop(node);
    }

    for (name, value, cause) in [
        ("DCHAN_DATA", "$HOME/data", "expanded"),
        ("\u{feff}DCHAN_DATA", "data", "byte order mark"),
    ] {
        let mut node = cluster.spawn(with_variables(&cluster, "node", "").env(name, value));
        node.ends_with(2);
        assert!(node.stderr().contains(cause), "{}", node.stderr());
    }

    let node = cluster
        .spawn(with_variables(&cluster, "node", "").env("DCHAN_CLUSTER", "dchan\r"))
        .ready();
    assert!(node.stderr().contains("carriage return"), "{}", node.stderr());
}

#[test]
fn a_link_to_a_missing_volume_is_named() {
    let cluster = stopped();
    let volume = cluster.path("volume");

    for link in [cluster.data(0), cluster.data(0).join("replicated")] {
        fs::rename(&link, cluster.path("unmounted")).unwrap();
        symlink(&volume, &link).unwrap();
        let mut node = cluster.node(0);
        node.ends_with(3);
        assert!(
            node.stderr().contains(&format!("a link to {}", volume.display())),
            "{}",
            node.stderr()
        );

        fs::rename(cluster.path("unmounted"), &volume).unwrap();
        let node = cluster.node(0).ready();
        assert!(ok(&cluster, "jobs", "").out.contains("mails"));
        stop(node);

        fs::remove_file(&link).unwrap();
        fs::rename(&volume, &link).unwrap();
    }
}

#[test]
fn a_rescue_only_reads() {
    let cluster = stopped();
    let data = cluster.data(0);
    let before = written(&data);

    for (args, expected) in [
        ("jobs mails --export --from", "1 job exported"),
        ("recover --dry-run --data", "epoch 0"),
        ("salvage", "intact"),
    ] {
        let (code, said) = ended(cluster.program().args(args.split(' ')).arg(&data));
        assert!(code == 0 && said.contains(expected), "{args}: {said}");
        assert_eq!(written(&data), before, "{args}");
    }

    let _node = cluster.node(0).ready();
    let (code, said) =
        ended(cluster.program().args(["jobs", "mails", "--export", "--from"]).arg(&data));
    assert!(code == 4 && said.contains("is in use"), "{said}");
}

#[test]
fn no_command_poses_as_a_stopped_founder() {
    let cluster = stopped();
    let before = written(&cluster.data(0));

    for (args, unset) in [
        ("jobs", "NONE"),
        ("jobs", "DCHAN_DATA"),
        ("backup file", "DCHAN_LISTEN"),
        ("schedule", "DCHAN_LISTEN"),
        ("push mails", "DCHAN_LISTEN"),
    ] {
        let mut command = with_variables(&cluster, &format!("{args} --timeout 500ms"), "");
        let (code, said) = ended(command.env_remove(unset));
        assert!(code == 7 && said.contains("this command joins"), "{args}: {said}");
        assert_eq!(written(&cluster.data(0)), before, "{args}");
    }

    let _node = cluster.node(0).ready();
    let (code, said) = ended(&mut with_variables(&cluster, "backup file", ""));
    assert!(code == 0 && said.contains("1 queue with 1 job"), "{said}");
}

#[test]
fn a_founder_that_has_just_started_does_not_deny_its_queues() {
    let cluster = stopped();
    let (code, said) = ended(cluster.program().args(cluster.args(0, &["jobs"])));
    assert!(code == 0 && said.contains("mails"), "{said}");
}
