//! The replicated state: the view, and the last command of each node, which is used for deduplication.

use dchan_core::{Boot, Change, ClusterId, NodeId, View};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    telemetry::{Malformed, Telemetry},
    types::{Command, CommandId, decode},
};

/// The state that all nodes build from the log, and the content of a snapshot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicatedState {
    pub(crate) view: View,
    /// The last applied command of each node in the view.
    last_commands: OrdMap<NodeId, LastCommand>,
}

/// The parts of a [`CommandId`] that tell whether a later command was applied already.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LastCommand {
    first_incarnation: u64,
    boot: Boot,
    sequence: u64,
}

/// Whether another node's snapshot can be installed: it can be decoded, belongs to this cluster, and its view is
/// consistent. Openraft would stop if the state machine refused it.
pub(crate) fn is_valid_snapshot(snapshot: &[u8], cluster: Option<ClusterId>) -> bool {
    let state = decode::<ReplicatedState>(snapshot);
    state.is_ok_and(|state| state.view.cluster == cluster && state.view.is_sound())
}

impl ReplicatedState {
    /// The state before the first log entry: the empty view of this cluster.
    pub(crate) fn new(cluster: ClusterId) -> Self {
        Self { view: View::of_cluster(cluster), last_commands: OrdMap::new() }
    }

    /// Applies the changes of a command to the view, unless the command was applied before or cannot be decoded.
    pub(crate) fn apply(&mut self, command: &Command, telemetry: &Telemetry) {
        let changes = match command.decode_changes() {
            Ok(changes) => changes,
            Err(error) => {
                // The leader refuses such commands. If one is logged all the same, every node skips it.
                telemetry.report_malformed(Malformed::Changes, &error);
                return;
            }
        };
        if self.is_repeated(&command.id) {
            tracing::debug!(%command, "a repeated command is skipped");
            return;
        }

        self.view.apply(&changes);

        let CommandId { node, boot, first_incarnation, sequence } = command.id;
        if sequence != CommandId::NOT_RETRIED {
            self.last_commands
                .insert(node, LastCommand { first_incarnation, boot, sequence });
        }

        // Only nodes in the view have a last command, which bounds the size of the state.
        for change in &changes {
            if let Change::NodeGone { id, .. } = change {
                self.forget_if_removed(*id);
            }
        }
        // The command itself may be a late one, from a node that has left the view earlier.
        self.forget_if_removed(node);
    }

    /// Returns whether this command was already applied, or comes from an earlier process of its node. Always returns
    /// `false` for a command that is never retried, and for a command from a node that is not in the view.
    fn is_repeated(&self, id: &CommandId) -> bool {
        if id.sequence == CommandId::NOT_RETRIED {
            return false;
        }
        let Some(last) = self.last_commands.get(&id.node) else {
            return false;
        };

        let is_earlier_process = id.first_incarnation < last.first_incarnation;
        let is_same_process =
            id.first_incarnation == last.first_incarnation && id.boot == last.boot;
        is_earlier_process || (is_same_process && id.sequence <= last.sequence)
    }

    /// Forgets the last command of a node that is no longer in the view.
    fn forget_if_removed(&mut self, node: NodeId) {
        if !self.view.nodes.contains_key(&node) {
            self.last_commands.remove(&node);
        }
    }
}
