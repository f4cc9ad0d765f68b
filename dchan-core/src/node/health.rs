//! Liveness and readiness of a node.

use std::{fmt, sync::atomic::Ordering::Relaxed};

use serde::Serialize;
use tracing::{Level, error, info, warn};

use super::{Inner, Node};

/// The liveness and readiness of a node. Returned by [`Node::health`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether the node is running. Once this is `false`, the node does not recover, and you must restart the process.
    pub live: bool,
    /// Whether the node is a member of its cluster and can open channels. Channels that are already open keep working
    /// while the node is not ready.
    pub ready: bool,
    /// The reasons why the node is not live or not ready. Empty if the node is healthy.
    pub reasons: Vec<NotReady>,
    /// Whether the process should be restarted: the node is not live, or it has a [fault](NotReady::Fault) that a
    /// restart mends. That is so after a disk error, once the founders have become another cluster, and on a founder
    /// that has outlived a restore of the others.
    #[serde(skip)]
    pub needs_restart: bool,
}

/// A reason why a node is not ready or not live.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub enum NotReady {
    /// The node has stopped. It is not live.
    Stopped,
    /// The node is shutting down.
    Stopping,
    /// A critical task has ended. The node is not live.
    TaskEnded {
        /// The name of the task.
        task: &'static str,
    },
    /// The membership has stopped. The node is not live.
    MembershipStopped,
    /// The membership has a problem that an operator must solve.
    Fault {
        /// The description of the problem.
        what: String,
    },
    /// This process is not in the membership view, because it was removed or has not rejoined yet.
    NotListed,
    /// No leader with a quorum has responded recently.
    NoQuorum,
}

impl NotReady {
    /// Returns whether the node can only recover through a restart.
    fn is_final(&self) -> bool {
        matches!(self, Self::Stopped | Self::TaskEnded { .. } | Self::MembershipStopped)
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped => f.write_str("it has stopped"),
            Self::Stopping => f.write_str("it is being shut down"),
            Self::TaskEnded { task } => write!(f, "its {task} has ended"),
            Self::MembershipStopped => f.write_str("its membership has ended"),
            Self::Fault { what } => f.write_str(what),
            Self::NotListed => f.write_str("the membership view does not contain it"),
            Self::NoQuorum => f.write_str("no leader with a majority answers"),
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match (self.live, self.ready) {
            (_, true) => "ready",
            (true, false) => "not ready",
            (false, false) => "not live",
        };
        f.write_str(state)?;

        for (index, reason) in self.reasons.iter().enumerate() {
            let separator = if index == 0 { ":" } else { "," };
            write!(f, "{separator} {reason}")?;
        }
        Ok(())
    }
}

impl Health {
    /// Derives the health from a list of reasons. The node is ready if the list is empty, and live unless a reason
    /// requires a restart.
    pub(super) fn of(reasons: Vec<NotReady>) -> Self {
        let live = !reasons.iter().any(NotReady::is_final);
        Self { live, ready: reasons.is_empty(), reasons, needs_restart: !live }
    }

    /// Returns whether the node has lost its cluster, and cannot reach it again without a restart.
    #[doc(hidden)]
    pub fn is_cut_off_for_good(&self) -> bool {
        self.needs_restart && self.reasons.contains(&NotReady::NoQuorum)
    }

    /// Logs the health under a target of its own, so that it can be enabled separately from other log lines.
    pub(super) fn log(&self) {
        let Self { live, ready, .. } = self;
        match self.level() {
            Level::ERROR => error!(target: "dchan::health", live, ready, "{self}"),
            Level::WARN => warn!(target: "dchan::health", live, ready, "{self}"),
            _ => info!(target: "dchan::health", live, ready, "{self}"),
        }
    }

    /// Returns the log level: `INFO` if the node is ready or was asked to stop, otherwise `WARN` if it is live and
    /// `ERROR` if it is not.
    fn level(&self) -> Level {
        let is_as_intended = self
            .reasons
            .iter()
            .all(|reason| matches!(reason, NotReady::Stopping | NotReady::Stopped));

        if is_as_intended {
            Level::INFO
        } else if self.live {
            Level::WARN
        } else {
            Level::ERROR
        }
    }
}

impl Node {
    /// Returns the health of the node, for liveness and readiness probes.
    ///
    /// This method is cheap, because it only reads the current state. The node also logs each change of its health
    /// within about two seconds.
    pub fn health(&self) -> Health {
        self.inner().health()
    }
}

impl Inner {
    /// Checks the node's tasks, membership and view, and returns all reasons why it is not ready. Reasons that are only
    /// consequences of a shutdown are omitted.
    pub(super) fn health(&self) -> Health {
        if self.shared.stopping.is_cancelled() {
            return Health::of(vec![NotReady::Stopped]);
        }

        let mut reasons = Vec::new();
        if let Some(task) = self.shared.ended_task() {
            reasons.push(NotReady::TaskEnded { task });
        }
        if self.is_stopping.load(Relaxed) || self.is_closing() {
            // All further reasons would be consequences of the shutdown.
            reasons.push(NotReady::Stopping);
            return Health::of(reasons);
        }

        let status = self.membership.status();
        if status.stopped {
            reasons.push(NotReady::MembershipStopped);
        }
        if let Some(what) = status.fault {
            reasons.push(NotReady::Fault { what });
        }

        // An entry with another boot id is that of a different process with this node's id.
        let me = &self.shared.me;
        let view = self.shared.view.borrow().clone();
        if view.nodes.get(&me.id).is_none_or(|entry| entry.boot != me.boot) {
            reasons.push(NotReady::NotListed);
        }
        if !status.quorum {
            reasons.push(NotReady::NoQuorum);
        }

        let mut health = Health::of(reasons);
        health.needs_restart |= status.needs_restart;
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_say_whether_a_restart_helps() {
        let fine = Health::of(Vec::new());
        assert!(fine.live && fine.ready);
        assert_eq!(fine.to_string(), "ready");
        let cut_off = Health::of(vec![NotReady::NotListed, NotReady::NoQuorum]);
        assert!(cut_off.live && !cut_off.ready);
        let said =
            "not ready: the membership view does not contain it, no leader with a majority answers";
        assert_eq!(cut_off.to_string(), said);
        let deaf = Health::of(vec![NotReady::TaskEnded { task: "listener" }]);
        assert!(!deaf.live && !deaf.ready);
        assert_eq!(deaf.to_string(), "not live: its listener has ended");
        assert_eq!(
            [fine, cut_off, deaf].map(|health| health.level()),
            [Level::INFO, Level::WARN, Level::ERROR]
        );
    }

    #[test]
    fn a_node_that_is_told_to_stop_complains_of_nothing() {
        let [stopping, stopped] = [NotReady::Stopping, NotReady::Stopped];
        assert_eq!(Health::of(vec![stopping.clone()]).level(), Level::INFO);
        assert_eq!(Health::of(vec![stopped]).level(), Level::INFO);
        let deaf = NotReady::TaskEnded { task: "listener" };
        assert_eq!(Health::of(vec![deaf, stopping]).level(), Level::ERROR);
    }
}
