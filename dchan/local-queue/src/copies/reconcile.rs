//! Anti-entropy between a queue's store and the copies of its jobs (protocol rule 48).
//!
//! The home asks each keeper for its list of copies. It drops the jobs that were taken over,
//! removes the copies of finished jobs, and restores the jobs that its store has lost. The home
//! delivers no jobs until all keepers have answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use dchan_core::{CallError, JobId, NodeId};
use dchan_jobs::PushOutcome;
use futures::{StreamExt, future::join_all, stream};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{history::CopyMark, kept::PAGE_SIZE};
use crate::{
    home::{Home, Unstored},
    keepers::{PUSH_TIMEOUT, SILENCE_TIMEOUT},
    service::{Answer, BETWEEN_KEEPERS, Forget, Request, Timeouts, ask, ask_only},
    targets,
};

/// How long the ids of finished jobs are batched before the holders are notified.
const NOTIFY_DELAY: Duration = Duration::from_millis(50);
/// How often the home checks the list of keepers, and whether it is cut off from the cluster.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// The number of jobs that are restored concurrently.
const MAX_CONCURRENT_FETCHES: usize = 16;
/// The timeouts of requests about copies.
pub(crate) const COPIES_TIMEOUTS: Timeouts =
    Timeouts { silence: SILENCE_TIMEOUT, total: Duration::from_secs(600) };

impl Home {
    /// Keeps the holders' copies up to date until the node stops.
    pub(crate) async fn keep_copies(self: Arc<Self>) {
        let copies = &self.copies;
        let (mut agreed, mut silent_since) = (BTreeSet::new(), BTreeMap::new());
        while !self.is_stopping() {
            if self.settings().copies() == 0 {
                self.set_may_feed(true);
                let _more = timeout(CHECK_PERIOD, self.changed_settings.notified()).await;
                continue;
            }
            if !copies.node.health().ready {
                // This node may be cut off, so other nodes may take over its jobs.
                self.set_may_feed(false);
                agreed.clear();
            }
            let others: BTreeSet<_> = copies.others().into_iter().collect();
            agreed.retain(|node| others.contains(node));
            silent_since.retain(|node, _| others.contains(node));
            for node in others.difference(&agreed.clone()) {
                match self.agree_with(*node).await {
                    Ok(()) => {
                        silent_since.remove(node);
                        agreed.insert(*node);
                    }
                    // A keeper that is starting offers the service soon. A keeper that is stopping
                    // never will.
                    Err(CallError::NoServer { .. })
                        if silent_since.entry(*node).or_insert_with(Instant::now).elapsed()
                            > PUSH_TIMEOUT =>
                    {
                        agreed.insert(*node);
                    }
                    Err(error) => {
                        info!(target: targets::RECONCILE, queue = %self.name, peer = %node, %error, "a node with copies does not answer yet")
                    }
                }
            }
            if copies.node.health().ready && others.is_subset(&agreed) {
                self.set_may_feed(true);
            }
            if timeout(CHECK_PERIOD, copies.has_more.notified()).await.is_ok() {
                sleep(NOTIFY_DELAY).await;
                let over = std::mem::take(&mut *copies.over.lock());
                let told =
                    agreed.iter().map(async |node| (*node, self.tell_over(*node, &over).await));
                for (node, told) in join_all(told).await {
                    if told.is_err() {
                        agreed.remove(&node);
                    }
                }
            }
        }
    }

    fn set_may_feed(&self, may_feed: bool) {
        if self.copies.may_feed.swap(may_feed, Ordering::SeqCst) != may_feed {
            self.changed.notify_one();
        }
    }

    /// Has all keepers drop the copies of jobs that have left the store, before the queue is deleted. Otherwise these
    /// would remain until this node restarts, and would be taken over if the node is lost before that.
    pub(crate) async fn drop_copies(self: &Arc<Self>) -> Result<(), String> {
        for holder in self.copies.others().into_iter().filter(|_| self.settings().copies() > 0) {
            let agreed = self.agree_with(holder).await;
            agreed.map_err(|error| format!("node {holder} may have copies: {error}"))?;
        }
        Ok(())
    }

    /// Reconciles the store with all copies on one node.
    pub(crate) async fn agree_with(self: &Arc<Self>, node: NodeId) -> Result<(), CallError> {
        let (me, mut after) = (&self.copies.node, None);
        loop {
            let request = || Request::Copies { queue: self.name.clone(), home: me.id(), after };
            let answer = ask(me, node, BETWEEN_KEEPERS, request, COPIES_TIMEOUTS).await?;
            // Any other answer comes from an earlier release.
            let Answer::Copies { kept, taken, next, marks } = answer else {
                return Ok(());
            };
            let as_of = self.next_mark();
            if !taken.is_empty() {
                if let Some(held) = self.log.pass("taken over") {
                    warn!(target: targets::RECONCILE, queue = %self.name, peer = %node, jobs = taken.len(), suppressed = held.lines(), "another node has taken over jobs while this one was away");
                }
                let ids: Vec<u128> = taken.iter().map(|job| job.0).collect();
                let removing = self.write_off_runtime(move |home| {
                    home.store.finish(&ids);
                    home.on_removed(&ids, Some(as_of));
                });
                removing.await;
            }
            let marks = marks.into_iter().chain(std::iter::repeat(None));
            let (over, missing): (Vec<_>, Vec<_>) = (kept.into_iter().zip(marks))
                .filter(|(job, _)| self.store.attempts(job.0).is_none())
                .partition(|(_, mark)| self.copies.history.has_had(*mark));
            let fetched = self.fetch_all(node, missing.into_iter().map(|(job, _)| job).collect());
            let needless = fetched.await.into_iter().chain(over.into_iter().map(|(job, _)| job));
            self.tell_over(node, &needless.map(|job| (job, as_of)).collect::<Vec<_>>())
                .await?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Restores jobs that only exist as copies on `node`. Returns the restored jobs, which now have
    /// new copies.
    async fn fetch_all(self: &Arc<Self>, node: NodeId, jobs: Vec<JobId>) -> Vec<JobId> {
        let fetches = stream::iter(jobs).map(|job| self.fetch(node, job));
        let results: Vec<_> = fetches.buffered(MAX_CONCURRENT_FETCHES).collect().await;
        let back: Vec<JobId> = results.iter().flatten().flatten().copied().collect();
        if !back.is_empty()
            && let Some(held) = self.log.pass("jobs restored")
        {
            warn!(target: targets::RECONCILE, queue = %self.name, peer = %node, jobs = back.len(), suppressed = held.lines(), "the queue lacked jobs of which another node has copies: they are back, and some may run twice");
        }
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(error) = errors.next()
            && let Some(held) = self.log.pass("jobs not restored")
        {
            warn!(target: targets::RECONCILE, queue = %self.name, peer = %node, jobs = errors.count() + 1, error, suppressed = held.lines(), "the queue lacks jobs of which another node has copies: these stay there until this node is restarted or gone");
        }
        back
    }

    /// Restores one job from its copy. Returns `None` if the copy is gone.
    async fn fetch(self: &Arc<Self>, node: NodeId, job: JobId) -> Result<Option<JobId>, String> {
        let me = &self.copies.node;
        let request = Request::ReadCopy { queue: self.name.clone(), home: me.id(), job };
        let copy = match ask_only(me, node, BETWEEN_KEEPERS, request, COPIES_TIMEOUTS).await {
            Ok(Answer::Copy(Some(copy))) => copy.into_unstored(),
            Ok(Answer::Copy(None)) => return Ok(None),
            Ok(Answer::Refused(reason)) => return Err(reason),
            Ok(_) | Err(CallError::NoServer { .. }) => return Err("it runs release 0.3".into()),
            Err(error) => return Err(error.to_string()),
        };
        let mut pushed = self.push(copy.clone()).await;
        if matches!(pushed, Ok(PushOutcome::Known { id, .. }) if id != job) {
            // A later job has the same key. Both pushes were acknowledged, so both jobs must be
            // kept.
            pushed = self.push(Unstored { unique: None, ..copy }).await;
        }
        pushed.map(|_| Some(job)).map_err(|refusal| refusal.to_string())
    }

    /// Asks a node to remove its copies of these jobs, except copies that are newer than the given
    /// marks.
    async fn tell_over(&self, node: NodeId, jobs: &[(JobId, CopyMark)]) -> Result<(), CallError> {
        let me = &self.copies.node;
        for part in jobs.chunks(10 * PAGE_SIZE) {
            let request = || {
                let (queue, (jobs, as_of)) = (self.name.clone(), part.iter().copied().unzip());
                Request::Forget(Forget { queue, home: me.id(), jobs, is_taken_over: false, as_of })
            };
            ask(me, node, BETWEEN_KEEPERS, request, COPIES_TIMEOUTS).await?;
        }
        Ok(())
    }
}
