//! Runs many seeds on several threads.

use std::thread;

use parking_lot::Mutex;

use crate::{Coverage, Report};

/// Calls `run` for each seed on `threads` threads, and `on_report` for each result. Returns the total coverage.
pub fn sweep(
    seeds: impl Iterator<Item = u64> + Send,
    threads: usize,
    run: impl Fn(u64) -> Report + Sync,
    on_report: impl FnMut(u64, &Report) + Send,
) -> Coverage {
    let (seeds, results) = (Mutex::new(seeds), Mutex::new((Coverage::default(), on_report)));
    let next = || seeds.lock().next();
    let work = || {
        while let Some(seed) = next() {
            let report = run(seed);
            let (coverage, on_report) = &mut *results.lock();
            coverage.add(&report.coverage);
            on_report(seed, &report);
        }
    };
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    results.into_inner().0
}
