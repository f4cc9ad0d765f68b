//! Enforces the rate limit of a queue with a token bucket, in the form of the generic cell rate algorithm
//! (rule `queue-limits`).
//!
//! The bucket holds about a twentieth of the limit, and refills so slowly that no period has more than the limit. So jobs
//! are spaced evenly, and a new leader keeps the limit if it only waits for one interval.
//!
//! For example, a limit of 100 jobs a second has a bucket of 6 tokens, which gains 95 a second.

use std::time::Duration;

use crate::options::limits::Rate;

/// A token bucket. Its times are Raft times.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pacer {
    /// The time from which the bucket has been refilling, as if it had been empty then. `None` if no job has begun under a limit.
    emptied_at: Option<Duration>,
}

impl Pacer {
    /// Returns the pacer for a queue whose last job began no later than this.
    pub(super) fn after(last: Option<Duration>) -> Self {
        Self { emptied_at: last }
    }

    /// Returns the time from which on the next job may begin.
    pub(super) fn ready_at(self, rate: Rate) -> Duration {
        self.emptied_at.map_or(Duration::ZERO, |at| at.saturating_add(interval(rate)))
    }

    /// Returns the number of jobs that may begin at this time.
    pub(super) fn tokens(self, rate: Rate, time: Duration) -> u32 {
        let Some(emptied_at) = self.emptied_at else {
            return burst(rate);
        };

        let refilled = time.saturating_sub(emptied_at).as_nanos() / interval(rate).as_nanos();
        refilled.min(burst(rate).into()) as u32
    }

    /// Returns the time from which on the bucket is full, like that of a new pacer.
    pub(super) fn full_at(self, rate: Rate) -> Duration {
        self.ready_at(rate).saturating_add(interval(rate) * (burst(rate) - 1))
    }

    /// Takes the token for a job that begins now.
    pub(super) fn take(&mut self, rate: Rate, now: Duration) {
        // Taking a token moves `emptied_at` on by one interval. But however long the pause before it was, no more than a
        // full bucket less this token may be left.
        let earliest = now.saturating_sub(interval(rate) * (burst(rate) - 1));
        self.emptied_at = Some(self.ready_at(rate).max(earliest));
    }
}

/// Returns the time in which the bucket gains one token.
pub(super) fn interval(rate: Rate) -> Duration {
    // A period can begin with a full bucket, so the spare tokens are taken off what it refills.
    let tokens_per_period = rate.jobs.saturating_sub(burst(rate)) + 1;
    let nanos = rate.per.as_nanos().div_ceil(tokens_per_period.into());
    Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX))
}

/// Returns the size of the bucket. The spare tokens make up for timers that are late.
fn burst(rate: Rate) -> u32 {
    1 + rate.jobs / 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_period_has_more_than_the_limit_whatever_the_pauses_and_leaders() {
        let mut random = fastrand::Rng::with_seed(1);
        for jobs in [1, 2, 10, 19, 20, 21, 100, 3000] {
            let rate = Rate { jobs, per: Duration::from_secs(1) };
            let mut pacer = Pacer::default();
            let mut now = Duration::ZERO;
            let mut begun = Vec::new();
            for _ in 0..20 * jobs {
                match random.u32(..4 * jobs) {
                    0 => now += Duration::from_millis(random.u64(..1500)),
                    1 => pacer = Pacer::after(Some(now)),
                    _ => {}
                }
                now = now.max(pacer.ready_at(rate));
                pacer.take(rate, now);
                begun.push(now);
            }
            let spans = begun.windows(jobs as usize + 1).map(|all| all[jobs as usize] - all[0]);
            assert!(spans.min().unwrap() >= rate.per, "{jobs} a second");
        }
    }

    #[test]
    fn late_timers_cost_less_than_a_tenth_of_the_rate() {
        for jobs in [10, 19, 100, 3000, 100_000] {
            let rate = Rate { jobs, per: Duration::from_secs(1) };
            let mut pacer = Pacer::default();
            let mut now = Duration::ZERO;
            for _ in 0..9 * jobs {
                if pacer.ready_at(rate) > now {
                    now = pacer.ready_at(rate) + Duration::from_millis(2);
                }
                pacer.take(rate, now);
            }
            assert!(now < Duration::from_secs(10), "{jobs} a second: {now:?}");
        }
    }
}
