//! Lists, pauses, resumes and runs the schedules of a queue.

use dchan_core::Namespace;
use dchan_jobs::ScheduleStatus;
use hyper::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::{
    Backend, Params, Problem, json,
    queues::{check_exists, push_answer, queues},
    route::ScheduleRoute,
};
use crate::http::answers::Answer;

/// Answers a request about the schedules of a queue. `name` is the schedule, still percent-encoded, or empty for the
/// list.
pub(super) async fn answer(
    backend: &Backend,
    queue: &Namespace,
    name: &str,
    route: ScheduleRoute,
    params: Params,
) -> Result<Answer, Problem> {
    params.finish()?;
    let name = percent_decode_str(name)
        .decode_utf8()
        .map_err(|_| Problem::invalid("the schedule is not UTF-8"))?;

    let queues = queues(backend)?;
    let client = queues.client();
    check_exists(client, queue).await?;

    match route {
        ScheduleRoute::List => {
            let schedules = client.schedules(queue).await?;
            let described: Vec<_> = schedules.iter().map(describe).collect();
            Ok(json(StatusCode::OK, &json!({"schedules": described})))
        }
        ScheduleRoute::Pause | ScheduleRoute::Resume => {
            let is_paused = route == ScheduleRoute::Pause;
            let exists = client.set_schedule_paused(queue, &name, is_paused).await?;
            if !exists {
                return Err(no_such_schedule());
            }
            Ok(json(StatusCode::OK, &json!({"paused": is_paused})))
        }
        ScheduleRoute::Run => match client.run_schedule(queue, &name).await? {
            Some(outcome) => Ok(push_answer(outcome)),
            None => Err(no_such_schedule()),
        },
    }
}

fn no_such_schedule() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "the queue has no such schedule")
}

fn describe(schedule: &ScheduleStatus) -> Value {
    let next = schedule.next.and_then(|time| jiff::Timestamp::try_from(time).ok());
    json!({
        "name": schedule.name,
        "timing": schedule.timing.to_string(),
        "paused": schedule.is_paused,
        "next": next.map(|time| time.to_string()),
        "last_job": schedule.last_job.map(|job| job.to_string()),
        "last_status": schedule.last_status.map(|status| status.to_string()),
        "skipped": schedule.skipped,
        "problem": schedule.problem,
    })
}
