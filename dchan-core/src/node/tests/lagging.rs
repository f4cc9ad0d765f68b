//! Nodes whose view follows the shared one with a delay, as that of a node which watches.

use async_trait::async_trait;
use tokio::time::sleep;

use super::*;
use crate::{Change, Version};

/// How long a request for the view takes to reach the leader.
const TIME_TO_LEADER: Duration = Duration::from_millis(5);

pub(super) async fn lagging_node(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
    lag: Duration,
) -> Node {
    start(network, name, Lagging::new(list.member(), lag)).await
}

/// Starts a lagging node whose requests for the view all fail.
pub(super) async fn node_that_cannot_refresh(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
    lag: Duration,
) -> Node {
    let membership = Lagging { can_refresh: false, ..Lagging::new(list.member(), lag) };
    start(network, name, membership).await
}

/// Starts a node whose closed receivers stay in the view for `delay`, as they do behind a backlog of other changes.
pub(super) async fn node_with_slow_removals(
    network: &MemoryNetwork,
    list: &Arc<StaticMembership>,
    name: &str,
    delay: Duration,
) -> Node {
    let prompt = Lagging::new(list.member(), Duration::ZERO);
    start(network, name, Lagging { removal_delay: delay, ..prompt }).await
}

async fn start(network: &MemoryNetwork, name: &str, membership: Lagging) -> Node {
    let mut options = NodeOptions::new(name.parse().unwrap());
    options.config.seed = 7;
    let transport = network.transport(&options.listen);
    Node::start(options, transport, Arc::new(membership)).await.unwrap()
}

#[derive(Debug)]
struct Lagging {
    member: Arc<dyn Membership>,
    shown: watch::Sender<Arc<View>>,
    can_refresh: bool,
    removal_delay: Duration,
}

impl Lagging {
    fn new(member: Arc<dyn Membership>, lag: Duration) -> Self {
        let mut shared = member.view();
        let shown = watch::Sender::new(shared.borrow().clone());
        let lagging =
            Self { member, shown: shown.clone(), can_refresh: true, removal_delay: Duration::ZERO };
        tokio::spawn(async move {
            while shared.changed().await.is_ok() {
                sleep(lag).await;
                shown.send_replace(shared.borrow_and_update().clone());
            }
        });
        lagging
    }

    fn catch_up(&self) -> Version {
        let view = self.member.view().borrow().clone();
        let version = view.version;
        self.shown.send_replace(view);
        version
    }
}

#[async_trait]
impl Membership for Lagging {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        self.member.start(context).await?;
        self.catch_up();
        Ok(())
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        let removes = changes.iter().any(|change| matches!(change, Change::ReceiverGone { .. }));
        if removes && !self.removal_delay.is_zero() {
            sleep(self.removal_delay).await;
        }

        let version = self.member.apply(changes).await?;
        self.catch_up();
        Ok(version)
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.shown.subscribe()
    }

    async fn refresh_view(&self) -> Option<Version> {
        sleep(TIME_TO_LEADER).await;
        self.can_refresh.then(|| self.catch_up())
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.member.leave(within).await
    }
}
