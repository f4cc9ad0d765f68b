//! Nodes take turns at one receiver or server, on a fixed schedule that never waits for them (an open loop).
//!
//! All senders are in one process, each with its own node and connection. With a process for each, the few cores of a
//! machine would mostly show what it costs to switch between those.

use std::{sync::Arc, thread, time::Duration};

use anyhow::Context;
use futures::future::try_join_all;
use tokio::{
    sync::Mutex,
    task::{JoinSet, spawn_blocking},
    time::{Instant, timeout},
};

use super::{
    next,
    ping::{WARM_UP, percentiles},
};
use crate::{Caller, Msg, Point, Side, clock, report::Report};

/// The time between two turns, however many senders there are.
const INTERVAL: Duration = Duration::from_millis(1);
/// How much longer than planned the receiver waits. That includes the start of the senders.
const OVERTIME: Duration = Duration::from_secs(60);

/// Sends a message in each turn, which carries the time at which that began. The receiver measures.
pub(crate) async fn send<S: Side>(point: &Point, sides: Vec<S>) -> anyhow::Result<Report> {
    let sides: Vec<_> = sides.into_iter().map(|side| Arc::new(Mutex::new(side))).collect();
    let send = |side: Arc<Mutex<S>>, mut message: Msg| async move {
        // A wait for the sender's previous message counts.
        *time_field(&mut message)? = clock::now().to_le_bytes();
        let mut side = side.lock().await;
        side.send(message).await?;
        side.push().await
    };
    let (_, late) = take_turns(point, sides.clone(), send).await?;

    let ends = sides.into_iter().map(|side| async move {
        let side = Arc::into_inner(side).context("a turn has not ended")?;
        side.into_inner().end().await
    });
    try_join_all(ends).await?;
    Ok(Report { late, ..Report::default() })
}

/// Receives the message of each turn, and measures how long it has taken.
pub(super) async fn receive(point: &Point, side: &mut impl Side) -> anyhow::Result<Report> {
    let mut took = vec![None; turn_count(point) as usize];
    let receive_all = async {
        for _ in 0..took.len() {
            let mut message = next(side).await?;
            let secs = clock::now() - f64::from_le_bytes(*time_field(&mut message)?);

            let id = message.id;
            let slot = took.get_mut(id as usize).with_context(|| format!("{id} was not sent"))?;
            anyhow::ensure!(slot.is_none(), "{id} came twice");
            *slot = Some(Duration::try_from_secs_f64(secs)?);
        }
        Ok(())
    };
    let limit = Duration::from_secs_f64(point.secs) + OVERTIME;
    timeout(limit, receive_all).await.context("messages are missing")??;

    Ok(report(took.into_iter().flatten().collect()))
}

/// Makes a call in each turn, and measures how long its answer takes.
pub(crate) async fn ask<C: Caller>(point: &Point, callers: Vec<C>) -> anyhow::Result<Report> {
    let call = |mut caller: C, message: Msg| async move {
        let id = message.id;
        let answer = caller.call(message).await?;
        anyhow::ensure!(answer.id == id, "{id} was asked, and {} answered", answer.id);
        Ok(())
    };
    let (took, late) = take_turns(point, callers.clone(), call).await?;

    try_join_all(callers.into_iter().map(Caller::end)).await?;
    Ok(Report { late, ..report(took) })
}

/// Starts a task for each turn when that is due. Returns how long each has taken, and the p99 of how late they began.
///
/// A turn counts from the start of its task. The time that the timer and a sleeping worker thread need to wake up would
/// otherwise be added to all contenders, and hide a part of their difference.
async fn take_turns<S, F>(
    point: &Point,
    senders: Vec<S>,
    act: impl Fn(S, Msg) -> F + Send + 'static,
) -> anyhow::Result<(Vec<Duration>, f64)>
where
    S: Clone + Send + 'static,
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let count = turn_count(point);
    let body = vec![0; point.size];

    // On a thread, because tokio's timers round up to whole milliseconds.
    let schedule = spawn_blocking(move || {
        let mut turns = JoinSet::new();
        let mut due = Instant::now();
        for (id, sender) in (0..count).zip(senders.iter().cycle()) {
            let action = act(sender.clone(), Msg { id, body: body.clone() });
            due += INTERVAL;
            thread::sleep(due.duration_since(Instant::now()));
            turns.spawn(async move {
                let began = Instant::now();
                action.await?;
                anyhow::Ok(Turn { id, late: began - due, took: began.elapsed() })
            });
        }
        turns
    });

    let turns = schedule.await?.join_all().await;
    let mut turns = turns.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    turns.sort_unstable_by_key(|turn| turn.id);

    let took = turns.iter().map(|turn| turn.took).collect();
    let [_, late, _] = percentiles(after_warm_up(turns.iter().map(|turn| turn.late).collect()));
    Ok((took, late))
}

/// A turn that has ended.
struct Turn {
    id: u64,
    /// From when it was due until it began.
    late: Duration,
    took: Duration,
}

fn turn_count(point: &Point) -> u64 {
    (point.secs / INTERVAL.as_secs_f64()).round() as u64
}

/// Where a message carries the time at which its turn began, by the clock that all processes share.
fn time_field(message: &mut Msg) -> anyhow::Result<&mut [u8; 8]> {
    message.body.first_chunk_mut().context("a message needs 8 bytes for its time")
}

/// Sums up the times of all turns, which are in the order of the schedule.
fn report(took: Vec<Duration>) -> Report {
    let took = after_warm_up(took);
    Report { count: took.len() as u64, percentiles: percentiles(took), ..Report::default() }
}

fn after_warm_up(mut times: Vec<Duration>) -> Vec<Duration> {
    times.split_off(WARM_UP.min(times.len() / 2))
}
