//! One broadcast: its value, and the clones of it for receivers in this process. It touches only the lanes that it is
//! given.
//!
//! The application's `Clone` and `Drop` may send messages, so they must not run with the router's state locked. Clones
//! are made before the lock is taken, and what is left of them stays here until it is released.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;

use super::{Kept, LaneCopy, marked, shared::SharedCopy};
use crate::{
    Headers,
    lane::{Content, CopyMark, Encodable, EncodeFault, Message, Meta},
    link::DueWrite,
    pattern::SUBJECT_HEADER,
    peers::OutLaneState,
    router::{
        LocalItem, LocalLane, Route,
        encode::take_has_private_sender,
        selection::{LaneWriter, Outgoing},
        values::erase,
    },
    wire::{FilterNote, Flags},
};

/// A broadcast that is not in the lanes yet. It has no type parameter, so that its code is compiled once.
pub(in crate::router) struct PendingBroadcast<'a> {
    value: &'a mut dyn Copies,
    measured: Measured,
    /// Set if this thread must write the only copy for another process.
    due_write: Option<DueWrite>,
}

/// A message, and the clones of its value.
pub(in crate::router) struct Cloned<'a, T> {
    message: &'a mut Outgoing<Option<T>>,
    clones: Vec<T>,
}

/// A [`Cloned`] without its type.
pub(in crate::router) trait Copies: Send {
    fn message(&self) -> &Outgoing;
    fn message_mut(&mut self) -> &mut Outgoing;
    /// See [`PendingBroadcast::clone_for`].
    fn clone_for(&mut self, receivers: usize) -> Option<()>;
    fn clones(&self) -> usize;
    /// Puts a clone into a lane, and returns whether the lane has accepted it.
    fn put_clone(&mut self, lane: &LocalLane, item: LocalItem<()>) -> bool;
    /// Moves the value out. `None` if it has been moved out before.
    fn retain(&mut self, bytes: u32, mark: CopyMark) -> Option<Arc<dyn Retained>>;
}

/// What one pass over a value has shown.
#[derive(Clone, Copy)]
pub(in crate::router) struct Measured {
    /// The encoded size.
    bytes: u32,
    has_private_sender: bool,
}

impl Measured {
    /// [Measures](Outgoing::measure) a new message.
    pub(in crate::router) fn of(message: &mut Outgoing, max: u64) -> Option<Self> {
        let _of_earlier_values = take_has_private_sender();
        let bytes = message.measure(max)?;
        Some(Self { bytes, has_private_sender: take_has_private_sender() })
    }
}

impl<'a, T> Cloned<'a, T> {
    pub(in crate::router) fn new(message: &'a mut Outgoing<Option<T>>) -> Self {
        Self { message, clones: Vec::new() }
    }
}

impl<T: Serialize + Clone + Send + 'static> Copies for Cloned<'_, T> {
    fn message(&self) -> &Outgoing {
        self.message
    }

    fn message_mut(&mut self) -> &mut Outgoing {
        self.message
    }

    fn clone_for(&mut self, receivers: usize) -> Option<()> {
        let value = self.message.value.as_ref()?;
        while self.clones.len() < receivers {
            self.clones.push(value.clone());
        }
        Some(())
    }

    fn clones(&self) -> usize {
        self.clones.len()
    }

    fn put_clone(&mut self, lane: &LocalLane, item: LocalItem<()>) -> bool {
        let mut clone = self.clones.pop();
        let is_put = clone.is_some() && lane.put_copy(&mut clone, item).is_ok();
        // A clone that the lane has refused must not be dropped under the lock.
        if let Some(clone) = clone {
            self.clones.push(clone);
        }
        is_put
    }

    fn retain(&mut self, bytes: u32, mark: CopyMark) -> Option<Arc<dyn Retained>> {
        let value = Mutex::new(self.message.value.take()?);
        let headers = self.message.meta.take().map(|meta| meta.headers).unwrap_or_default();
        Some(Arc::new(RetainedValue { value, bytes, headers, mark }))
    }
}

impl<'a> PendingBroadcast<'a> {
    pub(in crate::router) fn new(value: &'a mut dyn Copies, measured: Measured) -> Self {
        Self { value, measured, due_write: None }
    }

    /// Clones the value until there is one for each of so many `receivers`. The caller must hold no lock. `None` if the
    /// value has been moved out.
    pub(in crate::router) fn clone_for(&mut self, receivers: usize) -> Option<()> {
        self.value.clone_for(receivers)
    }

    pub(in crate::router) fn has_clones_for(&self, receivers: usize) -> bool {
        receivers <= self.value.clones()
    }

    /// Whether the message has turned out to be too large, or impossible to encode.
    pub(in crate::router) fn has_fault(&self) -> bool {
        self.value.message().fault.is_some()
    }

    /// The subject of the message, or an empty text if it has none.
    pub(super) fn subject(&self) -> &str {
        let meta = self.value.message().meta.as_ref();
        meta.and_then(|meta| meta.headers.get(SUBJECT_HEADER)).unwrap_or_default()
    }

    pub(in crate::router) fn has_private_sender(&self) -> bool {
        self.measured.has_private_sender
    }

    /// Puts these copies into their lanes. If a receiver accepts only smaller messages, no lane gets a copy, and the
    /// message has a [fault](Outgoing::fault). There must be a clone for each receiver in this process.
    ///
    /// `share` gets the copies, the message and its size, and returns one encoding for all lanes to other processes,
    /// where that pays.
    pub(super) fn put_all(
        &mut self,
        copies: &mut [LaneCopy],
        writer: &LaneWriter,
        share: impl FnOnce(&[LaneCopy], &Outgoing, u32) -> Option<SharedCopy>,
    ) {
        let Self { value, measured, due_write } = self;
        let bytes = measured.bytes;

        let len = u64::from(bytes);
        if let Some(max) = copies.iter().filter_map(|copy| copy.route.max_message()).min()
            && len > max
        {
            return value.message_mut().fail(EncodeFault::TooLarge { len, max });
        }

        let shared = share(copies, value.message(), bytes);
        // Several copies are left to the tasks of their connections, which can write them in parallel.
        let is_single =
            copies.iter().filter(|copy| matches!(copy.route, Route::Remote(_))).count() == 1;
        for copy in copies {
            let lane_mark = copy.route.mark(copy.mark);
            copy.is_put = match &copy.route {
                Route::Remote(lane) => {
                    let message = value.message_mut();
                    let put = |out: &mut OutLaneState| {
                        put_remote(out, writer, message, shared.as_ref(), lane_mark, copy.note)
                    };
                    if is_single {
                        let is_put;
                        (is_put, *due_write) = lane.update_with_message(put);
                        is_put
                    } else {
                        lane.update(put)
                    }
                }
                Route::Local(lane) => {
                    let meta = marked(value.message(), lane_mark, None).map(Box::new);
                    let item = LocalItem { value: (), bytes, flags: Flags::COPY, meta };
                    value.put_clone(lane, item)
                }
            };

            if copy.is_put {
                copy.route.on_copied(copy.mark);
            } else if value.message().fault.is_some() {
                break;
            }
        }
    }

    /// Writes the copy that [`put_all`](Self::put_all) has left to this thread, if any. The caller must hold no lock.
    pub(in crate::router) fn write(&mut self) {
        drop(self.due_write.take());
    }

    /// Moves the message that was just published out, to be kept for replays. `None` if it has been moved out before.
    pub(in crate::router) fn take_kept(&mut self) -> Option<Kept> {
        let message = self.value.message_mut();
        let value = message.value.take_erased(self.measured.bytes)?;
        Some(Kept { value, headers: message.meta.take()?.headers })
    }

    /// Moves the value of a broadcast that was just sent out, to be retained. `None` if it has been moved out before.
    pub(in crate::router) fn take_retained(&mut self, mark: CopyMark) -> Option<Arc<dyn Retained>> {
        self.value.retain(self.measured.bytes, CopyMark { is_late: true, ..mark })
    }
}

/// Puts a copy into a lane to another process. Returns `false` if the lane is closed, or if the message cannot be
/// encoded, which also sets its `fault`.
fn put_remote(
    out: &mut OutLaneState,
    writer: &LaneWriter,
    message: &mut Outgoing,
    shared: Option<&SharedCopy>,
    mark: Option<CopyMark>,
    note: Option<FilterNote>,
) -> bool {
    let Some(value) = message.value.get() else {
        return false;
    };

    let shared = shared.filter(|shared| shared.serves(mark, note));
    copy_to(out, writer, value, shared, || marked(message, mark, note)).unwrap_or_else(|fault| {
        message.fail(fault);
        false
    })
}

/// Gives a lane the `shared` encoding if it can use that, or else an encoding of its own with `meta`. Returns `false`
/// if the lane is closed.
pub(super) fn copy_to(
    out: &mut OutLaneState,
    writer: &LaneWriter,
    value: &dyn Encodable,
    shared: Option<&SharedCopy>,
    meta: impl FnOnce() -> Option<Meta>,
) -> Result<bool, EncodeFault> {
    if !out.lane.is_open() {
        return Ok(false);
    }

    let is_shared = shared.is_some_and(|shared| shared.try_put(out, value));
    if !is_shared {
        writer.accept(out, value, Flags::COPY, meta().as_mut())?;
    }
    out.on_copied();
    Ok(true)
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
