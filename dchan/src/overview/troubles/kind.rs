//! The kinds of problems, with their names and levels.

use crate::overview::Trouble;

/// The levels that the problems of a kind can have. `docs/troubleshooting.md` has a table for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Critical,
    /// A warning, until [`Trouble::critical_if`] raises it.
    WarningOrCritical,
    Warning,
    Hint,
}

/// Defines [`Kind`] from one table, so that no kind can be missing from [`Kind::ALL`].
macro_rules! kinds {
    ($($kind:ident: $name:literal, $severity:ident;)*) => {
        /// A kind of problem. Within a level, earlier kinds are more severe.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(in crate::overview) enum Kind {
            $($kind,)*
        }

        impl Kind {
            const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the text of [`Trouble::kind`], on which the scripts of users match.
            pub(super) fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            pub(super) fn severity(self) -> Severity {
                match self {
                    $(Self::$kind => Severity::$severity,)*
                }
            }
        }
    };
}

kinds! {
    ObserverStalled: "observer-stalled", Critical;
    NoLeader: "no-leader", Critical;
    QueuesNoLeader: "queues-no-leader", Critical;
    SecondCluster: "second-cluster", Critical;
    Fault: "fault", Critical;
    CopyFault: "copy-fault", Critical;
    Copied: "copied", Critical;
    MoveDamaged: "move-damaged", Critical;
    MoveRefused: "move-refused", Critical;
    CopyDiverged: "copy-diverged", Critical;
    DiskFull: "disk-full", Critical;
    MemoryFull: "memory-full", Critical;
    QueueFull: "queue-full", WarningOrCritical;
    TooManySubscribers: "too-many-subscribers", Critical;
    OutboxFault: "outbox-fault", WarningOrCritical;
    Restore: "restore", WarningOrCritical;
    Unreadable: "unreadable", Critical;
    CommandFails: "command-fails", WarningOrCritical;
    WorkersDie: "workers-die", WarningOrCritical;
    Hung: "hung", Warning;
    AllFail: "all-fail", Critical;
    WorkerFails: "worker-fails", Critical;
    NoWorkers: "no-workers", Critical;
    HoldsUp: "holds-up", Critical;
    Silent: "silent", Critical;
    FounderDown: "founder-down", WarningOrCritical;
    CopyMissing: "copy-missing", WarningOrCritical;
    CaExpires: "ca-expires", WarningOrCritical;
    CertificateExpires: "certificate-expires", WarningOrCritical;
    MemoryLow: "memory-low", Warning;
    MemoryLimitsJobs: "memory-limits-jobs", Warning;
    DiskLow: "disk-low", Warning;
    SlowDisk: "slow-disk", Warning;
    NoVote: "no-vote", Warning;
    MoveWaits: "move-waits", Warning;
    Lost: "lost", Warning;
    OutboxWaits: "outbox-waits", Warning;
    OutboxErrors: "outbox-errors", Warning;
    NoSubscriber: "no-subscriber", Warning;
    JobsFail: "jobs-fail", Warning;
    Failed: "failed", Warning;
    Behind: "behind", Warning;
    Slow: "slow", Warning;
    Later: "later", Warning;
    ProducersWait: "producers-wait", Hint;
    Stuck: "stuck", Warning;
    Skips: "skips", Warning;
    BatchOpen: "batch-open", Warning;
    SlowRelay: "slow-relay", Warning;
    Link: "link", Warning;
    Clock: "clock", Warning;
    Paused: "paused", Warning;
    LocalCopies: "local-copies", Warning;
    Moving: "moving", Hint;
    ManyMoves: "many-moves", Hint;
    SetAside: "set-aside", Hint;
    ManyChannels: "many-channels", Hint;
}

impl Kind {
    /// Returns `None` only for a problem that [`Trouble::new`] has not made.
    pub(super) fn of(trouble: &Trouble) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| trouble.is(*kind))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the kinds in the first column of the manual's tables, each with the severity that its heading names.
    fn kinds_in_the_manual() -> Vec<(&'static str, Severity)> {
        let page = include_str!("../../../../docs/troubleshooting.md");
        let (_, rest) = page.split_once("## Problems in `dchan top`").unwrap();
        let (section, _) = rest.split_once("\n## ").unwrap();

        let mut kinds = Vec::new();
        for table in section.split("\n### ").skip(1) {
            let severity = match table.lines().next().unwrap() {
                "Critical problems" => Severity::Critical,
                "Warnings that can become critical" => Severity::WarningOrCritical,
                "Warnings" => Severity::Warning,
                "Hints" => Severity::Hint,
                heading => panic!("the heading “{heading}” names no level"),
            };
            for row in table.lines().filter(|line| line.starts_with("| `")) {
                let names = row.split('|').nth(1).unwrap().split(',');
                kinds.extend(names.map(|name| (name.trim().trim_matches('`'), severity)));
            }
        }
        kinds
    }

    #[test]
    fn the_manual_lists_each_kind_once_and_at_its_level() {
        let listed = kinds_in_the_manual();
        let in_manual: BTreeSet<_> = listed.iter().copied().collect();
        let in_code: BTreeSet<_> =
            Kind::ALL.iter().map(|kind| (kind.name(), kind.severity())).collect();

        let only_in_code: Vec<_> = in_code.difference(&in_manual).collect();
        let only_in_manual: Vec<_> = in_manual.difference(&in_code).collect();
        assert!(
            only_in_code.is_empty() && only_in_manual.is_empty(),
            "only the code has {only_in_code:?}, and only the manual {only_in_manual:?}"
        );
        assert_eq!(listed.len(), Kind::ALL.len(), "a name occurs twice");
    }
}
