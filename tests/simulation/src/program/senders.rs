//! Senders: every way to send, broadcasts, `keep_last`, keys, receipts and flushes.

use std::{future::pending, time::Duration};

use dchan::{Pick, SendError, SendTimeoutError, Sender, TrySendError};
use tokio::time::{sleep, timeout};

use super::{
    Channel, QUIET_TIME,
    message::{HEADER, Message, New, Old, header_of, headers_of},
    tags::TAG,
};
use crate::{
    history::{Content, End, EndId, Event, Method, Offer, SenderOptions},
    plan::{BACKOFF, Feature, MAX_MESSAGE_BYTES},
    random::{chance, pick},
};

/// The number and the size of the messages of a flood, which together exceed `limits.retained` several times.
const FLOOD: (usize, usize) = (120, 30_000);
/// The number and size of broadcasts that exceed what a small receiver and its lane can hold.
const LAST_BURST: (usize, usize) = (30, 10_000);
const FEED_BYTES: usize = 60_000;

/// An open sender.
struct Session<T> {
    channel: Channel,
    id: EndId,
    sender: Sender<T>,
}

pub(super) fn start(channel: &Channel) {
    let (own, name) = (channel.own(), channel.name());
    if channel.process.id.machine < own.publishers {
        channel
            .process
            .spawn_work(format!("the publisher of {name}"), publish(channel.clone()));
    }
    if own.has_broadcasts && own.is_prompt && channel.process.id.machine < 2 {
        channel.process.spawn_work(format!("the feed of {name}"), feed(channel.clone()));
    }
    if own.has_sends || own.has_broadcasts {
        for _ in 0..pick(&[0, 1, 1, 2]) {
            let own = channel.clone();
            channel.repeat(format!("a sender of {name}"), 3000, move || session(own.clone()));
        }
    }
}

async fn session(channel: Channel) -> Option<()> {
    let plan = channel.plan();
    let picks = [Pick::RoundRobin, Pick::LeastBusy, Pick::Random, Pick::Nearest];
    let options = SenderOptions {
        at_least_once: plan.uses(Feature::AtLeastOnce, 0.7),
        is_keyed: channel.own().is_keyed && chance(0.8),
        only_tagged: plan.uses(Feature::Tags, 0.25),
        pick: plan.uses(Feature::Picks, 0.4).then(|| pick(&picks)),
        keeps_last: false,
    };
    match channel.is_old() {
        true => Session::<Old>::open(channel, options).await?.run().await,
        false => Session::<New>::open(channel, options).await?.run().await,
    }
    Some(())
}

/// Broadcasts with `keep_last`, and keeps the sender open for as long as the process lives.
async fn publish(channel: Channel) {
    let options = SenderOptions { keeps_last: true, ..SenderOptions::default() };
    let Some(session) = Session::<New>::open(channel.clone(), options).await else {
        return;
    };
    loop {
        for _ in 0..fastrand::u8(1..10) {
            session.broadcast(channel.draw_content()).await;
        }
        if !channel.pause(2000).await {
            break;
        }
    }
    // A receiver that may miss falls behind a last burst, and no later event helps it to catch up.
    if chance(0.5) {
        sleep(QUIET_TIME).await;
        for _ in 0..LAST_BURST.0 {
            session.broadcast(Content { len: LAST_BURST.1, ..channel.draw_content() }).await;
        }
    }
    session.flush().await;
    channel.process.spawn(async move {
        let _open = session;
        pending().await
    });
}

/// Broadcasts all the time, so that the lane to a receiver that is killed soon runs out of credit.
async fn feed(channel: Channel) {
    let Some(session) = Session::<New>::open(channel.clone(), SenderOptions::default()).await
    else {
        return;
    };
    while channel.pause(400).await {
        session.broadcast(Content { len: FEED_BYTES, ..channel.draw_content() }).await;
    }
}

impl<T: Message> Session<T> {
    async fn open(channel: Channel, mut options: SenderOptions) -> Option<Self> {
        let own = channel.own();
        let mut open = channel.node.sender::<T>(own.name).retry_after(BACKOFF.0..=BACKOFF.1);
        if let Some(attempts) = own.attempts.filter(|_| channel.plan().has(Feature::AtLeastOnce)) {
            // This option implies the other one.
            open = open.attempts(attempts);
            options.at_least_once = true;
        } else if options.at_least_once {
            open = open.at_least_once();
        }
        if let Some(name) = own.dead_letters {
            open = open.dead_letters(name);
        }
        if let Some(pick) = options.pick {
            open = open.pick(pick);
        }
        if options.is_keyed {
            open = open.keyed(|message| message.parts().1);
        }
        if options.only_tagged {
            open = open.only(TAG.0, TAG.1);
        }
        if options.keeps_last {
            open = open.keep_last();
        }
        let sender = channel.expect("opening a sender", open.await)?;
        let id = channel.opened(own.name, End::Sender(options));
        Some(Self { channel, id, sender })
    }

    async fn run(self) {
        let (channel, own) = (self.channel.clone(), self.channel.own());
        if own.has_sends && channel.plan().uses(Feature::Floods, 0.04) {
            self.flood().await;
        }
        let (gap, share) = (pick(&[0, 30, 400]), pick(&[0.0, 0.3, 1.0]));
        for _ in 0..fastrand::u8(1..30) {
            if own.has_broadcasts && (!own.has_sends || chance(share)) {
                self.broadcast(channel.draw_content()).await;
            } else {
                self.send(channel.draw_any_content::<T>()).await;
            }
            if gap > 0 && !channel.pause(gap).await {
                break;
            }
        }
        channel.record(Event::Closing(self.id));
        if chance(0.7) {
            let what = format!("the flush of {:?}", self.id);
            channel.process.spawn_work(what, async move { self.flush().await });
        }
    }

    async fn flood(&self) {
        for _ in 0..FLOOD.0 {
            let content = Content { key: 0, len: FLOOD.1, ..self.channel.draw_content() };
            if self.channel.is_active() {
                self.send(content).await;
            }
        }
    }

    async fn send(&self, content: Content) {
        let (sender, value) = (&self.sender, T::new(content));
        let patience = self.channel.plan().up_to(300);
        let method = match (content.has_header, fastrand::u8(..8)) {
            (true, 0..2) => Method::Permit,
            (true, _) => Method::WithHeaders,
            (false, 0) => Method::Try,
            (false, 1) => Method::Timeout,
            (false, 2) => Method::Impatient,
            (false, 3..6) => Method::Tracked,
            (false, _) => Method::Plain,
        };
        self.channel.record(Event::Offered(self.id, content, Offer::Send(method)));
        let sent = match method {
            Method::Permit => self.send_with_permit(content).await,
            Method::WithHeaders => sender.send_with(headers_of(content), value).await.map_err(why),
            Method::Try => sender.try_send(value).map_err(why_not_now),
            Method::Timeout => {
                sender.send_timeout(value, patience).await.map_err(|error| match error {
                    SendTimeoutError::Never(error) => why(error),
                    _ => "timeout",
                })
            }
            Method::Impatient => cancel_after(patience, sender.send(value)).await,
            Method::Tracked => self.send_tracked(content).await,
            Method::Plain => sender.send(value).await.map_err(why),
        };
        self.on_result(content, sent);
    }

    async fn send_with_permit(&self, content: Content) -> Result<(), &'static str> {
        let permit = self.sender.reserve().await.map_err(|_| "closed")?;
        if chance(0.3) {
            self.channel.pause(50).await;
        }
        permit
            .header(HEADER, header_of(content.id))
            .send(T::new(content))
            .map_err(why_not_now)
    }

    async fn send_tracked(&self, content: Content) -> Result<(), &'static str> {
        let mut receipt = self.sender.send_tracked(T::new(content)).await.map_err(why)?;
        let (process, id) = (self.channel.process.clone(), content.id);
        self.channel.process.spawn_work(format!("the receipt of {id:?}"), async move {
            process.record(Event::Receipt(id, receipt.taken().await));
        });
        Ok(())
    }

    async fn broadcast(&self, content: Content) {
        self.channel.record(Event::Offered(self.id, content, Offer::Broadcast));
        let patience = if chance(0.1) {
            self.channel.plan().up_to(100)
        } else {
            Duration::MAX
        };
        let sending = self.sender.broadcast_with(headers_of(content), T::new(content));
        self.on_result(content, cancel_after(patience, sending).await);
    }

    async fn flush(&self) {
        let failed = self.sender.flush().await.err().map(|error| error.unknown + error.dropped);
        self.channel.record(Event::Flushed(self.id, failed.unwrap_or(0)));
    }

    fn on_result(&self, Content { id, len, .. }: Content, result: Result<(), &'static str>) {
        let is_stopping = self.channel.process.node.lock().is_none();
        self.channel.record(match result {
            Ok(()) => Event::Accepted(id),
            Err("too large") if len > MAX_MESSAGE_BYTES => Event::Rejected(id, "too large"),
            Err("closed") if is_stopping => Event::Rejected(id, "closed"),
            Err(reason @ ("too large" | "closed" | "not encoded")) => {
                Event::Unexpected(format!("{id:?} is rejected as {reason}"))
            }
            Err(reason) => Event::Rejected(id, reason),
        });
    }
}

async fn cancel_after<T, R>(
    patience: Duration,
    sending: impl Future<Output = Result<R, SendError<T>>>,
) -> Result<(), &'static str> {
    timeout(patience, sending)
        .await
        .map_err(|_| "cancelled")?
        .map(drop)
        .map_err(why)
}

fn why<T>(error: SendError<T>) -> &'static str {
    match error {
        SendError::Closed(_) => "closed",
        SendError::TooLarge { .. } => "too large",
        _ => "not encoded",
    }
}

fn why_not_now<T>(error: TrySendError<T>) -> &'static str {
    match error {
        TrySendError::Never(error) => why(error),
        _ => "full",
    }
}
