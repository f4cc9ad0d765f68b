//! Nodes of clusters whose list is kept by Raft, as users start them: with all defaults.

mod obey;
mod order;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use dchan::{Addr, Node, Transport};
use tokio::time::timeout;

pub(crate) use obey::obey;
pub(crate) use order::Order;

/// How long a process waits for others that are to be there, or gone, soon.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// Some port.
pub(crate) fn any_addr() -> anyhow::Result<Addr> {
    Ok("127.0.0.1:0".parse()?)
}

/// A node of a cluster that these found. Without any, it founds one alone.
pub(crate) async fn start(
    transport: Arc<dyn Transport>,
    listen: &Addr,
    founders: &[Addr],
) -> anyhow::Result<Node> {
    let builder = Node::builder(listen).transport(transport).peers(founders);
    let joins = !founders.is_empty() && !founders.contains(listen);
    let builder = if joins { builder.join() } else { builder };
    Ok(builder.start().await?)
}

/// Waits until all others have gone: they need a founder to leave in good order.
///
/// The list is what counts: a link that is silent for a while looks no other than one that is over.
/// Their links, too, are over then, and with them the last answers have come to whoever asked.
pub(crate) async fn wait_until_alone(node: &Node) -> anyhow::Result<()> {
    let (mut view, mut links, me) = (node.view(), node.links(), node.id());
    let alone = async {
        view.wait_for(|view| view.nodes.keys().all(|id| *id == me)).await?;
        links.wait_for(|links| links.values().all(|link| !link.alive)).await?;
        anyhow::Ok(())
    };
    timeout(PEER_TIMEOUT, alone).await.context("the others stay")?
}

#[cfg(test)]
mod tests {
    use dchan::{MemoryNetwork, StaticMembership};
    use futures::poll;

    use super::*;
    use crate::Msg;

    #[tokio::test]
    async fn who_is_silent_has_not_gone() {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let start = async |name: &str| {
            let transport = network.transport(&name.parse().expect("an address"));
            let builder = Node::builder(name).transport(transport).membership(list.member());
            builder.start().await.expect("starts")
        };
        let (node, other) = (start("a:1").await, start("b:1").await);
        let _receiver = node.receiver::<Msg>("n").await.expect("opens");
        let _sender = other.sender::<Msg>("n").await.expect("opens");
        let mut links = node.links();
        let mut until = async |alive: bool| {
            let is =
                links.wait_for(|links| links.get(&other.id()).is_some_and(|l| l.alive == alive));
            timeout(PEER_TIMEOUT, is).await.expect("in time").expect("runs");
        };
        until(true).await;
        network.partition(node.addr(), other.addr());
        until(false).await;
        let mut alone = Box::pin(wait_until_alone(&node));
        assert!(poll!(&mut alone).is_pending(), "the other one is there still");
        network.heal(node.addr(), other.addr());
        until(true).await;
        let (ended, alone) = tokio::join!(other.shutdown(), alone);
        ended.expect("in good order");
        alone.expect("gone");
        node.shutdown().await.expect("in good order");
    }
}
