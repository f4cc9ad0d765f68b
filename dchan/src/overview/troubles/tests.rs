use dchan_core::{Founder, NodeId};
use dchan_report::internal::{
    FailureReport, LeaderReport, QueueReport, Report, SendersReport, ServerReport, ShortageReport,
    WorkerReport,
};

use super::*;
use crate::overview::{
    ChannelRow, LinkRow, NodeRow, ServerRow, ServiceRow, WorkerRow,
    parts::{ChannelParts, ServiceParts},
    replicated::Replicated,
};

/// The cluster of `tests/overview/shop.json`, without its troubles.
fn shop() -> Snapshot {
    Snapshot { troubles: Vec::new(), ..read_shop() }
}

fn read_shop() -> Snapshot {
    let json = include_str!("../../../tests/overview/shop.json");
    let shop: Snapshot = serde_json::from_str(json).unwrap();
    assert_eq!(
        serde_json::from_str::<Snapshot>(&serde_json::to_string(&shop).unwrap()).unwrap(),
        shop
    );
    shop
}

/// Finds troubles. Returns what each of them is, why, and what to do.
fn found(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<[String; 4]> {
    let troubles = find(snapshot, parts).into_iter().inspect(|trouble| {
        // A terminal has 80 columns.
        assert!(trouble.todo.chars().count() <= 75 && trouble.todo.ends_with('.'), "{trouble:?}");
    });
    troubles
        .map(|trouble| [trouble.kind, trouble.what, trouble.why, trouble.todo])
        .collect()
}

fn of_channel(row: ChannelRow) -> Vec<[String; 4]> {
    let reports = worker_reports(&row);
    let mut parts = Parts::default();
    parts.channels.insert(&row.name, with_workers(&row, &reports));

    let snapshot = Snapshot { channels: vec![row.clone()], ..Snapshot::default() };
    found(&snapshot, &parts)
}

/// Returns what the workers of a row report of their failures. Each failure is that of another job.
fn worker_reports(row: &ChannelRow) -> Vec<WorkerReport> {
    let mut reports = Vec::new();
    for worker in &row.workers {
        let failure =
            FailureReport { reason: Some(worker.reason.clone()), ..FailureReport::default() };
        let failures = vec![failure; worker.fails_in_row as usize];
        reports.push(WorkerReport { places: worker.places, failures, ..WorkerReport::default() });
    }
    reports
}

fn with_workers<'a>(row: &'a ChannelRow, reports: &'a [WorkerReport]) -> ChannelParts<'a> {
    let nodes = row.workers.iter().map(|worker| worker.node.as_str());
    ChannelParts { workers: nodes.zip(reports).collect(), ..ChannelParts::default() }
}

fn kinds(found: &[[String; 4]]) -> Vec<&str> {
    found.iter().map(|[kind, ..]| &**kind).collect()
}

/// `fails`: how many jobs it has failed at in a row.
fn worker(node: &str, done: f64, fails: u64) -> WorkerRow {
    let reason = if fails > 0 {
        "out of memory".into()
    } else {
        String::new()
    };
    WorkerRow {
        node: node.into(),
        places: 1,
        running: 1,
        done,
        fails: fails as f64,
        fails_in_row: fails,
        reason,
        ..WorkerRow::default()
    }
}

fn queue(workers: Vec<WorkerRow>) -> ChannelRow {
    let (later, oldest) = (Some(0), Some(0.0));
    ChannelRow {
        name: "pictures".into(),
        queue: true,
        later,
        oldest,
        workers,
        ..ChannelRow::default()
    }
}

/// The troubles of the pictures in the documentation are those that users see.
#[test]
fn each_cause_is_one_trouble() {
    let Snapshot { troubles, channels, .. } = read_shop();
    let retried = Some(("smtp.example.com:25: connection refused".into(), 1240));
    let mails = QueueReport { retried, ..QueueReport::default() };
    let mut parts = Parts::default();
    let channel = ChannelParts { queue: Some(&mails), ..ChannelParts::default() };
    parts.channels.insert("mails", channel);

    let pictures = channels.iter().find(|row| row.name == "pictures").unwrap();
    let reports = worker_reports(pictures);
    parts.channels.insert("pictures", with_workers(pictures, &reports));

    let found = find(&shop(), &parts);
    let kinds: Vec<_> = found.iter().map(|trouble| &*trouble.kind).collect();
    assert_eq!(kinds, ["worker-fails", "silent", "behind", "slow", "later"]);
    assert_eq!(found, troubles, "{}", serde_json::to_string_pretty(&found).unwrap());
}

#[test]
fn a_healthy_cluster_has_no_troubles() {
    let mut shop = shop();
    shop.nodes.retain(|node| node.silent == 0.0);
    shop.channels.retain(|channel| channel.name != "pictures");
    shop.services.retain(|service| service.name != "price");
    assert_eq!(found(&shop, &Parts::default()), Vec::<[String; 4]>::new());
}

#[test]
fn if_all_workers_fail_it_is_not_their_fault() {
    let row = queue(vec![worker("a", 0.0, 20), worker("b", 0.0, 12)]);
    let found = of_channel(ChannelRow { failed: 1, ..row });
    assert_eq!(kinds(&found), ["all-fail"]);
    assert_eq!(found[0][2], "32 failures in a row: “out of memory”. 1 job has failed.");
    assert!(of_channel(queue(vec![worker("a", 0.0, 2)])).is_empty(), "it may be a single job");
}

#[test]
fn jobs_without_workers_and_failed_ones_are_told() {
    let found = of_channel(ChannelRow { waiting: 1, failed: 38, ..queue(Vec::new()) });
    assert_eq!(kinds(&found), ["no-workers", "failed"]);
    assert_eq!(found[0][1], "1 job of pictures is waiting, but there is no worker");
    assert_eq!(found[1][1], "38 jobs of pictures have failed");
    // Plain receivers get no jobs of a queue.
    let receiver = WorkerRow { places: 0, ..worker("a", 9.0, 0) };
    let found = of_channel(ChannelRow { waiting: 2, ..queue(vec![receiver.clone()]) });
    assert_eq!(kinds(&found), ["no-workers"]);
    let row = ChannelRow { queue: false, waiting: 2, ..queue(vec![receiver]) };
    assert!(of_channel(row).is_empty());
    let paused = ChannelRow { paused: true, waiting: 2, ..queue(Vec::new()) };
    assert_eq!(kinds(&of_channel(paused)), ["paused"]);
}

#[test]
fn workers_that_need_hours_are_behind() {
    let row = ChannelRow { waiting: 90_000, done: 5.0, ..queue(vec![worker("a", 300.0, 0)]) };
    let found = of_channel(row.clone());
    assert_eq!(found[0][1], "pictures has a backlog of 90k jobs, which will take 5 h to clear");
    assert!(of_channel(ChannelRow { waiting: 900, ..row }).is_empty());
}

#[test]
fn a_job_is_stuck_if_others_take_much_less_time() {
    let stuck = WorkerRow { age: 700.0, job: "map".into(), ..worker("a", 0.0, 0) };
    assert!(of_channel(queue(vec![stuck.clone()])).is_empty(), "all may take so long");
    let slow = worker("b", 2.0, 0);
    assert!(
        of_channel(queue(vec![stuck.clone(), slow]))
            .iter()
            .all(|[kind, ..]| kind == "stuck")
    );
    let found = of_channel(queue(vec![stuck, worker("b", 60.0, 0)]));
    assert_eq!(found[0][1], "a job of pictures has been running for 11 min on a");
}

#[test]
fn advice_counts_on_kept_jobs_only_in_a_queue() {
    let advice = |is_queue, first: &WorkerRow| {
        let row = queue(vec![first.clone(), worker("b", 60.0, 0)]);
        let found = of_channel(ChannelRow { queue: is_queue, failed: 1, ..row });
        found.into_iter().find(|[kind, ..]| kind != "failed").unwrap()[3].clone()
    };
    let stuck = WorkerRow { age: 700.0, ..worker("a", 0.0, 0) };
    assert!(advice(true, &stuck).ends_with("the queue keeps the job."));
    assert!(advice(false, &stuck).ends_with("may lose the job."));
    let failing = worker("a", 0.0, 20);
    assert_eq!(advice(true, &failing), "Fix or restart that worker, then retry the failed jobs.");
    assert_eq!(advice(false, &failing), "Fix or restart that worker.");
}

#[test]
fn what_only_reports_tell_is_told() {
    let retried = Some(("refused".into(), 1240));
    let report = QueueReport { retried, ..QueueReport::default() };
    let mut parts = Parts::default();
    let channel = ChannelParts { queue: Some(&report), ..ChannelParts::default() };
    parts.channels.insert("pictures", channel);
    let client = SendersReport { open: 3, ..SendersReport::default() };
    parts
        .services
        .insert("price", ServiceParts { clients: vec![&client], ..ServiceParts::default() });
    let broken = Report { fault: Some("bad disk".into()), ..Report::default() };
    parts.nodes.push(("a", &broken));
    let service = ServiceRow { name: "price".into(), ..ServiceRow::default() };
    let founder = NodeRow { name: "b".into(), votes: true, silent: 2.0, ..NodeRow::default() };
    let snapshot = Snapshot {
        channels: vec![queue(vec![worker("a", 9.0, 0)])],
        services: vec![service],
        nodes: vec![founder],
        ..Snapshot::default()
    };
    let found = found(&snapshot, &parts);
    assert_eq!(kinds(&found), ["no-leader", "fault", "no-workers", "later"]);
    assert_eq!(found[0][3], "Start the founders that are down: b.");
    assert_eq!(found[2][1], "3 calls to price are waiting, but there is no server");
    assert_eq!(found[3][1], "1.2k jobs of pictures are waiting for a retry");
}

#[test]
fn founders_that_have_left_the_view_are_missed() {
    let of = |all: u64, running: u64, has_leader: bool| {
        let founder =
            |at| Founder::new(NodeId(at), format!("f{at}:1").parse().unwrap(), false, at < running);
        let founders: Vec<_> = (0..all).map(founder).collect();
        let row = |at| NodeRow { name: format!("f{at}:1"), votes: true, ..NodeRow::default() };
        let snapshot = Snapshot { nodes: (0..running).map(row).collect(), ..Snapshot::default() };
        let said = Report { has_leader, ..Report::default() };
        let parts = Parts { founders: &founders, nodes: vec![("f0:1", &said)], ..Parts::default() };
        let levels = find(&snapshot, &parts).into_iter().map(|trouble| trouble.level);
        levels.zip(found(&snapshot, &parts)).collect::<Vec<_>>()
    };
    assert!(of(3, 3, true).is_empty());
    let [(CRITICAL, [_, what, why, _])] = &of(3, 2, true)[..] else {
        panic!("no majority to spare")
    };
    assert_eq!(what, "the founder f2:1 is down");
    assert!(why.starts_with("2 of 3 founders are running. If another one fails"), "{why}");
    let [(WARNING, [_, _, why, _])] = &of(5, 4, true)[..] else {
        panic!("another one may fail")
    };
    assert_eq!(why, "4 of 5 founders are running.");
    assert_eq!(of(5, 3, true)[0].1[1], "the founders f3:1 and f4:1 are down");
    let [(CRITICAL, [_, _, _, todo])] = &of(3, 1, false)[..] else {
        panic!("one trouble")
    };
    assert_eq!(todo, "Start the founders that are down: f1:1 and f2:1.");
}

#[test]
fn a_broken_connection_is_one_trouble_for_both_nodes() {
    let link = |node: &str| LinkRow { node: node.into(), what: "silent 9 s".into(), cuts: 1 };
    let node = |name: &str, to: &str| NodeRow {
        name: name.into(),
        links: vec![link(to)],
        ..NodeRow::default()
    };
    let nodes = vec![node("a", "b"), node("b", "a")];
    let found = found(&Snapshot { nodes, ..Snapshot::default() }, &Parts::default());
    assert_eq!(kinds(&found), ["link"]);
    assert_eq!(found[0][1], "a and b cannot reach each other");
}

#[test]
fn a_slow_service_with_room_waits_for_something() {
    let (p99, usual) = (Some(100.0), Some(2.0));
    let server = ServerRow { places: 8, ..ServerRow::default() };
    let row = ServiceRow { p99, usual, places: 8, servers: vec![server], ..ServiceRow::default() };
    let of = |row: &ServiceRow| {
        found(&Snapshot { services: vec![row.clone()], ..Snapshot::default() }, &Parts::default())
    };
    assert_eq!(of(&row)[0][3], "Check what the handlers are waiting for.");
    assert_eq!(of(&ServiceRow { busy: 8, ..row.clone() })[0][3], "Start another server.");
    assert!(of(&ServiceRow { p99: Some(9.0), ..row }).is_empty());
}

#[test]
fn long_streams_do_not_make_a_service_slow() {
    let row = ServiceRow {
        name: "infer".into(),
        p99: Some(60_000.0),
        usual: Some(500.0),
        ..ServiceRow::default()
    };
    let snapshot = Snapshot { services: vec![row], ..Snapshot::default() };

    for (serves_streams, expected) in [(false, &["slow"][..]), (true, &[])] {
        let server = ServerReport { serves_streams, ..ServerReport::default() };
        let mut parts = Parts::default();
        parts.services.insert(
            "infer",
            ServiceParts { servers: vec![("a", &server)], ..ServiceParts::default() },
        );
        assert_eq!(kinds(&found(&snapshot, &parts)), expected);
    }
}

#[test]
fn texts_stay_short() {
    assert_eq!(
        quoted("it failed:\nTraceback\n  ValueError: no codec\n"),
        "“it failed: … ValueError: no codec”"
    );
    assert_eq!(quoted(&"ä".repeat(200)).chars().count(), 103);
    assert_eq!(list(&["a"]), "a");
    assert_eq!(list(&["a", "b", "c", "d"]), "a, b, c and d");
    assert_eq!(list(&["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
}

#[test]
fn a_clock_that_differs_from_most_is_named() {
    let of = |clocks: &[f64]| {
        let report = |clock: &f64| Report {
            wall_clock: Some(*clock),
            has_leader: true,
            ..Report::default()
        };
        let reports: Vec<_> = clocks.iter().map(report).collect();
        let nodes = ["a:1", "b:1", "c:1"].into_iter().zip(&reports).collect();
        let parts = Parts { nodes, wall_clock: Some(5000.0), ..Parts::default() };
        found(&Snapshot::default(), &parts)
            .into_iter()
            .map(|[_, what, ..]| what)
            .collect::<Vec<_>>()
    };
    assert_eq!(of(&[1.0, 4.0, 2.0]), [""; 0], "only the observer's clock differs");
    assert!(
        matches!(&of(&[1.0, 3601.0, 2.0])[..], [one] if one.contains("b:1") && one.ends_with("ahead"))
    );
    assert!(
        matches!(&of(&[1400.0, 5000.0])[..], [one] if one.contains("a:1") && one.ends_with("behind"))
    );
}

#[test]
fn topics_without_a_subscriber_are_one_problem_for_ten_minutes() {
    let snapshot = serde_json::json!({ "topics": [
        { "name": "long.ago", "unrouted": 100, "unrouted_ago": 600.0 },
        { "name": "order.paid", "unrouted": 2, "unrouted_ago": 599.0 },
        { "name": "order.placed" },
        { "name": "*", "unrouted": 3, "unrouted_ago": 7.0 },
    ] });
    let found = found(&serde_json::from_value(snapshot).unwrap(), &Parts::default());

    let [[_, what, why, _]] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(what, "5 events of order.paid and unlisted topics had no subscriber");
    assert!(why.ends_with(" 7 s ago."), "{why}");
}

#[test]
fn a_name_is_one_argument_of_a_suggested_command() {
    for (name, arguments) in [
        ("mails.eu-1", "mails.eu-1 --at-most N"),
        ("two words", "'two words' --at-most N"),
        ("a;b", "'a;b' --at-most N"),
        ("$(date)", "'$(date)' --at-most N"),
        ("it's", r#"'it'"'"'s' --at-most N"#),
        ("--delete", "--at-most N -- --delete"),
    ] {
        assert_eq!(jobs_command(name, &["--at-most", "N"]), format!("dchan jobs {arguments}"));
    }
}

#[test]
fn a_full_disk_names_what_was_set_aside_and_what_keeps_the_jobs() {
    let shortage = ShortageReport {
        workers_help: true,
        remedy: "or free disk space.".into(),
        queues: vec!["pictures".into()],
        ..ShortageReport::default()
    };
    let leader = LeaderReport { disk: Some(shortage), ..LeaderReport::default() };
    let replicated = Replicated { leader: Some(leader), ..Replicated::default() };
    let set_aside = vec![("damaged-1".into(), None)];
    let report = Report { set_aside, has_leader: true, ..Report::default() };
    let parts =
        Parts { nodes: vec![("a", &report)], replicated: Some(&replicated), ..Parts::default() };

    let paused = ChannelRow { paused: true, ..queue(Vec::new()) };
    let low = &find(&Snapshot { channels: vec![paused], ..Snapshot::default() }, &parts)[0];
    assert!(low.why.contains("damaged-1 on a"), "{low:?}");
    assert!(
        low.todo
            .ends_with("delete it. Apart from that: Resume the queue, or free disk space."),
        "{low:?}"
    );
}

#[test]
fn a_listing_that_has_timed_out_is_not_taken_for_an_empty_one() {
    let leader = LeaderReport { disk: Some(ShortageReport::default()), ..LeaderReport::default() };
    let replicated = Replicated { leader: Some(leader), ..Replicated::default() };
    let report = Report { is_set_aside_unknown: true, has_leader: true, ..Report::default() };
    let parts =
        Parts { nodes: vec![("a", &report)], replicated: Some(&replicated), ..Parts::default() };

    let low = &find(&Snapshot::default(), &parts)[0];
    assert!(low.why.contains("on a, where listing them has timed out"), "{low:?}");
}
