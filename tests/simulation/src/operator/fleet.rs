//! The machines of the operator's scenario: their options, their supervisors, and short-lived clients.

use std::{sync::Arc, time::Duration};

use dchan::{Addr, Node};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::command::Founders;
use crate::{
    history::{Ending, Event},
    plan::NODES,
    program::describe,
    world::{Process, World},
};

/// The time that a supervisor waits before it starts a process again.
const RESTART_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Fleet {
    pub(super) world: Arc<World>,
    /// The list of founders that each machine's node is started with.
    options: Mutex<Vec<Founders>>,
    isolated: Mutex<Vec<usize>>,
}

/// A process with its node.
pub(super) type Running = (Arc<Process>, Node);

impl Fleet {
    /// Starts a supervisor on each machine with a disk.
    pub(super) fn start(world: Arc<World>, founders: &Founders) -> Arc<Self> {
        let options = Mutex::new(vec![founders.clone(); NODES]);
        let fleet = Arc::new(Self { world, options, isolated: Mutex::default() });
        (0..NODES).for_each(|at| fleet.world.simulator.spawn(fleet.clone().supervise(at)));
        fleet
    }

    async fn supervise(self: Arc<Self>, at: usize) {
        let machine = &self.world.machines[at];
        loop {
            let process = {
                let _reserved = machine.reserved.lock().await;
                self.world.boot(machine)
            };
            let founders = self.options.lock()[at].clone();
            process.spawn(start_node(self.world.clone(), process.clone(), founders));
            process.ended().await;
            sleep(RESTART_DELAY).await;
        }
    }

    /// Starts a client with this list of founders on a machine without a disk. Returns `None` if it does not join in
    /// time.
    pub(super) async fn client(
        &self,
        number: usize,
        founders: &Founders,
        within: Duration,
    ) -> Option<Running> {
        self.kill(NODES + number);
        sleep(RESTART_DELAY).await;
        let process = self.world.boot(&self.world.machines[NODES + number]);
        let starting = start_node(self.world.clone(), process.clone(), founders.clone());
        if timeout(within, process.run(starting)).await.is_err() {
            process.end(Ending::Killed);
        }
        self.running(NODES + number)
    }

    pub(super) fn running(&self, at: usize) -> Option<Running> {
        let process = self.world.process(at)?;
        let node = process.node.lock().clone()?;
        Some((process, node))
    }

    pub(super) fn addr(&self, at: usize) -> &Addr {
        &self.world.machines[at].addr
    }

    pub(super) fn set_options(&self, at: usize, founders: &Founders) {
        self.options.lock()[at].clone_from(founders);
    }

    pub(super) fn kill(&self, at: usize) {
        self.world
            .process(at)
            .into_iter()
            .for_each(|process| process.end(Ending::Killed));
    }

    pub(super) fn wipe(&self, at: usize) {
        self.note("disk lost", at);
        self.kill(at);
        self.world.machines[at].disk.erase();
    }

    /// Drops all traffic between a machine and these others, until [`heal`](Self::heal).
    pub(super) fn cut_off(&self, at: usize, others: impl Iterator<Item = usize>) {
        self.note("cut off", at);
        self.isolated.lock().push(at);
        for other in others.filter(|other| *other != at) {
            self.world.network.black_hole(self.addr(at), self.addr(other));
            self.world.network.black_hole(self.addr(other), self.addr(at));
        }
    }

    pub(super) fn heal(&self) {
        for at in self.isolated.lock().drain(..) {
            self.note("healed", at);
            self.world
                .machines
                .iter()
                .for_each(|other| self.world.network.heal(self.addr(at), &other.addr));
        }
    }

    pub(super) fn note(&self, what: &'static str, at: usize) {
        self.world.history.record(None, Event::Operated(what, format!("n{at}")));
    }
}

async fn start_node(world: Arc<World>, process: Arc<Process>, founders: Founders) {
    match world.builder(&process.machine).founders(founders).start().await {
        Ok(node) => {
            process.record(Event::Started(node.id()));
            *process.node.lock() = process.is_alive().then_some(node);
        }
        Err(error) => {
            // With old options, the others may rightly refuse it.
            process.record(Event::Operated("start failed", describe(&error)));
            process.end(Ending::Killed);
        }
    }
}
