//! What is measured.

mod bare;
mod calls;
mod channel;
mod framed;
mod grpc;
mod in_turn;
mod mounted;
mod queue;
mod quic;
mod registry;
mod streams;

use crate::Msg;

pub use bare::Bare;
pub use calls::{Caller, Calls};
pub(crate) use channel::{End, Over};
pub use in_turn::InTurn;
pub use registry::Contenders;
pub(crate) use registry::Known;
pub(crate) use streams::{StreamCaller, StreamItem, StreamReader, StreamRequest, Streams};

/// Something that carries messages from one process to another.
///
/// In a run, receivers are started one by one: [`listen`](Self::listen) in a process of its own for each. When
/// all are ready, senders are started: [`connect`](Self::connect).
pub trait Contender: Send + Sync + 'static {
    /// One end of it.
    type Side: Side;

    /// What it is called on the command line and in tables: a word.
    fn name(&self) -> &'static str;

    /// What it is, in a line.
    fn help(&self) -> &'static str;

    /// Whether both ends are to be in one process, where [`listen`](Self::listen) and
    /// [`connect`](Self::connect) are called on one value.
    fn in_one_process(&self) -> bool {
        false
    }

    /// What it would need for such a run and has not, in a few words. Nothing, if it can run: that is
    /// what is assumed of one sender and one receiver, and of no others.
    fn lacks(&self, setup: &Setup) -> Option<String> {
        let one_to_one = setup.senders == 1 && setup.receivers == 1;
        (!one_to_one).then(|| "it has one sender and one receiver".to_owned())
    }

    /// Whether a message can go to all receivers. Without this, it is not asked whether it [`lacks`](Self::lacks)
    /// something for a setup that is [`to_all`](Setup::to_all), and runs none.
    fn broadcasts(&self) -> bool {
        false
    }

    /// A receiver's end. It calls [`Ready::say`] as soon as senders, and further receivers, may come.
    /// `before`: what the receivers have said that were ready before.
    fn listen(
        &self,
        setup: &Setup,
        before: &[String],
        ready: Ready,
    ) -> impl Future<Output = anyhow::Result<Self::Side>> + Send;

    /// A sender's end. `to`: what the receivers have said, in the order of their start. What is sent
    /// goes to all of them in turn, or as the contender sees fit. If the setup is [`to_all`](Setup::to_all), each
    /// message goes to each of them.
    fn connect(
        &self,
        setup: &Setup,
        to: &[String],
    ) -> impl Future<Output = anyhow::Result<Self::Side>> + Send;
}

/// Why a contender cannot run that, if it cannot.
pub(crate) fn lacks(contender: &impl Contender, setup: &Setup) -> Option<String> {
    if setup.to_all && !contender.broadcasts() {
        return Some("its contender does not send to all".to_owned());
    }
    contender.lacks(setup)
}

/// What a contender is to be ready for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// Ends that send, each with its own connection. Several may be in one process.
    pub senders: usize,
    /// Processes that receive.
    pub receivers: usize,
    /// Whether each receiver sends to the one sender, too.
    pub both_ways: bool,
    /// Whether each receiver gets every message, and not only one of them.
    pub to_all: bool,
    /// Whether the last receiver may miss messages that go to all. Only channels of dchan are asked for that.
    pub last_may_miss: bool,
    /// Whether so few messages are sent that receivers keep up without flow control.
    pub is_paced: bool,
    /// The size of messages, in bytes.
    pub size: usize,
}

impl Setup {
    /// Receivers that must not miss anything.
    pub(crate) fn complete_receivers(&self) -> usize {
        self.receivers - usize::from(self.last_may_miss)
    }

    /// How many receivers get each message at least.
    pub(crate) fn copies(&self) -> usize {
        if self.to_all { self.complete_receivers() } else { 1 }
    }

    /// How many messages wait in a queue of those that have one: 1,024, or fewer where these would be more
    /// than 16 MiB.
    pub fn queue(&self) -> usize {
        queue_for(self.size)
    }
}

/// [`Setup::queue`] for messages of that size.
fn queue_for(size: usize) -> usize {
    ((16 << 20) / size.max(1)).clamp(16, 1024)
}

/// Tells where a receiver can be reached.
pub struct Ready(Box<dyn FnOnce(String) + Send>);

impl Ready {
    pub(crate) fn new(tell: impl FnOnce(String) + Send + 'static) -> Self {
        Self(Box::new(tell))
    }

    /// The receiver is at `addr`: a word that senders understand.
    pub fn say(self, addr: impl ToString) {
        (self.0)(addr.to_string());
    }
}

/// One end of what carries the messages.
pub trait Side: Send + 'static {
    /// Sends a message, at once or with those that follow. It waits while there is no room.
    fn send(&mut self, message: Msg) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Sends all of these. A message that [`send`](Self::send) hands down through some functions is copied by each of
    /// them, as it is on its way [up](Self::recv_while).
    fn send_all(
        &mut self,
        messages: impl Iterator<Item = Msg> + Send,
    ) -> impl Future<Output = anyhow::Result<()>> + Send {
        async move {
            for message in messages {
                self.send(message).await?;
            }
            Ok(())
        }
    }

    /// Lets what was sent go without waiting for more. Those that hold nothing back have nothing to do.
    fn push(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// The next message. Nothing, if the senders have ended: those who cannot know that wait.
    ///
    /// While it waits, it lets other futures of its task have a turn every now and then, and it may be
    /// dropped once it is known that no message is left.
    fn recv(&mut self) -> impl Future<Output = anyhow::Result<Option<Msg>>> + Send;

    /// Receives for as long as `take` asks for more, or until the senders have ended. A message that
    /// [`recv`](Self::recv) hands up through some functions is copied by each of them: at 16 bytes that takes a sixth
    /// of the time that a socket needs.
    fn recv_while(
        &mut self,
        mut take: impl FnMut(&Msg) -> anyhow::Result<bool> + Send,
    ) -> impl Future<Output = anyhow::Result<()>> + Send {
        async move {
            while let Some(message) = self.recv().await? {
                if !take(&message)? {
                    break;
                }
            }
            Ok(())
        }
    }

    /// Waits until all that was sent is there, or surely will be, and checks what can be checked. On a
    /// sender's end it may wait until receivers whose [`recv`](Self::recv) has found nothing have ended.
    fn end(self) -> impl Future<Output = anyhow::Result<()>> + Send;
}
