//! Distributes the view to *watchers*, the nodes that do not run Raft. A watcher fetches the complete view from a node
//! that has the log, and then subscribes to incremental updates (rules `view-updates` and `view-freshness`).
//!
//! `watch` and `update` are the watcher's side. `answer`, `publish` and `pacer` are the side of its *source*, the node
//! that it has subscribed to. With `refresh`, any node can ask the leader at once.

mod answer;
mod pacer;
mod publish;
mod refresh;
mod update;
mod watch;

pub(crate) use answer::answer;
pub(crate) use publish::publish;
pub(crate) use refresh::refresh;
#[cfg(feature = "fuzzing")]
pub(crate) use update::DecodedUpdate;
pub(crate) use watch::{fetch_view, fetch_voters, on_changed, watch};
