//! The data directories of 0.4, in format 1 of the queues.

use std::time::{Duration, SystemTime};

use dchan::{
    Cron, JobEnd, JobId, JobState, Node, Priority, PushOutcome, QueueJob, ReplicatedQueue, Timing,
    every,
};
use dchan_test_support::soon;
use futures::future::join_all;

use crate::support::{
    FAR, Founders, Mail, NAMED_ADDRS, PLACES, mail, next, open, status, until_async,
};

/// The period of a schedule that has never ticked.
const AGES: Duration = Duration::from_secs(500 * 365 * 24 * 3600);

/// The waiting jobs of the queue `order`.
const ORDER: [(u128, Priority, Option<&str>); 4] = [
    (1, Priority::Low, None),
    (2, Priority::Normal, Some("acme")),
    (3, Priority::Normal, Some("acme")),
    (4, Priority::High, Some("bolt")),
];

#[tokio::test]
async fn everything_in_the_directories_is_found() {
    let founders = Founders::start("0.4.0", NAMED_ADDRS).await;
    let nodes = &founders.nodes;
    founders.assert_known_ids();

    let videos = nodes[1].jobs::<String>("videos").await.unwrap();
    assert!(videos.read(JobId(1)).await.unwrap() == Some(large()));

    let check = async |place: &str| {
        tokio::join!(
            check_states(nodes, format!("{place}/states")),
            check_running(nodes, format!("{place}/running")),
            check_order(nodes, format!("{place}/order")),
            check_schedules(&nodes[2], format!("{place}/schedules")),
        )
    };
    join_all(PLACES.map(check)).await;
    founders.assert_no_replica_is_replaced().await;
}

async fn check_states(nodes: &[Node], name: String) {
    let queue = open::<Mail>(&nodes[0], &name).await;
    let push = |id| queue.push(mail(id)).id(JobId(id));
    let status = status(&nodes[0], &name).await;
    assert_eq!((status.is_paused, status.attempts), (true, 2));
    for (id, end) in [
        (1, JobEnd::Done),
        (2, JobEnd::Failed("no such user".into())),
        (4, JobEnd::Cancelled),
        (5, JobEnd::Expired),
    ] {
        assert_eq!(soon("the outcome", queue.outcome(JobId(id))).await.unwrap(), end);
    }
    for id in [2, 3, 6, 7, 8] {
        assert_eq!(queue.read(JobId(id)).await.unwrap(), Some(mail(id)));
    }
    let failed = jobs(&queue, JobState::Failed).await;
    let [failed] = &failed[..] else {
        panic!("{failed:?}")
    };
    assert_eq!((failed.id.0, failed.attempts, failed.unique.as_deref()), (2, 1, Some("invoice 2")));
    let delayed = jobs(&queue, JobState::Delayed).await;
    let [retried, late] = &delayed[..] else {
        panic!("{delayed:?}")
    };
    assert_eq!((retried.id.0, retried.attempts), (3, 1));
    assert_eq!((late.id.0, late.attempts), (6, 0));
    assert_eq!((retried.reason.as_deref(), late.reason.as_deref()), (Some("mailbox full"), None));
    assert!(retried.due_in > FAR && late.due_in > FAR, "{delayed:?}");
    let waiting = jobs(&queue, JobState::Waiting).await;
    let [expiring, lasting] = &waiting[..] else {
        panic!("{waiting:?}")
    };
    assert!(expiring.expires_in > Some(FAR) && lasting.expires_in.is_none(), "{waiting:?}");

    let known = |id, state| PushOutcome::Known { id: JobId(id), state };
    assert_eq!(push(1).await.unwrap(), known(1, None));
    assert_eq!(push(9).unique("invoice 7").await.unwrap(), known(7, Some(JobState::Waiting)));

    // The failed job does not hold its key any more.
    assert_eq!(push(9).unique("invoice 2").await.unwrap(), PushOutcome::Added(JobId(9)));
    assert_eq!(queue.discard(JobId(9)).await, Ok(true));

    queue.resume().await.unwrap();
    let mut worker = nodes[1].worker::<Mail>(&name).at_once(1).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((job.id().0, &*job, job.attempt()), (7, &mail(7), 1));
    job.fail("busy");
    let job = next(&mut worker).await;
    assert_eq!((job.id().0, job.headers().get("tenant")), (8, Some("acme")));
    job.done();
    assert_eq!(soon("the outcome", queue.outcome(JobId(8))).await.unwrap(), JobEnd::Done);
    assert_eq!(push(8).await.unwrap(), known(8, None));
    // The queue has kept its backoff.
    until_async("it is delayed", async || ids(&queue, JobState::Delayed).await == [3, 6, 7]).await;
    assert!(jobs(&queue, JobState::Delayed).await[2].due_in > FAR);
}

/// Three jobs were running: a plain one, a cancelled one, and one in its only attempt.
async fn check_running(nodes: &[Node], name: String) {
    let queue = open::<Mail>(&nodes[0], &name).await;
    let mut worker = nodes[2].worker::<Mail>(&name).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((job.id().0, &*job), (1, &mail(1)));
    assert_eq!(soon("the outcome", queue.outcome(JobId(2))).await.unwrap(), JobEnd::Cancelled);
    job.done();
    let once = open::<Mail>(&nodes[0], &format!("{name}/once")).await;
    let end = soon("the outcome", once.outcome(JobId(3))).await.unwrap();
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
}

async fn check_order(nodes: &[Node], name: String) {
    let queue = open::<Mail>(&nodes[1], &name).await;
    assert_eq!(
        status(&nodes[0], &name).await.limits,
        "3 at once, 1 at once per group, 1000 per 1s"
    );
    let waiting = jobs(&queue, JobState::Waiting).await;
    let found = waiting.iter().map(|job| (job.id.0, job.priority, job.group.as_deref()));
    assert_eq!(Vec::from_iter(found), ORDER);
    let mut worker = nodes[0].worker::<Mail>(&name).at_once(4).await.unwrap();
    let first = [next(&mut worker).await, next(&mut worker).await, next(&mut worker).await];
    // Job 3 waits for its group, although job 1 has a lower priority.
    assert_eq!(first.each_ref().map(|job| job.id().0), [4, 2, 1]);
    for job in first {
        job.done();
    }
    assert_eq!(next(&mut worker).await.id().0, 3);
}

/// Two of the schedules have ticked. Their jobs wait, so they add no others, whatever the date is.
async fn check_schedules(node: &Node, name: String) {
    let queue = open::<Mail>(node, &name).await;
    let schedules = queue.schedules().await.unwrap();
    let [cron, period, rare] = &schedules[..] else {
        panic!("{schedules:?}")
    };
    assert_eq!((&*cron.name, &cron.timing), ("cron", &each_second()));
    assert_eq!((&*period.name, &period.timing), ("period", &every(Duration::from_millis(500))));
    assert_eq!((&*rare.name, &rare.timing, rare.last_job), ("rare", &every(AGES), None));
    #[expect(clippy::disallowed_methods, reason = "a tick is a time of the wall clock")]
    let now = SystemTime::now();
    assert!(rare.next > Some(now + FAR), "{rare:?}");
    assert_eq!(queue.read(cron.last_job.unwrap()).await.unwrap(), Some(mail(2)));
    assert_eq!(queue.counts().await.unwrap().waiting, 2);

    let mut worker = node.worker::<Mail>(&name).at_once(2).await.unwrap();
    let (first, second) = (next(&mut worker).await, next(&mut worker).await);
    assert_eq!([Some(first.id()), Some(second.id())], [period.last_job, cron.last_job]);
    first.done();
    let ticked = next(&mut worker).await;
    assert_ne!(Some(ticked.id()), period.last_job);
    assert_eq!((&*ticked, ticked.headers().get("schedule")), (&mail(1), Some("period")));
    let running = jobs(&queue, JobState::Running).await;
    let ticked = running.iter().find(|job| job.id == ticked.id()).unwrap();
    assert_eq!((ticked.priority, ticked.group.as_deref()), (Priority::High, Some("acme")));
}

/// A schedule stores the name of its zone.
#[test]
fn each_zone_keeps_its_name_and_its_ticks() {
    let at_noon = Cron::new("0 12 * * *").unwrap();
    let zones = include_str!("../zones-0.4.0.txt");
    assert_eq!(zones.lines().count(), 597);

    for line in zones.lines() {
        let [zone, in_january, in_july] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("expected a name and two offsets: {line}");
        };
        let cron = at_noon.clone().zone(zone).unwrap();
        assert_eq!(Timing::from(cron.clone()).to_string(), format!("0 12 * * * {zone}"));

        for (noon, offset) in [("2025-01-15T12:00Z", in_january), ("2025-07-15T12:00Z", in_july)] {
            let noon_in_utc = noon.parse::<jiff::Timestamp>().unwrap().as_second();
            let second = noon_in_utc - offset.parse::<i64>().unwrap();
            let tick = SystemTime::UNIX_EPOCH + Duration::from_secs(second as u64);
            assert_eq!(cron.next_after(tick - Duration::from_secs(1)), Some(tick), "{zone}");
        }
    }
}

/// A job of three parts, each of which differs from the others.
fn large() -> String {
    ["a".repeat(200_000), "b".repeat(200_000), "c".repeat(125_000)].concat()
}

fn each_second() -> Timing {
    Cron::new("* * * * * *").unwrap().zone("Europe/Berlin").unwrap().into()
}

async fn jobs(queue: &ReplicatedQueue<Mail>, state: JobState) -> Vec<QueueJob> {
    queue.jobs(state, None, 100).await.unwrap()
}

async fn ids(queue: &ReplicatedQueue<Mail>, state: JobState) -> Vec<u128> {
    jobs(queue, state).await.iter().map(|job| job.id.0).collect()
}
