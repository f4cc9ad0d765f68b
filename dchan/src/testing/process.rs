//! A simulated process: a node and the application's tasks, which are killed together.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use dchan_core::{
    NodeOptions, Transport,
    internal::{Erased, environment::replace_generator},
};
use tokio::{
    task::{AbortHandle, JoinHandle, yield_now},
    time::sleep,
};

use super::membership::{Member, REMOVAL_AFTER};
use crate::Node;

/// If this environment variable is set, as it is in dchan's own tests, any protocol violation by a node fails the test.
const STRICT_VARIABLE: &str = "DCHAN_TEST_STRICT";

/// The simulated process of a node. A killed process stays here until the node is restarted.
pub(super) struct Process {
    pub(super) node: Node,
    member: Arc<Member>,
    /// Tasks of the application.
    tasks: Vec<AbortHandle>,
    /// The timer task that removes the node from the view unless it reconnects first.
    removal: Option<AbortHandle>,
    is_isolated: bool,
}

/// What the node of a new process is started with.
pub(super) struct NodeSetup {
    pub(super) options: NodeOptions,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) member: Arc<Member>,
}

/// A killed process whose tasks may not have ended yet.
pub(super) struct Killed {
    node: Node,
    tasks: Vec<AbortHandle>,
}

impl Process {
    /// Starts a node in a new simulated process.
    ///
    /// # Panics
    ///
    /// Panics if the node cannot start, because a setting is out of range or the tokio runtime has no timer.
    pub(super) async fn start(setup: NodeSetup) -> Self {
        let NodeSetup { options, transport, member } = setup;
        let addr = options.listen.clone();
        let seed = options.config.seed;
        let starting = dchan_core::Node::start(options, transport, member.clone());
        let started = with_seed(seed, starting).await;
        let core = started.unwrap_or_else(|error| panic!("{addr} cannot start: {error}"));

        let node = Node::new(core);
        Self { node, member, tasks: Vec::new(), removal: None, is_isolated: false }
    }

    pub(super) fn spawn<F>(&mut self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let task = tokio::spawn(task);
        self.tasks.retain(|task| !task.is_finished());
        self.tasks.push(task.abort_handle());
        task
    }

    /// Whether the node was isolated and not reconnected since, even if it was killed meanwhile.
    pub(super) fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    /// Cuts the node off from the membership, which removes it after [`REMOVAL_AFTER`].
    pub(super) fn isolate(&mut self) {
        self.is_isolated = true;
        self.member.isolate();
        self.remove_later();
    }

    /// Ends [`isolate`](Self::isolate).
    pub(super) fn reconnect(&mut self) {
        if !self.is_isolated {
            return;
        }
        self.is_isolated = false;

        // A killed process cannot reconnect, so its node is still removed from the view.
        let has_reconnected = self.member.reconnect();
        if has_reconnected && let Some(removal) = self.removal.take() {
            removal.abort();
        }
    }

    /// Stops the node and the application. They end soon after: see [`Killed::ended`]. The view keeps the node for up
    /// to [`REMOVAL_AFTER`].
    pub(super) fn kill(&mut self) -> Killed {
        self.member.kill();
        self.remove_later();

        self.node.abort();
        for task in &self.tasks {
            task.abort();
        }
        Killed { node: self.node.clone(), tasks: std::mem::take(&mut self.tasks) }
    }

    /// Removes the node from the view after [`REMOVAL_AFTER`], unless it reconnects first.
    fn remove_later(&mut self) {
        // The time counts from when the node first fell silent.
        if self.removal.is_some() {
            return;
        }

        let member = self.member.clone();
        let removal = tokio::spawn(async move {
            sleep(REMOVAL_AFTER).await;
            member.remove();
        });
        self.removal = Some(removal.abort_handle());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.member.kill();
        self.node.abort();
        for task in self.tasks.iter().chain(&self.removal) {
            task.abort();
        }

        let read_violations = self.node.violations();
        let violations = read_violations();
        // A second panic in a test that is already failing would abort the whole test program.
        if !violations.is_empty()
            && std::env::var_os(STRICT_VARIABLE).is_some()
            && !std::thread::panicking()
        {
            panic!("a peer of node {} has violated the protocol: {violations:?}", self.node.id());
        }
    }
}

impl Killed {
    /// Waits until all tasks of the killed process have ended, both the node's and the application's.
    pub(super) fn ended(self) -> Erased<'static, ()> {
        Erased::new(async move {
            while !self.tasks.iter().all(AbortHandle::is_finished) {
                yield_now().await;
            }
            // A killed process is expected to lose messages, so the error is ignored.
            let _lost = self.node.shutdown_within(Duration::ZERO).await;
        })
    }
}

/// Runs a future whose ids follow from a seed. A node draws its boot id as it starts, and receivers are ordered by that.
async fn with_seed<T>(seed: u64, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut own = Some(fastrand::Rng::with_seed(seed));
    poll_fn(|cx| {
        let outer = replace_generator(own.take());
        let polled = future.as_mut().poll(cx);
        own = replace_generator(outer);
        polled
    })
    .await
}
