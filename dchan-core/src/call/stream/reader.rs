//! Reads a stream: takes the items from its inlet, returns their credit, and reports the end after the last of them.
//!
//! Only [`Reader::take`] depends on the type of the items.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use serde::de::DeserializeOwned;
use tokio::{sync::oneshot, task::coop::poll_proceed};

use super::{
    buffer::Chunk,
    credit::Grants,
    inlet::{Inlet, Next},
    item_timer::ItemTimer,
};
use crate::{
    CallError, Namespace, channel::HostNode, inbox::AnnouncedType, timers::enter_if_outside,
};

/// The future that makes the requests of a stream, and ends with the last one. Dropping it cancels the handler.
pub(super) type Requesting = BoxFuture<'static, Result<(), CallError>>;

/// The part of a stream that its caller owns.
pub(super) struct Reader {
    inlet: Arc<Inlet>,
    progress: Progress,
    /// The items that are read next.
    chunk: Chunk,
    /// The type of the items in bundles, from the first one on.
    bundled_type: Option<Box<AnnouncedType>>,
    grants: Grants,
    timer: Option<ItemTimer>,
    /// The channel of the requests.
    service: Namespace,
    host: Arc<dyn HostNode>,
}

/// How far the requests of a stream are.
enum Progress {
    /// The reader polls them whenever it finds no item, so a stream needs no task.
    Polled(Requesting),
    /// A task of the node makes them, and ends when this receiver is dropped.
    Spawned(oneshot::Receiver<Result<(), CallError>>),
    /// This is the result of the stream, which follows the items in the inlet.
    Ended(Result<(), CallError>),
    /// An item could not be read, so none after it may be.
    Unreadable,
}

const UNREADABLE: CallError = CallError::WrongAnswer { is_encoded: true };

impl Reader {
    /// Creates the reader of a stream with a buffer of `buffer` bytes, whose requests go to the channel `service`.
    pub(super) fn new(
        inlet: Arc<Inlet>,
        requesting: Requesting,
        buffer: u64,
        item_within: Option<Duration>,
        service: Namespace,
        host: Arc<dyn HostNode>,
    ) -> Self {
        Self {
            inlet,
            progress: Progress::Polled(requesting),
            chunk: Chunk::EMPTY,
            bundled_type: None,
            grants: Grants::new(buffer),
            timer: item_within.map(ItemTimer::new),
            service,
            host,
        }
    }

    /// Polls the requests until a handler has begun, or the last one has failed without that.
    pub(super) fn poll_begun(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        self.poll_requests(cx);
        match &self.progress {
            Progress::Ended(Err(error)) if !self.inlet.has_response() => {
                Poll::Ready(Err(error.clone()))
            }
            Progress::Polled(_) if !self.inlet.has_begun() => Poll::Pending,
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Polls for an item that can be [taken](Self::take). Returns `false` at the end of a whole stream.
    #[inline]
    pub(super) fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, CallError>> {
        if !self.chunk.is_empty() {
            return Poll::Ready(Ok(true));
        }
        self.poll_chunk(cx)
    }

    /// Removes and decodes the item that [`poll_item`](Self::poll_item) has found.
    #[inline]
    pub(super) fn take<T: DeserializeOwned + 'static>(&mut self) -> Result<T, CallError> {
        let (item, cost) = self.chunk.take(&mut self.bundled_type, &self.service, &self.host);
        let Some(item) = item else {
            return Err(self.on_unreadable());
        };

        if let Some(grant) = self.grants.on_read(cost, self.inlet.is_exhausted()) {
            self.inlet.grant(grant);
        }
        Ok(item)
    }

    /// Records that the caller has stopped waiting for an item.
    #[inline]
    pub(super) fn pause(&mut self) {
        if let Some(timer) = &mut self.timer {
            timer.pause();
        }
    }

    #[cold]
    fn on_unreadable(&mut self) -> CallError {
        self.chunk = Chunk::EMPTY;
        self.progress = Progress::Unreadable;
        UNREADABLE
    }

    /// Replaces the empty chunk by the next one.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, CallError>> {
        // A stream that waits keeps no memory of the items before.
        self.chunk = Chunk::EMPTY;
        // A caller that never catches up must still let other tasks run.
        let budget = ready!(poll_proceed(cx));

        self.chunk = loop {
            match &self.progress {
                Progress::Polled(_) | Progress::Spawned(_) => {}
                Progress::Ended(result) => match self.inlet.next_after_end() {
                    Some(chunk) => break chunk,
                    None => return Poll::Ready(result.clone().map(|()| false)),
                },
                Progress::Unreadable => return Poll::Ready(Err(UNREADABLE)),
            }

            let running = match self.inlet.next(cx.waker()) {
                Next::Items(chunk) => break chunk,
                Next::Waiting(request) => Some(request),
                Next::NoHandler => None,
            };
            self.poll_requests(cx);
            ready!(self.poll_change(cx, running));
        };
        budget.made_progress();

        if let Some(timer) = &mut self.timer {
            timer.reset();
        }
        Poll::Ready(Ok(true))
    }

    /// Does what is due while there is no item. `running` is the request whose handler ran before the requests were last
    /// polled. Returns `Ready` if the reader must look again.
    fn poll_change(&mut self, cx: &mut Context<'_>, running: Option<u64>) -> Poll<()> {
        match self.progress {
            Progress::Ended(_) | Progress::Unreadable => return Poll::Ready(()),
            Progress::Polled(_) if !self.inlet.has_begun() => {
                self.spawn_requests();
                return Poll::Ready(());
            }
            Progress::Polled(_) | Progress::Spawned(_) => {}
        }

        let (Some(request), Some(timer)) = (running, &mut self.timer) else {
            return Poll::Pending;
        };
        let _entered = enter_if_outside(self.host.runtime());
        ready!(timer.poll_expired(cx, request));

        self.inlet
            .fail_if_waiting(request, CallError::ItemTimedOut { within: timer.within });
        Poll::Ready(())
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) {
        let polled = match &mut self.progress {
            Progress::Polled(requesting) => {
                let _entered = enter_if_outside(self.host.runtime());
                requesting.poll_unpin(cx)
            }
            Progress::Spawned(result) => {
                let stopped = Err(CallError::NodeStopped { may_have_run: true });
                result.poll_unpin(cx).map(|result| result.unwrap_or(stopped))
            }
            Progress::Ended(_) | Progress::Unreadable => return,
        };
        if let Poll::Ready(result) = polled {
            self.progress = Progress::Ended(result);
        }
    }

    /// Leaves a retry to a task. It may be the first in its client's line for a slot, and must not hold up the others if
    /// the caller stops polling.
    #[cold]
    fn spawn_requests(&mut self) {
        let (mut sender, result) = oneshot::channel();
        let progress = std::mem::replace(&mut self.progress, Progress::Spawned(result));
        let Progress::Polled(requesting) = progress else {
            unreachable!("only polled requests are spawned");
        };

        self.inlet.calls.peers.shared.spawn_until_stopped(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = requesting => {
                    let _left = sender.send(result);
                }
            }
        });
    }
}
