//! Runs one seed on a thread of its own, and turns panics, hangs and violations of the model into a report.

use std::{
    cell::RefCell,
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    panic,
    path::Path,
    sync::{Arc, Once, mpsc},
    thread,
    time::Duration,
};

use dchan_core::internal::environment;
use parking_lot::Mutex;
use tokio::runtime::Builder;

use crate::{
    applications,
    coverage::Coverage,
    history::{Entry, Event},
    light_senders, model, operator,
    plan::{Application, Clock, Focus, LeaderLease, Plan},
    restores, scenario,
    world::{Scheduler, World},
};

/// A run that takes this long in real time is in a deadlock or an endless loop.
const HANG_TIMEOUT: Duration = Duration::from_secs(300);
/// From this seed on, plans without a focus have subjects, and two of three plans have the short lease. Lower seeds
/// have neither.
const FIRST_LATER_SEED: u64 = 2000;
/// From this seed on, two of five plans without a focus have streams.
const FIRST_STREAM_SEED: u64 = 3000;
const STRESS_THREADS: usize = 4;
const STACK_BYTES: usize = 16 << 20;

type Panics = Arc<Mutex<Vec<String>>>;

thread_local! {
    /// Collects the panics of the run that this thread belongs to. tokio would only tell the task's owner.
    static PANICS: RefCell<Option<Panics>> = const { RefCell::new(None) };
}

/// The result of one run. Its `Display` shows the plan, the history and the failures.
#[derive(Debug, Default)]
pub struct Report {
    /// What went wrong. The run has passed if this is empty.
    pub failures: Vec<String>,
    /// How often the run reached each feature, fault and rare outcome.
    pub coverage: Coverage,
    plan: Option<Arc<Plan>>,
    history: Vec<Entry>,
    turns: u64,
}

/// Runs a seed in virtual time. The same seed always gives the same report for the same code.
pub fn simulate(seed: u64) -> Report {
    in_virtual_time(seed, None)
}

/// Like [`simulate`], but the run is always that of an operator who changes the founders and recovers the cluster.
pub fn operate(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Operator))
}

/// Like [`simulate`], but the run always puts replicated queues through all that can happen to the founders.
pub fn replicate(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Replicated))
}

/// Like [`simulate`], but the run is always that of a node that moves the jobs of a local queue.
pub fn migrate(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Move))
}

/// Like [`simulate`], but the run always has streams, and little else.
pub fn stream(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Streams))
}

/// Like [`simulate`], but the run always has subjects, and nothing else.
pub fn publish(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Subjects))
}

/// Like [`simulate`], but the run is always that of founders that are started from copies of their volumes.
pub fn restore(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Restores))
}

/// Like [`simulate`], but the run is always that of an application which behaves badly.
pub fn misbehave(seed: u64) -> Report {
    let turn = seed % Application::ALL.len() as u64;
    in_virtual_time(seed, Some(Focus::Application(Application::ALL[turn as usize])))
}

/// Like [`simulate`], but the run is always that of an operator who changes selections of jobs.
pub fn intervene(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::Application(Application::Incident)))
}

/// Like [`simulate`], but the run is always that of many nodes that take turns at one receiver, server and queue.
pub fn take_turns(seed: u64) -> Report {
    in_virtual_time(seed, Some(Focus::LightSenders))
}

fn in_virtual_time(seed: u64, focus: Option<Focus>) -> Report {
    supervised(seed, move |_| {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let (runtime, scheduler) = (runtime.expect("a runtime"), Scheduler::new());
        let world = runtime.block_on(async {
            let mut plan = Plan::draw(Clock::Virtual, focus);
            plan.has_subjects |= seed >= FIRST_LATER_SEED && plan.focus.is_none();
            plan.has_streams |=
                seed >= FIRST_STREAM_SEED && matches!(seed % 5, 0 | 2) && plan.focus.is_none();
            plan.has_proxies = (plan.has_subjects || plan.has_streams) && seed % 4 == 3;
            if seed >= FIRST_LATER_SEED {
                let leases = [LeaderLease::OwnTimes, LeaderLease::Short, LeaderLease::Mixed];
                plan.leader_lease = leases[(seed % 3) as usize];
            }
            World::new(plan, Some(scheduler.clone()), Path::new("/"))
        });
        // Whatever runs outside of a task must not reach the real disk either.
        environment::enter(world.simulator.clone(), || {
            let mut report = runtime.block_on(async {
                let livelock = tokio::spawn(scheduler.clone().dispatch());
                let result = tokio::select! {
                    biased;
                    result = play(&world) => result,
                    _ = livelock => Err("tasks keep waking each other, and time stands still".into()),
                };
                Report::new(&world, result)
            });
            report.turns = scheduler.turns();
            drop(runtime);
            report
        })
    })
}

/// Runs the program of a seed on several threads, in real time and with real files. Such a run does not repeat.
pub fn stress(seed: u64) -> Report {
    supervised(seed, |panics| {
        let root = tempfile::tempdir().expect("a temporary directory");
        let runtime = Builder::new_multi_thread()
            .worker_threads(STRESS_THREADS)
            .on_thread_start(move || PANICS.set(Some(panics.clone())))
            .enable_all()
            .build();
        runtime.expect("a runtime").block_on(async {
            let world = World::new(Plan::draw(Clock::Real, None), None, root.path());
            let result = play(&world).await;
            Report::new(&world, result)
        })
    })
}

async fn play(world: &Arc<World>) -> Result<(), String> {
    let result = match world.plan.focus {
        Some(Focus::Operator) => world.simulator.run(operator::play(world.clone())).await,
        Some(Focus::Restores) => world.simulator.run(restores::play(world.clone())).await,
        Some(Focus::LightSenders) => world.simulator.run(light_senders::play(world.clone())).await,
        Some(Focus::Application(application)) => {
            world.simulator.run(applications::play(world.clone(), application)).await
        }
        _ => world.simulator.run(scenario::play(world.clone())).await,
    };
    result.unwrap_or_else(|| Err("the simulator has panicked".into()))
}

/// Calls `run` on a new thread, which has no thread-local state of earlier runs.
fn supervised(seed: u64, run: impl FnOnce(Panics) -> Report + Send + 'static) -> Report {
    collect_panics();
    let ((finished, report), panics) = (mpsc::sync_channel(1), Panics::default());
    let own = panics.clone();
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        PANICS.set(Some(own.clone()));
        fastrand::seed(seed);
        drop(finished.send(run(own)));
    });
    thread.expect("a thread");
    let mut report = report.recv_timeout(HANG_TIMEOUT).unwrap_or_else(|error| Report {
        failures: vec![format!("the run has not returned: {error}")],
        ..Report::default()
    });
    report.failures.splice(..0, panics.lock().drain(..));
    report
}

fn collect_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            match PANICS.try_with(|panics| panics.borrow().clone()) {
                Ok(Some(panics)) => panics.lock().push(info.to_string().replace('\n', " ")),
                _ => previous(info),
            }
        }));
    });
}

impl Report {
    /// Ends all processes, and checks the history.
    fn new(world: &World, result: Result<(), String>) -> Self {
        world.simulator.stop();
        (0..world.machines.len())
            .filter_map(|at| world.process(at))
            .for_each(|left| left.stop());
        let history = world.history.take();
        let mut failures = model::check(&world.plan, &history, result.is_ok());
        let promise = match world.plan.focus {
            Some(Focus::Operator | Focus::Restores) => "the cluster forgives its operator",
            Some(Focus::Application(_)) => "the cluster forgives its applications",
            Some(Focus::LightSenders) => "one hop for any number of senders",
            _ => "all work ends",
        };
        failures.extend(result.err().map(|left| format!("{promise}: {left}")));
        let coverage = Coverage::of(&history);
        Self { failures, coverage, plan: Some(world.plan.clone()), history, turns: 0 }
    }

    /// Returns a hash of the history without its log lines, and of the number of times that a task was polled.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let events = self.history.iter().filter(|entry| !matches!(entry.event, Event::Logged(_)));
        events.for_each(|entry| entry.to_string().hash(&mut hasher));
        self.turns.hash(&mut hasher);
        hasher.finish()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plan.iter().try_for_each(|plan| writeln!(f, "{plan:?}"))?;
        self.history.iter().try_for_each(|entry| writeln!(f, "{entry}"))?;
        writeln!(f, "{} turns, fingerprint {:016x}", self.turns, self.fingerprint())?;
        self.failures.iter().try_for_each(|failure| writeln!(f, "FAILED {failure}"))
    }
}
