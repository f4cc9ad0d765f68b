//! `git add -A` takes nothing from a directory that dchan has created.

use std::{fs, io::ErrorKind, path::Path, process::Command};

use dchan::Node;
use dchan_test_support::{not_tested, soon};

/// Returns what git prints, or `None` if it is not installed. The user's own settings do not count.
fn git(repository: &Path, args: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // A hook that runs the tests has variables which name another repository.
    command
        .env_remove("GIT_DIR")
        .env_remove("GIT_WORK_TREE")
        .env_remove("GIT_INDEX_FILE");
    command.args(["-c", "core.excludesFile="]).args(args).current_dir(repository);

    let output = match command.output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        output => output.unwrap(),
    };
    assert!(output.status.success(), "{output:?}");
    Some(String::from_utf8(output.stdout).unwrap())
}

async fn store_a_job(data: &Path) {
    let starting = Node::builder("127.0.0.1:0").data_dir(data).start();
    let node = soon("the node starts", starting).await.unwrap();
    node.jobs::<u8>("mails").await.unwrap().push(1).await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn git_sees_the_files_of_the_user_and_no_jobs() {
    let project = tempfile::tempdir().unwrap();
    let project = project.path();
    if git(project, &["init", "--quiet"]).is_none() {
        return not_tested("git is not installed");
    }
    let untracked = || git(project, &["ls-files", "--others", "--exclude-standard"]).unwrap();

    store_a_job(&project.join("var/data")).await;
    fs::write(project.join("var/notes"), "").unwrap();
    assert_eq!(untracked(), "var/notes\n");

    // A directory that exists is the user's. The jobs are still in one that dchan creates.
    fs::create_dir(project.join("own")).unwrap();
    fs::write(project.join("own/notes"), "").unwrap();
    store_a_job(&project.join("own")).await;
    let seen = untracked();
    assert!(seen.contains("own/notes") && !seen.contains("replicated"), "{seen}");
}
