//! Schedules through elections, outages, restarts and daylight saving.

use std::{sync::Arc, time::UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;
use crate::{PushOutcome, QueueError, every};

const DAY: Duration = Duration::from_hours(24);

/// The times for which the jobs were scheduled, since 1970.
type Ticks = Arc<Mutex<Vec<Duration>>>;

fn record_ticks(cluster: &Cluster) -> Ticks {
    let ticks = Ticks::default();
    let seen = ticks.clone();
    let handler = async move |job: Job<u32>| {
        assert_eq!(job.headers().get("schedule"), Some("s"));
        seen.lock()
            .push(Duration::from_millis(job.headers().get("tick-ms").unwrap().parse()?));
        Ok::<(), std::num::ParseIntError>(())
    };
    cluster.spawn(WORKER, cluster.node(WORKER).worker("q").run(handler));
    ticks
}

async fn kill_founders(cluster: &Cluster) {
    for at in FOUNDERS {
        cluster.kill(at).await;
    }
}

async fn restart_founders(cluster: &Cluster) {
    futures::future::join_all(FOUNDERS.map(|at| cluster.restart(at))).await;
}

#[tokio::test(start_paused = true)]
async fn each_tick_is_one_job_whoever_declares_it_and_whoever_leads() {
    let (cluster, queue) = start().await;
    let ticks = record_ticks(&cluster);
    let declare = async |at: usize| {
        let queue = cluster.node(at).jobs("q").await.unwrap();
        queue.schedule("s", every(SECOND), 0).allow_overlap().await.unwrap();
    };
    futures::future::join_all(FOUNDERS.map(declare)).await;
    for round in 0..20 {
        sleep(6 * SECOND + SECOND / 20 * round).await;
        let leader = leader(&cluster, &queue).await;
        cluster.kill(leader).await;
        // A founder that starts estimates the group's time from the real clock, which runs on while the test's is paused.
        // If it were elected at once, it would shift the ticks by the real time that its restart has taken.
        queue.counts().await.unwrap();
        cluster.restart(leader).await;
        declare(leader).await;
    }
    sleep(5 * SECOND).await;

    // A failover can reorder the jobs.
    ticks.lock().sort_unstable();
    let gaps: Vec<_> = ticks.lock().windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(
        gaps.len() > 120 && gaps.iter().all(|gap| (SECOND / 2..5 * SECOND).contains(gap)),
        "{gaps:?}"
    );
    assert!(gaps.iter().filter(|gap| **gap > SECOND * 3 / 2).count() <= 20, "{gaps:?}");
}

#[tokio::test(start_paused = true)]
async fn a_tick_is_skipped_while_the_last_job_is_not_over_and_a_failed_one_blocks_nothing() {
    let (cluster, queue) = start().await;
    queue.schedule("s", every(SECOND), 1).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(queue.counts().await.unwrap().waiting, 1);
    assert!(queue.schedules().await.unwrap()[0].skipped >= 8);
    let mut worker = worker(&cluster.node(WORKER), 2).await;
    let running = next(&mut worker).await;
    assert_idle(&mut worker).await;
    queue.schedule("s", every(2 * SECOND), 2).await.unwrap();
    running.refuse("never");
    let replaced = next(&mut worker).await;
    assert_eq!(*replaced, 2);
    assert_eq!((queue.unschedule("s").await, queue.unschedule("s").await), (Ok(true), Ok(false)));
    replaced.done();
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_renamed_schedule_ticks_only_under_the_name_that_is_retained() {
    let (cluster, queue) = start().await;
    let other = cluster.node(CLIENT).jobs::<u32>("other").await.unwrap();
    other.schedule("old", every(DAY), 0).await.unwrap();
    queue.schedule("old", every(HOUR), 1).allow_overlap().await.unwrap();
    queue.run_schedule_now("old").await.unwrap();

    queue.schedule("new", every(HOUR), 2).await.unwrap();
    assert_eq!(queue.retain_schedules(["new", "undeclared"]).await.unwrap(), ["old"]);
    assert_eq!(queue.retain_schedules(["new"]).await, Ok(vec![]));
    assert_eq!(other.schedules().await.unwrap().len(), 1);

    // The job that the old schedule has added stays, and the next hour brings only that of the new one.
    cluster.skip(HOUR + LONG).await;
    let mut worker = worker(&cluster.node(WORKER), 3).await;
    let jobs = [next(&mut worker).await, next(&mut worker).await];
    assert_eq!([*jobs[0], *jobs[1]], [1, 2]);
    assert_idle(&mut worker).await;

    assert_eq!(queue.retain_schedules(Vec::<String>::new()).await.unwrap(), ["new"]);
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn equal_schedules_of_two_queues_give_their_jobs_different_ids() {
    let (cluster, first) = start().await;
    let queues = [first, cluster.node(CLIENT).jobs("other").await.unwrap()];
    for queue in &queues {
        queue.schedule("s", crate::Cron::new("@yearly").unwrap(), 0).await.unwrap();
    }
    cluster.skip(367 * DAY).await;
    let last = async |at: usize| queues[at].schedules().await.unwrap()[0].last_job.unwrap();
    assert_ne!(last(0).await, last(1).await);
}

#[tokio::test(start_paused = true)]
async fn invalid_schedules_are_refused() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs::<String>("q").await.unwrap();
    for (name, interval, len) in [("", SECOND, 1), ("s", SECOND / 11, 1), ("s", SECOND, 33 << 10)] {
        let declared = queue.schedule(name, every(interval), "x".repeat(len)).await;
        assert!(matches!(declared, Err(QueueError::Refused(_))), "{declared:?}");
    }
    queue.schedule("s", every(Duration::MAX), String::new()).await.unwrap();
    cluster.skip(DAY).await;
    assert_eq!(
        (queue.schedules().await.unwrap().len(), queue.counts().await),
        (1, Ok(Default::default()))
    );
}

#[tokio::test(start_paused = true)]
async fn a_weekly_job_runs_although_all_founders_restart_daily() {
    let (cluster, queue) = start().await;
    let ticks = record_ticks(&cluster);
    for day in 1..=15 {
        queue.schedule("s", every(7 * DAY), 0).await.unwrap();
        cluster.skip(DAY + LONG).await;
        assert_eq!(ticks.lock().len(), day / 7, "after {day} days");
        kill_founders(&cluster).await;
        restart_founders(&cluster).await;
    }
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn half_past_two_ticks_once_each_day_of_a_year_with_outages() {
    use jiff::{Timestamp, civil::date, tz::TimeZone};

    // The rules are spelled out, so that the test does not share the product's database of zones. Each zone has the
    // times of its moved ticks. The gap on Lord Howe Island ends at 02:30.
    for (zone, rules, moved_to) in [
        ("Europe/Berlin", "CET-1CEST,M3.5.0,M10.5.0/3", vec![(3, 0)]),
        ("America/New_York", "EST5EDT,M3.2.0,M11.1.0", vec![(3, 0)]),
        ("Australia/Lord_Howe", "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0", vec![]),
    ] {
        let rules = TimeZone::posix(rules).unwrap();
        let noon = rules.to_timestamp(date(2026, 12, 31).at(12, 0, 0, 0)).unwrap().as_second();
        let cluster = Cluster::start(5)
            .founders(3)
            .wall_clock(UNIX_EPOCH + SECOND * noon as u32)
            .await;
        let queue = cluster.node(CLIENT).jobs("q").await.unwrap();
        let (ticks, cron) = (record_ticks(&cluster), crate::Cron::new("30 2 * * *").unwrap());
        // Each round has 73 days. Its last night is an outage.
        for _ in 0..5 {
            queue.schedule("s", cron.clone().zone(zone).unwrap(), 0).await.unwrap();
            cluster.skip(72 * DAY).await;
            kill_founders(&cluster).await;
            cluster.skip(DAY).await;
            restart_founders(&cluster).await;
            sleep(10 * SECOND).await;
        }
        let local = |tick: &Duration| {
            rules.to_datetime(Timestamp::from_second(tick.as_secs() as i64).unwrap())
        };
        let ticks: Vec<_> = ticks.lock().iter().map(local).collect();
        assert!(ticks.iter().map(|tick| tick.day_of_year()).eq(1..=365), "{zone}: {ticks:?}");
        let moved: Vec<_> = ticks
            .iter()
            .map(|it| (it.hour(), it.minute()))
            .filter(|it| *it != (2, 30))
            .collect();
        assert_eq!(moved, moved_to, "{zone}");
    }
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn one_tick_is_made_up_after_a_long_outage() {
    let cluster = Cluster::start(5).founders(3).wall_clock(UNIX_EPOCH + 20_000 * DAY + LONG).await;
    let queue = cluster.node(CLIENT).jobs("q").await.unwrap();
    let ticks = record_ticks(&cluster);
    queue
        .schedule("s", crate::Cron::new("@hourly").unwrap(), 0)
        .allow_overlap()
        .await
        .unwrap();
    cluster.skip(7 * DAY).await;
    assert_eq!(ticks.lock().len(), 7 * 24);
    kill_founders(&cluster).await;
    cluster.skip(3 * DAY).await;
    restart_founders(&cluster).await;
    sleep(LONG).await;
    assert_eq!(ticks.lock().len(), 7 * 24 + 1);
    let next = queue.schedules().await.unwrap()[0].next;
    assert_eq!(next, Some(UNIX_EPOCH + 20_010 * DAY + 60 * LONG));
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn a_changed_cron_expression_counts_from_now() {
    // It is the first of October, 2024.
    let first = UNIX_EPOCH + 19_997 * DAY;
    let cluster = Cluster::start(5).founders(3).wall_clock(first).await;
    let queue = cluster.node(CLIENT).jobs("q").await.unwrap();
    let ticks = record_ticks(&cluster);
    queue.schedule("s", crate::Cron::new("0 5 1 * *").unwrap(), 0).await.unwrap();
    cluster.skip(16 * DAY).await;
    queue.schedule("s", crate::Cron::new("0 6 1 * *").unwrap(), 0).await.unwrap();
    sleep(LONG).await;
    assert_eq!(ticks.lock().len(), 1);
    let schedule = queue.schedules().await.unwrap().remove(0);
    assert_eq!(schedule.next, Some(first + 31 * DAY + DAY / 4));
    assert_eq!(schedule.skipped, 0);
    cluster.skip(16 * DAY).await;
    assert_eq!(ticks.lock().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_pause_outlasts_declarations_and_restarts_and_nothing_is_made_up() {
    let (cluster, queue) = start().await;
    let ticks = record_ticks(&cluster);
    queue.schedule("s", every(HOUR), 0).await.unwrap();
    assert_eq!(queue.pause_schedule("other").await, Ok(false));
    assert_eq!(queue.pause_schedule("s").await, Ok(true));
    queue.schedule("s", every(HOUR), 1).await.unwrap();
    kill_founders(&cluster).await;
    restart_founders(&cluster).await;
    let status = queue.schedules().await.unwrap().remove(0);
    assert_eq!((status.is_paused, status.next, status.problem), (true, None, None));
    cluster.skip(HOUR * 7 / 2).await;
    assert_eq!(queue.resume_schedule("s").await, Ok(true));
    cluster.skip(HOUR / 3).await;
    assert_eq!(ticks.lock().len(), 0);
    cluster.skip(HOUR / 3).await;
    assert_eq!(ticks.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_run_by_hand_overlaps_no_job_and_its_outcome_is_kept() {
    let (cluster, queue) = start().await;
    let status = async || queue.schedules().await.unwrap().remove(0);
    assert_eq!(queue.run_schedule_now("s").await, Ok(None));
    queue.schedule("s", every(DAY), 0).await.unwrap();
    cluster.skip(DAY / 2).await;
    let id = queue.run_schedule_now("s").await.unwrap().unwrap().id();
    let known = PushOutcome::Known { id, state: Some(crate::JobState::Waiting) };
    assert_eq!(queue.run_schedule_now("s").await, Ok(Some(known)));
    cluster.skip(DAY * 11 / 4).await;
    assert_eq!(status().await.skipped, 3);
    let troubles = cluster.node(CLIENT).overview().next().await.troubles;
    assert!(troubles.iter().any(|it| it.kind == "skips"), "{troubles:?}");

    record_ticks(&cluster);
    reaches(&queue, id, JobStatus::Done).await;
    cluster.skip(2 * HOUR).await;
    assert_eq!(queue.state(id).await, Ok(JobStatus::Unknown));
    assert_eq!(status().await.last_status, Some(JobStatus::Done));
}
