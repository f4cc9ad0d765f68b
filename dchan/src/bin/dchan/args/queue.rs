//! The arguments of `dchan push` and `dchan jobs`.

use std::{path::PathBuf, time::Duration};

use clap::ValueEnum;
use dchan::{JobId, JobState, Namespace};

use super::{NodeArgs, duration::delay, header, path::path};

#[derive(Debug, clap::Args)]
pub(crate) struct PushArgs {
    /// The name of the queue, and of the channel whose workers get the jobs
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) queue: Namespace,
    /// Let no worker have the jobs before that time is over, such as 0, 30s, 5m or 1h30m
    #[arg(long, value_name = "TIME", value_parser = delay)]
    pub(crate) after: Option<Duration>,
    /// Push nothing while a job with this key is in the queue
    #[arg(long, value_name = "KEY")]
    pub(crate) unique: Option<String>,
    /// How many times workers may begin a job, 1 to 15, also those that wait at the same keeper. Give it with each push [default: 15, or as last set at that keeper]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=15))]
    pub(crate) attempts: Option<u8>,
    /// Have so many other nodes store each job, which go on if the first one is lost. Give it with each push [default: 0, or as last set at that keeper]
    #[arg(long, value_name = "N")]
    pub(crate) copies: Option<usize>,
    /// Add a header to each job: a text that its worker finds by the key. May be given several times
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Jobs are JSON: a program gets each one as a value of its own type, as from `serde_json`
    ///
    /// Values may be pretty-printed, or one in each line. Empty lines and byte order marks are skipped, and UTF-16 is
    /// converted. What is no JSON is not pushed, and counts as returned.
    #[arg(long)]
    pub(crate) json: bool,
    /// Lines are text, as Windows saves it: convert UTF-16, strip byte order marks and the CR of CRLF, skip blank lines
    #[arg(long, conflicts_with_all = ["null", "files"])]
    pub(crate) text: bool,
    /// Jobs on stdin end with a NUL byte instead of a newline
    #[arg(short = '0', long)]
    pub(crate) null: bool,
    /// Push each of these files as one job, as it is, instead of the lines of stdin; `-` is all of stdin
    #[arg(long = "file", value_name = "FILE", value_parser = path(), num_args = 1.., conflicts_with = "null")]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobsArgs {
    /// The queue whose jobs to show; without it, all queues and how many jobs they have
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) queue: Option<Namespace>,
    /// Only jobs in this state
    #[arg(long, value_enum, value_name = "STATE", requires = "queue")]
    pub(crate) state: Option<ShownState>,
    /// Show at most so many jobs of each state: up to 1000
    #[arg(long, value_name = "N", default_value_t = 20, requires = "queue")]
    pub(crate) count: usize,
    /// Give a job its next attempt now, with all attempts that it had at first: its id, or `failed` for all that have failed
    #[arg(long, value_name = "JOB", value_parser = WhichJobs::parse, requires = "queue", group = "change")]
    pub(crate) retry: Option<WhichJobs>,
    /// Throw a job away: its id, or `failed`, `waiting`, `delayed` or `all`. Jobs that workers have stay
    #[arg(long, value_name = "JOB", value_parser = Discarded::parse, requires = "queue", group = "change")]
    pub(crate) discard: Option<Discarded>,
    /// Delete the queue with all of its jobs and settings
    #[arg(long, requires = "queue", group = "change")]
    pub(crate) delete: bool,
    /// Give workers no more jobs of the queue, also after a restart
    #[arg(long, requires = "queue", group = "change")]
    pub(crate) pause: bool,
    /// End a pause
    #[arg(long, requires = "queue", group = "change")]
    pub(crate) resume: bool,
    /// Print JSON, for programs
    #[arg(long, conflicts_with = "change")]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// The jobs that a change is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhichJobs {
    AllFailed,
    One(JobId),
}

impl WhichJobs {
    fn parse(text: &str) -> Result<Self, &'static str> {
        if text == "failed" {
            return Ok(Self::AllFailed);
        }
        // As a uuid is written, too.
        let digits = text.replace('-', "");
        let id = digits.parse().ok().filter(|_| digits.len() == 32);
        id.map(Self::One).ok_or("expected the id of a job, which has 32 digits, or `failed`")
    }
}

/// The jobs that `--discard` is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Discarded {
    Jobs(WhichJobs),
    /// All in this state or, without one, in any.
    All(Option<JobState>),
}

impl Discarded {
    fn parse(text: &str) -> Result<Self, &'static str> {
        Ok(match text {
            "waiting" => Self::All(Some(JobState::Waiting)),
            "delayed" => Self::All(Some(JobState::Delayed)),
            "all" => Self::All(None),
            _ => Self::Jobs(WhichJobs::parse(text).map_err(|_| {
                "expected the id of a job, which has 32 digits, or `failed`, `waiting`, `delayed` or `all`"
            })?),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ShownState {
    Waiting,
    Delayed,
    Running,
    Failed,
}
