//! One broadcast: its value, and the clones of it for receivers in this process. It touches only the lanes that it is
//! given.
//!
//! The application's `Clone` and `Drop` may send messages, so they must not run with the router's state locked. Clones
//! are made before the lock is taken, and what is left of them stays here until it is released.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;

use super::{marked, shared::SharedCopy};
use crate::{
    Headers,
    lane::{Content, CopyMark, EncodeFault, Message, Meta},
    peers::OutLane,
    router::{
        LocalItem, Route,
        selection::{LaneWriter, Outgoing},
        values::erase,
    },
    wire::Flags,
};

/// A broadcast that is not in the lanes yet.
pub(in crate::router) struct PendingBroadcast<'a, T> {
    message: &'a mut Outgoing<Option<T>>,
    /// The encoded size.
    bytes: u32,
    clones: Vec<T>,
}

impl<'a, T: Serialize + Clone + Send + 'static> PendingBroadcast<'a, T> {
    pub(in crate::router) fn new(message: &'a mut Outgoing<Option<T>>, bytes: u32) -> Self {
        Self { message, bytes, clones: Vec::new() }
    }

    /// Clones the value until there is one for each of so many `receivers`. The caller must hold no lock. `None` if the
    /// value has been moved out.
    pub(in crate::router) fn clone_for(&mut self, receivers: usize) -> Option<()> {
        let value = self.message.value.as_ref()?;
        let needed = receivers.max(self.clones.len());
        self.clones.resize_with(needed, || value.clone());
        Some(())
    }

    pub(in crate::router) fn has_clones_for(&self, receivers: usize) -> bool {
        receivers <= self.clones.len()
    }

    /// Whether the message has turned out to be too large, or impossible to encode.
    pub(in crate::router) fn has_fault(&self) -> bool {
        self.message.fault.is_some()
    }

    /// Puts a copy into each of these lanes, and returns the number of copies. If a receiver accepts only smaller
    /// messages, no lane gets a copy, and the message has a [fault](Outgoing::fault). There must be a clone for each
    /// receiver in this process.
    ///
    /// `share` gets the message and its size, and returns one encoding for all lanes to other processes, where that
    /// pays.
    pub(super) fn put_all(
        &mut self,
        lanes: &[Route],
        mark: CopyMark,
        writer: &LaneWriter,
        share: impl FnOnce(&Outgoing, u32) -> Option<SharedCopy>,
    ) -> usize {
        let Self { message, bytes, clones } = self;
        let message = &mut **message;
        let bytes = *bytes;

        let len = u64::from(bytes);
        if let Some(max) = lanes.iter().filter_map(Route::max_message).min()
            && len > max
        {
            message.fail(EncodeFault::TooLarge { len, max });
            return 0;
        }

        let shared = share(message, bytes);
        let mut copies = 0;
        for route in lanes {
            let lane_mark = route.mark(mark);
            let is_put = match route {
                Route::Remote(lane) => copy_to(lane, writer, message, shared.as_ref(), lane_mark),
                Route::Local(lane) => {
                    let mut clone = clones.pop();
                    let meta = marked(message, lane_mark).map(Box::new);
                    let item = LocalItem { value: (), bytes, flags: Flags::COPY, meta };
                    let is_put = clone.is_some() && lane.put_copy(&mut clone, item).is_ok();
                    // A clone that the lane has refused must not be dropped under the lock.
                    clones.extend(clone);
                    is_put
                }
            };

            if is_put {
                route.on_copied(mark);
                copies += 1;
            } else if message.fault.is_some() {
                break;
            }
        }
        copies
    }

    /// Moves the value of a broadcast that was just sent out, to be retained. `None` if it has been moved out before.
    pub(in crate::router) fn take_retained(&mut self, mark: CopyMark) -> Option<Arc<dyn Retained>> {
        let value = Mutex::new(self.message.value.take()?);
        let headers = self.message.meta.take().map(|meta| meta.headers).unwrap_or_default();
        let mark = CopyMark { is_late: true, ..mark };
        Some(Arc::new(RetainedValue { value, bytes: self.bytes, headers, mark }))
    }
}

/// Puts a copy into a lane to another process: the `shared` encoding if the lane can use it, or else an encoding of
/// its own. Returns `false` if the lane is closed, or if the message cannot be encoded, which also sets its
/// `fault`.
fn copy_to(
    lane: &Arc<OutLane>,
    writer: &LaneWriter,
    message: &mut Outgoing,
    shared: Option<&SharedCopy>,
    mark: Option<CopyMark>,
) -> bool {
    let Some(value) = message.value.get() else {
        return false;
    };

    let copied = lane.update(|out| {
        if !out.lane.is_open() {
            return Ok(false);
        }

        let is_shared = shared.is_some_and(|shared| shared.try_put(out, value));
        if !is_shared {
            writer.accept(out, value, Flags::COPY, marked(message, mark).as_mut())?;
        }
        out.on_copied();
        Ok(true)
    });

    match copied {
        Ok(is_put) => is_put,
        Err(fault) => {
            message.fail(fault);
            false
        }
    }
}

/// A retained broadcast, which new receivers also get.
pub(in crate::router) trait Retained: Send + Sync {
    /// Clones the value. That runs code of the application, so the caller must hold no lock.
    fn copy(&self) -> Message;
    fn mark(&self) -> CopyMark;
}

/// A [`Retained`] broadcast with its type.
struct RetainedValue<T> {
    /// The lock lets threads share a value that need not be `Sync`.
    value: Mutex<T>,
    bytes: u32,
    headers: Headers,
    mark: CopyMark,
}

impl<T: Serialize + Clone + Send + 'static> Retained for RetainedValue<T> {
    fn copy(&self) -> Message {
        let content = Content::Value(erase(self.value.lock().clone(), self.bytes));
        let meta = Meta { headers: self.headers.clone(), copy: Some(self.mark), ..Meta::default() };
        Message { flags: Flags::COPY, content, meta }
    }

    fn mark(&self) -> CopyMark {
        self.mark
    }
}
