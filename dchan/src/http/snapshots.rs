//! Takes snapshots on request, and shares each among all who ask at about the same time.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{Node, internal::escape_json};
use hyper::StatusCode;
use tokio::{sync::Mutex, time::Instant};

use super::answers::{Answer, ok, text};
use crate::overview::Overview;

/// For how long the page is given the same snapshot. It asks each second, and should then get a new one.
const MAX_AGE: Duration = Duration::from_millis(800);
/// After this long without a request, nobody was watching.
const MAX_GAP: Duration = Duration::from_secs(5);

/// The request that holds the lock takes a snapshot for all that wait behind it.
#[derive(Debug)]
pub(super) struct Snapshots(Mutex<State>);

#[derive(Debug)]
struct State {
    overview: Overview,
    /// The latest snapshot as JSON, with the time at which it was complete.
    latest: Option<(Instant, Bytes)>,
}

impl Snapshots {
    pub(super) fn new(node: &Node) -> Self {
        Self(Mutex::new(State { overview: Overview::new(node), latest: None }))
    }

    /// Answers with a recent snapshot. It does not wait for the next one, because all tabs of a browser share six
    /// connections, and a click must find a free one.
    pub(super) async fn recent(&self) -> Answer {
        match self.json(MAX_AGE).await {
            Ok(json) => ok("application/json", json),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }

    /// Waits for the next snapshot (long polling), and answers with a server-sent event that says to ask again soon.
    pub(super) async fn next_event(&self) -> Answer {
        match self.json(Duration::ZERO).await {
            Ok(json) => {
                let event = [b"retry: 500\ndata: ", &json[..], b"\n\n"].concat();
                ok("text/event-stream", event.into())
            }
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }

    async fn json(&self, max_age: Duration) -> serde_json::Result<Bytes> {
        let asked = Instant::now();
        let mut state = self.0.lock().await;
        if let Some((made, json)) = &state.latest
            && *made + max_age >= asked
        {
            return Ok(json.clone());
        }

        if state.latest.as_ref().is_some_and(|(made, _)| made.elapsed() > MAX_GAP) {
            state.overview.warm_up_again();
        }

        let snapshot = state.overview.next().await;
        let json = Bytes::from(escape_json(serde_json::to_string(&snapshot)?));
        state.latest = Some((Instant::now(), json.clone()));
        Ok(json)
    }
}
