//! A process that uses a store is killed, and the next one finds all that the first one was told.

#![expect(clippy::disallowed_methods, reason = "no application shares this generator")]

use std::{
    collections::{HashMap, HashSet},
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::Arc,
};

use super::*;

/// The directory that the killed process uses.
const DIR: &str = "DCHAN_TEST_QUEUE";

/// Ends the process even if the test panics.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn a_killed_process_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut seen: HashMap<u128, HashSet<String>> = HashMap::new();
    for round in 1..=3 {
        let this = module_path!().split_once("::").unwrap().1;
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", &format!("{this}::works_until_it_is_killed"), "--ignored"]);
        command.arg("--nocapture").env(DIR, dir.path()).stdout(Stdio::piped());
        let mut process = Killed(command.spawn().unwrap());
        let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
        let mut note = |line: String| {
            if let Some((id, event)) = line.split_once(' ')
                && let Ok(id) = id.parse()
            {
                seen.entry(id).or_default().insert(event.into());
            }
        };
        lines.by_ref().take(2000).for_each(|line| note(line.unwrap()));
        drop(process);
        // What it had said before its end.
        lines.for_each(|line| note(line.unwrap()));
        check(dir.path(), &seen, round);
    }
}

/// Compares the jobs in the directory with what the killed processes have said.
fn check(dir: &Path, seen: &HashMap<u128, HashSet<String>>, round: u32) {
    let store = open(dir);
    let states = [State::Waiting, State::Delayed, State::Running, State::Failed];
    let jobs = states.into_iter().flat_map(|state| store.list(state, None, usize::MAX));
    let jobs: HashMap<u128, _> = jobs.map(|job| (job.id, job)).collect();
    let interrupted: HashSet<u128> = store.interrupted().into_iter().collect();
    let mut finished = 0;
    for (id, events) in seen {
        let has = |event: &str| events.contains(event);
        let job = jobs.get(id);
        if has("finished") {
            assert!(job.is_none(), "round {round}: job {id} is back");
            finished += 1;
        } else if has("pushed") && !has("ends") {
            assert!(job.is_some(), "round {round}: job {id} is lost");
        }
        if has("begun") && !has("ends") {
            assert_eq!(job.unwrap().attempts, 1, "round {round}: job {id}");
            assert!(interrupted.contains(id), "round {round}: job {id}");
        }
    }
    assert!(finished > 0 && seen.len() > finished, "round {round}: {finished} of {}", seen.len());
}

#[ignore = "a test starts this as a process of its own, and kills it"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn works_until_it_is_killed() {
    let dir = PathBuf::from(std::env::var_os(DIR).expect("the test that starts this sets it"));
    let store = Arc::new(open(&dir));
    let say = |id: u128, event: &str| writeln!(std::io::stdout(), "{id} {event}").unwrap();
    // The test harness has begun a line.
    writeln!(std::io::stdout()).unwrap();
    for _ in 0..8 {
        let store = store.clone();
        tokio::spawn(async move {
            loop {
                let id = fastrand::u128(..);
                store.push(job(id, vec![7; fastrand::usize(..1000)])).await.unwrap();
                say(id, "pushed");
            }
        });
    }
    loop {
        store.changed().await;
        while let Some(begun) = store.begin_next().unwrap() {
            say(begun.id, "begun");
            if fastrand::u32(..4) > 0 {
                say(begun.id, "ends");
                store.finish(&[begun.id]);
                say(begun.id, "finished");
            }
        }
        tokio::task::yield_now().await;
    }
}
