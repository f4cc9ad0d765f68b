//! Carries the summaries of a receiver of subjects between its lanes and their publishers.

use std::sync::Arc;

use super::Core;
use crate::{
    id::ConnectionNumber,
    inbox::SharedSummaries,
    lane::AccountId,
    wire::{FilterState, UpdatePart},
};

/// The writer of a connection gets one part in each of its turns, so that a large summary holds up nothing else.
const ENTRIES_PER_PART: usize = 8192;

impl Core {
    /// Makes this a receiver of subjects: publishers send it only what may be wanted, and wait for no credit. Call this
    /// before any lane is opened.
    pub(crate) fn set_for_subjects(&mut self, summaries: Arc<SharedSummaries>) {
        self.summaries = Some(summaries);
        self.lanes.window.set_for_subjects();
    }

    /// `None` unless the receiver is one of subjects.
    pub(crate) fn summaries(&self) -> Option<Arc<SharedSummaries>> {
        self.summaries.clone()
    }

    /// Handles what the publisher of a lane says of its filter.
    pub(crate) fn on_filter_state(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        state: FilterState,
    ) {
        let (Some(shared), Some(_)) = (&self.summaries, self.lanes.get(account)) else {
            return;
        };

        let mut summaries = shared.lock();
        summaries.on_state(account, connection, state);
        if summaries.is_due(account) {
            self.lanes.wake_writer(account);
        } else if summaries.needs_entries() {
            shared.changed.notify_one();
        }
    }

    /// Makes the writers fetch the updates that are due. Returns the number of their lanes.
    pub(crate) fn send_due_updates(&mut self) -> u32 {
        let Some(shared) = &self.summaries else {
            return 0;
        };

        let mut lanes = 0;
        for account in shared.lock().due() {
            self.lanes.wake_writer(account);
            lanes += 1;
        }
        lanes
    }

    /// Returns the next part of an update that the writer of `connection` must send about a lane.
    pub(super) fn next_update_part(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
    ) -> Option<UpdatePart> {
        let shared = self.summaries.as_ref()?;
        let part = shared
            .lock()
            .next_part(account, connection, ENTRIES_PER_PART, || shared.now())?;
        if part.update.is_none() {
            self.lanes.wake_writer(account);
        }
        Some(part)
    }

    /// Forgets the summary of a lane that is removed. Returns whether a subscription may lack messages of that lane.
    pub(super) fn remove_summary(&self, account: AccountId) -> bool {
        self.summaries.as_ref().is_some_and(|shared| shared.lock().remove_lane(account))
    }
}
