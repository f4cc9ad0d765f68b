//! The local queues of 0.8 move into the queues of their names.

use std::time::Duration;

use dchan::{Job, JobId, JobState, Node, QueueJob};
use tempfile::TempDir;

use crate::{
    export::Export,
    support::{
        FAR, Mail, all_jobs, copy, copy_of, files, mail, next, open, recorded, start_all,
        start_alone, status, until_async, until_moved, until_waiting,
    },
};

const ADDR: &str = "127.0.0.1:27083";

/// The only founder of a scene, after its local queues have moved.
struct Moved {
    node: Node,
    dir: TempDir,
}

impl Moved {
    async fn start(scene: &str) -> Self {
        let dir = copy_of(&format!("0.8.0/local/{scene}/node"));
        let node = start_alone(ADDR, dir.path()).await;
        until_moved(dir.path()).await;
        Self { node, dir }
    }

    async fn restart(self) -> Self {
        self.node.shutdown().await.unwrap();
        Self { node: start_alone(ADDR, self.dir.path()).await, dir: self.dir }
    }
}

#[tokio::test]
async fn the_jobs_of_a_keeper_move() {
    check_states("keeper").await;
}

#[tokio::test]
async fn the_jobs_of_a_program_move() {
    check_states("program").await;
}

async fn check_states(scene: &str) {
    let export = Export::read(&format!("local/{scene}/mails.jsonl"));
    let moved = Moved::start(scene).await;
    export.assert_listed(&moved.node, "mails").await;

    let moved = moved.restart().await;
    let node = &moved.node;
    export.assert_listed(node, "mails").await;
    let status = status(node, "mails").await;
    assert_eq!((status.attempts, status.is_paused), (5, false));

    // Job 4 was in an attempt, which does not count. All come in the order of their pushes, with the backoff that they had.
    let mut worker = node.worker::<Mail>("mails").at_once(1).await.unwrap();
    for id in [4, 8, 7, 6] {
        let job = next(&mut worker).await;
        assert_eq!((&*job, job.attempt()), (&mail(id), 1));
        job.fail("busy");
    }
    let queue = open::<Mail>(node, "mails").await;
    until_async("they are delayed", async || queue.counts().await.unwrap().delayed == 6).await;
    let delayed = queue.jobs(JobState::Delayed, None, 100).await.unwrap();
    assert!(delayed.iter().all(|job| job.due_in > FAR), "{delayed:?}");
    drop(worker);

    export.assert_delivered(node, "mails").await;
}

#[tokio::test]
async fn a_pause_of_all_nodes_pauses_the_queue() {
    check_pause("keeper", "Print/A4", "print.jsonl").await;
}

#[tokio::test]
async fn a_pause_of_one_node_pauses_the_whole_queue() {
    check_pause("program", "paused-here", "paused-here.jsonl").await;
}

#[tokio::test]
async fn a_queue_that_has_passed_its_pause_to_a_local_one_stays_paused() {
    check_pause("program", "paused-with-replicated", "paused-with-replicated.jsonl").await;
}

async fn check_pause(scene: &str, name: &str, export: &str) {
    let export = Export::read(&format!("local/{scene}/{export}")).sorted_by_id();
    let moved = Moved::start(scene).await;
    until_waiting(&moved.node, name, export.len()).await;
    export.assert_listed(&moved.node, name).await;
    assert!(status(&moved.node, name).await.is_paused);

    // The pause is carried over only once.
    open::<Mail>(&moved.node, name).await.resume().await.unwrap();
    let moved = moved.restart().await;
    export.assert_delivered(&moved.node, name).await;
}

#[tokio::test]
async fn a_queue_that_exists_keeps_its_attempts_and_moved_jobs_keep_theirs() {
    let name = "paused-with-replicated";
    let moved = Moved::start("program").await;
    until_waiting(&moved.node, name, 3).await;
    assert_eq!(status(&moved.node, name).await.attempts, 7);
    open::<Mail>(&moved.node, name).await.resume().await.unwrap();

    // Job 1 was in the replicated queue. The local one had three attempts.
    let mut worker = moved.node.worker::<Mail>(name).await.unwrap();
    let mut last_attempts = Vec::new();
    while last_attempts.len() < 3 {
        let job = next(&mut worker).await;
        if Job::info(&job).unwrap().is_last_attempt {
            last_attempts.push((job.id().0, job.attempt()));
            job.done();
        } else {
            job.retry_in(Duration::from_millis(1));
        }
    }
    last_attempts.sort_unstable();
    assert_eq!(last_attempts, [(1, 7), (2, 3), (3, 3)]);
}

#[tokio::test]
async fn a_move_that_a_keeper_has_begun_doubles_nothing() {
    check_begun_move("moving-keeper").await;
}

#[tokio::test]
async fn a_move_that_a_program_has_begun_doubles_nothing() {
    check_begun_move("moving-own").await;
}

/// The jobs 1 to 3 are on the disk and have also arrived at the founders, where job 1 is done.
async fn check_begun_move(scene: &str) {
    let moved = Moved::start(scene).await;
    let queue = open::<Mail>(&moved.node, "mails").await;
    let mut jobs = all_jobs(&queue).await;
    jobs.sort_by_key(|job| job.id);

    let found: Vec<_> = jobs.iter().map(|job| (job.id.0, job.state, job.attempts)).collect();
    let expected = [
        (2, JobState::Waiting, 1),
        (3, JobState::Failed, 1),
        (4, JobState::Waiting, 0),
        (5, JobState::Waiting, 0),
        (6, JobState::Delayed, 0),
        (7, JobState::Delayed, 0),
        (8, JobState::Waiting, 0),
    ];
    assert_eq!(found, expected);
    assert_eq!(jobs[5].unique.as_deref(), Some("invoice 7"));

    let finished = Export::read(&format!("local/{scene}/finished.jsonl"));
    finished.assert_delivered(&moved.node, "mails").await;
}

#[tokio::test]
async fn the_jobs_before_a_torn_write_move() {
    let moved = Moved::start("torn").await;
    Export::read("local/torn/mails.jsonl").assert_listed(&moved.node, "mails").await;
}

#[tokio::test]
async fn the_jobs_of_several_segments_move() {
    let export = Export::read("local/segments/mails.jsonl");
    let moved = Moved::start("segments").await;
    export.assert_listed(&moved.node, "mails").await;
    export.assert_delivered(&moved.node, "mails").await;
}

#[tokio::test]
async fn more_jobs_than_a_page_move_in_their_order() {
    let moved = Moved::start("numbers").await;
    let queue = open::<u64>(&moved.node, "numbers").await;
    assert_eq!(queue.counts().await.unwrap().waiting, 1200);

    let first = queue.jobs(JobState::Waiting, None, 600).await.unwrap();
    let rest = queue.jobs(JobState::Waiting, first.last(), 600).await.unwrap();
    assert!(first.iter().chain(&rest).map(|job| job.id.0).eq(1..=1200));
    assert_eq!(queue.read(JobId(1200)).await.unwrap(), Some(1200));
}

#[tokio::test]
async fn a_job_moves_although_another_one_with_its_id_has_just_been_done() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_alone(ADDR, dir.path()).await;
    let queue = open::<u64>(&node, "numbers").await;
    queue.push(9000).id(JobId(1)).await.unwrap();
    next(&mut node.worker::<u64>("numbers").await.unwrap()).await.done();
    queue.outcome(JobId(1)).await.unwrap();
    node.shutdown().await.unwrap();

    copy(&recorded("0.8.0/local/numbers/node"), dir.path());
    let node = start_alone(ADDR, dir.path()).await;
    until_moved(dir.path()).await;

    let queue = open::<u64>(&node, "numbers").await;
    assert_eq!(queue.counts().await.unwrap().waiting, 1200);
    let first = queue.jobs(JobState::Waiting, None, 1).await.unwrap().remove(0);
    assert_ne!(first.id, JobId(1));
    assert_eq!(queue.read(first.id).await.unwrap(), Some(1));
}

#[tokio::test]
async fn both_jobs_stay_if_two_homes_have_one_id_or_one_key() {
    let root = copy_of("0.8.0/local/two-homes");
    let dirs = ["node-0", "node-1"].map(|name| root.path().join(name));
    let nodes = start_all(&["zero:7001", "one:7001"], &dirs).await;
    for dir in &dirs {
        until_moved(dir).await;
    }

    let queue = open::<Mail>(&nodes[0], "mails").await;
    let mut jobs: Vec<(u32, QueueJob)> = Vec::new();
    for job in all_jobs(&queue).await {
        jobs.push((queue.read(job.id).await.unwrap().unwrap().number, job));
    }

    // Both homes have job 2 with the same content, so it is one job.
    let mut contents: Vec<_> = jobs.iter().map(|(content, _)| *content).collect();
    contents.sort_unstable();
    assert_eq!(contents, [2, 3, 4, 100, 101]);

    // The job that arrived first has kept the id or the key.
    let among = |contents: [u32; 2]| -> Vec<&QueueJob> {
        jobs.iter()
            .filter(|(content, _)| contents.contains(content))
            .map(|(_, job)| job)
            .collect()
    };
    let has_id: Vec<_> = among([100, 101]).iter().map(|job| job.id == JobId(1)).collect();
    assert_eq!(has_id, [true, false]);
    let keys: Vec<_> = among([3, 4]).iter().map(|job| job.unique.as_deref()).collect();
    assert_eq!(keys, [Some("invoice"), None]);
}

/// Node 0 was lost with the queue `taken`, and another node has taken it over.
#[tokio::test]
async fn jobs_that_were_copied_and_taken_over_move_once() {
    let root = copy_of("0.8.0/local/copies");
    let dirs = ["node-0", "node-1", "node-2"].map(|name| root.path().join(name));
    let nodes = start_all(&["zero:7001", "one:7001", "two:7001"], &dirs).await;
    for dir in &dirs {
        until_moved(dir).await;
    }

    let held = Export::read("local/copies/node-1-held.jsonl");
    held.assert_listed(&nodes[0], "held").await;

    assert_eq!(all_jobs(&open::<Mail>(&nodes[0], "taken").await).await.len(), 1);
    let taken = Export::read("local/copies/node-0-taken.jsonl");
    taken.assert_delivered(&nodes[0], "taken").await;
}

#[tokio::test]
async fn copies_stay_untouched_on_their_disk() {
    let copies = recorded("0.8.0/local/copies/node-2/queue-copies");
    let dir = copy_of("0.8.0/local/torn/node");
    copy(&copies, &dir.path().join("queue-copies"));

    // The local queue shows when the node has moved what it moves.
    let node = start_alone(ADDR, dir.path()).await;
    until_moved(dir.path()).await;
    let queues = node.queues().await.unwrap();
    let names: Vec<_> = queues.iter().map(|queue| queue.name.as_str()).collect();
    assert_eq!(names, ["mails"]);

    node.shutdown().await.unwrap();
    assert!(files(&dir.path().join("queue-copies")) == files(&copies));
}
