use std::{sync::Arc, time::Duration};

use anyhow::Context;
use dchan::{Addr, MemoryNetwork, Node, Pick, Sender, Transport};
use tokio::sync::oneshot;

use super::{
    FORWARD_CHANNEL, RETURN_CHANNEL,
    end::{End, Leave, Way},
    incoming::Incoming,
    sender,
};
use crate::{
    Msg,
    contender::{Contender, Ready, Setup},
    node,
};

/// A channel whose receiver takes nothing, while its sender pushes.
const STALLED: &str = "stalled";
/// A service that answers with a sender.
const SENDERS: &str = "senders";

/// Makes the transport of the node at an address.
type TransportOf = Box<dyn Fn(&Addr) -> Arc<dyn Transport> + Send + Sync>;

/// A channel over some transport. The first receiver's node founds a cluster alone, all others join it.
pub(crate) struct Over {
    name: &'static str,
    help: &'static str,
    transport: TransportOf,
    in_one_process: bool,
    beside_a_stalled_one: bool,
    has_workers: bool,
    streams_answers: bool,
    is_keyed: bool,
    way: Way,
    pick: Option<Pick>,
    /// In bytes. `None` leaves the default.
    pub(super) stream_buffer: Option<usize>,
}

impl Over {
    pub(in crate::contender) fn new<T: Transport>(
        name: &'static str,
        help: &'static str,
        transport: fn() -> T,
    ) -> Self {
        let transport = Box::new(move |_: &Addr| Arc::new(transport()) as Arc<dyn Transport>);
        Self {
            name,
            help,
            transport,
            in_one_process: false,
            beside_a_stalled_one: false,
            has_workers: false,
            streams_answers: false,
            is_keyed: false,
            way: Way::Plain,
            pick: None,
            stream_buffer: None,
        }
    }

    /// With a network that both nodes are in.
    pub(in crate::contender) fn memory() -> Self {
        let network = MemoryNetwork::new(1);
        Self {
            name: "memory",
            help: "dchan over the memory transport, two nodes in one process",
            transport: Box::new(move |addr| network.transport(addr)),
            in_one_process: true,
            beside_a_stalled_one: false,
            has_workers: false,
            streams_answers: false,
            is_keyed: false,
            way: Way::Plain,
            pick: None,
            stream_buffer: None,
        }
    }

    /// With another channel between the same nodes, whose receiver takes nothing.
    pub(in crate::contender) fn beside_a_stalled_one(mut self) -> Self {
        self.beside_a_stalled_one = true;
        self
    }

    /// As a work queue: its receivers are workers, and what one of them leaves undone another one gets.
    pub(in crate::contender) fn with_workers(mut self) -> Self {
        self.has_workers = true;
        self
    }

    /// With a private channel, whose sender is the answer to a call.
    pub(in crate::contender) fn with_streams_of_answers(mut self) -> Self {
        self.streams_answers = true;
        self
    }

    /// With a key for each message.
    pub(in crate::contender) fn with_keys(mut self) -> Self {
        self.is_keyed = true;
        self
    }

    /// With a header for each message.
    pub(in crate::contender) fn with_headers(mut self) -> Self {
        self.way = Way::WithHeader;
        self
    }

    /// With another choice of receivers than each in turn.
    pub(in crate::contender) fn picking(mut self, pick: Pick) -> Self {
        self.pick = Some(pick);
        self
    }

    /// With a buffer of so many bytes for each stream.
    pub(in crate::contender) fn with_stream_buffer(mut self, bytes: usize) -> Self {
        self.stream_buffer = Some(bytes);
        self
    }

    /// A transport for the node at that address.
    pub(crate) fn transport(&self, at: &Addr) -> Arc<dyn Transport> {
        (self.transport)(at)
    }

    /// A node of a cluster that these found.
    pub(crate) async fn start(&self, listen: &Addr, founders: &[Addr]) -> anyhow::Result<Node> {
        node::start(self.transport(listen), listen, founders).await
    }

    /// A node that joins the cluster of the first receiver's node.
    pub(crate) async fn join(&self, to: &[String]) -> anyhow::Result<Node> {
        let founder = to.first().context("there is no receiver")?.parse()?;
        self.start(&node::any_addr()?, &[founder]).await
    }

    async fn incoming(&self, node: &Node, name: &str) -> anyhow::Result<Incoming> {
        match self.has_workers {
            true => Incoming::worker(node, name).await,
            false => Incoming::receiver(node, name).await,
        }
    }

    async fn sender(
        &self,
        node: &Node,
        name: &str,
        receivers: usize,
    ) -> anyhow::Result<Sender<Msg>> {
        if self.streams_answers && name == FORWARD_CHANNEL {
            let senders = node.client(SENDERS).await?;
            senders.wait_for_servers(1).await?;
            return Ok(senders.call(()).await?);
        }
        let sender = node.sender(name);
        let sender = if self.has_workers {
            sender.at_least_once()
        } else {
            sender
        };
        let sender = if let Some(pick) = self.pick {
            sender.pick(pick)
        } else {
            sender
        };
        let sender = if self.is_keyed {
            sender.keyed(|message: &Msg| message.id)
        } else {
            sender
        }
        .await?;
        sender.wait_for_receivers(receivers).await?;
        Ok(sender)
    }
}

impl Contender for Over {
    type Side = End;

    fn name(&self) -> &'static str {
        self.name
    }

    fn help(&self) -> &'static str {
        self.help
    }

    fn in_one_process(&self) -> bool {
        self.in_one_process
    }

    fn lacks(&self, setup: &Setup) -> Option<String> {
        let many = self.streams_answers && setup.receivers > 1;
        many.then(|| "a private channel has one receiver".to_owned())
    }

    fn broadcasts(&self) -> bool {
        !self.has_workers
    }

    async fn listen(&self, setup: &Setup, before: &[String], ready: Ready) -> anyhow::Result<End> {
        let (node, leave) = match before {
            [] => (self.start(&node::any_addr()?, &[]).await?, Leave::Last),
            _ => (self.join(before).await?, Leave::AtOnce),
        };
        let may_miss = setup.last_may_miss && before.len() + 1 == setup.receivers;
        let (receiver, answering) = match self.streams_answers {
            true => {
                let (sender, receiver) = node.channel();
                let answer = move |()| std::future::ready(Sender::clone(&sender));
                (Incoming::Receiver(receiver), Some(node.serve(SENDERS, answer).await?))
            }
            false if may_miss => {
                (Incoming::Receiver(node.receiver(FORWARD_CHANNEL).may_miss().await?), None)
            }
            false => (self.incoming(&node, FORWARD_CHANNEL).await?, None),
        };
        let stalled = match self.beside_a_stalled_one {
            true => Some(node.receiver(STALLED).await?),
            false => None,
        };
        ready.say(node.addr());
        let sender = match setup.both_ways {
            true => Some(self.sender(&node, RETURN_CHANNEL, setup.senders).await?),
            false => None,
        };
        let way = self.way;
        Ok(End { node, sender, way, receiver: Some(receiver), stalled, answering, leave })
    }

    async fn connect(&self, setup: &Setup, to: &[String]) -> anyhow::Result<End> {
        let node = self.join(to).await?;
        let receiver = match setup.both_ways {
            true => Some(self.incoming(&node, RETURN_CHANNEL).await?),
            false => None,
        };
        let sender = Some(self.sender(&node, FORWARD_CHANNEL, setup.receivers).await?);
        if self.beside_a_stalled_one {
            push_into_stalled(&node, setup).await?;
        }
        Ok(End {
            node,
            sender,
            way: if setup.to_all { Way::ToAll } else { self.way },
            receiver,
            stalled: None,
            answering: None,
            leave: Leave::AtOnce,
        })
    }
}

/// Pushes into the stalled channel until it is full, and goes on waiting there.
async fn push_into_stalled(node: &Node, setup: &Setup) -> anyhow::Result<()> {
    let (sender, size) = (sender(node, STALLED, setup.receivers).await?, setup.size);
    let (full, is_full) = oneshot::channel();
    tokio::spawn(async move {
        let message = || Msg { id: 0, body: vec![0; size] };
        while sender.send_timeout(message(), Duration::from_millis(200)).await.is_ok() {}
        let _waiting = full.send(());
        let _stopped = sender.send(message()).await;
    });
    Ok(is_full.await?)
}
