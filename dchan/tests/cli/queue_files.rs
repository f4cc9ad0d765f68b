//! The files of queues: `dchan salvage`, and a queue that fills the disk of a founder.

use std::{
    fs::{self, File},
    path::Path,
    process::Stdio,
};

use crate::cli::process::{Cluster, Process, program, until};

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

/// Runs a worker until it has printed the first five bytes of so many jobs, and returns these.
fn work(cluster: &Cluster, jobs: usize) -> Vec<String> {
    let to = cluster.path("done");
    let args =
        ["work", "jobs", "--at-once", "1", "--listen", "127.0.0.1:0", "--peers", &cluster.founder];
    let mut command = program(&cluster.path("home"));
    command.args(args).args(["--", "cut", "-c", "1-5"]);
    let mut worker =
        cluster.spawn_with(&mut command, Stdio::null(), File::create(&to).unwrap().into());
    let done = || fs::read_to_string(&to).unwrap().lines().map(String::from).collect::<Vec<_>>();
    until("the jobs are done", || done().len() >= jobs);
    worker.signal("-TERM");
    worker.ends_with(0);
    let mut done = done();
    done.sort();
    done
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
fn a_queue_that_does_not_open_is_salvaged_while_its_node_runs() {
    let cluster = Cluster::of::<1>();
    let (data, queue) = (cluster.data(0), cluster.data(0).join("queues/jobs"));
    let node = founder(&cluster, &data);
    push(&cluster, "job 1\njob 2 is damaged\njob 3\n").ends_with(0);
    let (code, said) = salvage(&cluster, &data);
    assert!(code == 3 && said.contains(&format!("open in process {}", node.child.id())), "{said}");
    drop(node);
    assert_eq!(salvage(&cluster, &data), (0, format!("{}: intact\n", queue.display())));
    assert_eq!(salvage(&cluster, &cluster.path("home")).0, 2);

    let segment = queue.join("0000000001.log");
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(7).position(|found| found == b"damaged").unwrap();
    bytes[at..at + 7].fill(0);
    fs::write(&segment, &bytes).unwrap();
    let node = founder(&cluster, &data);
    let advice = format!("`dchan salvage {}`", queue.display());
    until("it names the command", || node.stderr().contains(&advice));
    let (code, said) = salvage(&cluster, &queue);
    assert!(code == 1 && said.contains("jobs=2 lost=1 "), "{said}");
    assert!(fs::read(data.join("damaged/1/queues/jobs/0000000001.log")).unwrap() == bytes);
    push(&cluster, "job 4\n").ends_with(0);
    assert_eq!(work(&cluster, 3), ["job 1", "job 3", "job 4"]);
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
        let (jobs, mut pushed) = (node.local_queue::<String>("jobs").await.unwrap(), 0);
        for len in [200_000, 10_000, 1000] {
            let refusal = loop {
                match jobs.push("x".repeat(len)).await {
                    Ok(_) => pushed += 1,
                    Err(error) => break error.to_string(),
                }
            };
            assert!(refusal.contains("the last 4.0 MiB are reserved"), "{refusal}");
        }
        node.shutdown().await.unwrap();
        pushed
    }

    #[tokio::test]
    async fn a_replicated_queue_names_the_disks_that_another_program_has_filled() {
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
        let Some((_holder, data)) = mount(&cluster.data(0), 16) else {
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
}
