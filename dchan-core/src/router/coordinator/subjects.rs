//! What a publisher to subjects does besides broadcasting: it keeps recent messages, takes the updates of summaries, and
//! waits for its subscribers (rule `summary-flush`). The other routers have none of this.

use std::sync::Arc;

use tokio::time::sleep;

use super::{Router, State};
use crate::{
    id::ConnectionNumber,
    peers::OutLane,
    router::{
        Route,
        broadcast::{KEEP_TIME, Kept, SubjectLanes},
    },
    summary::TooManyEntries,
    wire::UpdatePart,
};

impl Router {
    /// Calls `change` under the lock of the state, and drops the messages that it has given up without that lock.
    /// Returns `None` unless the router is for subjects.
    fn change_subjects<R>(
        &self,
        change: impl FnOnce(&mut SubjectLanes, &mut Vec<Kept>) -> R,
    ) -> Option<R> {
        let mut spent = Vec::new();
        let mut state = self.state.lock();
        Some(change(state.broadcasts.subjects()?, &mut spent))
    }

    /// Keeps a message that was just published. Messages that are given up for it go to `spent`.
    pub(super) fn keep(
        &self,
        subjects: &mut SubjectLanes,
        message: Kept,
        has_private_sender: bool,
        spent: &mut Vec<Kept>,
    ) {
        let must_expire = subjects.keep(message, self.peers.shared.now_micros(), spent);
        if must_expire {
            self.start_expiring();
        }
        if has_private_sender {
            // The kept sender holds its channel open. The answers release it after a round trip.
            subjects.begin_round();
        }
    }

    /// Starts a task that gives up old messages, until none is left.
    fn start_expiring(&self) {
        let router = self.me.clone();
        self.peers.shared.spawn_until_stopped(async move {
            loop {
                sleep(KEEP_TIME / 3).await;
                let has_messages = router.upgrade().and_then(|router| {
                    let now = router.peers.shared.now_micros();
                    router.change_subjects(|subjects, spent| subjects.expire(now, spent))
                });
                if has_messages != Some(true) {
                    return;
                }
            }
        });
    }

    /// Handles a part of an update from the receiver of a lane.
    pub(super) fn on_update_part(
        &self,
        lane: &Arc<OutLane>,
        connection: ConnectionNumber,
        part: UpdatePart,
    ) -> Result<(), TooManyEntries> {
        let handled = self.change_subjects(|subjects, spent| {
            subjects.on_part(lane, connection, part, &self.writer, spent)
        });

        // The lane may have had no room for a replay.
        self.catch_up(&Route::Remote(lane.clone()));
        self.changes.on_change();
        handled.unwrap_or(Ok(()))
    }

    /// Waits until the lanes have all that the subscriptions want of the messages so far, except for the receivers that
    /// are out of reach.
    pub(crate) async fn replay_to_all(&self) {
        if !self.choice.is_for_subjects() {
            return;
        }
        let round = self.change_subjects(|subjects, _| subjects.begin_round()).unwrap_or_default();
        let owed = || self.change_subjects(|subjects, _| subjects.owed(round)).unwrap_or_default();

        let _alert: Vec<_> = owed().iter().map(Route::keep_alert).collect();
        let is_done = || owed().iter().all(Route::is_out_of_reach);
        while !is_done() {
            self.wait_for_settling(is_done).await;
        }
    }

    /// Waits until the subscriptions that can be reached have the messages so far.
    pub(super) async fn flush_subjects(&self) {
        // Without replays, the acknowledgements then take no further round trip.
        self.state.lock().lanes.request_prompt_ack();
        self.replay_to_all().await;

        let mut ends = Vec::new();
        for route in self.state.lock().lanes.all().filter(|route| route.takes_only_broadcasts()) {
            route.request_prompt_ack();
            ends.push((route.clone(), route.accepted()));
        }

        let is_done = || {
            self.settle_taken_locally();
            let State { lanes, .. } = &*self.state.lock();
            ends.iter().all(|(route, end)| {
                route.progress().has_reached(*end)
                    || route.is_out_of_reach()
                    || !lanes.all().any(|present| present.is(route))
            })
        };
        while !is_done() {
            self.wait_for_settling(is_done).await;
        }
    }
}
