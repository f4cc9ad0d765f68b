//! The files of queues: `dchan salvage`, and a queue that fills the disk of a founder.

use std::{
    fs::{self, File},
    path::Path,
    process::Stdio,
};

use crate::process::{Cluster, Process, program};

/// The only founder of a cluster, which keeps its queues in `data`.
fn founder(cluster: &Cluster, data: &Path) -> Process {
    let (mut command, at) = (program(&cluster.path("home")), &cluster.founder);
    command.args(["node", "--listen", at, "--peers", at, "--data"]).arg(data);
    cluster.spawn_with(&mut command, Stdio::null(), Stdio::null()).ready()
}

/// Runs `dchan push` to its end.
fn push(cluster: &Cluster, lines: &str) -> Process {
    let input = cluster.path("input");
    fs::write(&input, lines).unwrap();
    let mut push = cluster.run(&["push", "jobs"], File::open(input).unwrap().into(), Stdio::null());
    push.wait();
    push
}

/// Runs `dchan salvage`, and returns its exit code and all that it has written.
fn salvage(cluster: &Cluster, dir: &Path) -> (i32, String) {
    let output = program(&cluster.path("home")).arg("salvage").arg(dir).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[test]
fn a_salvage_names_the_export_for_local_queues_and_leaves_them_alone() {
    const STEP: &str = "`dchan jobs NAME --export --from DIR`";
    let cluster = Cluster::of::<1>();
    let data = cluster.data(0);
    drop(founder(&cluster, &data));
    assert_eq!(salvage(&cluster, &data), (0, format!("{}: there are no queues\n", data.display())));

    assert_eq!(salvage(&cluster, cluster.dir.path()).0, 2);

    let node = founder(&cluster, &data);
    push(&cluster, "job\n").ends_with(0);
    drop(node);

    // The second directory is that of a node that was no founder.
    let other = cluster.path("other");
    for (data, code_for_all) in [(&data, 0), (&other, 2)] {
        let queue = data.join("queues/mails");
        let segment = queue.join("0000000001.log");
        fs::create_dir_all(&queue).unwrap();
        fs::write(&segment, "damaged").unwrap();

        let (code, said) = salvage(&cluster, &queue);
        assert!(code == 2 && said.contains(STEP), "{code}: {said}");
        let (code, said) = salvage(&cluster, data);
        assert!(code == code_for_all && said.contains(STEP), "{code}: {said}");
        assert_eq!(fs::read_to_string(segment).unwrap(), "damaged");
    }
}

#[cfg(target_os = "linux")]
mod small_disk {
    use std::{
        io::{BufRead, BufReader},
        path::PathBuf,
        process::Command,
        time::Duration,
    };

    use dchan::PushError;
    use dchan_test_support::{Wait, not_tested};

    use super::*;
    use crate::process::until;

    /// A disk of so many MiB, which exists as long as the process. `None` if this user may not mount.
    fn mount(at: &Path, size: u32) -> Option<(Process, PathBuf)> {
        fs::create_dir(at).unwrap();
        ["-m", "-rm"].into_iter().find_map(|apart| {
            let script = format!("mount -t tmpfs -o size={size}m tmpfs \"$0\" && echo && exec cat");
            let mut command = Command::new("unshare");
            command.args([apart, "sh", "-c", &script]).arg(at);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
            let mut holder = Process::unwatched(command.spawn().ok()?);
            BufReader::new(holder.child.stdout.take()?).lines().next()?.ok()?;
            let path = format!("/proc/{}/root{}", holder.child.id(), at.display());
            Some((holder, path.into()))
        })
    }

    /// Pushes smaller and smaller jobs until each size is refused. Returns how many were taken.
    #[tokio::main]
    async fn fill(cluster: &Cluster) -> usize {
        let node = dchan::Node::builder("127.0.0.1:0")
            .peers(&cluster.founders)
            .join()
            .start()
            .await
            .unwrap();
        let jobs = node.jobs::<String>("jobs").await.unwrap();

        let mut pushed = 0;
        for len in [200_000, 10_000, 1000] {
            let refusal = loop {
                match jobs.push("x".repeat(len)).await {
                    Ok(_) => pushed += 1,
                    Err(error) => break error,
                }
            };
            assert!(matches!(refusal, PushError::Disk { .. }), "{refusal}");
            assert!(refusal.to_string().contains("the disks of the founders"), "{refusal}");
        }
        node.shutdown().await.unwrap();
        pushed
    }

    #[tokio::test]
    async fn a_queue_names_the_disks_that_another_program_has_filled() {
        let cluster = Cluster::of::<3>();
        let Some((_holder, disk)) = mount(&cluster.path("disk"), 56) else {
            return not_tested("mounting is not permitted here");
        };
        let nodes = [0, 1, 2].map(|at| {
            let copy = disk.join(at.to_string());
            fs::create_dir(&copy).unwrap();
            fs::create_dir_all(cluster.data(at)).unwrap();
            std::os::unix::fs::symlink(copy, cluster.data(at).join("replicated")).unwrap();
            cluster.node(at)
        });
        let _nodes = nodes.map(Process::ready);
        let node = dchan::Node::builder("127.0.0.1:0").peers(&cluster.founders).join();
        let node = node.start().await.unwrap();
        let jobs = node.jobs::<u32>("jobs").await.unwrap();
        jobs.push(0).await.unwrap();
        let wait = Wait::at_most(Duration::from_secs(60));
        let filler = disk.join("filler");
        fs::write(&filler, vec![0; 56 << 20]).unwrap_err();
        // Until the followers have measured their disks, they still commit pushes or their refusals.
        let is_stuck = async || match jobs.push(1).await {
            Err(PushError::Unconfirmed { reason, .. }) => reason.contains("has 0 bytes free"),
            _ => false,
        };
        wait.until_async("a push is not committed", is_stuck).await;
        let refusal = jobs.push(2).await.unwrap_err();
        assert!(matches!(refusal, PushError::Disk { .. }), "{refusal}");
        fs::remove_file(filler).unwrap();
        wait.until_async("a push succeeds", async || jobs.push(3).await.is_ok()).await;
        node.shutdown().await.unwrap();
    }

    #[test]
    fn a_founder_whose_disk_a_queue_has_filled_restarts_and_is_drained() {
        let cluster = Cluster::of::<1>();
        // A replica keeps 48 MiB free.
        let Some((_holder, data)) = mount(&cluster.data(0), 64) else {
            return not_tested(
                "mounting is not permitted here: the reserve is tested only on a disk in memory",
            );
        };
        let node = founder(&cluster, &data);
        let pushed = fill(&cluster);
        assert!(pushed > 50, "{pushed}");
        assert!(!node.stderr().contains("Raft has failed"), "{}", node.stderr());
        drop(node);
        let node = founder(&cluster, &data);
        assert_eq!(work(&cluster, pushed).len(), pushed);
        until("there is room again", || push(&cluster, &"x".repeat(1_000_000)).wait().success());
        assert!(!node.stderr().contains("Raft has failed"), "{}", node.stderr());
    }

    /// Runs a worker until it has printed the first five bytes of so many jobs, and returns these.
    fn work(cluster: &Cluster, jobs: usize) -> Vec<String> {
        let to = cluster.path("done");
        let args = [
            "work",
            "jobs",
            "--at-once",
            "1",
            "--listen",
            "127.0.0.1:0",
            "--peers",
            &cluster.founder,
        ];
        let mut command = program(&cluster.path("home"));
        command.args(args).args(["--", "cut", "-c", "1-5"]);
        let mut worker =
            cluster.spawn_with(&mut command, Stdio::null(), File::create(&to).unwrap().into());
        let done =
            || fs::read_to_string(&to).unwrap().lines().map(String::from).collect::<Vec<_>>();
        until("the jobs are done", || done().len() >= jobs);
        worker.signal("-TERM");
        worker.ends_with(0);
        let mut done = done();
        done.sort();
        done
    }
}
