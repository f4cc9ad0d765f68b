//! The membership view, and the meaning of each change to it.

use std::collections::BTreeMap;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::Change;
use crate::{Addr, Boot, ClusterId, Incarnation, Namespace, NodeId, ReceiverId, Version};

/// The version of a sound view is below this, so that further changes cannot make it overflow.
const VERSION_LIMIT: u64 = u64::MAX / 2;

/// No receiver has a lower id.
const LOWEST_RECEIVER: ReceiverId = ReceiverId { boot: Boot(0), counter: 0 };

/// A snapshot of the nodes and receivers of a cluster, as cached by one node.
///
/// A view shares its unchanged parts with earlier views. Cloning is therefore cheap, and [`OrdMap::diff`] takes time
/// proportional to the number of differences.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// The version of the view, which increases with every change.
    pub version: Version,
    /// The id of the cluster, once it exists.
    pub cluster: Option<ClusterId>,
    /// The current leader, if this node knows it. Different nodes can report different leaders.
    #[serde(skip)]
    pub leader: Option<NodeId>,
    /// All nodes, by id.
    pub nodes: OrdMap<NodeId, NodeEntry>,
    /// All receivers, each mapped to the node that it runs on.
    pub receivers: OrdMap<(Namespace, ReceiverId), NodeId>,
    /// An index of the receivers by node, used to remove them together with their node.
    by_node: ReceiversByNode,
}

/// All receivers in the order of their nodes. A set for each node would take 500 bytes even for one receiver.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "EncodedIndex", into = "EncodedIndex")]
struct ReceiversByNode(OrdSet<(NodeId, (Namespace, ReceiverId))>);

/// The form in which [`ReceiversByNode`] is stored and sent.
type EncodedIndex = BTreeMap<NodeId, Vec<(Namespace, ReceiverId)>>;

/// The entry of a node in the view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// The node's advertised address.
    pub addr: Addr,
    /// The id of the node's process.
    pub boot: Boot,
    /// The node's incarnation number.
    pub incarnation: Incarnation,
    /// The node's tags (key-value labels).
    pub tags: OrdMap<String, String>,
}

impl NodeEntry {
    /// Returns whether the node has a tag with this key and value.
    pub fn has_tag(&self, key: &str, value: &str) -> bool {
        self.tags.get(key).is_some_and(|known| known == value)
    }
}

impl View {
    /// Creates an empty view for a cluster.
    pub fn of_cluster(cluster: ClusterId) -> Self {
        Self { cluster: Some(cluster), ..Self::default() }
    }

    /// Returns whether the view is internally consistent. Use this to validate a view received from a peer.
    ///
    /// In a consistent view, every receiver belongs to the current process of its node, the index by node contains the
    /// same receivers, and the version is far from overflowing.
    pub fn is_sound(&self) -> bool {
        let are_receivers_current = self
            .receivers
            .iter()
            .all(|((_, id), node)| self.nodes.get(node).is_some_and(|entry| entry.boot == id.boot));
        are_receivers_current && self.is_index_exact() && self.version.0 < VERSION_LIMIT
    }

    /// Returns whether `by_node` lists each receiver under its node, and nothing else.
    fn is_index_exact(&self) -> bool {
        let index = &self.by_node.0;
        let are_all_right = index.iter().all(|(node, key)| self.receivers.get(key) == Some(node));

        // An index of right entries lacks none if it has as many as there are receivers.
        are_all_right && index.len() == self.receivers.len()
    }

    /// Returns the receivers of a channel, each with the node that it runs on.
    pub fn receivers_of(
        &self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = (ReceiverId, NodeId)> {
        // The receivers are sorted by channel, so those of one channel follow its lowest possible id.
        self.receivers
            .range((namespace.clone(), LOWEST_RECEIVER)..)
            .take_while(move |((name, _), _)| name == namespace)
            .map(|((_, id), node)| (*id, *node))
    }

    /// Returns the nodes that have the given tag.
    ///
    /// To require several tags, filter the result with [`NodeEntry::has_tag`].
    ///
    /// ```
    /// # use dchan_core::View;
    /// # fn example(view: &View) {
    /// for (id, node) in view.nodes_with("role", "gpu").filter(|(_, node)| node.has_tag("zone", "a")) {
    ///     println!("{id} at {}", node.addr);
    /// }
    /// # }
    /// ```
    pub fn nodes_with(&self, key: &str, value: &str) -> impl Iterator<Item = (NodeId, &NodeEntry)> {
        let nodes = self.nodes.iter().map(|(id, entry)| (*id, entry));
        nodes.filter(move |(_, entry)| entry.has_tag(key, value))
    }

    /// Returns the receivers on a node, each with its channel.
    pub fn receivers_on(&self, node: NodeId) -> impl Iterator<Item = &(Namespace, ReceiverId)> {
        let first = (node, (Namespace::lowest(), LOWEST_RECEIVER));
        let later = self.by_node.0.range(first..);
        later.take_while(move |(owner, _)| *owner == node).map(|(_, key)| key)
    }

    /// Applies a batch of changes as documented on [`Change`], and increments the version once for the whole batch.
    ///
    /// Every membership should use this method, so that changes have the same meaning everywhere.
    pub fn apply(&mut self, changes: &[Change]) {
        self.version.0 += 1;
        for change in changes {
            self.apply_one(change);
        }
    }

    /// Applies one change, or ignores it in the cases that [`Change`] describes. The version stays the same.
    fn apply_one(&mut self, change: &Change) {
        match change {
            Change::Node { id, entry } => self.put_node(*id, entry),
            Change::NodeGone { id, incarnation } => self.remove_node(*id, *incarnation),
            Change::Receiver { namespace, id, node } => self.put_receiver(namespace, *id, *node),
            Change::ReceiverGone { namespace, id } => self.remove_receiver(namespace, *id),
        }
    }

    /// Adds or updates a node, unless the view has a later incarnation of it. Removes the receivers of its earlier
    /// process.
    fn put_node(&mut self, id: NodeId, entry: &NodeEntry) {
        if let Some(known) = self.nodes.get(&id) {
            if known.incarnation > entry.incarnation {
                return;
            }
            if known.boot != entry.boot {
                self.drop_receivers(id, |receiver| receiver.boot != entry.boot);
            }
        }

        // Most nodes have the same tags, whose map is much larger than the rest of an entry. So neighbours share it.
        let mut entry = entry.clone();
        let neighbours = [self.nodes.get_prev(&id), self.nodes.get_next(&id)];
        if let Some((_, alike)) = neighbours.iter().flatten().find(|(_, it)| it.tags == entry.tags)
        {
            entry.tags = alike.tags.clone();
        }
        self.nodes.insert(id, entry);
    }

    /// Removes a node and its receivers, unless it has joined again with a later incarnation.
    fn remove_node(&mut self, id: NodeId, incarnation: Incarnation) {
        if self.nodes.get(&id).is_some_and(|known| known.incarnation <= incarnation) {
            self.nodes.remove(&id);
            self.drop_receivers(id, |_| true);
        }
    }

    /// Adds a receiver, if it belongs to the process that the view lists for its node.
    fn put_receiver(&mut self, namespace: &Namespace, id: ReceiverId, node: NodeId) {
        let is_current = self.nodes.get(&node).is_some_and(|known| known.boot == id.boot);
        if !is_current {
            return;
        }

        // If two nodes claim the same boot id, the last one gets the receiver.
        let key = (namespace.clone(), id);
        let previous_node = self.receivers.insert(key.clone(), node);
        if let Some(previous_node) = previous_node {
            self.by_node.0.remove(&(previous_node, key.clone()));
        }
        self.by_node.0.insert((node, key));
    }

    fn remove_receiver(&mut self, namespace: &Namespace, id: ReceiverId) {
        let key = (namespace.clone(), id);
        if let Some(node) = self.receivers.remove(&key) {
            self.by_node.0.remove(&(node, key));
        }
    }

    /// Removes the receivers of a node for which `is_gone` returns true.
    fn drop_receivers(&mut self, node: NodeId, is_gone: impl Fn(&ReceiverId) -> bool) {
        let gone: Vec<_> = self.receivers_on(node).filter(|(_, id)| is_gone(id)).cloned().collect();
        for (namespace, id) in gone {
            self.remove_receiver(&namespace, id);
        }
    }
}

impl From<EncodedIndex> for ReceiversByNode {
    fn from(encoded: EncodedIndex) -> Self {
        let mut index = OrdSet::new();
        for (node, keys) in encoded {
            for key in keys {
                index.insert((node, key));
            }
        }
        Self(index)
    }
}

impl From<ReceiversByNode> for EncodedIndex {
    fn from(index: ReceiversByNode) -> Self {
        let mut encoded = Self::new();
        for (node, key) in &index.0 {
            encoded.entry(*node).or_default().push(key.clone());
        }
        encoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, boot: u64, incarnation: u64) -> Change {
        Change::Node {
            id: NodeId(id),
            entry: NodeEntry {
                addr: format!("127.0.0.1:{id}").parse().unwrap(),
                boot: Boot(boot),
                incarnation: Incarnation(incarnation),
                tags: OrdMap::new(),
            },
        }
    }

    fn receiver(name: &str, node: u64, boot: u64, counter: u64) -> Change {
        let namespace = Namespace::new(name).unwrap();
        Change::Receiver {
            namespace,
            id: ReceiverId { boot: Boot(boot), counter },
            node: NodeId(node),
        }
    }

    fn names(view: &View, name: &str) -> Vec<u64> {
        view.receivers_of(&Namespace::new(name).unwrap())
            .map(|(id, _)| id.counter)
            .collect()
    }

    #[test]
    fn receivers_are_found_by_name() {
        let mut view = View::default();
        view.apply(&[
            node(1, 10, 1),
            receiver("a", 1, 10, 1),
            receiver("b", 1, 10, 2),
            receiver("b", 1, 10, 3),
        ]);
        assert_eq!(
            (names(&view, "a"), names(&view, "b"), names(&view, "c")),
            (vec![1], vec![2, 3], vec![])
        );
    }

    #[test]
    fn receivers_are_found_by_node_also_in_a_decoded_view() {
        let mut view = View::default();
        view.apply(&[node(1, 10, 1), node(2, 20, 1), node(3, 30, 1), node(4, 40, 1)]);
        view.apply(&[receiver("a", 1, 10, 1), receiver("a", 4, 40, 4)]);
        view.apply(&[receiver("b", 2, 20, 2), receiver("\0", 2, 20, 3)]);

        let decoded: View = postcard::from_bytes(&postcard::to_vec(&view).unwrap()).unwrap();
        assert_eq!(decoded, view);
        let counters_on = |node| -> Vec<u64> {
            decoded.receivers_on(NodeId(node)).map(|(_, id)| id.counter).collect()
        };
        assert_eq!([1, 2, 3, 4].map(counters_on), [vec![1], vec![3, 2], vec![], vec![4]]);
    }

    #[test]
    fn nodes_with_the_same_tags_share_their_map() {
        let mut view = View::default();
        for (id, zone) in [(2, "a"), (1, "a"), (3, "a"), (4, "b")] {
            let mut change = node(id, id, 1);
            if let Change::Node { entry, .. } = &mut change {
                entry.tags.insert("zone".into(), zone.into());
            }
            view.apply(&[change]);
        }

        let tags = |id| &view.nodes[&NodeId(id)].tags;
        assert!(tags(1).ptr_eq(tags(2)) && tags(2).ptr_eq(tags(3)));
        assert_eq!(tags(4)["zone"], "b");
    }

    #[test]
    fn a_new_boot_leaves_no_ghost() {
        let mut view = View::default();
        view.apply(&[node(1, 10, 1), receiver("a", 1, 10, 1)]);
        view.apply(&[node(1, 11, 2), receiver("a", 1, 10, 2), receiver("a", 1, 11, 1)]);
        assert_eq!(names(&view, "a"), [1]);
        view.apply(&[node(1, 10, 1)]);
        assert_eq!(view.nodes[&NodeId(1)].boot, Boot(11), "an older incarnation changes nothing");
    }

    #[test]
    fn a_receiver_is_on_one_node() {
        let mut view = View::default();
        view.apply(&[node(1, 10, 1), node(2, 10, 1)]);
        view.apply(&[receiver("a", 1, 10, 1), receiver("a", 2, 10, 1)]);
        assert!(view.is_sound());
        view.apply(&[Change::NodeGone { id: NodeId(1), incarnation: Incarnation(1) }]);
        assert_eq!(names(&view, "a"), [1], "it is on the other one");
    }

    #[test]
    fn a_node_that_came_back_is_not_removed() {
        let mut view = View::default();
        view.apply(&[node(1, 10, 1), node(1, 10, 2), receiver("a", 1, 10, 1)]);
        view.apply(&[Change::NodeGone { id: NodeId(1), incarnation: Incarnation(1) }]);
        assert_eq!(names(&view, "a"), [1]);
        view.apply(&[Change::NodeGone { id: NodeId(1), incarnation: Incarnation(2) }]);
        assert!(view.is_sound());
        assert!(view.nodes.is_empty() && view.receivers.is_empty() && view.by_node.0.is_empty());
    }
}
