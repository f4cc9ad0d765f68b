//! Authorization of proposals: a non-voter may change only its own entries in the view.

use dchan_core::{Change, Namespace, NodeId, ReceiverId, View};

/// Whether the changes only add, change or remove the node itself and its receivers. A receiver that is not in the view
/// belongs to no node, so any node may name it.
pub(super) fn changes_only_own_entries(node: NodeId, changes: &[Change], view: &View) -> bool {
    let is_own_or_unknown = |namespace: &Namespace, id: &ReceiverId| {
        let owner = view.receivers.get(&(namespace.clone(), *id));
        owner.is_none_or(|owner| *owner == node)
    };

    changes.iter().all(|change| match change {
        Change::Node { id, .. } | Change::NodeGone { id, .. } => *id == node,
        Change::Receiver { namespace, id, node: owner } => {
            *owner == node && is_own_or_unknown(namespace, id)
        }
        Change::ReceiverGone { namespace, id } => is_own_or_unknown(namespace, id),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use dchan_core::{Boot, Incarnation, NodeEntry};

    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn node_added(id: NodeId, boot: u64) -> Change {
        let (addr, boot) = ("127.0.0.1:1".parse().unwrap(), Boot(boot));
        let entry = NodeEntry { addr, boot, incarnation: Incarnation(1), tags: Default::default() };
        Change::Node { id, entry }
    }

    fn node_removed(id: NodeId) -> Change {
        Change::NodeGone { id, incarnation: Incarnation(1) }
    }

    fn key(boot: u64, counter: u64) -> (Namespace, ReceiverId) {
        (Namespace::new("orders").unwrap(), ReceiverId { boot: Boot(boot), counter })
    }

    fn receiver_added(node: NodeId, boot: u64, counter: u64) -> Change {
        let (namespace, id) = key(boot, counter);
        Change::Receiver { namespace, id, node }
    }

    fn receiver_removed(boot: u64, counter: u64) -> Change {
        let (namespace, id) = key(boot, counter);
        Change::ReceiverGone { namespace, id }
    }

    #[test]
    fn a_node_changes_only_its_own_entries() {
        let mut view = View::default();
        view.apply(&[
            node_added(ME, 1),
            receiver_added(ME, 1, 1),
            node_added(OTHER, 2),
            receiver_added(OTHER, 2, 1),
        ]);
        let own = [
            node_added(ME, 3),
            node_removed(ME),
            receiver_added(ME, 1, 1),
            receiver_added(ME, 1, 2),
            receiver_removed(1, 1),
            // It may be removed already.
            receiver_removed(1, 9),
        ];
        assert!(changes_only_own_entries(ME, &own, &view));
        let others = [
            node_added(OTHER, 3),
            node_removed(OTHER),
            receiver_added(OTHER, 2, 2),
            receiver_removed(2, 1),
            // The id of this receiver belongs to the other node.
            receiver_added(ME, 2, 1),
        ];
        for change in others {
            let among = [own[0].clone(), change.clone()];
            assert!(!changes_only_own_entries(ME, &among, &view), "{change:?}");
        }
    }
}
