//! The arguments of `dchan publish`.

use std::time::Duration;

use dchan::{
    JobId, Namespace,
    internal::{delay, duration, job_id},
};
use dchan_jobs::internal::check_topic;

use super::{HttpArgs, InputArgs, NodeArgs, PriorityArg, header, short_name, timeout::TimeoutArgs};

#[derive(Debug, clap::Args)]
pub(crate) struct PublishArgs {
    /// The name of the topic, with dots between its parts, such as order.placed
    #[arg(value_name = "TOPIC", value_parser = topic)]
    pub(crate) topic: Namespace,
    /// Delay the jobs by this time, such as 0, 30s, 5m or 1h30m
    #[arg(long, value_name = "TIME", value_parser = delay)]
    pub(crate) after: Option<Duration>,
    /// The priority of the jobs [default: normal]
    #[arg(long, value_enum, value_name = "PRIORITY")]
    pub(crate) priority: Option<PriorityArg>,
    /// Put the jobs into a group, such as a tenant
    #[arg(long, value_name = "GROUP", value_parser = short_name)]
    pub(crate) group: Option<String>,
    /// Remove each job that is still waiting or delayed at this time after its publish. It must exceed the delay
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) expires_after: Option<Duration>,
    /// The id of the one event of the input, as 32 hexadecimal digits or a uuid, which makes the command safe to repeat
    ///
    /// The id of its jobs is derived from this ID and the topic. A queue is skipped while it has that job, and for 15m after
    /// the job is done.
    #[arg(long, value_name = "ID", value_parser = job_id, group = "identified")]
    pub(crate) id: Option<JobId>,
    /// Derive the id of each event from this ID and its position in the input
    ///
    /// Repeat the whole input, never its rest, and give each input its own ID.
    #[arg(long, value_name = "ID", value_parser = job_id, group = "identified")]
    pub(crate) ids: Option<JobId>,
    /// Keep each id taken for this long after its job is over, even if it was cancelled or discarded; 0 frees it at once
    ///
    /// Without this option, an id stays taken for 15m, and only if its job is done.
    #[arg(long, value_name = "TIME", value_parser = delay, requires = "identified")]
    pub(crate) remember: Option<Duration>,
    /// Wait while a subscribed queue is full, instead of failing
    ///
    /// The events keep their order, and the input is read only a little further. Ctrl-C and --timeout end the wait.
    #[arg(long)]
    pub(crate) wait_for_room: bool,
    /// Add a header to each job; may be repeated
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) input: InputArgs,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

fn topic(text: &str) -> Result<Namespace, String> {
    check_topic(text)?;
    Namespace::new(text).map_err(|error| error.to_string())
}
