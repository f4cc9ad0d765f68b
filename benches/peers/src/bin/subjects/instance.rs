//! One instance of the application. It has a task for each subscription, as a server has for each WebSocket, and
//! publishes on a fixed schedule that waits for no subscriber (an open loop).
//!
//! It prints its address once it has subscribed, reads the time of the start, and prints its outcome.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use anyhow::Context;
use dchan_benches::clock;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::{
    task::{AbortHandle, JoinSet, spawn_blocking, yield_now},
    time::sleep,
};

use crate::{
    bus::{Bus, Event, Events},
    plan::{Audience, Plan, ROOMS, Subject},
    prompts::{Prompt, Prompts},
    tally::{self, Tally},
};

/// How many subscriptions are opened at a time before the start.
const OPENED_AT_ONCE: usize = 1000;
/// The most messages that a publisher which is behind hands over before it lets other tasks run.
const MAX_BATCH: usize = 256;
/// A message that has not arrived so many seconds after the last one was due counts as missing.
const GRACE_SECS: f64 = 1.0;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) async fn run(
    bus: impl Bus,
    plan: Plan,
    number: u64,
    prompts: Prompts,
) -> anyhow::Result<()> {
    let bus = Arc::new(bus);
    let prompts = Arc::new(prompts);
    let tally = Arc::new(Tally::new(plan));
    let mut rooms = Rooms { tally: tally.clone(), readers: JoinSet::new(), open: VecDeque::new() };
    rooms.open_first(&*bus, plan, number).await?;
    let expected = plan.expected_by(number);
    println!("{}", bus.address());

    let start: f64 = read_line().await?.trim().parse().context("no time for the start")?;
    let schedule = Schedule { plan, number, start };
    let publishing = tokio::spawn(publish(bus.clone(), schedule));
    let answering = tokio::spawn(publish_first_messages(bus.clone(), plan, prompts.clone()));
    rooms.keep_changing(&*bus, schedule, &prompts).await?;
    publishing.await??;

    while tally.received() < expected && !schedule.is_over() {
        sleep(POLL_INTERVAL).await;
    }

    rooms.check_readers()?;
    if answering.is_finished() {
        answering.await??;
    }
    println!("{}", serde_json::to_string(&tally.outcome())?);
    // The other instances may still need this one. The driver ends it.
    read_line().await.map(drop)
}

async fn read_line() -> anyhow::Result<String> {
    let line = spawn_blocking(|| std::io::stdin().lines().next()).await?;
    Ok(line.context("the driver has ended")??)
}

/// The plan of a run that has begun, for the instance with this number.
#[derive(Clone, Copy)]
struct Schedule {
    plan: Plan,
    number: u64,
    start: f64,
}

impl Schedule {
    /// Whether an instance that is behind gives up.
    fn is_over(&self) -> bool {
        clock::now() > self.start + self.plan.secs + GRACE_SECS
    }
}

/// Publishes this instance's messages when they are due.
async fn publish(bus: Arc<impl Bus>, schedule: Schedule) -> anyhow::Result<()> {
    let Schedule { plan, number, start } = schedule;
    let mut messages = plan.turns(number, 0..plan.scheduled()).peekable();
    while let Some(&next) = messages.peek() {
        sleep_until(start + plan.due(next)).await;
        if schedule.is_over() {
            break;
        }

        // Timers have steps of a millisecond, so at high rates several messages are due.
        let now = clock::now();
        let mut batch = Vec::new();
        while batch.len() < MAX_BATCH
            && let Some(id) = messages.next_if(|id| start + plan.due(*id) <= now)
        {
            let message = tally::message(plan, id, start + plan.due(id), now);
            batch.push((plan.subject_of(id).text(), message));
        }
        if !batch.is_empty() {
            bus.publish(batch).await?;
        }
    }
    Ok(())
}

/// Returns only if it fails.
async fn publish_first_messages(
    bus: Arc<impl Bus>,
    plan: Plan,
    prompts: Arc<Prompts>,
) -> anyhow::Result<()> {
    loop {
        let Prompt { room, since } = prompts.recv().await?;
        let message = tally::message(plan, plan.first_message_of(room), since, clock::now());
        bus.publish(vec![(Subject::Room(room).text(), message)]).await?;
    }
}

/// Lets other tasks run even if the time has passed.
pub(crate) async fn sleep_until(time: f64) {
    match Duration::try_from_secs_f64(time - clock::now()) {
        Ok(pause) => sleep(pause).await,
        Err(_) => yield_now().await,
    }
}

/// The rooms of this instance.
struct Rooms {
    tally: Arc<Tally>,
    readers: JoinSet<anyhow::Result<()>>,
    /// The open rooms with their readers, the oldest first.
    open: VecDeque<(u64, AbortHandle)>,
}

impl Rooms {
    async fn open_first(&mut self, bus: &impl Bus, plan: Plan, number: u64) -> anyhow::Result<()> {
        let rooms: Vec<_> = plan.turns(number, 0..ROOMS).collect();
        let subscribing: Vec<_> =
            rooms.iter().map(|room| bus.subscribe(Subject::Room(*room).text())).collect();
        let all: Vec<_> = stream::iter(subscribing).buffered(OPENED_AT_ONCE).try_collect().await?;

        for (room, events) in rooms.into_iter().zip(all) {
            self.add(room, events);
        }
        if plan.to == Audience::All {
            let events = bus.subscribe(Subject::All.text()).await?;
            self.readers.spawn(read(self.tally.clone(), Subject::All, events));
        }
        bus.settle().await
    }

    /// Closes and opens this instance's rooms when that is due, until the end of the run.
    async fn keep_changing(
        &mut self,
        bus: &impl Bus,
        schedule: Schedule,
        prompts: &Prompts,
    ) -> anyhow::Result<()> {
        let Schedule { plan, number, start } = schedule;
        for room in plan.turns(number, plan.new_rooms()) {
            let (oldest, reader) = self.open.pop_front().context("no room is open")?;
            sleep_until(start + plan.closing_time(oldest)).await;
            if schedule.is_over() {
                break;
            }

            reader.abort();
            let since = clock::now();
            let opening = bus.subscribe(Subject::Room(room).text());
            let closing = bus.unsubscribe(Subject::Room(oldest).text());
            let (events, ()) = tokio::try_join!(opening, closing)?;
            self.add(room, events);

            if plan.first_messages {
                bus.settle().await?;
                prompts.send(plan.partner_for(room), Prompt { room, since }).await?;
            }
        }
        Ok(())
    }

    fn add(&mut self, room: u64, events: Events) {
        let reader = self.readers.spawn(read(self.tally.clone(), Subject::Room(room), events));
        self.open.push_back((room, reader));
    }

    /// Fails if a reader has.
    fn check_readers(&mut self) -> anyhow::Result<()> {
        while let Some(ended) = self.readers.try_join_next() {
            match ended {
                Err(error) if error.is_cancelled() => {}
                ended => ended??,
            }
        }
        Ok(())
    }
}

async fn read(tally: Arc<Tally>, subject: Subject, mut events: Events) -> anyhow::Result<()> {
    while let Some(event) = events.try_next().await? {
        match event {
            Event::Message(message) => tally.on_message(subject, &message)?,
            Event::Gap => tally.on_gap(),
        }
    }
    Ok(())
}
