//! Which jobs have reached a handler. Handlers wake those who wait only at the counts that they wait for.

use anyhow::Context;
use tokio::{sync::watch, time::Instant};

#[derive(Clone)]
pub(crate) struct Tally {
    jobs: u64,
    state: watch::Sender<State>,
}

/// When handlers were called.
#[derive(Clone, Copy)]
pub(crate) struct Handled {
    pub(crate) first: Instant,
    pub(crate) latest: Instant,
}

#[derive(Default)]
struct State {
    /// When each job has reached its handler.
    times: Vec<Option<Instant>>,
    count: u64,
    awaited_count: u64,
    handled: Option<Handled>,
    /// A job that came twice, or was never pushed.
    unexpected: Option<u64>,
}

impl Tally {
    /// Expects so many jobs, with the numbers from 0 on.
    pub(crate) fn new(jobs: u64) -> Self {
        let state = State { times: vec![None; jobs as usize], ..State::default() };
        Self { jobs, state: watch::Sender::new(state) }
    }

    /// All that a handler does.
    pub(crate) fn record(&self, number: u64) {
        let now = Instant::now();
        self.state.send_if_modified(|state| {
            match state.times.get_mut(number as usize) {
                Some(time @ None) => *time = Some(now),
                _ => state.unexpected = Some(number),
            }
            state.count += 1;
            state.handled.get_or_insert(Handled { first: now, latest: now }).latest = now;
            state.count == state.awaited_count || state.count == self.jobs
        });
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.state.borrow().count >= self.jobs
    }

    pub(crate) fn has(&self, number: u64) -> bool {
        self.state.borrow().times.get(number as usize).is_some_and(Option::is_some)
    }

    /// How many times a handler was called for a job that had been there before.
    pub(crate) fn repeats(&self) -> u64 {
        let state = self.state.borrow();
        state.count - state.times.iter().flatten().count() as u64
    }

    /// Returns when the jobs have first reached a handler, in the order of their numbers.
    pub(crate) fn times(&self) -> Vec<Instant> {
        self.state.borrow().times.iter().flatten().copied().collect()
    }

    /// Waits for so many jobs. Only one task at a time may call it.
    pub(crate) async fn reached(&self, count: u64) -> anyhow::Result<Handled> {
        self.state.send_if_modified(|state| {
            state.awaited_count = count;
            false
        });
        self.wait(count).await
    }

    /// Waits for all jobs.
    pub(crate) async fn completed(&self) -> anyhow::Result<Handled> {
        self.wait(self.jobs).await
    }

    async fn wait(&self, count: u64) -> anyhow::Result<Handled> {
        let mut changes = self.state.subscribe();
        let state = changes.wait_for(|state| state.count >= count).await?;
        if let Some(number) = state.unexpected {
            anyhow::bail!("job {number} came twice, or was never pushed");
        }
        state.handled.context("no job was expected")
    }
}
