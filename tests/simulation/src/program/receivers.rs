//! Plain receivers, taps and the receivers of dead letters.

use std::{future::pending, time::Duration};

use dchan::{DeadLetter, Receiver, RecvError};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Channel, QUIET_TIME,
    message::{Message, New, Old},
};
use crate::{
    history::{Arrival, End, EndId, Event, MessageId, Outcome, ReceiverOptions},
    plan::{Feature, Focus},
    random::{chance, pick},
};

/// How long a steady receiver waits for a message before it asks what it has missed.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// How long a churn of receivers goes on, and how long each of them stays open.
const CHURN_TIME: Duration = Duration::from_secs(4);
const CHURN_LIFETIME: Duration = Duration::from_millis(100);

/// An open receiver or tap.
struct Session<T: Message> {
    channel: Channel,
    id: EndId,
    options: ReceiverOptions,
    receiver: Receiver<T>,
}

pub(super) fn start(channel: &Channel) {
    let (own, name, process) = (channel.own(), channel.name(), &channel.process);
    let repeat = |is_tap| {
        let own = channel.clone();
        channel.repeat(format!("a receiver of {name}"), 5000, move || session(own.clone(), is_tap));
    };
    if own.has_receivers {
        (0..pick(&[0, 1, 1, 2])).for_each(|_| repeat(false));
        process.spawn_work(format!("opening a receiver of {name}"), open_steady(channel.clone()));
    }
    if channel.plan().uses(Feature::Taps, 0.3) {
        repeat(true);
    }
    if own.has_receivers && !own.has_sends && channel.plan().uses(Feature::MayMiss, 0.2) {
        process.spawn(never_read(channel.clone()));
    }
    let may_churn = own.has_broadcasts && own.is_prompt && !own.has_sends;
    let is_wanted = channel.plan().focus == Some(Focus::Churn) && channel.number == 0;
    if may_churn && (is_wanted || channel.plan().uses(Feature::Churn, 0.15)) {
        process.spawn_work(format!("the churn of {name}"), churn(channel.clone()));
    }
    if let Some(name) = own.dead_letters.filter(|_| process.id.machine < 2) {
        process.spawn(read_dead_letters(channel.clone(), name));
    }
}

/// Opens one more receiver, which must get the value that `keep_last` has retained.
pub(super) fn conclude(channel: &Channel) {
    if channel.own().publishers == 0 {
        return;
    }
    let options = ReceiverOptions { is_steady: true, ..draw_options(channel) };
    let opening = Session::<New>::open(channel.clone(), options);
    channel.process.spawn_work("the last receiver".into(), async move {
        let Some(session) = opening.await else {
            return;
        };
        session.channel.process.clone().spawn(session.run_steady());
        sleep(QUIET_TIME).await;
    });
}

fn draw_options(channel: &Channel) -> ReceiverOptions {
    let plan = channel.plan();
    let is_small =
        plan.focus == Some(Focus::Contention) || plan.uses(Feature::LowLimits, 0.8) || chance(0.3);
    ReceiverOptions {
        capacity: if is_small { pick(&[1, 2, 8]) } else { 1000 },
        capacity_bytes: if is_small { pick(&[1, 20_000, 200_000]) } else { 200_000 },
        may_miss: plan.uses(Feature::MayMiss, 0.4),
        settles_on_next: plan.uses(Feature::SettleOnNext, 0.4),
        ..ReceiverOptions::default()
    }
}

async fn session(channel: Channel, is_tap: bool) -> Option<()> {
    let options = ReceiverOptions { is_tap, is_old: channel.is_old(), ..draw_options(&channel) };
    // Some of these are cancelled while they open.
    let deadline = channel.deadline(pick(&[20, 20_000, 20_000, 20_000]));
    if options.is_old {
        timeout_at(deadline, Session::<Old>::open(channel, options))
            .await
            .ok()??
            .run()
            .await
    } else {
        timeout_at(deadline, Session::<New>::open(channel, options))
            .await
            .ok()??
            .run()
            .await
    }
}

async fn open_steady(channel: Channel) {
    channel.steady_start(channel.own().is_prompt).await;
    let options = ReceiverOptions { is_steady: true, ..draw_options(&channel) };
    if let Some(session) = Session::<New>::open(channel.clone(), options).await {
        channel.process.spawn(session.run_steady());
    }
}

/// A receiver that may miss must hold up neither broadcasts nor flushes, even if it is never read.
async fn never_read(channel: Channel) {
    let options = ReceiverOptions { may_miss: true, ..draw_options(&channel) };
    let _open = Session::<New>::open(channel, options).await;
    pending().await
}

/// Opens receivers faster than they can answer a sender. A broadcast must not wait for one after the other.
async fn churn(channel: Channel) {
    channel.pause(2000).await;
    let end = Instant::now() + CHURN_TIME;
    while Instant::now() < end && channel.pause(30).await {
        let options = ReceiverOptions { may_miss: true, ..draw_options(&channel) };
        let opening = Session::<New>::open(channel.clone(), options);
        channel.process.spawn(async move {
            let Some(session) = opening.await else {
                return;
            };
            sleep(CHURN_LIFETIME).await;
            session.channel.record(Event::Closing(session.id));
        });
    }
}

async fn read_dead_letters(channel: Channel, name: &'static str) {
    channel.steady_start(false).await;
    let opened = channel.node.receiver::<DeadLetter<New>>(name).await;
    let Some(mut letters) = channel.expect("opening a receiver", opened) else {
        return;
    };
    while let Some(Some(letter)) = channel.expect("a dead letter", letters.recv_delivery().await) {
        let content = letter.value.message.content(letter.headers());
        channel.record(Event::DeadLetter(content, letter.value.attempts));
    }
}

impl<T: Message> Session<T> {
    async fn open(channel: Channel, options: ReceiverOptions) -> Option<Self> {
        let (node, name) = (&channel.node, channel.name());
        let open = if options.is_tap {
            node.tap::<T>(name)
        } else {
            node.receiver::<T>(name)
        };
        let mut open = open.capacity(options.capacity).capacity_bytes(options.capacity_bytes);
        if options.may_miss {
            open = open.may_miss();
        }
        if options.settles_on_next {
            open = open.settle_on_next();
        }
        if !options.is_tap {
            channel.record(Event::ConsumerOpening(name));
        }
        let receiver = channel.expect("opening a receiver", open.await)?;
        let id = channel.opened(name, End::Receiver(options));
        Some(Self { channel, id, options, receiver })
    }

    /// Receives for a while, and then closes in one of the possible ways.
    async fn run(mut self) -> Option<()> {
        let deadline = self.channel.deadline(pick(&[100, 3000, 10_000]));
        while Instant::now() < deadline
            && let Ok(received) = timeout_at(deadline, self.receive()).await
        {
            let (id, value) = received?;
            self.stall().await;
            if self.options.settles_on_next && !self.options.is_tap && chance(0.05) {
                return self.hand_back_with(id, value).await;
            }
        }
        self.channel.record(Event::Closing(self.id));
        match fastrand::u8(..3) {
            0 => self.receiver.hand_back().await,
            1 => {
                self.receiver.close();
                while self.receive().await.is_some() {}
            }
            _ => {}
        }
        Some(())
    }

    async fn run_steady(mut self) {
        loop {
            match timeout(IDLE_TIME, self.receive()).await {
                Ok(None) => return,
                Ok(Some(_)) => self.stall().await,
                Err(_) => match self.receiver.take_missed() {
                    0 => {}
                    missed => self.channel.record(Event::Missed(self.id, missed)),
                },
            }
        }
    }

    /// Returns the next readable message, or `None` at the end. Cancel-safe.
    async fn receive(&mut self) -> Option<(MessageId, T)> {
        let delivery = loop {
            match self.receiver.recv_delivery().await {
                Err(RecvError::Undecodable { .. }) => {
                    self.channel.record(Event::Undecodable(self.id));
                }
                Err(RecvError::Gap) => self.channel.record(Event::Gap(self.id)),
                result => break self.channel.expect("recv", result)?,
            }
        };
        let Some(delivery) = delivery else {
            self.channel.record(Event::Drained(self.id));
            return None;
        };
        let content = delivery.value.content(delivery.headers());
        let dchan::Delivery { value, from, rerouted, redelivered, missed, .. } = delivery;
        let arrival = Arrival { from, rerouted, redelivered, missed };
        self.channel.record(Event::Received(self.id, content, arrival));
        Some((content.id, value))
    }

    /// Sometimes stops reading for a while. On a prompt channel, only those do that must not hold up anything.
    async fn stall(&mut self) {
        let own = self.channel.own();
        let is_harmless = self.options.is_tap || (self.options.may_miss && !own.has_sends);
        if (is_harmless || !own.is_prompt) && self.channel.is_active() && chance(0.15) {
            self.channel.pause(pick(&[30, 300, 3000])).await;
        }
    }

    async fn hand_back_with(self, id: MessageId, value: T) -> Option<()> {
        self.channel.record(Event::Settled(self.id, id, Outcome::HandedBack));
        self.channel.record(Event::Closing(self.id));
        if !self.receiver.hand_back_with(vec![value]).await.is_empty() {
            self.channel.record(Event::Settled(self.id, id, Outcome::Done));
        }
        Some(())
    }
}
