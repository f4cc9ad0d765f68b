//! The scenario of applications that behave badly on healthy machines. Each checks its promises itself.

mod incident;
mod large_jobs;
mod list;
mod poison;

use std::{sync::Arc, time::Duration};

use dchan::Node;
use futures::{FutureExt, future::BoxFuture};
use tokio::time::{sleep, timeout};

use crate::{
    history::{Ending, Event},
    plan::Application,
    program::describe,
    world::{Process, World},
};

/// How long an application may take for all its work.
const TIMEOUT: Duration = Duration::from_secs(1200);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time from the end of a process to the start of the next one.
const RESTART_TIME: Duration = Duration::from_millis(50);

type Verdict<T = ()> = Result<T, String>;

/// What a process does once its node has started.
type Main = Arc<dyn Fn(Arc<Process>, Node) -> BoxFuture<'static, ()> + Send + Sync>;

/// Plays the whole run. The error is the first promise that it breaks.
pub(crate) async fn play(world: Arc<World>, application: Application) -> Verdict {
    let playing = match application {
        Application::Poison(layout) => poison::play(world, layout).boxed(),
        Application::Incident => incident::play(world).boxed(),
        Application::List => list::play(world).boxed(),
        Application::LargeJobs => large_jobs::play(world).boxed(),
    };
    timeout(TIMEOUT, playing)
        .await
        .map_err(|_| format!("{application:?} does not end"))?
}

/// Keeps a process running on each machine, as an init system does.
fn supervise(world: &Arc<World>, main: &Main) {
    for machine in world.machines.clone() {
        let world = world.clone();
        let main = main.clone();
        world.simulator.clone().spawn(async move {
            loop {
                let process = world.boot(&machine);
                process.spawn(start(world.clone(), process.clone(), main.clone()));
                process.ended().await;
                sleep(RESTART_TIME).await;
            }
        });
    }
}

async fn start(world: Arc<World>, process: Arc<Process>, main: Main) {
    match world.builder(&process.machine).start().await {
        Ok(node) => {
            process.record(Event::Started(node.id()));
            *process.node.lock() = Some(node.clone());
            main(process, node).await;
        }
        Err(error) => process.record(Event::StartFailed(describe(&error))),
    }
}

/// Keeps the nodes running, and kills the leader of the queues a few times.
fn supervise_with_failovers(world: &Arc<World>) {
    let idle: Main = Arc::new(|_, _| async {}.boxed());
    supervise(world, &idle);

    let world = world.clone();
    world.simulator.clone().spawn(async move {
        for _ in 0..fastrand::u8(..4) {
            sleep(Duration::from_secs(4) + world.plan.up_to(6000)).await;
            if let Some(leader) = world.leading_machine().and_then(|at| world.process(at)) {
                leader.end(Ending::Killed);
            }
        }
    });
}

/// Runs a task on the last machine, whose process is never killed.
async fn on_client<F>(world: &World, task: impl FnOnce(Node) -> F) -> Verdict
where
    F: Future<Output = Verdict> + Send + 'static,
{
    loop {
        if let Some(process) = world.process(world.machines.len() - 1) {
            let node = process.node.lock().clone();
            if let Some(node) = node {
                return process.run(task(node)).await.ok_or("the client has ended")?;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Repeats a request until a leader has answered it.
async fn patiently<T, E, F>(request: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
{
    loop {
        if let Ok(answer) = request().await {
            return answer;
        }
        sleep(POLL_INTERVAL).await;
    }
}
