//! The arguments of `dchan schedule`.

use std::time::Duration;

use clap::ArgGroup;
use dchan::{Cron, Namespace, internal::duration};

use super::{
    NodeArgs,
    queue::{PriorityArg, short_name},
    timeout::TimeoutArgs,
};

/// All other arguments but the queue. clap would waive their `requires`, because what they require conflicts with `--retain`.
const NOT_WITH_RETAIN: [&str; 8] =
    ["name", "change", "zone", "allow_overlap", "priority", "group", "json", "text"];

#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("timing").requires("name")), group(ArgGroup::new("change")))]
pub(crate) struct ScheduleArgs {
    /// The queue that gets the jobs; without it, the schedules of all queues are listed
    #[arg(value_name = "QUEUE", value_parser = Namespace::new)]
    pub(crate) queue: Option<Namespace>,
    /// The schedule to declare or change
    #[arg(value_name = "NAME", value_parser = short_name, requires = "change")]
    pub(crate) name: Option<String>,
    /// Tick at the times of a cron expression: MINUTE HOUR DAY MONTH WEEKDAY, such as '0 3 * * *'
    ///
    /// If neither day field is *, a day matches either; with + before the weekday, it must match both. An
    /// expression that may mean two things is refused, with the spelling of each.
    /// A sixth field in front is the second. A time that daylight saving leaves out ticks right after the gap, and one that
    /// it repeats ticks once.
    #[arg(long, value_name = "EXPRESSION", value_parser = Cron::new, groups = ["timing", "change"])]
    pub(crate) cron: Option<Cron>,
    /// The time zone of --cron, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "cron", conflicts_with_all = ["every", "remove", "pause", "resume", "run_now"])]
    pub(crate) zone: Option<String>,
    /// Tick at this interval, such as 2s or 1h. The first tick comes one interval after the first declaration
    #[arg(long, value_name = "TIME", value_parser = interval, groups = ["timing", "change"])]
    pub(crate) every: Option<Duration>,
    /// Add a job at each tick, even while that of the previous tick is waiting or running
    #[arg(long, requires = "timing")]
    pub(crate) allow_overlap: bool,
    /// The priority of the jobs [default: normal]
    #[arg(long, value_enum, value_name = "PRIORITY", requires = "timing")]
    pub(crate) priority: Option<PriorityArg>,
    /// The group of the jobs
    #[arg(long, value_name = "GROUP", value_parser = short_name, requires = "timing")]
    pub(crate) group: Option<String>,
    /// Remove the schedule. Its jobs stay in the queue
    #[arg(long, requires = "name", group = "change")]
    pub(crate) remove: bool,

    /// Stop its ticks. Declaring it again does not resume it
    #[arg(long, requires = "name", group = "change")]
    pub(crate) pause: bool,

    /// Let it tick again. No missed tick is made up
    #[arg(long, requires = "name", group = "change")]
    pub(crate) resume: bool,

    /// Add its job now, even while it is paused, and print the job's id. As for a tick, its last job must be over
    #[arg(long, requires = "name", group = "change")]
    pub(crate) run_now: bool,

    /// Keep this schedule, remove all others of the queue, and print their names; repeat the option to keep several
    ///
    /// Their jobs stay in the queue. If the queue has no schedule with this name, nothing is removed.
    #[arg(long, value_name = "NAME", value_parser = short_name, requires = "queue", conflicts_with_all = NOT_WITH_RETAIN)]
    pub(crate) retain: Vec<String>,

    /// Parse the job as a JSON value, as `dchan push --json` does. For a list, print machine-readable JSON
    #[arg(long, conflicts_with_all = ["remove", "pause", "resume", "run_now"])]
    pub(crate) json: bool,
    /// Normalize the job's text, as `dchan push --text` does
    #[arg(long, requires = "timing")]
    pub(crate) text: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

/// Parses the value of `--every`.
fn interval(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if time < Duration::from_millis(100) {
        return Err("expected at least 100ms".into());
    }

    Ok(time)
}
