//! The processes at the two ends of a stream are frozen and killed.
//!
//! One founder, which takes no part; then a caller, and a server with one slot. The caller checks the order of the items.

use std::time::Duration;

use dchan_conformance::cluster::PATIENCE;
use tokio::time::{Instant, sleep};

use crate::{Form, Order, Over, Score, Stage, StreamState, Tempo, stage::eventually};

const CALLER: usize = 1;
const SERVER: usize = 2;

/// The server pauses, stalls and is killed, and then the caller is killed. Healed when the other end has learnt of a kill.
pub async fn frozen_and_killed(over: Over, form: Form) -> Score {
    let mut stage = Stage::new(over, Tempo { lane: Duration::from_secs(30) }, &form);
    stage.start_all(1, 2).await;
    serve(&mut stage).await;

    // This pause outlasts the connection, and the server's place in the view.
    request(&mut stage, 300, PATIENCE);
    wait_for_any(&stage, CALLER, &[StreamState::Running, StreamState::Whole]).await;
    stage.freeze(SERVER);
    sleep(2 * Tempo::REMOVAL).await;
    stage.thaw(SERVER);
    wait_for_any(&stage, CALLER, &[StreamState::Whole, StreamState::Lost]).await;
    wait_for(&stage, SERVER, StreamState::Idle).await;
    stage.well(Instant::now()).await;

    // The caller gives up on a frozen server, which frees the slot when it runs again.
    begin(&mut stage, Duration::from_secs(5)).await;
    stage.freeze(SERVER);
    wait_for(&stage, CALLER, StreamState::Stalled).await;
    stage.thaw(SERVER);
    wait_for(&stage, SERVER, StreamState::Idle).await;
    stage.well(Instant::now()).await;

    begin(&mut stage, PATIENCE).await;
    let killed = Instant::now();
    stage.kill(SERVER);
    wait_for(&stage, CALLER, StreamState::Lost).await;
    let until_error = killed.elapsed();
    stage.start(SERVER);
    stage.well(Instant::now()).await;
    serve(&mut stage).await;

    begin(&mut stage, PATIENCE).await;
    // A closed port proves little to a node that has not dialled it yet, and the new server would wait for `times.lane`.
    sleep(Duration::from_secs(1)).await;
    let killed = Instant::now();
    stage.kill(CALLER);
    wait_for(&stage, SERVER, StreamState::Idle).await;
    let until_free = killed.elapsed();

    stage
        .score("ends of a stream frozen and killed", vec![until_error, until_free])
        .await
}

async fn serve(stage: &mut Stage) {
    stage.order(SERVER, Order::ServeStreams);
    wait_for(stage, SERVER, StreamState::Idle).await;
}

fn request(stage: &mut Stage, count: u64, item_within: Duration) {
    let item_within_millis = item_within.as_millis() as u64;
    stage.order(CALLER, Order::ReadStream { count, item_within_millis });
}

/// Has the caller request an endless stream, and waits until both ends have told of it.
async fn begin(stage: &mut Stage, item_within: Duration) {
    request(stage, u64::MAX, item_within);
    wait_for(stage, CALLER, StreamState::Running).await;
    wait_for(stage, SERVER, StreamState::Running).await;
}

async fn wait_for(stage: &Stage, at: usize, expected: StreamState) {
    wait_for_any(stage, at, &[expected]).await;
}

async fn wait_for_any(stage: &Stage, at: usize, expected: &[StreamState]) {
    let notes = stage.notes(at);
    eventually(|| {
        assert_eq!(notes.failures(), [] as [String; 0], "{at}");
        match notes.with(|told| told.stream) {
            Some(state) if expected.contains(&state) => Ok(()),
            state => Err(format!("the stream of {at} is {state:?}, and not {expected:?}")),
        }
    })
    .await;
}
