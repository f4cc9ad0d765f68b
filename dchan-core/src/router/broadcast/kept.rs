//! The retained message: the last broadcast, kept for receivers that are opened later (protocol rule 42).

use std::sync::{Arc, atomic::Ordering};

use parking_lot::Mutex;
use serde::Serialize;

use crate::{
    Headers,
    lane::{Content, CopyMark, Message, Meta},
    router::{Route, Router, State, selection::Outgoing, values::erase},
    wire::Flags,
};

/// A retained broadcast, which new receivers also get.
pub(in crate::router) trait Kept: Send + Sync {
    /// Clones the value, which runs code of the application: no lock may be held.
    fn copy(&self) -> Message;
    fn mark(&self) -> CopyMark;
}

struct KeptValue<T> {
    value: Mutex<T>,
    bytes: u32,
    headers: Headers,
    mark: CopyMark,
}

impl<T: Serialize + Clone + Send + 'static> Kept for KeptValue<T> {
    fn copy(&self) -> Message {
        let content = Content::Value(erase(self.value.lock().clone(), self.bytes));
        let meta = Meta { headers: self.headers.clone(), copy: Some(self.mark), ..Meta::default() };
        Message { flags: Flags::COPY, content, meta }
    }

    fn mark(&self) -> CopyMark {
        self.mark
    }
}

impl Router {
    /// Keeps a message that was just broadcast. Returns the one before, to be dropped when the state is not locked.
    pub(super) fn keep_last<T: Serialize + Clone + Send + 'static>(
        &self,
        state: &mut State,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        mark: CopyMark,
    ) -> Option<Arc<dyn Kept>> {
        let value = Mutex::new(message.value.take()?);
        let headers = message.meta.take().map(|meta| meta.headers).unwrap_or_default();
        let mark = CopyMark { is_late: true, ..mark };
        self.has_kept.store(true, Ordering::Release);
        state.kept.replace(Arc::new(KeptValue { value, bytes, headers, mark }))
    }

    /// Delivers the retained broadcast to receivers that are new or have missed it, if they have buffer capacity.
    /// Called without any lock.
    pub(in crate::router) fn give_kept(&self) {
        while self.has_kept.load(Ordering::Acquire) {
            let (kept, count) = {
                let state = self.state.lock();
                (state.kept.clone(), state.ready_for_kept().count())
            };
            let Some(kept) = kept.filter(|_| count > 0) else { break };
            let mut copies: Vec<_> = (0..count).map(|_| kept.copy()).collect();
            // Dropped after the lock is released, because the `Drop` of a user's value may send messages.
            let mut spent = Vec::new();
            let mut state = self.state.lock();
            if !state.kept.as_ref().is_some_and(|now| Arc::ptr_eq(now, &kept)) {
                continue;
            }
            let lacking: Vec<_> = state.ready_for_kept().cloned().collect();
            for route in lacking {
                let Some(copy) = copies.pop() else { break };
                let (is_put, rest) = self.put_kept(&route, copy);
                spent.extend(rest);
                if is_put {
                    state.retired.accepted += 1;
                    route.on_copied(kept.mark());
                }
            }
            break;
        }
        if self.has_kept.load(Ordering::Acquire) {
            self.routes.load().iter().for_each(Route::run_deferred_effects);
        }
    }

    /// Puts a copy into a lane, ahead of its credit if it has none. Returns whether the lane has accepted it, and the
    /// message unless the lane holds the value itself.
    fn put_kept(&self, route: &Route, mut copy: Message) -> (bool, Option<Message>) {
        match route {
            Route::Remote(lane) => lane.update(|out| {
                let is_put =
                    out.lane.is_open() && out.lane.adopt(&mut copy, self.max_message).is_ok();
                if is_put {
                    out.on_copied();
                    out.on_more();
                }
                (is_put, Some(copy))
            }),
            Route::Local(lane) => match lane.put_kept(copy) {
                Ok(()) => (true, None),
                Err(refused) => (false, Some(*refused)),
            },
        }
    }
}

impl State {
    /// Returns the lanes that lack the retained broadcast and can accept it now. Lanes without credit request some.
    fn ready_for_kept(&self) -> impl Iterator<Item = &Route> {
        self.lanes.values().filter(|route| self.lacks_kept(route) && route.admit_kept_or_ask())
    }

    /// Whether the lane leads to a receiver that has answered, and has had neither the kept broadcast nor a later one.
    pub(super) fn lacks_kept(&self, route: &Route) -> bool {
        let next = route.ahead().next_copy.load(Ordering::Relaxed);
        let is_behind = self.kept.as_ref().is_some_and(|kept| next <= kept.mark().number);
        is_behind && route.has_answered() && route.is_open() && !route.leads_to_worker()
    }
}

impl Route {
    /// Whether the lane may accept the kept broadcast. The first copy of a lane always goes ahead of the credit.
    fn admit_kept_or_ask(&self) -> bool {
        let is_first = self.ahead().next_copy.load(Ordering::Relaxed) == 0;
        if !is_first && self.may_miss() {
            self.admit_missable_or_ask()
        } else {
            self.admit_ahead_or_ask()
        }
    }
}
