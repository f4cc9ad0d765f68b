//! A node that sends, calls or pushes now and then, and counts the hops that this takes.

use std::{sync::Arc, time::Duration};

use dchan::{Client, Node, ReplicatedQueue, Sender};
use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use tokio::time::{Instant, sleep_until};

use super::{
    HOP, Verdict, failure,
    hub::{Hub, Message, QUEUE, SERVICE, Series},
    run, shut_down, start,
};
use crate::{
    history::Event,
    random::{chance, pick},
    world::{Process, World},
};

/// The time for timers and for a commit. It is less than a further round trip.
const SLACK: Duration = HOP;
/// With its other fields, a message of this size is still within 64 KiB.
const MAX_PADDING: usize = (64 << 10) - 100;

#[derive(Clone, Copy, Debug)]
enum Turn {
    Send,
    TrySend,
    TryReserve,
    Broadcast,
    Call,
    CallAll,
    Push,
    /// The node is busy for a moment.
    ManyMessages,
    /// Calls to one server and to all are begun at once.
    ManyCalls,
    /// The node closes its sender, and opens another.
    Reopen,
}

pub(super) struct LightSender {
    hub: Arc<Hub>,
    process: Arc<Process>,
    node: Node,
    sender: Sender<Message>,
    client: Client<Message, Message>,
    queue: ReplicatedQueue<u64>,
    messages: Series,
    requests: Series,
    /// By then, the credit that its last turn has used must be back.
    rested_at: Instant,
}

impl Turn {
    const ALL: [Self; 10] = [
        Self::Send,
        Self::TrySend,
        Self::TryReserve,
        Self::Broadcast,
        Self::Call,
        Self::CallAll,
        Self::Push,
        Self::ManyMessages,
        Self::ManyCalls,
        Self::Reopen,
    ];

    /// Returns the promised number of hops, unless the turn may have to ask for room.
    fn hops(self) -> Option<u32> {
        match self {
            Self::Send | Self::TrySend | Self::TryReserve | Self::Broadcast => Some(1),
            Self::Call | Self::CallAll | Self::Push => Some(2),
            Self::ManyMessages | Self::ManyCalls | Self::Reopen => None,
        }
    }
}

impl LightSender {
    /// Starts a node, which makes its first message, call and push. These may ask for room.
    pub(super) async fn join(world: &Arc<World>, hub: &Arc<Hub>, at: usize) -> Verdict<Self> {
        let (process, node) = start(world, at).await?;
        let hub = hub.clone();
        run(&process.clone(), async move {
            let mut this = Self {
                sender: hub.sender_on(&node).await?,
                client: node.client(SERVICE).await.map_err(failure)?,
                queue: node.jobs(QUEUE).await.map_err(failure)?,
                messages: hub.new_series(),
                requests: hub.new_series(),
                rested_at: Instant::now(),
                hub,
                process,
                node,
            };
            for turn in [Turn::Send, Turn::Call, Turn::Push] {
                this.act(turn, 0).await?;
            }
            Ok(this)
        })
        .await
    }

    /// Does something at random, and checks the time that it takes.
    pub(super) async fn take_turn(mut self) -> Verdict<Self> {
        run(&self.process.clone(), async move {
            sleep_until(self.rested_at).await;
            let turn = pick(&Turn::ALL);
            let bytes = pick(&[0, 0, 100, 5000, MAX_PADDING]);
            let what = format!("{turn:?} of {bytes} B");
            self.process.record(Event::Operated("turn", what.clone()));

            let began = Instant::now();
            self.act(turn, bytes).await.map_err(|why| format!("{what} fails: {why}"))?;
            let time = began.elapsed();
            if let Some(hops) = turn.hops()
                && time > HOP * hops + SLACK
            {
                return Err(format!("{what} takes {time:?}: expected {hops} × {HOP:?}"));
            }
            Ok(self)
        })
        .await
    }

    /// Shuts the node down. Returns its machine.
    pub(super) async fn leave(self) -> Verdict<usize> {
        let process = self.process.clone();
        run(&process, async move { self.sender.close().await.map_err(failure) }).await?;
        shut_down(&process).await?;
        Ok(process.machine.number)
    }

    /// Acts, and waits until the hub has the messages or has answered.
    async fn act(&mut self, turn: Turn, bytes: usize) -> Verdict {
        match turn {
            Turn::Send => self.send(bytes).await?,
            Turn::TrySend => self.sender.try_send(self.messages.next(bytes)).map_err(failure)?,
            Turn::TryReserve => {
                let permit = self.sender.try_reserve().map_err(failure)?;
                permit.send(self.messages.next(bytes)).map_err(failure)?;
            }
            Turn::Broadcast => {
                self.sender.broadcast(self.messages.next(bytes)).await.map_err(failure)?;
            }
            Turn::Call => self.call(false, bytes).await?,
            Turn::CallAll => self.call(true, bytes).await?,
            Turn::Push => {
                let pushed = self.queue.push(0).await.map_err(failure)?;
                self.hub.jobs.lock().push(pushed.id());
            }
            Turn::ManyMessages => {
                for _ in 0..pick(&[2, 20]) {
                    self.send(bytes).await?;
                }
            }
            Turn::ManyCalls => {
                // `join_all` begins so few futures in their order.
                let calls = (0..pick(&[2, 20])).map(|_| self.call(chance(0.5), bytes));
                join_all(calls).await.into_iter().collect::<Verdict>()?;
            }
            Turn::Reopen => {
                // A sender of another channel fills the field, so that the node has none of this one for a moment.
                let other = self.node.sender("other").await.map_err(failure)?;
                std::mem::replace(&mut self.sender, other).close().await.map_err(failure)?;
                self.sender = self.hub.sender_on(&self.node).await?;
                self.send(bytes).await?;
            }
        }

        self.hub.arrival_of(&self.messages).await?;
        self.rested_at = Instant::now() + HOP * 2;
        Ok(())
    }

    async fn send(&mut self, bytes: usize) -> Verdict {
        self.sender.send(self.messages.next(bytes)).await.map_err(failure)
    }

    /// Numbers a request now. The call begins when it is first polled.
    fn call(&mut self, is_to_all: bool, bytes: usize) -> BoxFuture<'static, Verdict> {
        let request = self.requests.next(bytes);
        if is_to_all {
            let answers = self.client.call_all(request);
            async move { answers.all().await.map(drop).map_err(failure) }.boxed()
        } else {
            let call = self.client.call(request);
            async move { call.await.map(drop).map_err(failure) }.boxed()
        }
    }
}
