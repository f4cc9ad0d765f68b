//! What a lane of requests knows of its server's busy slots (rule `call-load`).
//!
//! A report is older than the requests that the lane has accepted since, so these are added to it. Otherwise a whole
//! burst would go to the server that was the least busy before it.

use std::sync::atomic::Ordering::Relaxed;

use super::{Missing, OutLane, OutLaneState, attachment::notice_frame};
use crate::{
    FrameBatch,
    wire::{Busy, Load, Notice},
};

/// The reports of a server in one connection.
#[derive(Debug, Default)]
pub(super) struct ServerReports {
    /// The server has got [`Notice::FollowLoad`].
    has_asked: bool,
    pub(super) newest: Option<Load>,
}

/// How busy a server is, and whether it can get a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerLoad {
    /// The estimated number of its busy slots.
    pub(crate) busy: u64,
    pub(crate) slot: Slot,
}

/// Whether a lane has a slot of its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    Lent,
    /// The server has a free slot, or its first report is on its way, so a request may wait for it.
    Expected,
    /// The server is full or out of reach, or its slots change hands too quickly to tell.
    Missing,
}

impl OutLane {
    /// Estimates the load of the server. Requests nothing.
    pub(crate) fn server_load(&self) -> ServerLoad {
        let open_calls = self.open_calls.load(Relaxed) as u64;
        self.read(|out| out.server_load(open_calls))
    }
}

impl OutLaneState {
    fn server_load(&self, open_calls: u64) -> ServerLoad {
        let is_in_reach = self.attachment.is_live() && self.lane.is_open();
        let Some(Load { slots, busy }) = self.attachment.server.newest else {
            let slot = if is_in_reach { Slot::Expected } else { Slot::Missing };
            return ServerLoad { busy: open_calls, slot };
        };

        // The numbers come from a peer, and may be anything.
        let (busy, has_free_slot) = match busy {
            Busy::Total { slots: reported, arrived } => {
                let accepted_since = self.lane.accepted().messages.saturating_sub(arrived);
                let busy = reported.saturating_add(accepted_since);
                (busy, busy < slots)
            }
            Busy::Others { slots: others } => (others.saturating_add(open_calls), false),
        };

        let slot = match self.admission() {
            Err(Missing::Credit) if is_in_reach && has_free_slot => Slot::Expected,
            Err(_) => Slot::Missing,
            Ok(_) => Slot::Lent,
        };
        ServerLoad { busy, slot }
    }

    /// Whether the lane has yet to ask for reports in its connection. It then attaches itself even if it is idle.
    #[inline]
    pub(super) fn must_ask_for_load(&self) -> bool {
        self.follows_load && !self.attachment.server.has_asked
    }

    /// Appends the request for reports to `batch`, which has the lane's `Attach`, unless that is not needed.
    pub(super) fn push_load_notice(&mut self, batch: &mut FrameBatch) {
        if !self.must_ask_for_load() {
            return;
        }

        self.attachment.server.has_asked = true;
        if self.lane.is_open()
            && let Some(notice) = notice_frame(self.lane.id, Notice::FollowLoad)
        {
            batch.push(notice);
        }
    }
}
