//! Bounds of queues, and founders that get short of memory.

use dchan_core::JobId;
use dchan_jobs::internal::MEMORY_TAG;
use futures::future::join_all;
use tokio::{sync::watch, time::sleep};

use super::*;
use crate::{JobState, PushError, PushOutcome, QueueChange, every, overview::Trouble};

/// Leaves 1 MB for the queues, which about a hundred of the [`heavy`] jobs fill.
const MAX_MEMORY: u64 = 8_000_000;

/// Gives one founder a limit, and waits until all know of it.
pub(super) async fn limit_memory(cluster: &Cluster, at: usize) {
    limit_memory_to(cluster, at, MAX_MEMORY).await;
}

async fn limit_memory_to(cluster: &Cluster, at: usize, bytes: u64) {
    cluster.node(at).set_reserved_tag(MEMORY_TAG, Some(bytes.to_string()));
    let is_known = || {
        FOUNDERS
            .iter()
            .all(|at| !cluster.node(*at).nodes_with(MEMORY_TAG, &bytes.to_string()).is_empty())
    };
    Wait::at_most(LONG).until("all founders know the limit", is_known).await;
}

fn heavy(queue: &ReplicatedQueue<u32>, job: u32) -> crate::ReplicatedPush<u32> {
    queue.push(job).id(JobId(u128::from(job) + 1)).unique(format!("{job:04000}"))
}

/// Pushes until the founders refuse, and returns the number of jobs and the reason.
pub(super) async fn fill(queue: &ReplicatedQueue<u32>, first: u32) -> (u32, String) {
    for job in first..1000 {
        match heavy(queue, job).await {
            Ok(_) => {}
            Err(PushError::Disk { reason, .. }) => return (job, reason),
            Err(error) => panic!("{error}"),
        }
    }
    panic!("no push was refused");
}

pub(super) async fn shown(cluster: &Cluster, kind: &str) -> Trouble {
    let mut overview = cluster.node(CLIENT).overview();
    let found = async {
        loop {
            if let Some(trouble) =
                overview.next().await.troubles.into_iter().find(|it| it.kind == kind)
            {
                return trouble;
            }
        }
    };
    timeout(LONG, found)
        .await
        .unwrap_or_else(|_| panic!("the overview hides {kind}"))
}

#[tokio::test(start_paused = true)]
async fn the_large_queue_is_refused_first_and_goes_on_once_there_is_room() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 1).await;
    for job in 0..70 {
        heavy(&queue, job).await.unwrap();
    }
    assert_eq!(shown(&cluster, "memory-low").await.on, ["channel/q"]);

    let (jobs, reason) = fill(&queue, 70).await;
    assert!((100..110).contains(&jobs), "{jobs} jobs");
    assert!(reason.contains("\"q\" holds") && reason.contains("--max-memory"), "{reason}");
    assert_eq!(shown(&cluster, "memory-full").await.on, ["channel/q"]);

    assert!(matches!(queue.push(0).id(JobId(3)).await, Ok(PushOutcome::Known { .. })));
    assert!(matches!(heavy(&queue, 3).id(JobId(5000)).await, Ok(PushOutcome::Known { .. })));
    assert!(matches!(heavy(&queue, 3).id(JobId(5000)).replace().await, Ok(PushOutcome::Added(_))));

    let small = cluster.node(CLIENT).jobs::<u32>("small").await.unwrap();
    small.push(7).await.unwrap();
    let mut worker = cluster.node(WORKER).worker::<u32>("small").await.unwrap();
    assert_eq!(*next(&mut worker).await, 7);

    assert_eq!(queue.change(QueueChange::DiscardAll(None)).await, Ok(jobs as usize));
    queue.push(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_in_the_entry_that_fills_the_memory_is_known() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;
    for job in 0..90 {
        heavy(&queue, job).await.unwrap();
    }

    let jobs = (90..150).chain([90]);
    let mut pushed = join_all(jobs.map(|job| heavy(&queue, job).into_future())).await;
    assert!(matches!(pushed.pop(), Some(Ok(PushOutcome::Known { .. }))));
    assert!(matches!(pushed.pop(), Some(Err(PushError::Disk { .. }))));
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_a_founder_holds_while_it_is_down() {
    let (cluster, queue) = start().await;
    let first_leader = leader(&cluster, &queue).await;
    limit_memory(&cluster, first_leader).await;
    cluster.kill(first_leader).await;
    let is_gone =
        || cluster.node(CLIENT).nodes_with(MEMORY_TAG, &MAX_MEMORY.to_string()).is_empty();
    Wait::at_most(LONG).until("the founder has left the view", is_gone).await;

    // It also outlasts a rolling restart of the others.
    for at in FOUNDERS.into_iter().filter(|at| *at != first_leader) {
        queue.counts().await.unwrap();
        cluster.restart(at).await;
    }
    assert!(fill(&queue, 0).await.0 < 110);
}

#[tokio::test(start_paused = true)]
async fn a_limit_of_a_few_bytes_is_ignored() {
    let (cluster, queue) = start().await;
    let node = cluster.node(leader(&cluster, &queue).await);
    node.set_reserved_tag(MEMORY_TAG, Some("512".into()));
    Wait::at_most(LONG)
        .until("the limit is known", || !node.nodes_with(MEMORY_TAG, "512").is_empty())
        .await;

    queue.push_all(0..100).await.unwrap();
}

async fn used_memory(cluster: &Cluster, queue: &ReplicatedQueue<u32>) -> u64 {
    let metrics = cluster.node(leader(cluster, queue).await).metrics();
    metrics.replica.unwrap().leader.unwrap().memory
}

#[tokio::test(start_paused = true)]
async fn large_running_jobs_count_and_leave_room_for_other_queues() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;

    let mut workers = Vec::new();
    let mut running = Vec::new();
    for name in ["a", "b"] {
        let large = cluster.node(CLIENT).jobs::<String>(name).await.unwrap();
        large.push_all(vec!["x".repeat(50_000); 30]).await.unwrap();

        let mut worker = cluster.node(WORKER).worker::<String>(name).at_once(30).await.unwrap();
        running.push(next(&mut worker).await);
        while let Ok(job) = timeout(SECOND * 3, worker.recv()).await {
            running.push(job.unwrap().unwrap());
        }
        workers.push(worker);
    }
    assert!(running.len() <= 10, "{} jobs run", running.len());
    assert!(used_memory(&cluster, &queue).await > 50_000 * running.len() as u64);
    shown(&cluster, "memory-limits-jobs").await;

    queue.push(7).await.unwrap();
    next(&mut worker(&cluster.node(WORKER), 1).await).await.done();

    for job in running {
        job.done();
    }
    for worker in &mut workers {
        next(worker).await.done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_replacement_that_leaves_an_id_behind_is_refused_in_a_full_queue() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;
    queue.push(0).id(JobId(5000)).remember(HOUR).unique("key").await.unwrap();
    fill(&queue, 0).await;

    let pushed = queue.push(0).id(JobId(5001)).remember(HOUR).unique("key").replace().await;
    assert!(matches!(pushed, Err(PushError::Disk { .. })), "{pushed:?}");
}

#[tokio::test(start_paused = true)]
async fn expired_ids_stop_counting_in_an_idle_cluster() {
    let (cluster, queue) = start().await;
    queue.push_all(0..1000).ids(JobId(1)).remember(SECOND * 10).await.unwrap();
    queue.change(QueueChange::DiscardAll(None)).await.unwrap();
    assert!(used_memory(&cluster, &queue).await > 100_000);

    let is_freed = async || used_memory(&cluster, &queue).await < 10_000;
    Wait::at_most(LONG)
        .every(SECOND / 2)
        .until_async("the ids are forgotten", is_freed)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_runaway_queue_does_not_stop_a_topic_of_small_subscribers() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;
    let node = cluster.node(CLIENT);
    for number in 0..10 {
        let subscriber =
            node.jobs::<u32>(format!("s{number}").as_str()).subscribe("t").await.unwrap();
        heavy(&subscriber, 0).await.unwrap();
    }
    fill(&queue, 0).await;

    let topic = node.topic::<u32>("t").await.unwrap();
    assert_eq!(topic.publish(0).await.unwrap().queues(), 10);
}

#[tokio::test(start_paused = true)]
async fn jobs_that_fail_with_long_reasons_do_not_outgrow_the_memory() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 2).await;
    let (jobs, _) = fill(&queue, 0).await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for job in 0..jobs {
        next(&mut worker).await.refuse(format!("{job:0900}"));
    }
    reaches(&queue, JobId(jobs.into()), JobStatus::Failed).await;

    let failed = queue.jobs(JobState::Failed, None, 1000).await.unwrap();
    assert_eq!(failed[0].reason.as_ref().unwrap().len(), 900);
    assert_eq!(failed.last().unwrap().reason.as_deref(), Some("(not stored: low memory)"));
    let metrics = cluster.node(leader(&cluster, &queue).await).metrics();
    let led = metrics.replica.unwrap().leader.unwrap();
    assert!(led.memory < 920_000 && led.memory_capacity == Some(1_000_000), "{}", led.memory);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_skips_its_ticks_and_counts_them() {
    let (cluster, queue) = start().await;
    let bounded = cluster.node(CLIENT).jobs::<u32>("bounded").at_most(1).await.unwrap();
    bounded.push(0).await.unwrap();
    limit_memory(&cluster, 0).await;
    let period = SECOND * 10;
    queue.schedule("s", every(period), 1).await.unwrap();
    bounded.schedule("s", every(period), 1).await.unwrap();
    let (jobs, _) = fill(&queue, 0).await;

    queue.schedule("s", every(period), 1).await.expect("a program can still start");
    sleep(period * 7 / 2).await;
    assert_eq!(queue.counts().await.unwrap().waiting, jobs as usize);
    assert_eq!(bounded.counts().await.unwrap().waiting, 1);
    assert!(
        queue.run_schedule_now("s").await.is_err() && bounded.run_schedule_now("s").await.is_err()
    );
    let metrics = cluster.node(leader(&cluster, &queue).await).metrics();
    let queues = metrics.replica.unwrap().leader.unwrap().queue_activity;
    assert!(
        queues.values().map(|it| (it.ticks, it.ticks_skipped)).eq([(0, 3), (0, 3)]),
        "{queues:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_bound_holds_for_64_tasks_through_failovers() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<u32>("q").at_most(100).await.unwrap();
    let push_all = (0..64).map(async |_| {
        let mut added = 0;
        loop {
            sleep(SECOND * 3).await;
            match queue.push(0).await {
                Ok(_) => added += 1,
                Err(PushError::Full { reason, .. }) => {
                    assert!(reason.contains("\"q\" is at its bound of 100"), "{reason}");
                    // No job ever leaves, so the refusal is true only if the queue is full now.
                    assert_eq!(queue.counts().await.unwrap().waiting, 100);
                    return added;
                }
                Err(error) => panic!("{error}"),
            }
        }
    });
    let fail_over = async {
        for _ in 0..2 {
            sleep(SECOND * 3).await;
            let at = leader(&cluster, &queue).await;
            cluster.kill(at).await;
            cluster.restart(at).await;
        }
    };
    let (added, ()) = tokio::join!(join_all(push_all), fail_over);
    assert_eq!(added.into_iter().sum::<u32>(), 100);
    assert_eq!(shown(&cluster, "queue-full").await.on, ["channel/q"]);

    let node = cluster.node(CLIENT);
    node.jobs::<u32>("q").clear_limits().await.unwrap();
    assert!(matches!(queue.push(0).await, Err(PushError::Full { .. })));
    assert!(node.jobs::<u32>("q").at_most(0).await.is_err());
    node.jobs::<u32>("q").at_most(None).await.unwrap();
    queue.push(0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_the_bounds() {
    let (cluster, queue) = start().await;
    let node = cluster.node(CLIENT);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    queue.push_all(0..3).await.unwrap();
    node.jobs::<u32>("q").at_most(2).await.unwrap();
    node.backup(&file).await.unwrap();
    let (other, queue) = start().await;
    assert_eq!(other.node(CLIENT).restore(&file).await.unwrap().jobs, 3);
    assert_eq!(queue.counts().await.unwrap().waiting, 3);
    assert!(matches!(queue.push(0).await, Err(PushError::Full { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_slow_backup_is_given_up_only_if_it_pins_too_much_memory() {
    for is_churning in [false, true] {
        let (cluster, queue) = start().await;
        limit_memory(&cluster, leader(&cluster, &queue).await).await;
        let (jobs, _) = fill(&queue, 0).await;
        let dir = tempfile::tempdir().unwrap();

        // The backup stalls after its first frame, because nothing polls it.
        let (progress, mut written) = watch::channel(0);
        let backup = cluster.node(CLIENT).backup(dir.path().join("backup"));
        let backup = backup.on_progress(move |jobs, _| _ = progress.send_replace(jobs));
        let mut backup = backup.into_future();
        tokio::select! {
            ended = &mut backup => panic!("{ended:?}"),
            _ = written.wait_for(|jobs| *jobs > 0) => {}
        }

        if is_churning {
            queue.change(QueueChange::DiscardAll(None)).await.unwrap();
            fill(&queue, jobs).await;
        }
        sleep(SECOND / 2).await;

        let ended = backup.await;
        if is_churning {
            let error = ended.unwrap_err().to_string();
            assert!(error.contains("given up") && error.contains("--max-memory"), "{error}");
        } else {
            assert_eq!(ended.unwrap().jobs, u64::from(jobs));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_cannot_fit_is_refused_only_for_a_limit_that_was_set_by_hand() {
    let (cluster, queue) = start().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    for job in 0..150 {
        heavy(&queue, job).await.unwrap();
    }
    cluster.node(CLIENT).backup(&file).await.unwrap();

    let (other, queue) = start().await;
    let node = other.node(0);
    limit_memory(&other, 0).await;
    let refusal = node.restore(&file).await.unwrap_err().to_string();
    assert!(refusal.contains("will take 1.2 MiB of memory"), "{refusal}");
    assert_eq!(queue.counts().await.unwrap().waiting, 0);

    let detected = format!("{MAX_MEMORY} detected");
    node.set_reserved_tag(MEMORY_TAG, Some(detected.clone()));
    Wait::at_most(LONG)
        .until("the limit is known", || !node.nodes_with(MEMORY_TAG, &detected).is_empty())
        .await;
    assert_eq!(node.restore(&file).await.unwrap().jobs, 150);
    node.jobs::<u32>("small")
        .await
        .unwrap()
        .push(1)
        .await
        .expect("small queues keep their share");
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_is_no_problem_any_more_once_its_job_has_failed() {
    let (cluster, _queue) = start().await;
    let queue = cluster.node(CLIENT).jobs::<u32>("q").at_most(1).await.unwrap();
    let id = queue.push(0).await.unwrap().id();
    assert!(shown(&cluster, "queue-full").await.todo.starts_with("Run more workers"));

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    next(&mut worker).await.refuse("no");
    queue.outcome(id).await.unwrap();

    let troubles = cluster.node(CLIENT).overview().next().await.troubles;
    assert!(troubles.iter().all(|trouble| trouble.kind != "queue-full"), "{troubles:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_jobs_still_count_towards_the_memory() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;
    let (jobs, _) = fill(&queue, 0).await;

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for _ in 0..jobs {
        next(&mut worker).await.refuse("no");
    }
    reaches(&queue, JobId(jobs.into()), JobStatus::Failed).await;

    assert!(matches!(heavy(&queue, jobs).await, Err(PushError::Disk { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_exceeds_the_memory_for_running_jobs_stops_no_other_queue() {
    let (cluster, _) = start().await;
    limit_memory(&cluster, 0).await;

    let mut running = Vec::new();
    for (name, len) in [("huge", 700_000), ("mails", 20_000)] {
        let queue = cluster.node(CLIENT).jobs::<String>(name).await.unwrap();
        queue.push("x".repeat(len)).await.unwrap();

        let mut worker = cluster.node(WORKER).worker::<String>(name).await.unwrap();
        let job = next(&mut worker).await;
        assert_eq!(job.len(), len);
        running.push((worker, job));
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_that_opens_ever_more_queues_is_refused_before_they_fill_the_memory() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;
    let node = cluster.node(CLIENT);
    let open = async |number| node.jobs::<u32>(format!("tenant{number}").as_str()).await;
    assert!(join_all((0..300).map(&open)).await.iter().all(Result::is_ok));

    let opened = join_all((300..400).map(&open)).await;
    let error = opened.into_iter().find_map(Result::err).expect("no queue was refused");
    assert!(error.to_string().contains("Each queue takes memory"), "{error}");
    queue.push(0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_that_the_leader_could_not_hand_out_is_refused() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<String>("large").await.unwrap();
    limit_memory(&cluster, 0).await;
    queue.push("x".repeat(1 << 20)).await.unwrap();

    let error = queue.push_all(["x".repeat(5 << 20), "later".into()]).await.unwrap_err();
    assert!(matches!(error.errors[..], [PushError::TooLarge { .. }]), "{error}");
    assert_eq!(error.unsent, ["later"]);
    assert_eq!(queue.counts().await.unwrap().waiting, 1);
}

#[tokio::test(start_paused = true)]
async fn the_memory_to_hand_out_the_largest_job_stays_free() {
    // This leaves 10.5 MB for the queues, of which the large job needs about 6.
    let (cluster, queue) = start().await;
    limit_memory_to(&cluster, 0, 46_000_000).await;
    let files = cluster.node(CLIENT).jobs::<String>("files").await.unwrap();
    let large = "x".repeat(5_000_000);

    let id = files.push(large.clone()).await.unwrap().id();
    let (jobs, reason) = fill(&queue, 0).await;
    assert!(jobs < 500 && reason.contains("to hand out a job of 5"), "{jobs}: {reason}");

    // Once the other queue has taken that memory, the large job is refused, and stops its list.
    files.discard(id).await.unwrap();
    for pushed in join_all((jobs..800).map(|job| heavy(&queue, job).into_future())).await {
        pushed.unwrap();
    }
    let error = files.push_all([large, "later".into()]).await.unwrap_err();
    assert!(error.to_string().contains("needs twice its size"), "{error}");
    assert_eq!(error.unsent, ["later"]);
    files.push("small".into()).await.unwrap();
}

/// Returns the most memory that a founder is known to retain.
fn retained(cluster: &Cluster, at: usize) -> u64 {
    let view = cluster.node(at).view().borrow().clone();
    let tags = view.nodes.values().filter_map(|node| node.tags.get("dchan.memory.retained"));
    tags.map(|bytes| bytes.parse().unwrap()).max().unwrap_or(0)
}

async fn until_retained(cluster: &Cluster, bytes: u64) {
    let is_known = || FOUNDERS.iter().all(|at| retained(cluster, *at) > bytes);
    Wait::at_most(LONG).until("all founders know what is retained", is_known).await;
}

/// Stands for an application, whose memory hides whether the allocator has returned that of the queues.
fn application() -> Vec<u8> {
    std::hint::black_box(vec![1; 16_000_000])
}

#[tokio::test(start_paused = true)]
async fn a_large_job_is_refused_while_any_founder_retains_the_memory_of_a_backlog() {
    // This leaves 10.5 MB for the queues, of which the large job needs about 6.
    let _application = application();
    let (cluster, queue) = start().await;
    limit_memory_to(&cluster, 0, 46_000_000).await;
    let files = cluster.node(CLIENT).jobs::<String>("files").await.unwrap();
    let large = "x".repeat(5_000_000);

    for pushed in join_all((0..900).map(|job| heavy(&queue, job).into_future())).await {
        pushed.unwrap();
    }
    until_retained(&cluster, 6_000_000).await;
    queue.change(QueueChange::DiscardAll(None)).await.unwrap();

    // Until the next checkpoint, a restart would replay the backlog.
    sleep(LONG).await;

    // Only the last restart helps, because each founder may come to lead.
    for at in [1, 2, 0] {
        let error = files.push(large.clone()).await.unwrap_err();
        assert!(error.to_string().contains("Restart the founders"), "{error}");
        files.push("small".into()).await.unwrap();
        cluster.restart(at).await;
    }
    limit_memory_to(&cluster, 0, 46_000_000).await;
    files.push(large).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn small_running_jobs_leave_retained_memory_and_large_ones_do_not() {
    let _application = application();
    let (cluster, _) = start().await;
    limit_memory_to(&cluster, 0, 46_000_000).await;
    let files = cluster.node(CLIENT).jobs::<String>("files").await.unwrap();
    let mut worker = cluster.node(WORKER).worker::<String>("files").at_once(40).await.unwrap();

    files.push("x".repeat(5_000_000)).await.unwrap();
    let large = next(&mut worker).await;
    sleep(SECOND * 3).await;
    large.done();
    assert_eq!(retained(&cluster, 0), 0);

    files.push_all(vec!["x".repeat(50_000); 40]).await.unwrap();
    until_retained(&cluster, 999_999).await;
}

#[tokio::test(start_paused = true)]
async fn remembered_ids_are_named_before_and_after_they_fill_the_memory() {
    let (cluster, queue) = start().await;
    limit_memory(&cluster, 0).await;
    let remember = async |first: u128, jobs: u32| {
        queue.push_all(0..jobs).ids(JobId(first)).remember(HOUR).await.unwrap();
        queue.change(QueueChange::DiscardAll(None)).await.unwrap();
    };

    remember(10_000, 3500).await;
    let trouble = shown(&cluster, "memory-low").await;
    assert!(trouble.why.contains("remembered ids and idempotency keys"), "{trouble:?}");
    assert!(trouble.todo.contains("Let the producers remember for less"), "{trouble:?}");

    let (_, reason) = fill(&queue, 0).await;
    assert!(reason.contains("remembered ids") && !reason.contains("Run workers"), "{reason}");
}
