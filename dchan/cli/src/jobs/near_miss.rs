//! Says why a selection has found no job.

use dchan_core::internal::{is_invisible, shell_quoted};
use dchan_jobs::internal::{Client, Condition, NearMiss, Selection};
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
        Ok(Some(near_miss)) => log(&near_miss, selection),
        Ok(None) => {}
        Err(why) => info!(target: TARGET, "it is unknown whether a job nearly matches: {why}"),
    }
}

pub(crate) fn log(near_miss: &NearMiss, selection: &Selection) {
    // A group is selected only by its exact name, which may differ from what a table shows.
    let mut advice = String::new();
    for condition in &selection.conditions {
        if let (Condition::Group(wanted), Some(group)) = (condition, &near_miss.group)
            && wanted != group
        {
            advice = format!(": it has --group={}", to_argument(group));
        }
    }
    info!(target: TARGET, "no job matches, but {near_miss}{advice}");
}

/// Returns a text as it can be typed into a shell. Invisible characters need the quotes `$'…'`, which have escapes.
fn to_argument(text: &str) -> String {
    if text.contains(is_invisible) {
        format!("$'{}'", text.as_bytes().escape_ascii())
    } else {
        shell_quoted(text)
    }
}
