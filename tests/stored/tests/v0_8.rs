//! The founders' directories and the backup of 0.8. Its local queues are in [`local_queues`](crate::local_queues).

use dchan::{
    Cron, Job, JobId, JobSelection, JobState, JobStatus, Node, PushOutcome, ReplicatedQueue,
    Timing, testing::Cluster,
};

use crate::{
    export::Export,
    support::{
        FAR, Founders, Mail, PLACES, all_jobs, mail, next, open, recorded, status, until_async,
    },
};

const ADDRS: [&str; 3] = ["127.0.0.1:27080", "127.0.0.1:27081", "127.0.0.1:27082"];

#[tokio::test]
async fn everything_in_the_directories_is_found() {
    let founders = Founders::start("0.8.0", ADDRS).await;
    founders.assert_known_ids();
    check_all(&founders.nodes[1]).await;
    founders.assert_no_replica_is_replaced().await;
}

#[tokio::test(start_paused = true)]
async fn everything_in_the_backup_is_restored() {
    let cluster = Cluster::start(3).founders(3).await;
    let node = cluster.node(0);
    let summary = node.restore(recorded("0.8.0/backup")).await.unwrap();
    assert_eq!([summary.queues, summary.jobs, summary.schedules], [10, 24, 4]);
    assert_eq!([summary.subscriptions, summary.batches], [2, 2]);
    assert_eq!(node.resume_restored().await, Ok(10));
    check_all(&node).await;
}

async fn check_all(node: &Node) {
    for (place, batch) in PLACES.into_iter().zip([JobId(10), JobId(20)]) {
        for queue in ["states", "schedules", "stock", "rows"] {
            let export = Export::read(&format!("{place}-{queue}.jsonl"));
            export.assert_listed(node, &format!("{place}/{queue}")).await;
        }

        check_states(node, place).await;
        check_schedules(node, place).await;
        check_topic(node, place).await;
        check_batch(node, place, batch).await;
    }
}

async fn check_states(node: &Node, place: &str) {
    let name = format!("{place}/states");
    let queue = open::<Mail>(node, &name).await;
    assert_eq!(status(node, &name).await.attempts, 5);

    for (id, end) in [(1, JobStatus::Done), (9, JobStatus::Cancelled)] {
        let repeated = queue.push(mail(id)).id(JobId(id)).await.unwrap();
        assert_eq!(repeated, PushOutcome::Known { id: JobId(id), state: None });
        assert_eq!(queue.state(JobId(id)).await, Ok(end));
    }
    let repeated = queue.push(mail(10)).unique("invoice 7").await.unwrap();
    assert_eq!(repeated, PushOutcome::Known { id: JobId(7), state: Some(JobState::Waiting) });

    check_failed_job(&queue).await;

    // Job 4 was snoozed, and job 6 was pushed with a delay.
    assert_eq!(ids(queue.select().retrying()).await, [3]);
    assert_eq!(ids(queue.select().scheduled()).await, [4, 6]);

    // Job 5 was running, and comes again like all others.
    Export::read(&format!("{place}-states.jsonl"))
        .assert_delivered(node, &name)
        .await;

    // The queue has kept its backoff.
    queue.push(mail(10)).await.unwrap();
    let mut worker = node.worker::<Mail>(&name).await.unwrap();
    next(&mut worker).await.fail("busy");
    until_async("it is delayed", async || queue.counts().await.unwrap().delayed == 1).await;
    assert!(all_jobs(&queue).await[0].due_in > FAR);
}

/// Job 2 has failed. It keeps the text of its key, and swallows no push with it.
async fn check_failed_job(queue: &ReplicatedQueue<Mail>) {
    let pushed = queue.push(mail(11)).unique("invoice 2").await.unwrap();
    assert!(matches!(pushed, PushOutcome::Added(_)), "{pushed:?}");
    let repeated = queue.push(mail(11)).unique("invoice 2").await.unwrap();
    assert_eq!(repeated.id(), pushed.id());
    assert_eq!(queue.discard(pushed.id()).await, Ok(true));

    let failed = queue.jobs(JobState::Failed, None, 9).await.unwrap();
    assert_eq!((failed[0].id, failed[0].unique.as_deref()), (JobId(2), Some("invoice 2")));
}

async fn ids(selection: JobSelection) -> Vec<u128> {
    let jobs = selection.jobs(None, 100).await.unwrap();
    jobs.iter().map(|job| job.id.0).collect()
}

async fn check_schedules(node: &Node, place: &str) {
    let name = format!("{place}/schedules");
    let queue = open::<Mail>(node, &name).await;
    let schedules = queue.schedules().await.unwrap();
    let [rare, weekly] = &schedules[..] else {
        panic!("{schedules:?}")
    };

    assert_eq!((rare.name.as_str(), rare.last_status), ("rare", Some(JobStatus::Waiting)));
    assert_eq!(queue.read(rare.last_job.unwrap()).await.unwrap(), Some(mail(2)));

    let cron = Cron::new("0 3 * * MON").unwrap().zone("Europe/Berlin").unwrap();
    assert_eq!(weekly.timing, Timing::from(cron));
    assert!(weekly.is_paused);
    let run = queue.run_schedule_now("weekly").await.unwrap().unwrap();
    assert_eq!(queue.read(run.id()).await.unwrap(), Some(mail(1)));
}

async fn check_topic(node: &Node, place: &str) {
    let name = format!("{place}/stock");
    assert_eq!(status(node, &name).await.at_most, Some(100));

    let paid = format!("{place}.order.paid");
    node.topic::<Mail>(&paid).await.unwrap().publish(mail(2)).await.unwrap();

    let mut worker = node.worker::<Mail>(&name).at_once(1).await.unwrap();
    for (id, topic) in [(1, format!("{place}.order.placed")), (2, paid)] {
        let job = next(&mut worker).await;
        assert_eq!(*job, mail(id));
        assert_eq!(Job::info(&job).unwrap().topic, Some(topic));
        job.done();
    }
}

/// One member is done and one has failed. The follow-up runs after the third, as 0.8 has promised.
async fn check_batch(node: &Node, place: &str, batch: JobId) {
    let counts = node.batch(batch).counts().await.unwrap().unwrap();
    assert_eq!([counts.done, counts.failed, counts.unfinished()], [1, 1, 1]);
    assert!(counts.is_closed && !counts.has_ended, "{counts:?}");

    let rows = format!("{place}/rows");
    assert_eq!(open::<Mail>(node, &rows).await.select().run_now().await, Ok(1));
    let mut worker = node.worker::<Mail>(&rows).await.unwrap();
    next(&mut worker).await.done();

    let mut worker = node.worker::<Mail>(&format!("{place}/summaries")).await.unwrap();
    let follow_up = next(&mut worker).await;
    assert_eq!(*follow_up, mail(4));
    follow_up.done();
}
