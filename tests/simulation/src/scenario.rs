//! The course of a run: the cluster forms, the program runs under faults, the faults end, and all work must end.

use std::{sync::Arc, time::Duration};

use dchan::{Node, NotReady, overview::CopyState};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    faults,
    history::{Ending, Event},
    plan::Focus,
    program::{self, App},
    random::{chance, pick},
    world::{Machine, Process, World},
};

/// How long the cluster may take to form, and all work may take to end after the faults.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Plays the whole run. The error says what has not ended in time.
pub(crate) async fn play(world: Arc<World>) -> Result<(), String> {
    for machine in &world.machines {
        world.simulator.spawn(supervise(world.clone(), machine.clone()));
    }
    world.simulator.spawn(world.clone().watch_space());
    wait_until(|| started(&world).map(drop)).await?;
    faults::inject(world.clone()).await;
    sleep_until(world.calm_at()).await;
    let first_wait = wait_until(|| settled(&world)).await;
    match make_room_for_majority(&world).await {
        Some(()) => wait_until(|| settled(&world)).await?,
        None if first_wait.is_err() && make_room_for_leader(&world).await.is_some() => {
            wait_until(|| settled(&world)).await?;
        }
        None => first_wait?,
    }
    // Counts of missed broadcasts, and the last values of `keep_last`, follow within a heartbeat and a round trip.
    sleep(program::QUIET_TIME).await;
    for (process, node) in started(&world)? {
        program::conclude(App::new(world.clone(), process, node));
    }
    wait_until(|| settled(&world)).await?;

    // The manual tells an operator to delete these copies, which could otherwise keep a disk full.
    for machine in &world.machines {
        machine.disk.erase_copies("damaged");
        machine.disk.erase_copies("superseded");
    }

    let mut nodes = started(&world)?;
    fastrand::shuffle(&mut nodes);
    let [app, other] =
        [0, 1].map(|at| App::new(world.clone(), nodes[at].0.clone(), nodes[at].1.clone()));
    let watcher = &nodes[0].0;
    watcher.spawn_work("the overview".into(), program::check_overview(app, other));
    wait_until(|| watcher.unfinished_work().map_or(Ok(()), Err)).await
}

/// Starts a new process on a machine whenever the last one has ended, as an init system does.
async fn supervise(world: Arc<World>, machine: Arc<Machine>) {
    loop {
        let process = {
            let _reserved = machine.reserved.lock().await;
            world.boot(&machine)
        };
        process.spawn(start(world.clone(), process.clone()));
        process.ended().await;
        // If the successor takes the address at once, peers may never see the closed port.
        let is_at_once = world.plan.focus == Some(Focus::Failover) && chance(0.4);
        let longest = if is_at_once { 1 } else { pick(&[300, 3000, 14_000]) };
        let restart = Instant::now() + world.plan.up_to(longest);
        sleep_until(restart.min(world.calm_at())).await;
        sleep(Duration::from_millis(50)).await;
    }
}

/// The `main` function of a process.
async fn start(world: Arc<World>, process: Arc<Process>) {
    match world.builder(&process.machine).start().await {
        Ok(node) => {
            process.record(Event::Started(node.id()));
            program::start(&App::new(world, process.clone(), node.clone()));
            *process.node.lock() = process.is_alive().then_some(node);
        }
        Err(error) => {
            process.record(Event::StartFailed(program::describe(&error)));
            process.end(Ending::Killed);
        }
    }
}

/// Enlarges the disks if one copy of the replicated queues is lost and another is full, as the manual tells an operator
/// to. No majority is left that could admit a new copy.
async fn make_room_for_majority(world: &World) -> Option<()> {
    let process = world.process(world.leading_machine()?)?;
    let node = process.node.lock().clone()?;
    node.metrics()
        .replica?
        .leader
        .filter(|leader| leader.full && leader.missing > 0)?;
    let copies = process.run(async move { node.overview().next().await.copies }).await?;
    let lost = copies
        .iter()
        .find(|it| it.votes && !it.founder && it.state == CopyState::Missing)?;
    process.record(Event::Operated("make room", format!("{} has lost its copy", lost.node)));
    world.enlarge_disks();
    Some(())
}

/// Does the same if the leader was lost too. Its successor cannot begin its term, and the overview must name both causes.
async fn make_room_for_leader(world: &World) -> Option<()> {
    let (process, node) = started(world).ok()?.pop()?;
    let troubles = process.run(async move { node.overview().next().await.troubles }).await?;
    // While the membership has no leader either, `no-leader` includes `queues-no-leader`.
    let why = &troubles.iter().find(|trouble| trouble.kind.ends_with("no-leader"))?.why;
    (why.contains("for a snapshot") && why.contains("has lost this copy")).then(|| {
        process.record(Event::MadeRoomForLeader);
        world.enlarge_disks();
    })
}

async fn wait_until(condition: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while condition().is_err() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    condition()
}

/// Returns the process and the node of every machine.
fn started(world: &World) -> Result<Vec<(Arc<Process>, Node)>, String> {
    let of_machine = |at| {
        let process = world.process(at)?;
        let node = process.node.lock().clone()?;
        Some((process, node))
    };
    (0..world.machines.len())
        .map(|at| of_machine(at).ok_or_else(|| format!("n{at} has not started")))
        .collect()
}

/// Checks that all faults have ended, all nodes are ready, and no work is left.
fn settled(world: &World) -> Result<(), String> {
    world
        .simulator
        .unfinished_work()
        .map_or(Ok(()), |work| Err(format!("{work} goes on")))?;
    for process in (0..world.machines.len()).filter_map(|at| world.process(at)) {
        let Some(node) = process.node.lock().clone() else {
            continue;
        };
        // An operator restarts a node whose Raft storage has failed. The model checks that this had a cause.
        if node
            .health()
            .reasons
            .iter()
            .any(|reason| matches!(reason, NotReady::Fault { .. }))
        {
            program::measure(&process, &node);
            process.end(Ending::Killed);
            return Err(format!("{:?} has a fault", process.id));
        }
    }
    for (process, node) in &started(world)? {
        let health = node.health();
        let left = (!health.ready).then(|| format!("{health}"));
        let left = left.or_else(|| program::backlog(&world.plan, node));
        if let Some(left) = left.or_else(|| process.unfinished_work()) {
            return Err(format!("{:?}: {left}", process.id));
        }
    }
    Ok(())
}
