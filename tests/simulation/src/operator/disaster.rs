//! The round in which a majority of the founders is lost, and the operator recovers the cluster from a survivor.

use std::{sync::Arc, time::Duration};

use dchan::{FounderChange, Node, raft::Recovery};
use tokio::time::{sleep, timeout};

use super::{Operator, Outcome, TIMEOUT, Verdict, until};
use crate::{
    history::{Ending, Event},
    plan::{Feature, NODES},
    program::describe,
    random::{chance, pick},
    world::{Machine, World},
};

/// The number of jobs that are pushed before the disaster.
const JOBS: u64 = 5;
/// The time after which every founder has the jobs that a majority has stored.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);

impl Operator {
    pub(super) async fn recover_from_disaster(&mut self) -> Verdict {
        let fleet = self.fleet.clone();
        let mut founders: Vec<usize> = (0..NODES).filter(|at| self.is_founder(*at)).collect();
        fastrand::shuffle(&mut founders);
        let (survivor, lost) = (founders[0], &founders[1..=founders.len().div_ceil(2)]);
        let queue = format!("jobs{}", fleet.world.history.next_number());
        let has_jobs = fleet.world.plan.has(Feature::Replicated);
        if has_jobs {
            self.on(survivor, "pushing", |node| push(node, queue.clone())).await?;
            sleep(CATCH_UP_TIME).await;
        }
        let bystanders: Vec<usize> =
            (0..NODES).filter(|at| *at != survivor && !lost.contains(at)).collect();
        // The survivor misses these receivers, so its log is behind the views of the others.
        fleet.cut_off(survivor, 0..NODES);
        let mut receivers = Vec::new();
        for at in bystanders.iter().copied().filter(|_| founders.len() > 2) {
            let name = format!("{queue}.{at}");
            let open = |node: Node| keep_receiving(node, name.clone());
            self.on(at, "opening a receiver", open).await?;
            receivers.push(name);
        }
        let mut held = Vec::new();
        for at in lost.iter().copied() {
            held.push(fleet.world.machines[at].reserved.lock().await);
            fleet.kill(at);
        }
        fleet.heal();
        sleep(fleet.world.plan.up_to(pick(&[100, 12_000]))).await;
        self.recover(survivor).await?;
        self.founders = [fleet.addr(survivor).clone()].into();
        for at in bystanders.iter().copied() {
            self.on(at, "opening a receiver after the recovery", |node| {
                keep_receiving(node, "late".into())
            })
            .await?;
        }
        until(|| fleet.running(survivor).ok_or("the survivor does not start".into())).await?;
        self.on(survivor, "sending to receivers that it had missed", |node| send(node, receivers))
            .await?;
        if has_jobs {
            self.on(survivor, "taking the jobs", |node| take(node, queue)).await?;
        }
        self.add_founders(survivor, &bystanders).await?;
        // The lost founders return with their old options, and most have their old logs.
        self.emptied = chance(0.5).then_some(lost[0]);
        self.emptied.iter().for_each(|at| fleet.wipe(*at));
        drop(held);
        for _ in 0..pick(&[0, 1, 3]) {
            // They meet only each other, and elect a leader of the old cluster. In between, they briefly meet all.
            for at in lost {
                fleet.cut_off(*at, (0..NODES).filter(|other| !lost.contains(other)));
            }
            sleep(Duration::from_secs(4)).await;
            fleet.heal();
            sleep(fleet.world.plan.up_to(500)).await;
        }
        Ok(())
    }

    /// Stops the survivor, and recovers its directory.
    async fn recover(&self, at: usize) -> Verdict {
        let (world, machine) = (&self.fleet.world, &self.fleet.world.machines[at]);
        let _reserved = machine.reserved.lock().await;
        self.fleet.kill(at);
        recover(world, machine).await
    }

    async fn add_founders(&mut self, survivor: usize, bystanders: &[usize]) -> Verdict {
        for at in bystanders.iter().take(2) {
            let added = self.fleet.addr(*at).clone();
            let (process, node) = self.fleet.running(survivor).ok_or("the survivor has stopped")?;
            let (recording, change) = (process.clone(), FounderChange::add(added.clone()));
            let outcome =
                process.run(async move { Outcome::of(&recording, &node, change).await }).await;
            if outcome != Some(Outcome::Changed) {
                return Err(format!("{added} is not added after the recovery: {outcome:?}"));
            }
            self.founders.insert(added);
        }
        Ok(())
    }

    /// Runs a task with the node of a machine. It must succeed in time.
    async fn on<F>(&self, at: usize, what: &str, task: impl FnOnce(Node) -> F) -> Verdict
    where
        F: Future<Output = Verdict> + Send + 'static,
    {
        let (process, node) = self.fleet.running(at).ok_or(format!("n{at} has stopped"))?;
        let done = timeout(TIMEOUT, process.run(task(node))).await.ok().flatten();
        done.unwrap_or(Err("it does not end".into()))
            .map_err(|why| format!("{what} on n{at}: {why}"))
    }
}

/// Recovers the directory of a machine on which no process runs. Some attempts are interrupted by a power failure.
pub(crate) async fn recover(world: &World, machine: &Arc<Machine>) -> Verdict {
    loop {
        sleep(Duration::from_millis(200)).await;
        let (process, dir) = (world.boot(machine), machine.data_dir.clone());
        let victim = process.clone();
        let is_interrupted = chance(0.4);
        if is_interrupted {
            machine
                .disk
                .set_fuse(fastrand::u32(..80), move || victim.end(Ending::PowerLost));
        }
        let done = process.run(async move { Recovery::open(dir).await?.run().await }).await;
        let done = done.filter(|_| process.is_alive());
        machine.disk.blow_fuse();
        process.stop();
        machine.disk.lose_power();
        if let Some(done) = done {
            world
                .history
                .record(None, Event::Operated("recovered", format!("n{}", machine.number)));
            return done.map_err(|error| format!("the recovery fails: {}", describe(&error)));
        }
    }
}

async fn push(node: Node, name: String) -> Verdict {
    let queue = node.jobs::<u64>(&name).await.map_err(|error| describe(&error))?;
    for job in 0..JOBS {
        queue.push(job).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

async fn take(node: Node, name: String) -> Verdict {
    let mut worker = node.worker::<u64>(&name).await.map_err(|error| describe(&error))?;
    for expected in 0..JOBS {
        match worker.recv().await.map_err(|error| describe(&error))? {
            Some(job) if *job == expected => drop(job.done()),
            _ => return Err(format!("job {expected} is missing")),
        }
    }
    Ok(())
}

/// Opens a receiver that takes messages for as long as its process runs.
async fn keep_receiving(node: Node, name: String) -> Verdict {
    let mut receiver = node.receiver::<u8>(&name).await.map_err(|error| describe(&error))?;
    let receiving = async move { while let Ok(Some(_)) = receiver.recv().await {} };
    tokio::spawn(dchan_core::internal::environment::task(receiving));
    Ok(())
}

async fn send(node: Node, channels: Vec<String>) -> Verdict {
    for name in channels {
        let sender = node.sender::<u8>(&name).await.map_err(|error| describe(&error))?;
        sender.send(1).await.map_err(|error| error.to_string())?;
        sender.flush().await.map_err(|error| describe(&error))?;
    }
    Ok(())
}
