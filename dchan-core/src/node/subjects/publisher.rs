//! This process as a publisher of one name, and the greetings by which two processes confirm their lanes to each other
//! (rule `subject-greeting`).
//!
//! Each process that has a name open has a *listing*: a receiver on a second channel, to which nothing is sent. Of two
//! such processes, the later one therefore finds the earlier in its view, and greets it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::{
    Incarnation, Namespace, NodeId, OpenError, ReceiverId, Version, View,
    backoff::Backoff,
    base::environment::in_order,
    node::{Inner, NodeService},
    router::Router,
    subjects::Table,
};

/// How long an opening waits for the other processes, and how long one of these tries to confirm.
pub(super) const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Publisher {
    pub(super) inner: Arc<Inner>,
    router: Arc<Router>,
    /// The channel of the listings.
    listings: Namespace,
    listing: ReceiverId,
    /// `None` if the process only publishes.
    table: Option<Arc<Table>>,
    /// The incarnation of this node when the name was opened.
    opened_as: Option<Incarnation>,
    /// No handle exists yet, so nothing was published.
    is_opening: AtomicBool,
}

/// The publishers of this process, by their listings.
#[derive(Default)]
pub(super) struct Publishers(Mutex<BTreeMap<ReceiverId, Weak<Publisher>>>);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Greeting {
    from: ReceiverId,
    to: ReceiverId,
    /// The version of a view that has both listings.
    version: Version,
    /// The [open receiver](Publisher::open_receiver) of the process that greets.
    receiver: Option<ReceiverId>,
    purpose: Purpose,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Purpose {
    /// Asks the other to reply once its lane to this process is answered.
    Ask,
    /// Says that the lane to the other is answered, and that nothing was published yet.
    Confirm,
    /// Says that the publisher closes, and was out of the view at some time.
    AdmitAbsence,
}

/// The reply to a greeting. In its place, `None` means that the other must be greeted again.
#[derive(Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) lanes: LanesAnswered,
    /// The [open receiver](Publisher::open_receiver) of the process that replies.
    receiver: Option<ReceiverId>,
}

/// When the lanes of a publisher were answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LanesAnswered {
    BeforePublishing,
    Later,
}

impl Publishers {
    pub(super) fn all(&self) -> Vec<Arc<Publisher>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}

impl Publisher {
    /// Creates the publisher of a listing that the view has, and lets it answer greetings until it is dropped.
    pub(super) fn new(
        inner: Arc<Inner>,
        router: Arc<Router>,
        listing: ReceiverId,
        table: Option<Arc<Table>>,
    ) -> Arc<Self> {
        let listings = router.namespace.publishers();
        let is_opening = AtomicBool::new(true);
        let opened_as = incarnation_in(&inner.shared.view.borrow(), &inner);
        let publisher =
            Arc::new(Self { inner, router, listings, listing, table, opened_as, is_opening });

        let publishers = &publisher.inner.subjects.publishers;
        publishers.0.lock().insert(listing, Arc::downgrade(&publisher));
        publisher
    }

    /// Waits until the router has lanes to all earlier receivers, and for a limited time until the earlier processes
    /// have replied to a greeting.
    pub(super) async fn greet_all(&self) -> Result<(), OpenError> {
        let view = self.inner.shared.view.borrow().clone();
        self.inner.wait_until_applied_or_stopped(view.version).await?;

        let mut others = self.others(&view);
        if self.table.is_none() {
            // Two processes that only publish have nothing to confirm.
            let receivers = || view.receivers_of(&self.router.namespace);
            others.retain(|listing, _| receivers().any(|(id, _)| id.boot == listing.boot));
        }

        let greetings = others
            .into_iter()
            .map(|(listing, node)| self.exchange_confirmations(listing, node, view.version));
        let greeting = timeout(GREETING_TIMEOUT, join_all(greetings));
        let _late = self
            .inner
            .closing
            .run_until_cancelled(greeting)
            .await
            .ok_or(OpenError::NodeStopped)?;

        self.is_opening.store(false, SeqCst);
        Ok(())
    }

    /// Gets the confirmation of an earlier process, and confirms to it in return. Ends early if its listing leaves the view.
    async fn exchange_confirmations(&self, listing: ReceiverId, node: NodeId, version: Version) {
        let heartbeat = self.inner.shared.config.times.heartbeat;
        while let Some(reply) = self.greet(listing, node, version, Purpose::Ask).await {
            if let Some(table) = &self.table {
                // There is no subscription yet that could have missed anything.
                table.roster.lock().confirm(listing, node);
            }
            let Some(receiver) = reply.receiver else {
                return;
            };

            // A receiver that closes now never answers, and only the next reply shows that.
            if timeout(heartbeat, self.router.wait_for_answer(receiver)).await.is_ok() {
                self.greet(listing, node, version, Purpose::Confirm).await;
                return;
            }
        }
    }

    /// Waits for a limited time until all that was published is taken. The listing stays for that long, because a new
    /// subscriber reports a gap if it gets a message from a publisher that it could not greet.
    pub(super) async fn wait_for_last_messages(&self) {
        let _late = timeout(GREETING_TIMEOUT, self.router.drain()).await;
    }

    /// Tells the other processes if this one was out of the view. Those that have opened the name meanwhile may never see
    /// its listing, because it is about to close.
    ///
    /// Takes a limited time. Returns `false` if the view may be stale, or somebody has not replied.
    pub(super) async fn try_admit_absence(&self) -> bool {
        let inner = &self.inner;
        let refreshed = inner.termination.refresh_view(inner.shared.config.times.suspect).await;
        let view = inner.shared.view.borrow().clone();

        if self.listed_as(&view) != self.opened_as
            && timeout(GREETING_TIMEOUT, self.admit_to_all(&view)).await.is_err()
        {
            warn!(name = %self.router.namespace, "a subscriber has not yet learnt that it may have missed messages");
            return false;
        }
        refreshed.is_some()
    }

    /// As [`try_admit_absence`](Self::try_admit_absence), for as long as it takes. The listing must have been dropped.
    pub(super) async fn admit_absence(&self) {
        // Such a view is from after the closing, or from after this node's return.
        let is_recent = |view: &Arc<View>| {
            incarnation_in(view, &self.inner).is_some()
                && self.node_of(view, self.listing).is_none()
        };
        let mut views = self.inner.shared.view.clone();
        let Ok(view) = views.wait_for(is_recent).await.map(|view| view.clone()) else {
            return;
        };

        if incarnation_in(&view, &self.inner) != self.opened_as {
            self.admit_to_all(&view).await;
        }
    }

    async fn admit_to_all(&self, view: &View) {
        let greetings = self
            .others(view)
            .into_iter()
            .map(|(to, node)| self.greet(to, node, view.version, Purpose::AdmitAbsence));
        join_all(greetings).await;
    }

    /// Returns the listings of other processes, and their nodes.
    pub(super) fn others(&self, view: &View) -> BTreeMap<ReceiverId, NodeId> {
        let all = view.receivers_of(&self.listings);
        all.filter(|(listing, _)| listing.boot != self.listing.boot).collect()
    }

    /// Returns the incarnation of this node, or `None` if the view lacks its listing.
    pub(super) fn listed_as(&self, view: &View) -> Option<Incarnation> {
        self.node_of(view, self.listing).and(incarnation_in(view, &self.inner))
    }

    fn node_of(&self, view: &View, listing: ReceiverId) -> Option<NodeId> {
        view.receivers.get(&(self.listings.clone(), listing)).copied()
    }

    /// Returns the receiver of this listing, unless it only publishes or has closed.
    ///
    /// The view cannot tell that. It may still have closed receivers of the process, which never answer a lane.
    fn open_receiver(&self) -> Option<ReceiverId> {
        let inbox = &self.table.as_ref()?.inbox;
        inbox.is_open().then_some(inbox.id)
    }

    /// Greets another process until it replies. Returns `None` if its listing leaves the view first.
    pub(super) async fn greet(
        &self,
        to: ReceiverId,
        node: NodeId,
        version: Version,
        purpose: Purpose,
    ) -> Option<Reply> {
        let receiver = self.open_receiver();
        let greeting = Greeting { from: self.listing, to, version, receiver, purpose };

        let mut view = self.inner.shared.view.clone();
        tokio::select! {
            biased;
            _ = in_order(view.wait_for(|view| self.node_of(view, to).is_none())) => None,
            reply = self.greet_until_replied(node, greeting) => Some(reply),
        }
    }

    async fn greet_until_replied(&self, node: NodeId, greeting: Greeting) -> Reply {
        let mut backoff = self.new_backoff();
        loop {
            let reply = self
                .inner
                .ask_node(node, NodeService::Greetings, greeting, 2 * GREETING_TIMEOUT)
                .await;
            if let Ok(Some(reply)) = reply {
                return reply;
            }
            sleep(backoff.next_wait()).await;
        }
    }

    fn new_backoff(&self) -> Backoff {
        let shared = &self.inner.shared;
        let (first, longest) = shared.config.times.redial;
        Backoff::new(first, longest, shared.random())
    }

    async fn reply(&self, greeting: &Greeting) -> Reply {
        match (greeting.purpose, &self.table) {
            (Purpose::Ask, _) => {
                if let Some(receiver) = greeting.receiver {
                    self.router.wait_for_answer(receiver).await;
                }
            }
            (Purpose::Confirm, Some(table)) => {
                let node = self.node_of(&self.inner.shared.view.borrow(), greeting.from);
                if let Some(node) = node {
                    table.roster.lock().confirm(greeting.from, node);
                }
            }
            (Purpose::AdmitAbsence, Some(table)) => {
                if !table.roster.lock().is_confirmed(greeting.from) {
                    table.owe_gap();
                }
            }
            (Purpose::Confirm | Purpose::AdmitAbsence, None) => {}
        }

        let lanes = if self.is_opening.load(SeqCst) {
            LanesAnswered::BeforePublishing
        } else {
            LanesAnswered::Later
        };
        Reply { lanes, receiver: self.open_receiver() }
    }
}

fn incarnation_in(view: &View, inner: &Inner) -> Option<Incarnation> {
    view.nodes.get(&inner.shared.me.id).map(|entry| entry.incarnation)
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.inner.subjects.publishers.0.lock().remove(&self.listing);
    }
}

impl Inner {
    /// Offers the service that replies to greetings, unless it runs already. A process can publish until its channels
    /// close, so it replies for as long.
    pub(super) fn serve_greetings(self: &Arc<Self>) -> Result<(), OpenError> {
        let mut serves_greetings = self.subjects.serves_greetings.lock();
        if *serves_greetings {
            return Ok(());
        }

        let inner = Arc::downgrade(self);
        self.serve_nodes_to_the_end(NodeService::Greetings, move |greeting: Greeting| {
            let inner = inner.upgrade();
            async move { timeout(GREETING_TIMEOUT, inner?.reply_to(greeting)).await.ok()? }
        })?;
        *serves_greetings = true;
        Ok(())
    }

    async fn reply_to(&self, greeting: Greeting) -> Option<Reply> {
        // The membership may hold back changes for a while, in order to send them in batches.
        let fetching = async {
            self.shared.fetch_view(greeting.version).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            applied = self.wait_until_applied_or_stopped(greeting.version) => applied.ok()?,
            never = fetching => never,
        }

        let publisher = self.subjects.publishers.0.lock().get(&greeting.to).and_then(Weak::upgrade);
        match publisher {
            Some(publisher) => Some(publisher.reply(&greeting).await),
            // Its registration has not returned yet.
            None if self.shared.inbox(&greeting.to).is_some() => None,
            // It is closed, and the view will show that.
            None => Some(Reply { lanes: LanesAnswered::Later, receiver: None }),
        }
    }

    /// Waits until this version of the view has been applied, unless the node closes first.
    async fn wait_until_applied_or_stopped(&self, version: Version) -> Result<(), OpenError> {
        let applied = self.wait_until_applied(version);
        self.closing.run_until_cancelled(applied).await.ok_or(OpenError::NodeStopped)
    }
}
