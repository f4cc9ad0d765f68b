//! Announces a node's inventory to the witnesses, and acts as a witness for other nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan_core::{
    Boot, Node, NodeId, View,
    internal::{FinalCalls, environment, retry::ExponentialBackoff},
};
use futures::{FutureExt, future::join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::{
    inventory::{Inventory, Stock, StoreId},
    records::Records,
    total,
    witnesses::{self, Answer, INVENTORIES, Request},
};
use crate::{home::Home, queues::Queues, targets};

/// How often a node checks whether it has news for the witnesses.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(1);
/// A node without jobs announces its first ones after this time already, so that an early crash does not hide them all.
const FIRST_JOBS_DELAY: Duration = Duration::from_millis(50);
/// How often, and how many times, a shutdown looks whether the last jobs have ended.
const LAST_OUTCOMES_PERIOD: Duration = Duration::from_millis(50);
const LAST_OUTCOMES_CHECKS: usize = 6;
/// The delays before a witness that has not answered is called again.
const RETRY_BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };
/// How long a former witness passes its records on, before it drops them. They are no longer updated.
const HANDOVER_TIME: Duration = Duration::from_secs(600);

/// The part of a node that announces its inventory, and remembers those of other nodes.
pub struct Announcer {
    queues: Arc<Queues>,
    records: Mutex<Records>,
    /// The node's latest inventory, and all its open queues. `None` until it has opened a queue.
    own: Mutex<Option<(Inventory, Vec<StoreId>)>>,
    /// By the process of each witness, because a new process knows nothing.
    deliveries: Mutex<BTreeMap<(NodeId, Boot), Delivery>>,
}

/// What a witness has confirmed, and when it may be called again.
#[derive(Clone, Copy, Default)]
struct Delivery {
    confirmed: News,
    failures: u32,
    not_before: Option<Instant>,
}

/// How far the news of this node goes. Both numbers are 0 until there is any.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct News {
    own: u64,
    absent: u64,
}

impl Announcer {
    /// Offers the service, and announces changes until the node stops.
    pub fn start(queues: Arc<Queues>) -> Arc<Self> {
        let (records, own, deliveries) = Default::default();
        let this = Arc::new(Self { queues, records, own, deliveries });
        let witness = Arc::downgrade(&this);
        let answer = move |request| {
            std::future::ready(witness.upgrade().map(|it| it.answer(request)).unwrap_or_default())
        };
        if let Err(error) = this.node().serve_nodes(INVENTORIES, answer) {
            warn!(target: targets::STRANDED_ANNOUNCER, %error, "cannot remember the jobs of other nodes");
        }
        let running = this.clone();
        tokio::spawn(environment::task(async move {
            tokio::select! {
                biased;
                () = running.node().closing() => {}
                () = running.run() => {}
            }
        }));
        this
    }

    /// Returns the calls that tell the witnesses which jobs stay on the disk of a node that shuts down.
    pub fn final_calls(self: &Arc<Self>) -> FinalCalls {
        let this = self.clone();
        let calls = async move {
            let is_busy = |home: &Arc<Home>| home.counts().running > 0;
            let mut others = witnesses::choose(this.node()).await;
            others.retain(|witness| *witness != this.node().id());
            this.deliveries
                .lock()
                .values_mut()
                .for_each(|delivery| delivery.not_before = None);
            // Each round announces, because a short shutdown may leave no time for the next one.
            for checks_left in (0..=LAST_OUTCOMES_CHECKS).rev() {
                let is_final = checks_left == 0 || !this.queues.all().iter().any(is_busy);
                this.announce(&others).await;
                if is_final {
                    break;
                }
                sleep(LAST_OUTCOMES_PERIOD).await;
            }
        };
        FinalCalls { share: 0.05, calls: calls.boxed() }
    }

    /// Logs how many jobs stay on the disk. Call it after the queues are closed.
    pub fn log_remaining_jobs(&self) {
        let stocks = self.stocks();
        let jobs: usize = stocks.iter().map(|stock| total(&stock.jobs)).sum();
        if let Some(largest) = stocks.iter().max_by_key(|stock| total(&stock.jobs)) {
            let (queues, largest) = (stocks.len(), &largest.queue);
            warn!(target: targets::STRANDED_ANNOUNCER, jobs, queues, %largest, "jobs stay on this node's disk, and do not run until a node opens their queues again");
        }
    }

    async fn run(&self) {
        let mut was_witness = Instant::now();
        loop {
            self.wait_for_news().await;
            let witnesses = witnesses::choose(self.node()).await;
            if witnesses.contains(&self.node().id()) || self.records.lock().is_empty() {
                was_witness = Instant::now();
            } else if was_witness.elapsed() > HANDOVER_TIME {
                self.records.lock().clear();
            }
            self.announce(&witnesses).await;
        }
    }

    /// Waits until something may have changed. A node with neither queues nor records sets no timer.
    async fn wait_for_news(&self) {
        let has_jobs = self.own.lock().as_ref().map(|(own, _)| !own.stocks.is_empty());
        let is_idle =
            has_jobs.is_none() && self.records.lock().is_empty() && self.queues.all().is_empty();
        tokio::select! {
            biased;
            () = sleep(ANNOUNCE_PERIOD), if !is_idle => {}
            () = self.queues.news.notified(), if has_jobs != Some(true) => {
                sleep(FIRST_JOBS_DELAY).await;
            }
        }
    }

    /// Tells each witness what it has not confirmed yet.
    async fn announce(&self, witnesses: &[NodeId]) {
        let view = self.view();
        self.take_stock(&view);
        self.records.lock().follow(|node| view.nodes.contains_key(&node));
        let process = |node: &NodeId| Some((*node, view.nodes.get(node)?.boot));
        let processes: Vec<_> = witnesses.iter().filter_map(process).collect();
        self.deliveries.lock().retain(|process, _| processes.contains(process));
        join_all(processes.into_iter().map(|process| self.tell(process))).await;
    }

    async fn tell(&self, witness: (NodeId, Boot)) {
        let before = self.deliveries.lock().get(&witness).copied().unwrap_or_default();
        if before.not_before.is_some_and(|time| Instant::now() < time) {
            return;
        }
        let Some((news, request)) = self.news_since(before.confirmed) else {
            return;
        };
        let delivery = match witnesses::ask(self.node(), witness.0, request).await {
            Ok(_) => Delivery { confirmed: news, ..Delivery::default() },
            Err(error) => {
                debug!(target: targets::STRANDED_ANNOUNCER, peer = %witness.0, %error, "a witness has not taken the inventory");
                let failures = before.failures.saturating_add(1);
                let not_before = Some(Instant::now() + RETRY_BACKOFF.after(failures));
                Delivery { failures, not_before, ..before }
            }
        };
        self.deliveries.lock().insert(witness, delivery);
    }

    fn news_since(&self, confirmed: News) -> Option<(News, Request)> {
        let (own, records) = (self.own.lock(), self.records.lock());
        let version = own.as_ref().map_or(0, |(inventory, _)| inventory.version.1);
        let news = News { own: version, absent: records.generation() };
        if news == confirmed {
            return None;
        }
        let (own, stores) = own.clone().unzip();
        let absent = if news.absent == confirmed.absent {
            Vec::new()
        } else {
            records.absent()
        };
        Some((news, Request { own, stores: stores.unwrap_or_default(), absent, is_query: false }))
    }

    /// Gives the node's inventory a new version if it has changed.
    fn take_stock(&self, view: &View) {
        let node = self.node().id();
        let Some(entry) = view.nodes.get(&node) else {
            return;
        };
        let mut own = self.own.lock();
        let stores: Vec<_> = self.queues.all().iter().map(|home| home.seen.store).collect();
        if own.is_none() && stores.is_empty() {
            return;
        }
        let last = own.as_ref().map(|(own, _)| own);
        let stocks = self.stocks();
        let inventory = Inventory {
            node,
            addr: entry.addr.clone(),
            version: (entry.incarnation, last.map_or(0, |last| last.version.1)),
            // Without jobs, a shutdown is no news, and need not wait for the witnesses.
            is_stopping: self.queues.is_stopping() && !stocks.is_empty(),
            stocks,
        };
        let mut now = (inventory, stores);
        if own.as_ref() != Some(&now) {
            now.0.version.1 += 1;
            *own = Some(now);
        }
    }

    fn stocks(&self) -> Vec<Stock> {
        let stocks = self.queues.all().into_iter().filter_map(|home| {
            let jobs = Some(home.counts()).filter(|jobs| total(jobs) > 0)?;
            let (queue, store) = (home.name.clone(), home.seen.store);
            Some(Stock { queue, store, jobs, is_written_off: false })
        });
        stocks.collect()
    }

    /// Handles a request as a witness.
    fn answer(&self, Request { own, mut stores, absent, is_query }: Request) -> Answer {
        let (view, mut records) = (self.view(), self.records.lock());
        let was_empty = records.is_empty();
        records.add_absent(absent);
        if let Some(own) = own {
            stores.sort_unstable();
            records.write_off(|other, stock| {
                other.node != own.node && stores.binary_search(&stock.store).is_ok()
            });
            records.add_present(own);
        }
        if was_empty && !records.is_empty() {
            self.queues.news.notify_one();
        }
        if !is_query {
            return Answer::default();
        }
        records.follow(|node| view.nodes.contains_key(&node));
        Answer { absent: records.absent() }
    }

    fn node(&self) -> &Node {
        self.queues.node()
    }

    fn view(&self) -> Arc<View> {
        self.node().view().borrow().clone()
    }
}
