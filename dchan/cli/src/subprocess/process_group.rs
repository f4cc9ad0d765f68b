//! Terminates a command together with all processes that it has started.

use std::{process::Child, time::Duration};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::time::{Instant, sleep};

use super::process_state::{groups_of_session, only_zombies_left};

/// The signals that end a group, and how long the processes may take after each.
const SIGNALS: [(Signal, Duration); 2] =
    [(Signal::TERM, Duration::from_secs(5)), (Signal::KILL, Duration::from_secs(1))];
/// How often to check whether all processes have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest gap between two searches for zombies, in checks.
const MAX_ZOMBIE_SEARCH_GAP: u32 = 32;

/// The process group of a command, which includes the processes that it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProcessGroup(Pid);

impl ProcessGroup {
    /// The group of a process that was started as the leader of one.
    pub(crate) fn led_by(leader: &Child) -> Self {
        Self(Pid::from_child(leader))
    }

    /// The group with this id. `None` for 0, 1 and negative numbers, by which `kill` means other processes than one
    /// group.
    pub(super) fn from_number(number: i32) -> Option<Self> {
        Pid::from_raw(number).filter(|_| number > 1).map(Self)
    }

    /// Sends a signal to all groups in the session of this leader, as far as `/proc` shows them.
    pub(crate) fn signal_session(leader: Pid, signal: Signal) {
        let groups = groups_of_session(leader.as_raw_nonzero().get());
        for group in groups.into_iter().filter_map(Self::from_number) {
            // This fails if the group has ended meanwhile, or belongs to another user.
            let _result = kill_process_group(group.0, signal);
        }
    }

    pub(super) fn number(self) -> i32 {
        self.0.as_raw_nonzero().get()
    }

    /// Sends SIGTERM to all processes, and later SIGKILL to those that are left. Returns when none runs any more, or
    /// after 6 s.
    ///
    /// Calls `reap` meanwhile and at the end: outside Linux, a child that has ended seems to run until its parent has
    /// waited for it.
    pub(crate) async fn terminate(self, mut reap: impl FnMut()) {
        for (signal, grace_period) in SIGNALS {
            // These fail if no process is left, or if they belong to another user. The check below tells them apart.
            let _result = kill_process_group(self.0, signal);
            // A stopped process handles the signal only when it goes on.
            let _result = kill_process_group(self.0, Signal::CONT);

            let deadline = Instant::now() + grace_period;
            let mut checks = 0_u32;
            while Instant::now() < deadline {
                checks += 1;
                let has_ended = self.has_ended(checks);
                // Reaping follows the check, so that a child which has ended just before is not left as a zombie.
                reap();
                if has_ended {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Whether no process of the group runs any more. `checks` is the number of this call, from 1.
    fn has_ended(self, checks: u32) -> bool {
        let is_empty = test_kill_process_group(self.0) == Err(rustix::io::Errno::SRCH);
        if is_empty {
            return true;
        }

        // A search for zombies reads the state of every process of the system, so it is made at growing intervals.
        let is_search_due =
            checks.is_power_of_two() || checks.is_multiple_of(MAX_ZOMBIE_SEARCH_GAP);
        is_search_due && only_zombies_left(self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parent of an orphan, such as the first process of a container, may never wait for it.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_group_has_ended_though_its_zombies_stay() {
        use std::{os::unix::process::CommandExt, process::Command};

        let mut leader = Command::new("sleep").arg("60").process_group(0).spawn().unwrap();
        let began = Instant::now();
        ProcessGroup::led_by(&leader).terminate(|| {}).await;
        assert!(began.elapsed() < SIGNALS[0].1, "{:?}", began.elapsed());
        leader.wait().unwrap();
    }

    /// `kill` sends signals for group 1 to all processes.
    #[test]
    fn numbers_that_mean_other_processes_are_no_group() {
        assert_eq!(ProcessGroup::from_number(2).map(ProcessGroup::number), Some(2));
        assert_eq!([0, 1].map(ProcessGroup::from_number), [None, None]);
    }
}
