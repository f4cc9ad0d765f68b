//! Detects nodes that are no longer in the view, and the jobs that are stranded on their disks.

use std::collections::BTreeMap;

#[cfg(feature = "queue")]
pub(in crate::overview) use self::stranded::{stranded_unknown, with_stranded};
use super::{Kind, Trouble, cluster::SILENT_SECONDS, list};
use crate::overview::{NodeRow, Snapshot, parts::Parts, units::time};

/// Whether a node has not answered, but has not been silent for long enough to be reported.
pub(in crate::overview) fn is_undecided(node: &NodeRow) -> bool {
    node.silent > 0.0 && node.silent < SILENT_SECONDS
}

/// Reports the nodes that fell silent and were removed, unless they still have a row or are founders.
pub(super) fn lost(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let losses = parts.nodes.iter().flat_map(|(_, report)| &report.losses);
    // For each address, the seconds since its node was removed.
    let mut ages: BTreeMap<&str, f64> = losses.map(|loss| (&*loss.addr, loss.age)).collect();
    ages.retain(|addr, _| {
        snapshot.nodes.iter().all(|node| node.name != *addr)
            && parts.founders.iter().all(|founder| founder.addr.as_str() != *addr)
    });
    let latest = ages.values().copied().reduce(f64::min)?;

    let ago = time(latest);
    let addrs: Vec<_> = ages.into_keys().collect();
    let what = format!("{} stopped responding without a graceful shutdown", list(&addrs));
    let (why, todo) = match addrs[..] {
        [_] => (
            format!("It was removed from the cluster {ago} ago."),
            "Check whether its process has crashed, or its host is cut off.",
        ),
        _ => (
            format!("They were removed from the cluster, the last one {ago} ago."),
            "Check whether their processes have crashed, or their hosts are cut off.",
        ),
    };
    let trouble = Trouble::new(Kind::Lost, what).why(why).todo(todo);
    Some(trouble.on_each("node", &addrs))
}

#[cfg(feature = "queue")]
mod stranded {
    use dchan_jobs::QueueError;
    use dchan_local_queue::StrandedJobs;

    use super::*;
    use crate::overview::troubles::{RESTART_TIME, count, quoted};

    /// Adds one problem for each address at which a node has left jobs behind.
    pub(in crate::overview) fn with_stranded(
        mut troubles: Vec<Trouble>,
        stranded: &[StrandedJobs],
    ) -> Vec<Trouble> {
        let mut nodes = BTreeMap::<&str, Vec<&StrandedJobs>>::new();
        for jobs in stranded {
            nodes.entry(jobs.addr.as_str()).or_default().push(jobs);
        }

        troubles.extend(nodes.into_iter().map(|(addr, queues)| out_of_reach(addr, &queues)));
        troubles
    }

    /// Reports that none of the nodes that remember stranded jobs has answered.
    pub(in crate::overview) fn stranded_unknown(error: &QueueError) -> Trouble {
        let what = "no founder or keeper tells whether jobs are out of reach".into();
        Trouble::new(Kind::StrandedUnknown, what)
            .why(format!("Their last answer is shown, if any. {}", quoted(&error.to_string())))
            .todo("Check that the founders are running and reachable from here.")
    }

    /// `queues` is sorted by name, and not empty.
    fn out_of_reach(addr: &str, queues: &[&StrandedJobs]) -> Trouble {
        let jobs = queues.iter().map(|queue| queue.count() as u64).fold(0, u64::saturating_add);
        let mut names: Vec<_> = queues.iter().map(|queue| queue.queue.as_str()).collect();
        names.dedup();
        let verb = if jobs == 1 { "is" } else { "are" };
        let what =
            format!("{} of {} on {addr} {verb} out of reach", count(jobs, "job"), list(&names));

        let has_shut_down = queues.iter().all(|queue| queue.has_shut_down);
        let absent_for = queues.iter().map(|queue| queue.absent_for).max().unwrap_or_default();
        let may_be_restarting = has_shut_down && absent_for < RESTART_TIME;

        let why = format!(
            "The node {} {} ago. Its jobs do not run until its data directory is back.",
            if has_shut_down { "shut down" } else { "was lost" },
            time(absent_for.as_secs_f64())
        );
        let trouble = Trouble::new(Kind::Stranded, what)
            .critical_if(!may_be_restarting)
            .why(why)
            .todo("Start it again, or give the jobs up with `dchan jobs --forget ADDR`.");
        trouble.on_each("channel", &names).on("node", addr)
    }
}
