//! Says why a selection has found no job.

use dchan_jobs::internal::{Client, NearMiss, Selection};
use tracing::info;

use crate::{log::TARGET, stop::Stop};

/// Names a job that nearly matches, if there is one. The command has its result already, so `stop` only ends this search.
pub(crate) async fn report(client: &Client, selection: &Selection, stop: &Stop) {
    let found = tokio::select! {
        biased;
        () = stop.requested() => return,
        found = NearMiss::find(client, selection) => found,
    };

    match found {
        Ok(Some(near_miss)) => log(&near_miss),
        Ok(None) => {}
        Err(why) => info!(target: TARGET, "it is unknown whether a job nearly matches: {why}"),
    }
}

pub(crate) fn log(near_miss: &NearMiss) {
    info!(target: TARGET, "no job matches, but {near_miss}");
}
