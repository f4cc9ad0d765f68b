//! `dchan publish`: publishes the input as events of a topic.

use bytes::Bytes;
use dchan::{Headers, JobId, Publish, Published, Topic};
use dchan_jobs::internal::MAX_EVENT_LEN;
use futures::FutureExt;
use tracing::{info, warn};

use crate::{
    args::PublishArgs,
    exit::{Exit, Failure},
    log::TARGET,
    node::{give_up_when_cut_off, shut_down, start_with_http},
    payload::Payload,
    push_input::{PushInput, payload_of},
    push_session::{Counted, NotPushed, PushSession, PushTarget, Pushing},
    stop::Stop,
};

/// Runs `dchan publish`.
pub(crate) async fn run(args: PublishArgs, stop: Stop) -> Result<Exit, Failure> {
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;

    // Each event after the first would be skipped as its duplicate.
    let mut input = PushInput::new(&args.input);
    if args.id.is_some() {
        stop.unless_stopped(input.expect_one("unlike --ids, --id takes one event"))
            .await??;
    }

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    // If the node loses its cluster for good, this requests `stop`, so that the summary is still printed.
    let _watching = give_up_when_cut_off(&node, &stop);
    let topic = match node.topic(args.topic.as_str()).await {
        Ok(topic) => topic,
        Err(error) => {
            shut_down(node).await;
            return Err(Failure::new(Exit::Start, error));
        }
    };
    info!(target: TARGET, addr = %node.addr(), topic = %args.topic, "ready");

    let base_id = args.ids;
    let waits_for_room = args.wait_for_room;
    let publisher = Publisher { topic, args, headers, unrouted: 0, missed: 0 };
    let mut session = PushSession::new(publisher, input, base_id, waits_for_room);
    let result = session.push_all(&stop).await;

    shut_down(node).await;
    session.report(result)
}

/// Publishes messages, with the options of the command.
struct Publisher {
    topic: Topic<Payload>,
    args: PublishArgs,
    headers: Headers,
    /// How many events had no subscriber. The library warns of them.
    unrouted: u64,
    /// How many jobs were not added, because their queues were full and may miss events.
    missed: usize,
}

impl PushTarget for Publisher {
    const VERB: &str = "published";
    const STORED: &str = "published";

    type Outcome = Published;

    fn push(&mut self, message: Bytes, id: Option<JobId>) -> Result<Pushing<Published>, String> {
        let event = payload_of(message, &self.args.input, MAX_EVENT_LEN as u64)?;
        let publish = self.publish(event, id);
        Ok(async move { publish.await.map_err(NotPushed::from) }.boxed())
    }

    fn describe_excess() -> String {
        // Such a line is not sent, so the leader cannot name its own limit.
        format!(
            "is too long: expected at most {MAX_EVENT_LEN} bytes, or the founders' `limits.message` if that is lower"
        )
    }

    fn count(&mut self, published: Published) -> Counted {
        if published.missed() > 0 && self.missed == 0 {
            warn!(target: TARGET, "a subscriber is full, and misses events: `dchan jobs` shows which");
        }
        self.missed += published.missed();
        if published.queues() == 0 && published.missed() == 0 {
            self.unrouted += 1;
        }

        if published.known() > 0 && published.known() == published.queues() {
            Counted::Known
        } else {
            Counted::Pushed
        }
    }

    fn more_counts(&self) -> String {
        format!(" unrouted={} missed={}", self.unrouted, self.missed)
    }
}

impl Publisher {
    fn publish(&self, event: Payload, id: Option<JobId>) -> Publish<Payload> {
        let args = &self.args;
        let mut publish = self.topic.publish(event).headers(self.headers.clone());
        if let Some(id) = id.or(args.id) {
            publish = publish.id(id);
        }
        if let Some(time) = args.remember {
            publish = publish.remember(time);
        }
        if let Some(delay) = args.after {
            publish = publish.after(delay);
        }
        if let Some(time) = args.expires_after {
            publish = publish.expires_after(time);
        }
        if let Some(priority) = args.priority {
            publish = publish.priority(priority.into());
        }
        if let Some(group) = &args.group {
            publish = publish.group(group);
        }
        publish
    }
}
