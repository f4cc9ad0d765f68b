//! Finds the local queues in a node's data directory, and runs a mover for each.

use std::{
    io,
    path::{self, Path, PathBuf},
    sync::Arc,
};

use dchan_core::internal::environment;
use dchan_report::internal::{MoveReport, Obstacle};
use futures::future::join_all;
use tokio::time::sleep;
use tracing::warn;

use super::{
    directory::LocalDir,
    mover::{Mover, RETRY_DELAY},
};
use crate::node::replicated::Replicated;

/// Moves the jobs of the local queues in a data directory, in the background. [`Replicated::moves`] tells how far that is.
pub fn move_local_queues(replicated: &Arc<Replicated>, data_dir: &Path) {
    let moving = move_all(replicated.clone(), data_dir.to_owned());
    replicated
        .moves
        .task
        .spawn_on(environment::task(Box::pin(moving)), &replicated.runtime);
}

async fn move_all(replicated: Arc<Replicated>, data_dir: PathBuf) {
    let dirs = find(&replicated, &data_dir).await;
    let movers = dirs.into_iter().map(|dir| Mover::new(replicated.clone(), dir).run());
    join_all(movers).await;
}

/// Lists the local queues. For as long as that fails, the whole data directory is reported, until the node stops.
async fn find(replicated: &Replicated, data_dir: &Path) -> Vec<LocalDir> {
    let moves = &replicated.moves;
    let shown = data_dir.display().to_string();
    loop {
        let path = data_dir.to_owned();
        let listed = environment::spawn_reading(move || list(&path)).await;
        match listed.unwrap_or_else(|error| Err(error.into())) {
            Ok(dirs) => {
                moves.forget(&shown);
                return dirs;
            }
            Err(error) => moves.publish(MoveReport {
                queue: "*".into(),
                dir: shown.clone(),
                obstacle: Some(Obstacle::Waiting(format!("cannot list them: {error}"))),
                ..MoveReport::default()
            }),
        }

        tokio::select! {
            biased;
            () = replicated.node.closing() => return Vec::new(),
            () = sleep(RETRY_DELAY) => {}
        }
    }
}

/// Returns the local queues with absolute paths, which a report can name. Blocks.
fn list(data_dir: &Path) -> io::Result<Vec<LocalDir>> {
    let data_dir = path::absolute(data_dir)?;
    if let Err(error) = LocalDir::empty_trash(&data_dir) {
        warn!(%error, "cannot remove the files of a local queue whose jobs have moved");
    }
    LocalDir::in_data_dir(&data_dir)
}
