//! `dchan top`: monitors a cluster in the terminal.
//!
//! [`session`] applies snapshots and key presses to the [`state`], and has [`draw`] render it. [`once`] prints a single
//! report instead.
//!
//! - An *entity* is a channel, a service or a node. Its *path* is `channel/NAME`, `service/NAME` or `node/NAME`.
//! - A *trouble* is a problem that the snapshot reports. The *level* is its severity, which a *mark* (`!` or `!!`) shows.
//! - A *page* has troubles, and tables below them. The first page lists all entities, and `Enter` opens the page of one.
//! - The *selected* line is the trouble or row that the keys apply to.

mod batches;
mod body;
mod chart;
mod clock;
mod details;
mod dispatch;
mod draw;
mod footer;
mod grid;
mod help;
mod keys;
mod layout;
mod look;
mod once;
mod outboxes;
mod page;
mod repeats;
mod row;
mod screen;
mod session;
mod state;
mod tables;
#[cfg(test)]
mod tests;
mod text;
mod topics;
mod troubles;

use dchan::overview::Snapshot;

use crate::{
    args::TopArgs,
    exit::{Exit, Failure},
    node::{shut_down, start_viewer},
    stop::Stop,
    terminal::understands_escapes,
};

/// Runs `dchan top`.
pub(crate) async fn run(args: TopArgs, stop: Stop) -> Result<Exit, Failure> {
    let can_be_interactive = understands_escapes(std::io::stdout());
    if args.once || args.json || !can_be_interactive {
        return once::run(args, stop).await;
    }

    let node = start_viewer(&args.node, &stop).await?;
    let done = session::run(&node, &stop).await;
    shut_down(node).await;
    done
}

/// Whether any node has answered.
fn is_answered(snapshot: &Snapshot) -> bool {
    // `silent` is the seconds since the node last responded, and 0 while it responds.
    snapshot.nodes.iter().any(|node| node.silent == 0.0)
}
