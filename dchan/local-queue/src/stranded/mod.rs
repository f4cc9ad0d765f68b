//! Remembers how many jobs are on the disks of nodes that have left the view.
//!
//! Each node with queues announces its [`Inventory`] to three *witnesses* whenever that changes. The witnesses keep the
//! inventories in memory, and pass those of absent nodes on to each other (anti-entropy), so that they outlast a
//! rolling restart. Whoever wants to know asks the witnesses, and merges their answers.

mod announcer;
mod inventory;
mod records;
mod witnesses;

use std::time::Duration;

use dchan_core::{Addr, JobCounts, Namespace, Node, NodeId, internal::Erased};
use dchan_jobs::QueueError;

use self::{
    inventory::{Inventory, Stock},
    witnesses::Request,
};

pub use self::announcer::Announcer;
pub(crate) use self::inventory::StoreId;

/// The jobs of a queue that are out of reach, because the node that stores them has left the cluster. Returned by
/// `Node::stranded_jobs`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StrandedJobs {
    /// The name of the queue.
    pub queue: Namespace,
    /// The node that has the jobs on its disk.
    pub node: NodeId,
    /// The last address of that node.
    pub addr: Addr,
    /// The jobs when the node shut down, or about a second before it was lost.
    pub jobs: JobCounts,
    /// Whether the node shut down gracefully.
    pub has_shut_down: bool,
    /// The time since the node left the membership view.
    pub absent_for: Duration,
}

impl StrandedJobs {
    /// Returns the number of jobs in all states.
    pub fn count(&self) -> usize {
        total(&self.jobs)
    }
}

/// Returns the jobs that are out of reach, sorted by queue and address.
pub fn stranded_jobs(node: &Node) -> Erased<'_, Result<Vec<StrandedJobs>, QueueError>> {
    Erased::new(async move {
        let mut stranded = witnesses::ask_all(node, Request::query()).await?.stranded();
        stranded.sort_by(|a, b| (&a.queue, &a.addr).cmp(&(&b.queue, &b.addr)));
        Ok(stranded)
    })
}

/// Makes the witnesses forget the jobs of the absent nodes at an address, and returns their number.
pub fn forget_stranded_jobs<'a>(
    node: &'a Node,
    addr: &'a Addr,
    queue: Option<&'a Namespace>,
) -> Erased<'a, Result<usize, QueueError>> {
    Erased::new(async move {
        let is_meant = |inventory: &Inventory, stock: &Stock| {
            inventory.addr == *addr && queue.is_none_or(|queue| stock.queue == *queue)
        };
        write_off(node, is_meant).await
    })
}

/// Makes the witnesses forget the jobs of an absent home, because their copies were taken over.
pub(crate) async fn forget_taken_over(
    node: &Node,
    home: NodeId,
    queue: &Namespace,
) -> Result<usize, QueueError> {
    write_off(node, |inventory, stock| inventory.node == home && stock.queue == *queue).await
}

async fn write_off(
    node: &Node,
    is_meant: impl Fn(&Inventory, &Stock) -> bool,
) -> Result<usize, QueueError> {
    let mut records = witnesses::ask_all(node, Request::query()).await?;
    let jobs = records.write_off(is_meant);
    if jobs > 0 {
        // One witness is enough, because it tells the others.
        let request = Request { absent: records.absent(), ..Request::default() };
        witnesses::ask_all(node, request).await?;
    }
    Ok(jobs)
}

fn total(jobs: &JobCounts) -> usize {
    [jobs.waiting, jobs.delayed, jobs.running, jobs.failed]
        .into_iter()
        .fold(0, usize::saturating_add)
}
