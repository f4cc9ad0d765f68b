//! Follows the publishers of a name in the view, and finds the gaps that no lane can reveal (rule `subject-gaps`). It
//! also reports a due gap that no message brings with it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::publisher::{GREETING_TIMEOUT, LanesAnswered, Publisher, Purpose};
use crate::{Incarnation, NodeId, ReceiverId, Version, View, link::AlertGuard, subjects::Table};

/// How often silence is looked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A process that stalls or does not hear the leader for this long may miss the whole listing of a publisher, because
/// that has waited [`GREETING_TIMEOUT`] for it.
const MIN_ABSENCE: Duration = GREETING_TIMEOUT.saturating_sub(CHECK_INTERVAL);
/// How long the view may take to catch up after that.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
/// How long a gap waits for further signs of the same outage, once this process has recovered from that.
const MIN_GAP_DELAY: Duration = Duration::from_millis(100);
/// How long a gap waits if the recovery does not end, for example because a publisher stays silent.
const MAX_GAP_DELAY: Duration = CATCH_UP_TIME;
/// A process that seems to have ended leaves the view within this time. One that stays is only refused by a firewall.
const TIME_TO_LEAVE: Duration = Duration::from_secs(15);

pub(super) struct Watch {
    publisher: Arc<Publisher>,
    table: Arc<Table>,
    /// The greetings to unconfirmed publishers, and the listings that have one.
    greetings: FuturesUnordered<BoxFuture<'static, Outcome>>,
    greeted: BTreeSet<ReceiverId>,
    last_check: Check,
    /// The leader of the last view that had one. A founder that is cut off has none, while the others go on.
    last_leader: Option<NodeId>,
    /// An idle connection to the leader would not show a silence as short as [`MIN_ABSENCE`].
    leader_alert: Option<AlertGuard>,
    /// Until this time, the view is catching up after an absence.
    catches_up_until: Instant,
    last_reply: Instant,
}

/// The result of [`Publisher::greet`].
struct Outcome {
    listing: ReceiverId,
    node: NodeId,
    lanes: Option<LanesAnswered>,
}

/// What a check has seen.
struct Check {
    at: Instant,
    version: Version,
    /// The incarnation of this node. `None` if the view lacks its listing.
    listed_as: Option<Incarnation>,
}

impl Watch {
    /// Notes the publishers that are unconfirmed now. Call this before the first subscription is made.
    pub(super) fn new(publisher: Arc<Publisher>, table: Arc<Table>) -> Self {
        let last_check = Check::of(&publisher, &publisher.inner.shared.view.borrow());
        let mut watch = Self {
            publisher,
            table,
            greetings: FuturesUnordered::new(),
            greeted: BTreeSet::new(),
            catches_up_until: last_check.at,
            last_reply: last_check.at,
            last_check,
            last_leader: None,
            leader_alert: None,
        };
        watch.check();

        // What was missed during the opening concerns no subscription.
        watch.table.report_due_gap();
        watch
    }

    /// Runs until the membership ends.
    pub(super) async fn run(mut self) {
        let mut view = self.publisher.inner.shared.view.clone();
        loop {
            let next_check = self.last_check.at + CHECK_INTERVAL;
            let wake_at = self.report_time().map_or(next_check, |time| time.min(next_check));
            tokio::select! {
                biased;
                Some(outcome) = self.greetings.next() => self.on_greeted(&outcome),
                changed = view.changed() => match changed {
                    Ok(()) => self.check(),
                    Err(_) => return,
                },
                () = self.table.gap_became_due.notified() => self.check(),
                () = sleep_until(wake_at) => self.check(),
            }

            if self.report_time().is_some_and(|time| time <= Instant::now()) {
                self.table.report_due_gap();
            }
        }
    }

    /// Returns when to report the gap that is due. It waits until this process is in the view, has caught up, and has the
    /// replies of all publishers, because each of these steps may find the same outage again.
    fn report_time(&self) -> Option<Instant> {
        let due_since = self.table.roster.lock().gap_due_since()?;
        let latest = due_since + MAX_GAP_DELAY;
        if self.last_check.listed_as.is_none() || !self.greetings.is_empty() {
            return Some(latest);
        }

        let recovered = due_since.max(self.catches_up_until).max(self.last_reply);
        Some(latest.min(recovered + MIN_GAP_DELAY))
    }

    fn on_greeted(&mut self, &Outcome { listing, node, lanes }: &Outcome) {
        self.greeted.remove(&listing);
        self.last_reply = Instant::now();
        if let Some(lanes) = lanes {
            let mut roster = self.table.roster.lock();
            if roster.confirm(listing, node) && lanes == LanesAnswered::Later {
                roster.owe_gap();
            }
        }
    }

    /// Brings the roster up to date with the view, and greets the publishers that are unconfirmed.
    fn check(&mut self) {
        let inner = self.publisher.inner.clone();
        let view = inner.shared.view.borrow().clone();
        let before = std::mem::replace(&mut self.last_check, Check::of(&self.publisher, &view));
        if let Some(leader) = view.leader.filter(|leader| *leader != inner.shared.me.id) {
            self.leader_alert = Some(inner.peers.peer(leader, None).keep_alert());
        }
        if self.may_have_skipped_listing(&before, &view) {
            self.table.roster.lock().owe_gap();
        }

        let is_back = self.last_check.listed_as.is_some_and(|now| before.listed_as != Some(now));
        if is_back {
            self.greetings.clear();
            self.greeted.clear();
            self.table.roster.lock().on_listed_again();
            // This process has asked for the view that lists it again, so that view is recent.
            self.catches_up_until = self.last_check.at;
        }

        let listed = self.publisher.others(&view);
        let lane_timeout = inner.shared.config.times.lane;
        let is_silent = |node| !inner.peers.silence_of(node).is_zero();
        self.table.roster.lock().on_view(&listed, lane_timeout, is_silent);

        for (listing, node) in listed {
            if self.may_publish_without_lane(listing, node) {
                self.table.roster.lock().doubt(listing);
            }

            if !self.table.roster.lock().is_confirmed(listing) && self.greeted.insert(listing) {
                let publisher = self.publisher.clone();
                let version = view.version;
                self.greetings.push(Box::pin(async move {
                    let reply = publisher.greet(listing, node, version, Purpose::Ask).await;
                    Outcome { listing, node, lanes: reply.map(|reply| reply.lanes) }
                }));
            }
        }
    }

    /// Whether a silent publisher has lost its lane, and may be alive. The receiver reports that loss once, but the
    /// publisher can go on, also for later subscriptions.
    fn may_publish_without_lane(&self, listing: ReceiverId, node: NodeId) -> bool {
        let inner = &self.publisher.inner;
        let silence = inner.peers.silence_of(node);
        if silence < inner.shared.config.times.lane / 2 {
            return false;
        }

        let has_ended = inner.peers.has_lost(node, listing.boot) && silence < TIME_TO_LEAVE;
        !has_ended && !self.table.inbox.read(|core| core.has_open_lane_from(node))
    }

    /// Whether a publisher may have come and gone unseen: the view has skipped a version after an absence.
    fn may_have_skipped_listing(&mut self, before: &Check, view: &View) -> bool {
        let now = self.last_check.at;
        let peers = &self.publisher.inner.peers;
        self.last_leader = view.leader.or(self.last_leader);
        let silence = self.last_leader.map(|leader| peers.silence_of(leader)).unwrap_or_default();
        if silence.max(now - before.at) >= MIN_ABSENCE {
            self.catches_up_until = now + CATCH_UP_TIME;
        }

        let steps = view.version.0.saturating_sub(before.version.0);
        steps > 1 && now < self.catches_up_until
    }
}

impl Check {
    fn of(publisher: &Publisher, view: &View) -> Self {
        Self { at: Instant::now(), version: view.version, listed_as: publisher.listed_as(view) }
    }
}
