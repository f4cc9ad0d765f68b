//! The only change that the leader makes to the state outside an entry: it marks the groups that are *paced*, which means
//! that they get no loans for now because of their rate.
//!
//! The marks are in the index of [ready](super::Ready) jobs, so that the choice of the next jobs never looks at a paced
//! group. They affect only that choice, which the leader writes into its entries. No checkpoint contains them.

use std::ops::Deref;

use dchan_raft::internal::Annotate;

use super::{GroupKey, QueueNumber, State};

/// The state as the leader borrows it: all of it can be read, but only the marks of paced groups can be changed.
pub(crate) struct PacedState<'a>(&'a mut State);

impl PacedState<'_> {
    /// Sets whether a group is passed over because of its rate. Returns whether that is a change.
    pub(crate) fn set_paced(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        is_paced: bool,
    ) -> bool {
        self.0.jobs.ready_mut().set_paced(queue, group, is_paced)
    }

    /// Undoes [`set_paced`](Self::set_paced) for all groups of a queue.
    pub(crate) fn clear_paced(&mut self, queue: QueueNumber) {
        self.0.jobs.ready_mut().clear_paced(queue);
    }
}

// There must be no `DerefMut`: it would let the leader's state differ from that of its followers.
impl Deref for PacedState<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.0
    }
}

impl Annotate for State {
    type Marks<'a> = PacedState<'a>;

    fn marks(&mut self) -> PacedState<'_> {
        PacedState(self)
    }
}
