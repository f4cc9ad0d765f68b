//! ZeroMQ with its default high-water marks. It blocks its thread, as it is made to do. A publisher drops what is above
//! its mark: so it has none, and waits until its subscribers have taken enough, which they report.

use std::time::Duration;

use anyhow::Context as _;
use dchan_benches::{Contender, Msg, Ready, Setup, Side};
use tokio::{
    task::{spawn_blocking, yield_now},
    time::Instant,
};
use zmq::{Context, Error, Message, Socket, SocketType};

use crate::credit::Credit;

/// How long a socket waits before others of its task have a turn, in milliseconds.
const RECV_TIMEOUT_MS: i32 = 20;
/// Nobody has taken anything for so long: the peer is gone. In milliseconds.
const SEND_TIMEOUT_MS: i32 = 10_000;
/// From so many bytes on, a message is sent from where it is.
const ZERO_COPY_MIN_BYTES: usize = 4096;

/// What a subscriber to everything says to its publisher: subscribe to all that begins with nothing.
const SUBSCRIBE: &[u8] = &[1];

/// PUSH and PULL, DEALER and DEALER if messages go both ways, or XPUB and XSUB if they go to all.
pub(crate) struct Zmq;

impl Contender for Zmq {
    type Side = End;

    fn name(&self) -> &'static str {
        "zmq"
    }

    fn help(&self) -> &'static str {
        "ZeroMQ over TCP: PUSH and PULL, DEALER and DEALER, or XPUB and XSUB, which reports what it has taken"
    }

    fn lacks(&self, _: &Setup) -> Option<String> {
        None
    }

    fn broadcasts(&self) -> bool {
        true
    }

    async fn listen(&self, setup: &Setup, before: &[String], ready: Ready) -> anyhow::Result<End> {
        let mut end = End::new(setup, [SocketType::PULL, SocketType::XSUB])?;
        if setup.to_all {
            end.credit = Credit::given(setup, before.len());
            // Its last reports are for a publisher that has gone.
            end.socket.set_linger(0)?;
            end.socket.send(SUBSCRIBE, 0)?;
        }
        end.socket.bind("tcp://127.0.0.1:*")?;
        let at = end.socket.get_last_endpoint()?.ok().context("an address that is no text")?;
        ready.say(at);
        Ok(end)
    }

    async fn connect(&self, setup: &Setup, to: &[String]) -> anyhow::Result<End> {
        let mut end = End::new(setup, [SocketType::PUSH, SocketType::XPUB])?;
        if setup.to_all {
            end.credit = Credit::used(setup);
            end.socket.set_sndhwm(0)?;
            // Otherwise it would tell of the first subscriber only.
            end.socket.set_xpub_verbose(true)?;
        }
        to.iter().try_for_each(|to| end.socket.connect(to))?;
        if setup.to_all {
            for _ in to {
                anyhow::ensure!(*end.hear().await? == *SUBSCRIBE, "no subscription");
            }
        }
        Ok(end)
    }
}

/// A socket.
pub(crate) struct End {
    context: Context,
    socket: Socket,
    out: Vec<u8>,
    credit: Credit,
}

impl End {
    /// With a socket for what goes both ways, or one of these: for messages to one receiver, or to all.
    fn new(setup: &Setup, [to_one, to_all]: [SocketType; 2]) -> anyhow::Result<Self> {
        let context = Context::new();
        let socket = context.socket(match setup {
            Setup { both_ways: true, .. } => SocketType::DEALER,
            Setup { to_all: true, .. } => to_all,
            _ => to_one,
        })?;
        socket.set_rcvtimeo(RECV_TIMEOUT_MS)?;
        socket.set_sndtimeo(SEND_TIMEOUT_MS)?;
        socket.set_linger(SEND_TIMEOUT_MS)?;
        Ok(Self { context, socket, out: Vec::new(), credit: Credit::None })
    }

    /// What comes next, unless nothing comes for some time.
    fn take(&self) -> anyhow::Result<Option<Message>> {
        let mut message = Message::new();
        match self.socket.recv(&mut message, 0) {
            Ok(()) => Ok(Some(message)),
            Err(Error::EAGAIN) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// What comes next from a subscriber.
    async fn hear(&mut self) -> anyhow::Result<Message> {
        let deadline = Instant::now() + Duration::from_millis(SEND_TIMEOUT_MS as u64);
        loop {
            if let Some(message) = self.take()? {
                return Ok(message);
            }
            anyhow::ensure!(Instant::now() < deadline, "no subscriber answers");
            yield_now().await;
        }
    }
}

impl Side for End {
    async fn send(&mut self, message: Msg) -> anyhow::Result<()> {
        while !self.credit.spend() {
            let report = self.hear().await?;
            self.credit.add(&report)?;
        }
        if message.body.len() >= ZERO_COPY_MIN_BYTES {
            return Ok(self.socket.send(message.encode()?, 0)?);
        }
        self.out.clear();
        message.write(&mut self.out)?;
        Ok(self.socket.send(&self.out[..], 0)?)
    }

    async fn recv(&mut self) -> anyhow::Result<Option<Msg>> {
        loop {
            if let Some(message) = self.take()? {
                if let Some(report) = self.credit.take() {
                    self.socket.send(&report, 0)?;
                }
                return Msg::decode(&message).map(Some);
            }
            yield_now().await;
        }
    }

    async fn end(self) -> anyhow::Result<()> {
        let Self { mut context, socket, .. } = self;
        drop(socket);
        // It waits until the peer has what was sent.
        Ok(spawn_blocking(move || context.destroy()).await??)
    }
}
