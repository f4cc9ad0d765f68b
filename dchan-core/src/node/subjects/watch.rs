//! Follows the publishers of a name in the view, and reports the gaps that no lane can reveal (rule `subject-gaps`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::publisher::{GREETING_TIMEOUT, LanesAnswered, Publisher};
use crate::{Incarnation, NodeId, ReceiverId, Version, View, subjects::Table};

/// How often silence is looked for, and how long a gap waits for others to be reported with it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A process that stalls or does not hear the leader for this long may miss the whole listing of a publisher, because
/// that has waited [`GREETING_TIMEOUT`] for it.
const MIN_ABSENCE: Duration = GREETING_TIMEOUT.saturating_sub(CHECK_INTERVAL);
/// How long the view may take to catch up after that.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);

pub(super) struct Watch {
    publisher: Arc<Publisher>,
    table: Arc<Table>,
    /// The greetings to unconfirmed publishers, and the listings that have one.
    greetings: FuturesUnordered<BoxFuture<'static, Reply>>,
    greeted: BTreeSet<ReceiverId>,
    last_check: Check,
    /// The leader of the last view that had one. A founder that is cut off has none, while the others go on.
    last_leader: Option<NodeId>,
    /// Until this time, the view is catching up after an absence.
    catches_up_until: Instant,
    is_gap_due: bool,
}

/// The result of [`Publisher::greet`].
struct Reply {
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
            last_check,
            last_leader: None,
            is_gap_due: false,
        };
        watch.check();
        watch
    }

    /// Runs until the membership ends.
    pub(super) async fn run(mut self) {
        let mut view = self.publisher.inner.shared.view.clone();
        let mut next_report = Instant::now() + CHECK_INTERVAL;
        loop {
            tokio::select! {
                biased;
                Some(reply) = self.greetings.next() => self.on_reply(&reply),
                changed = view.changed() => match changed {
                    Ok(()) => self.check(),
                    Err(_) => return,
                },
                () = sleep_until(next_report) => self.check(),
            }

            // After a time out of the view, all publishers reply at once. That is one gap.
            let is_time = Instant::now() >= next_report;
            if is_time {
                next_report = Instant::now() + CHECK_INTERVAL;
            }
            if self.is_gap_due && (is_time || self.greetings.is_empty()) {
                self.is_gap_due = false;
                self.table.report_gap();
                self.table.roster.lock().on_gap_reported();
            }
        }
    }

    fn on_reply(&mut self, &Reply { listing, node, lanes }: &Reply) {
        self.greeted.remove(&listing);
        if let Some(lanes) = lanes {
            let mut roster = self.table.roster.lock();
            if roster.confirm(listing, node) && lanes == LanesAnswered::Later {
                roster.owe_gap();
                self.is_gap_due = true;
            }
        }
    }

    /// Brings the roster up to date with the view, and greets the publishers that are unconfirmed.
    fn check(&mut self) {
        let inner = self.publisher.inner.clone();
        let view = inner.shared.view.borrow().clone();
        let before = std::mem::replace(&mut self.last_check, Check::of(&self.publisher, &view));
        self.is_gap_due |= self.may_have_skipped_listing(&before, &view);

        // The publishers have ended their lanes while this process was out of the view.
        let is_back = self.last_check.listed_as.is_some_and(|now| before.listed_as != Some(now));
        if is_back {
            self.greetings.clear();
            self.greeted.clear();
            self.table.roster.lock().clear();
            self.is_gap_due = true;
        }

        let listed = self.publisher.others(&view);
        let lane_timeout = inner.shared.config.times.lane;
        self.is_gap_due |= self.table.roster.lock().on_view(&listed, lane_timeout);

        for (listing, node) in listed {
            // The receiver reports a lost publisher once, but that can go on publishing, also for later subscriptions.
            if inner.peers.silence_of(node) >= lane_timeout / 2 {
                self.table.roster.lock().doubt(listing);
            }

            if !self.table.roster.lock().is_confirmed(listing) && self.greeted.insert(listing) {
                let publisher = self.publisher.clone();
                let version = view.version;
                self.greetings.push(Box::pin(async move {
                    let lanes = publisher.greet(listing, node, version).await;
                    Reply { listing, node, lanes }
                }));
            }
        }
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
