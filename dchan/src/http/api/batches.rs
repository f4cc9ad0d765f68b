//! Shows the counts of a batch.

use hyper::StatusCode;

use super::{Backend, Params, Problem, json, queues::queues};
use crate::{
    http::{answers::Answer, job_json::describe_batch},
    parse::job_id,
};

pub(super) async fn counts(backend: &Backend, id: &str, params: Params) -> Result<Answer, Problem> {
    params.finish()?;
    let id = job_id(id).map_err(|why| Problem::invalid(format!("the id of the batch: {why}")))?;

    let queues = queues(backend)?;
    let Some(counts) = queues.client().batch_counts(id).await? else {
        let detail = "no such batch: it has no job yet, or it is forgotten";
        return Err(Problem::new(StatusCode::NOT_FOUND, detail));
    };
    Ok(json(StatusCode::OK, &describe_batch(id, &counts)))
}
