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
    let mut options = NodeOptions::new(name.parse().unwrap());
    options.config.seed = 7;
    let transport = network.transport(&options.listen);
    Node::start(options, transport, Lagging::new(list.member(), lag)).await.unwrap()
}

#[derive(Debug)]
struct Lagging {
    member: Arc<dyn Membership>,
    shown: watch::Sender<Arc<View>>,
}

impl Lagging {
    fn new(member: Arc<dyn Membership>, lag: Duration) -> Arc<Self> {
        let mut shared = member.view();
        let shown = watch::Sender::new(shared.borrow().clone());
        let lagging = Arc::new(Self { member, shown: shown.clone() });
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
        let version = self.member.apply(changes).await?;
        self.catch_up();
        Ok(version)
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.shown.subscribe()
    }

    async fn refresh_view(&self) -> Option<Version> {
        sleep(TIME_TO_LEADER).await;
        Some(self.catch_up())
    }

    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        self.member.leave(within).await
    }
}
