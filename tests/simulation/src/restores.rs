//! The scenario of an operator who starts founders from copies of their volumes (`docs/runbooks.md#restored-files`). It
//! checks its promises itself.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dchan::{
    JobId, JobState, Node,
    overview::{CopyState, Snapshot},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    history::{Ending, Event},
    program::describe,
    random::{chance, pick},
    world::{Backup, Machine, Process, World},
};

const QUEUE: &str = "jobs";
const FOUNDERS: [usize; 3] = [0, 1, 2];

/// How long anything may take that has to happen.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the overview may take to report a survivor after its return.
const REPORT_TIME: Duration = Duration::from_secs(30);
/// The time after which elections are over, and the lease of a leader that is cut off has ended.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The time that the slowest paths and disks need to bring a job and its commit into the files of each founder.
const COMMIT_TRAVEL_TIME: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Verdict<T = ()> = Result<T, String>;

struct Founders {
    world: Arc<World>,
}

/// Plays the whole run. The error is the first promise that it breaks.
pub(crate) async fn play(world: Arc<World>) -> Verdict {
    let founders = Founders { world };
    founders.start(&FOUNDERS);
    let mut kept = founders.push(0, 3).await?;
    founders.wait_until_in_step().await?;

    let mut order = FOUNDERS;
    fastrand::shuffle(&mut order);
    let [survivor, first, second] = order;
    if chance(0.15) {
        founders.clone_replica(first, second).await?;
    } else {
        kept.extend(founders.restore_majority(survivor, [first, second]).await?);
    }

    // The repaired cluster bears a failure, and each of its leaders has the same jobs.
    for down in FOUNDERS {
        founders.wait_until_in_step().await?;
        founders.kill(&[down]);
        let asked = (down + 1) % FOUNDERS.len();
        kept.extend(founders.push(asked, 1).await?);
        let found = founders.on(asked, "listing the jobs", waiting_jobs).await?;
        if found != kept {
            return Err(format!("without n{down}, the queue has {found:?} instead of {kept:?}"));
        }
        founders.start(&[down]);
    }
    Ok(())
}

impl Founders {
    /// Lets two founders go back in time. Returns the jobs that they confirm afterwards.
    async fn restore_majority(
        &self,
        survivor: usize,
        majority: [usize; 2],
    ) -> Verdict<BTreeSet<JobId>> {
        let is_cold = chance(0.5);
        // A founder that is down for a while needs no restore to lack jobs.
        let lagging = chance(0.3).then_some(majority[1]);
        let backups = self.back_up(majority, is_cold).await?;
        self.kill(lagging.as_slice());

        let running: Vec<_> = FOUNDERS.into_iter().filter(|at| Some(*at) != lagging).collect();
        let lost = if chance(0.25) {
            // The copies lack a single job, which the survivor has only just got.
            let job = self.push(pick(&running), 1).await?;
            sleep(COMMIT_TRAVEL_TIME).await;
            job
        } else {
            self.live(&running).await?
        };
        let keeps_running = chance(0.25);
        if keeps_running {
            self.set_cut_off(survivor, true);
            // If it leads, its lease ends before the others go back to an earlier term.
            sleep(SETTLE_TIME).await;
        } else {
            self.kill(&[survivor]);
        }

        self.kill(&majority);
        for (at, backup) in majority.into_iter().zip(backups) {
            if Some(at) != lagging {
                self.world.machines[at].disk.restore(backup);
                self.world.watch.invariants.lock().on_restored(at);
            }
        }
        self.note(if is_cold { "cold restore" } else { "live restore" }, majority);
        self.start(&majority);
        let confirmed = self.live(&majority).await?;

        if chance(0.3) {
            // The survivor returns during an election.
            self.kill(&majority);
            self.start(&majority);
        }
        let returning = async {
            if keeps_running {
                self.set_cut_off(survivor, false);
                self.restart_if_told(survivor).await;
            } else {
                self.start(&[survivor]);
            }
            self.expect_report(survivor, majority[0], &lost).await
        };

        // If the survivor's log of the membership wins, it is the others that need a restart.
        tokio::select! {
            biased;
            verdict = returning => verdict?,
            () = self.supervise(survivor), if !keeps_running => {}
            () = self.supervise(majority[0]) => {}
            () = self.supervise(majority[1]) => {}
        }
        Ok(confirmed)
    }

    /// Does what an init system does when `dchan node` exits. It never returns.
    async fn supervise(&self, at: usize) {
        loop {
            self.restart_if_told(at).await;
        }
    }

    /// Copies the volumes of two founders, either while all are stopped, or at different times while they run.
    async fn back_up(&self, founders: [usize; 2], is_cold: bool) -> Verdict<[Backup; 2]> {
        let [first, second] = founders.map(|at| &self.world.machines[at]);
        if is_cold {
            self.kill(&FOUNDERS);
        }
        let earlier = first.disk.back_up(&first.data_dir);
        sleep(self.world.plan.up_to(2000)).await;
        let later = second.disk.back_up(&second.data_dir);

        if is_cold {
            self.start(&FOUNDERS);
            self.wait_until_in_step().await?;
        }
        Ok([earlier, later])
    }

    /// Pushes jobs between restarts of these founders. Returns the jobs.
    async fn live(&self, founders: &[usize]) -> Verdict<BTreeSet<JobId>> {
        let mut jobs = self.push(pick(founders), pick(&[1, 5, 5, 120])).await?;
        for _ in 0..pick(&[0, 0, 1, 3]) {
            let restarted = if chance(0.5) { founders } else { &[pick(founders)] };
            self.kill(restarted);
            self.start(restarted);
            jobs.extend(self.push(pick(restarted), 1).await?);
        }

        if founders.len() == FOUNDERS.len() {
            self.wait_until_in_step().await?;
        }
        sleep(SETTLE_TIME).await;
        Ok(jobs)
    }

    /// Restarts a running node if it asks for that, because it has seen a membership that the others have lost.
    async fn restart_if_told(&self, at: usize) {
        let deadline = Instant::now() + REPORT_TIME;
        while Instant::now() < deadline {
            if self.node(at).is_some_and(|node| node.health().needs_restart) {
                self.kill(&[at]);
                return self.start(&[at]);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that the overview reports the survivor in time, and that only its files have been set aside, with the lost
    /// jobs.
    async fn expect_report(
        &self,
        survivor: usize,
        watcher: usize,
        lost: &BTreeSet<JobId>,
    ) -> Verdict {
        let machine = &self.world.machines[survivor];
        let addr = machine.addr.to_string();
        let is_reported = move |snapshot: &Snapshot| {
            let mut troubles = snapshot.troubles.iter();
            troubles.any(|trouble| trouble.kind == "copy-diverged" && trouble.what.contains(&addr))
        };
        let reporting = self.watch(watcher, "the report of the survivor", is_reported);
        timeout(REPORT_TIME, reporting)
            .await
            .map_err(|_| format!("n{survivor} is not reported"))??;

        let aside = diverged_copy(machine);
        if let Some(job) = lost.iter().find(|job| !aside.contains(job.to_string().as_bytes())) {
            return Err(format!("n{survivor} has not kept {job}"));
        }
        self.wait_until_in_step().await?;
        let mut others = FOUNDERS.into_iter().filter(|at| *at != survivor);
        match others.find(|at| !diverged_copy(&self.world.machines[*at]).is_empty()) {
            Some(other) => Err(format!("n{other} has set its copy aside too")),
            None => Ok(()),
        }
    }

    /// Replaces the replica of one founder by that of another, which is running.
    async fn clone_replica(&self, from: usize, to: usize) -> Verdict {
        let [source, target] = [from, to].map(|at| &self.world.machines[at]);
        self.kill(&[to]);
        let backup = source.disk.back_up(&source.copy_dir());
        target.disk.restore(backup.moved_to(target.copy_dir()));
        self.note("replica cloned", [from, to]);
        self.start(&[to]);

        let has_replaced = || !target.disk.back_up(&target.copy_dir().join("foreign-1")).is_empty();
        until(REPORT_TIME, || has_replaced().then_some(()))
            .await
            .ok_or(format!("n{to} keeps the clone"))
    }

    fn start(&self, founders: &[usize]) {
        for at in founders {
            let process = self.world.boot(&self.world.machines[*at]);
            process.spawn(start_node(self.world.clone(), process.clone()));
        }
    }

    fn kill(&self, founders: &[usize]) {
        for process in founders.iter().filter_map(|at| self.world.process(*at)) {
            process.end(Ending::Killed);
        }
    }

    fn set_cut_off(&self, at: usize, is_cut_off: bool) {
        let World { machines, network, .. } = &*self.world;
        for other in machines.iter().filter(|other| other.number != at) {
            if is_cut_off {
                network.partition(&machines[at].addr, &other.addr);
            } else {
                network.heal(&machines[at].addr, &other.addr);
            }
        }
    }

    fn note(&self, what: &'static str, founders: [usize; 2]) {
        self.world.history.record(None, Event::Operated(what, format!("{founders:?}")));
    }

    /// Pushes jobs, each of which contains its id, and returns them once they are confirmed.
    async fn push(&self, at: usize, count: usize) -> Verdict<BTreeSet<JobId>> {
        let mut ids = BTreeSet::new();
        for _ in 0..count {
            let id = JobId(self.world.history.next_number().into()).child(QUEUE);
            self.on(at, "a push", move |node| push(node, id)).await?;
            ids.insert(id);
        }
        Ok(ids)
    }

    /// Waits until each founder has its node, and the overview shows its copy in step.
    async fn wait_until_in_step(&self) -> Verdict {
        for at in FOUNDERS {
            self.watch(at, "all copies in step", are_in_step).await?;
        }
        Ok(())
    }

    /// Waits until the overview of a founder fulfils a condition.
    async fn watch(
        &self,
        at: usize,
        what: &str,
        condition: impl Fn(&Snapshot) -> bool + Clone + Send + Sync + 'static,
    ) -> Verdict {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let condition = condition.clone();
            let watching = self.on(at, what, |node| async move {
                let mut overview = node.overview();
                while !condition(&overview.next().await) {}
            });

            // An early error means that the founder was restarted.
            let verdict = watching.await;
            if verdict.is_ok() || Instant::now() >= deadline {
                return verdict;
            }
        }
    }

    /// Runs a task on a founder, as soon as that has started.
    async fn on<T, F>(&self, at: usize, what: &str, task: impl FnOnce(Node) -> F) -> Verdict<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let node = until(TIMEOUT, || self.node(at)).await.ok_or(format!("n{at} does not start"))?;
        let process = self.world.process(at).ok_or(format!("n{at} has ended"))?;
        let output = timeout(TIMEOUT, process.run(task(node))).await;
        output.ok().flatten().ok_or(format!("n{at} waits in vain for {what}"))
    }

    fn node(&self, at: usize) -> Option<Node> {
        self.world.process(at)?.node.lock().clone()
    }
}

/// Starts the node of a process. A restored founder is refused while another one remembers a later run of it. The next attempt
/// continues after that run, so an init system gets it started.
async fn start_node(world: Arc<World>, process: Arc<Process>) {
    loop {
        // The port of the last process closes first.
        sleep(POLL_INTERVAL).await;
        match world.builder(&process.machine).start().await.map_err(|error| describe(&error)) {
            Ok(node) => {
                process.record(Event::Started(node.id()));
                *process.node.lock() = process.is_alive().then_some(node);
                return;
            }
            Err(why) if why.contains("a later process of node") => {
                process.record(Event::Operated("started again", why));
            }
            Err(why) => return process.record(Event::StartFailed(why)),
        }
    }
}

/// Repeats a push until it is confirmed. Many of these jobs make the founders take checkpoints, and purge their logs.
async fn push(node: Node, id: JobId) {
    loop {
        if let Ok(queue) = node.jobs::<String>(QUEUE).await
            && queue.push(format!("{id}{}", ".".repeat(2000))).id(id).await.is_ok()
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn waiting_jobs(node: Node) -> BTreeSet<JobId> {
    loop {
        if let Ok(queue) = node.jobs::<String>(QUEUE).await
            && let Ok(jobs) = queue.jobs(JobState::Waiting, None, usize::MAX).await
        {
            return jobs.iter().map(|job| job.id).collect();
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn are_in_step(snapshot: &Snapshot) -> bool {
    let copies = &snapshot.copies;
    copies.len() == FOUNDERS.len()
        && copies.iter().all(|copy| copy.votes && copy.state == CopyState::InStep)
}

fn diverged_copy(machine: &Machine) -> Backup {
    machine.disk.back_up(&machine.copy_dir().join("diverged-1"))
}

/// Waits until `find` returns something, for at most `within`.
async fn until<T>(within: Duration, find: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + within;
    while find().is_none() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    find()
}
