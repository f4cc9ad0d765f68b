//! Sends message headers and job ids on a lane.

use std::sync::Arc;

use super::Outbound;
use crate::{Boot, id::JobOrigin, lane::ReceiptCell, wire::Flags};

/// The state that a lane needs to send headers and job ids.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct SentHeaders {
    /// Whether the receiver supports headers. Older versions would read them as part of the message.
    are_sent: bool,
    /// The origin of job ids. The worker derives the same ids from it.
    jobs: Option<JobOrigin>,
}

impl Outbound {
    /// Sets whether the receiver supports headers; older versions get messages without them. This is known before the
    /// receiver grants credit.
    pub(crate) fn send_headers(&mut self, are_sent: bool) {
        self.headers.are_sent = are_sent;
    }

    /// Sets the process that sends on the lane. Its jobs keep their ids if they need another worker, unless they are
    /// requests.
    pub(crate) fn set_sender(&mut self, process: Boot) {
        let origin = JobOrigin::new(process, &[self.id.0]);
        self.headers.jobs = Some(origin).filter(|_| !self.namespace.is_service());
    }

    /// The flags of a message with a receipt.
    pub(super) fn flags_with(&self, receipt: &ReceiptCell, flags: Flags) -> Flags {
        let has_block = self.headers.are_sent && receipt.has_block();
        let headers = if has_block { Flags::HEADERS } else { Flags::default() };
        receipt.flags(flags).with(headers)
    }

    /// Stores the id that the message `number` has had as a job, if its worker may have begun with it.
    pub(super) fn keep_job_id(&self, number: u64, receipt: &mut Option<Arc<ReceiptCell>>) {
        let had_worker = self.leads_to_worker() && number < self.sent.messages;
        if let Some(origin) = self.headers.jobs.filter(|_| had_worker) {
            let receipt = receipt.get_or_insert_with(|| ReceiptCell::patient().into());
            receipt.set_job(origin.job(number));
        }
    }
}
