//! The memory that a founder's allocator keeps after the queues have freed it (rule `queue-retained-memory`).
//!
//! A drained backlog leaves a heap of small holes. The next backlog fills them, but a large job fits into none, and
//! needs its memory on top. No allocator can be asked for that amount, so a founder takes the most that its queues have
//! ever taken (the high-water mark), and lowers that whenever its whole process has less. It announces the result in a
//! tag, because each founder has a history of its own.
//!
//! An allocator that is not tuned keeps more than that, and an application needs memory too. So a founder also counts the
//! part of the queues' capacity that its container or its machine could no longer give it.

use std::time::Duration;

use dchan_core::{Founder, Node, View};
use tokio::{sync::watch, time::sleep};

use super::{BASE_MEMORY, Budget, system};

/// The tag with the memory that a node retains, in bytes. That includes what its queues still take.
const RETAINED_TAG: &str = "dchan.memory.retained";

/// No backlog comes and goes in this time, before the leader has heard of it.
const SAMPLE_PERIOD: Duration = Duration::from_millis(250);
/// The tag changes in steps of one in so many parts of the capacity, because each change is an entry of the membership.
const STEP_DIVISOR: u64 = 32;
const MIN_STEP: u64 = 1_000_000;
/// What a process needs of its container besides its heap, for its code, its sockets and the files that it writes.
const HEADROOM: u64 = BASE_MEMORY / 2;

/// What the queues take on this node.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Sample {
    /// The most that they have taken of the heap since the last sample, in bytes.
    pub(crate) peak: u64,
    /// Whether memory is set aside to hand out a job.
    pub(crate) has_large_job: bool,
}

/// What one process retains, in bytes.
#[derive(Default)]
struct Retained {
    /// The limit of the container or the machine, whatever the user has set.
    system_limit: Option<u64>,
    last_sample: Sample,
    high_water: u64,
    /// The part of the capacity that is not free within `system_limit`.
    unavailable: u64,
    announced: u64,
}

/// Returns the most that any of the founders has announced.
pub(super) fn most(founders: &[Founder], view: &View) -> u64 {
    founders
        .iter()
        .filter_map(|founder| view.nodes.get(&founder.id)?.tags.get(RETAINED_TAG)?.parse().ok())
        .max()
        .unwrap_or(0)
}

/// Keeps this node's tag up to date, and never returns.
pub(crate) async fn announce(
    node: &Node,
    budget: &watch::Receiver<Option<Budget>>,
    sample: impl Fn() -> Sample,
) {
    let mut retained = Retained { system_limit: system::memory_limit(), ..Retained::default() };
    loop {
        sleep(SAMPLE_PERIOD).await;
        let Some(capacity) = budget.borrow().as_ref().map(Budget::capacity) else {
            continue;
        };

        if let Some(bytes) = retained.update(sample(), capacity, system::resident_memory) {
            node.set_reserved_tag(RETAINED_TAG, Some(bytes.to_string()));
        }
    }
}

impl Retained {
    /// Takes a sample. Returns the value to announce, if that has moved by a step.
    fn update(
        &mut self,
        sample: Sample,
        capacity: u64,
        resident: impl FnOnce() -> Option<u64>,
    ) -> Option<u64> {
        let step = (capacity / STEP_DIVISOR).max(MIN_STEP);

        // An idle node asks the system only if the answer could lower its tag.
        let is_active = sample != self.last_sample;
        self.last_sample = sample;
        if (is_active || self.announced >= sample.peak + step)
            && let Some(resident) = resident()
        {
            self.high_water = self.high_water.min(resident);

            // A large job has its memory set aside already, which must not count twice while the job runs.
            if !sample.has_large_job
                && let Some(limit) = self.system_limit
            {
                let free = limit.saturating_sub(resident + HEADROOM);
                self.unavailable = capacity.saturating_sub(free);
            }
        }
        self.high_water = self.high_water.max(sample.peak);

        let bytes = self.high_water.max(self.unavailable);
        if bytes.abs_diff(self.announced) < step {
            return None;
        }
        self.announced = bytes;
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;
    const CAPACITY: u64 = 88 * MB;

    #[test]
    fn freed_memory_counts_until_the_process_has_given_it_back() {
        let mut retained = Retained::default();
        let mut update = |peak, resident| {
            retained.update(Sample { peak, has_large_job: false }, CAPACITY, || resident)
        };
        assert_eq!(update(2 * MB, Some(20 * MB)), None);
        assert_eq!(update(80 * MB, Some(90 * MB)), Some(80 * MB));

        // Neither the memory of an application nor a system that tells nothing changes it.
        assert_eq!(update(0, Some(5000 * MB)), None);
        assert_eq!(update(0, None), None);

        assert_eq!(update(0, Some(30 * MB)), Some(30 * MB));
        assert_eq!(update(0, Some(5000 * MB)), None);
    }

    #[test]
    fn what_the_container_no_longer_has_counts_except_while_a_large_job_takes_it() {
        let mut retained = Retained { system_limit: Some(150 * MB), ..Retained::default() };
        let mut update = |has_large_job, resident| {
            retained.update(Sample { peak: 1000, has_large_job }, CAPACITY, || Some(resident))
        };
        assert_eq!(update(false, 17 * MB), None);
        assert_eq!(update(true, 105 * MB), None);
        assert_eq!(update(false, 62 * MB), Some(16 * MB));
        assert_eq!(update(false, 17 * MB), Some(1000));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn linux_tells_the_resident_memory() {
        let filled = std::hint::black_box(vec![1_u8; 8_000_000]);
        assert!(system::resident_memory().unwrap() >= filled.len() as u64);
    }
}
