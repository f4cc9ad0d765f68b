//! The open streams of a node, by which a response finds the end that it is for.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::{bundle::OpenBundles, inlet::Inlet, orphans::Orphans, outlet::Outlet};
use crate::{CallError, NodeId, call::running::CallKey};

/// The inlets and outlets of a node.
#[derive(Default)]
pub(in crate::call) struct Streams {
    /// The streams that this process has requested, by the number of their request.
    inlets: Mutex<BTreeMap<u64, Arc<Inlet>>>,
    /// The streams whose handlers run here.
    outlets: Mutex<BTreeMap<CallKey, Arc<Outlet>>>,
    pub(in crate::call) bundles: OpenBundles,
    pub(in crate::call) orphans: Orphans,
}

impl Streams {
    /// The numbers of inlets and of outlets.
    #[cfg(test)]
    pub(in crate::call) fn count(&self) -> (usize, usize) {
        (self.inlets.lock().len(), self.outlets.lock().len())
    }

    /// The number of the latest request that has an inlet.
    #[cfg(test)]
    pub(super) fn last_request(&self) -> u64 {
        *self.inlets.lock().keys().next_back().unwrap()
    }

    pub(super) fn add_inlet(&self, id: u64, inlet: Arc<Inlet>) {
        self.inlets.lock().insert(id, inlet);
    }

    pub(in crate::call) fn inlet(&self, id: u64) -> Option<Arc<Inlet>> {
        self.inlets.lock().get(&id).cloned()
    }

    pub(super) fn remove_inlet(&self, id: u64) {
        let removed = self.inlets.lock().remove(&id);
        drop(removed);
    }

    pub(super) fn add_outlet(&self, call: CallKey, outlet: Arc<Outlet>) {
        let replaced = self.outlets.lock().insert(call, outlet);
        drop(replaced);
    }

    pub(in crate::call) fn outlet(&self, call: CallKey) -> Option<Arc<Outlet>> {
        self.outlets.lock().get(&call).cloned()
    }

    pub(super) fn remove_outlet(&self, call: CallKey) {
        let removed = self.outlets.lock().remove(&call);
        drop(removed);
    }

    /// Ends the streams that come from `node`, because a lane of its responses was given up. A stream has no deadline,
    /// so it would wait for ever for an end that was in that lane.
    pub(in crate::call) fn on_lane_lost(&self, node: NodeId) {
        for inlet in self.all_inlets() {
            inlet.on_lane_lost(node);
        }
    }

    /// Ends the streams that this process has requested, because the node is stopping.
    pub(in crate::call) fn close(&self) {
        for inlet in self.all_inlets() {
            inlet.fail(CallError::NodeStopped { may_have_run: true });
        }
    }

    fn all_inlets(&self) -> Vec<Arc<Inlet>> {
        self.inlets.lock().values().cloned().collect()
    }
}
