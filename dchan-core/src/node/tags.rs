//! Node tags, which the application can change at run time.
//!
//! A change is only recorded here. The reconciler then writes it into this node's entry in the membership view.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use imbl::OrdMap;
use parking_lot::Mutex;

use super::{Inner, Node};
use crate::{Change, NodeEntry, NodeId, View, text::quoted, timers::in_runtime};

/// The key prefix that is reserved for tags that nodes set themselves.
const RESERVED_PREFIX: &str = "dchan.";

/// The maximum length of a key in bytes.
const MAX_KEY_LEN: usize = 255;

/// The maximum total size of a node's tag keys and values in bytes. Every node in the cluster keeps them in memory.
const MAX_TOTAL_LEN: usize = 16 << 10;

/// The error returned when a node's tags cannot be changed. None of the requested changes was applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TagError {
    /// The key of a tag is not valid.
    #[error("the key of tag {} {fault}", quoted(.key))]
    Key {
        /// The invalid key.
        key: String,
        /// A description of the problem and of what was expected.
        fault: &'static str,
    },
    /// The node's tags would exceed the total size limit.
    #[error("the tags of the node would have {len} bytes: expected at most {max}")]
    TooLarge {
        /// The total length of all keys and values in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
}

/// The latest value of each tag that has changed since the node started. `None` means that the tag was removed.
///
/// Only these tags are compared with the membership view, because a membership can add tags of its own.
#[derive(Debug, Default)]
pub(super) struct ChangedTags(Mutex<BTreeMap<String, Option<String>>>);

impl ChangedTags {
    /// Records changes, unless the node's tags would then exceed the size limit. `entry` is this node's entry in the
    /// view.
    fn extend(
        &self,
        entry: Option<&NodeEntry>,
        changes: Vec<(String, Option<String>)>,
    ) -> Result<(), TagError> {
        let mut changed = self.0.lock();

        // Work on a copy, so that nothing is recorded if the result is too large.
        let mut extended = changed.clone();
        extended.extend(changes);

        let listed_tags = entry.map(|entry| entry.tags.clone()).unwrap_or_default();
        let tags = apply_to(&extended, listed_tags);
        let len = tags.iter().map(|(key, value)| key.len() + value.len()).sum();
        if len > MAX_TOTAL_LEN {
            return Err(TagError::TooLarge { len, max: MAX_TOTAL_LEN });
        }

        *changed = extended;
        Ok(())
    }

    /// Returns the change that updates this view entry to the latest tags, or `None` if the entry is up to date.
    pub(super) fn change_due(&self, id: NodeId, entry: &NodeEntry) -> Option<Change> {
        let tags = apply_to(&self.0.lock(), entry.tags.clone());
        if tags == entry.tags {
            return None;
        }
        Some(Change::Node { id, entry: NodeEntry { tags, ..entry.clone() } })
    }
}

/// Returns the tags with the changes applied.
fn apply_to(
    changes: &BTreeMap<String, Option<String>>,
    mut tags: OrdMap<String, String>,
) -> OrdMap<String, String> {
    for (key, value) in changes {
        match value {
            Some(value) => tags.insert(key.clone(), value.clone()),
            None => tags.remove(key),
        };
    }
    tags
}

/// Checks the key of a tag that the program sets.
fn check_key(key: &str) -> Result<(), TagError> {
    let fault = if key.is_empty() {
        "is empty: expected 1 to 255 bytes"
    } else if key.len() > MAX_KEY_LEN {
        "is too long: expected 1 to 255 bytes"
    } else if key.starts_with(RESERVED_PREFIX) {
        "begins with 'dchan.', which is reserved for tags that nodes set themselves"
    } else if key.contains('=') || key.chars().any(|c| c.is_control() || c.is_whitespace()) {
        "contains '=', a space or a control character"
    } else {
        return Ok(());
    };
    Err(TagError::Key { key: key.into(), fault })
}

impl Node {
    /// Adds tags (key-value labels) to this node, or replaces their values. Other tags are not affected.
    ///
    /// The changes of one call appear atomically in [`View::nodes`] on every node. Senders that select receivers [by
    /// tag](crate::OpenSender::only) follow the changes.
    ///
    /// The future completes once this node's membership view contains the tags. It waits for as long as the cluster has
    /// no leader or no quorum, so apply a timeout.
    ///
    /// ```
    /// # use dchan_core::{Node, TagError};
    /// # async fn example(node: Node) -> Result<(), TagError> {
    /// node.set_tags([("role", "gpu"), ("memory", "24")]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`TagError`] if a key is invalid, if the node's tags would exceed 16 KiB in total, or if the node has
    /// stopped. A key must be 1 to 255 bytes long, must not contain `=`, whitespace or control characters, and must not
    /// start with `dchan.`.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the tags are set even if it is dropped.
    pub fn set_tags<K: Into<String>, V: Into<String>>(
        &self,
        tags: impl IntoIterator<Item = (K, V)>,
    ) -> BoxFuture<'static, Result<(), TagError>> {
        let changes = tags.into_iter().map(|(key, value)| (key.into(), Some(value.into())));
        self.change_tags(changes.collect())
    }

    /// Removes tags from this node. Keys that the node does not have are ignored.
    ///
    /// The change takes effect in the same way as with [`set_tags`](Self::set_tags).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`set_tags`](Self::set_tags).
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the tags are removed even if it is dropped.
    pub fn remove_tags<K: Into<String>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> BoxFuture<'static, Result<(), TagError>> {
        self.change_tags(keys.into_iter().map(|key| (key.into(), None)).collect())
    }

    /// Returns the ids of the nodes that currently have the given tag, in ascending order. See [`View::nodes_with`].
    ///
    /// ```
    /// # fn example(node: dchan_core::Node) {
    /// println!("{} nodes have a GPU", node.nodes_with("role", "gpu").len());
    /// # }
    /// ```
    pub fn nodes_with(&self, key: &str, value: &str) -> Vec<NodeId> {
        let view = self.inner().shared.view.borrow();
        view.nodes_with(key, value).map(|(id, _)| id).collect()
    }

    /// Sets or removes a tag whose key begins with `dchan.`, in the background, without checking the size limit. If the
    /// node is removed from the view and rejoins, the tag is restored.
    #[doc(hidden)]
    pub fn set_reserved_tag(&self, key: &str, value: Option<String>) {
        self.inner().tags.0.lock().insert(key.into(), value);
        self.inner().request_reconcile();
    }

    /// Returns a future that changes tags, and that any executor can poll.
    fn change_tags(
        &self,
        changes: Vec<(String, Option<String>)>,
    ) -> BoxFuture<'static, Result<(), TagError>> {
        let inner = self.inner().clone();
        let runtime = inner.shared.runtime.clone();
        Box::pin(async move { in_runtime(&runtime, Box::pin(inner.change_tags(changes))).await })
    }
}

impl Inner {
    /// Changes tags of this node, and waits until its view has them.
    async fn change_tags(
        self: Arc<Self>,
        changes: Vec<(String, Option<String>)>,
    ) -> Result<(), TagError> {
        for (key, _) in &changes {
            check_key(key)?;
        }
        if self.is_closing() {
            return Err(TagError::NodeStopped);
        }

        let me = self.shared.me.id;
        let mut view = self.shared.view.clone();
        self.tags.extend(view.borrow().nodes.get(&me), changes)?;
        // A single task makes all changes to this node's entry, so that an older change never overwrites a newer one.
        self.request_reconcile();

        tokio::select! {
            biased;
            seen = view.wait_for(|view| self.has_latest_tags(view)) => match seen {
                Ok(_) => Ok(()),
                Err(_) => Err(TagError::NodeStopped),
            },
            () = self.closing.cancelled() => Err(TagError::NodeStopped),
        }
    }

    /// Returns whether a view lists this process with all changes of its tags.
    fn has_latest_tags(&self, view: &View) -> bool {
        let me = &self.shared.me;
        let Some(entry) = view.nodes.get(&me.id) else {
            return false;
        };
        entry.boot == me.boot && self.tags.change_due(me.id, entry).is_none()
    }
}
