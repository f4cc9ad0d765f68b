//! Runs many seeds of the simulation, or shows the history of one.

use std::{
    io::{self, Write},
    num::{NonZeroU64, NonZeroUsize},
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use clap::{Parser, value_parser};
use dchan_simulation::{
    Report, intervene, migrate, misbehave, operate, publish, record_log, replicate, restore,
    simulate, stream, stress, sweep, take_turns,
};
use jiff::fmt::friendly::SpanParser;
use tokio::time::Instant;
use tracing::Level;

/// A line of progress is printed after this many seeds.
const PROGRESS_SEEDS: u64 = 500;

/// The limit of `--from` and of `--seeds`, so that their sum cannot overflow.
const MAX_SEEDS: u64 = u64::MAX / 2;

/// The options that have no effect on a replay.
const BATCH_OPTIONS: [&str; 7] =
    ["stress", "from", "seeds", "time", "max_failures", "threads", "coverage"];

/// Simulates clusters from seeds, and checks their histories. Exits with code 1 if a seed fails, or none runs.
#[derive(Parser)]
struct Args {
    /// Print the plan, the history and the failures of this seed, and run no others
    #[arg(long, conflicts_with_all = BATCH_OPTIONS)]
    replay: Option<u64>,
    /// The lowest level of the log lines in a replayed history
    #[arg(long, default_value = "warn", requires = "replay", conflicts_with_all = BATCH_OPTIONS)]
    log: Level,
    /// The first seed
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(..=MAX_SEEDS))]
    from: u64,
    /// The number of seeds [default: no limit]
    #[arg(long, value_parser = value_parser!(u64).range(1..=MAX_SEEDS))]
    seeds: Option<u64>,
    /// Start no further seed after this time, such as 2h
    #[arg(long, value_parser = |text: &str| SpanParser::new().parse_unsigned_duration(text))]
    time: Option<Duration>,
    /// Start no further seed after this many have failed
    #[arg(long)]
    max_failures: Option<NonZeroU64>,
    /// The number of seeds that run at a time [default: the number of cores]
    #[arg(long)]
    threads: Option<NonZeroUsize>,
    /// Run in real time on several threads. A failure prints its history, because it does not repeat
    #[arg(long, group = "scenario")]
    stress: bool,
    /// Run only the scenario of an operator who changes the founders and recovers the cluster
    #[arg(long, group = "scenario")]
    operator: bool,
    /// Run only the scenario of replicated queues, with all that can happen to the founders
    #[arg(long, group = "scenario")]
    replicated: bool,
    /// Run only the scenario of founders that are started from copies of their volumes
    #[arg(long, group = "scenario")]
    restores: bool,
    /// Run only the scenario of applications that behave badly
    #[arg(long, group = "scenario")]
    applications: bool,
    /// Run only the scenario of an operator who changes selections of jobs
    #[arg(long, group = "scenario")]
    incidents: bool,
    /// Run only the scenario of many nodes that take turns at one receiver, server and queue
    #[arg(long, group = "scenario")]
    light_senders: bool,
    /// Run only the scenario of a node that moves the jobs of a local queue
    #[arg(long, group = "scenario")]
    moves: bool,
    /// Run only the scenario of streams, calls and private channels
    #[arg(long, group = "scenario")]
    streams: bool,
    /// Run only the scenario of subjects
    #[arg(long, group = "scenario")]
    subjects: bool,
    /// Print how often each feature, fault and rare outcome was reached
    #[arg(long)]
    coverage: bool,
}

impl Args {
    fn scenario(&self) -> fn(u64) -> Report {
        match self {
            Self { stress: true, .. } => stress,
            Self { operator: true, .. } => operate,
            Self { replicated: true, .. } => replicate,
            Self { restores: true, .. } => restore,
            Self { applications: true, .. } => misbehave,
            Self { incidents: true, .. } => intervene,
            Self { light_senders: true, .. } => take_turns,
            Self { moves: true, .. } => migrate,
            Self { streams: true, .. } => stream,
            Self { subjects: true, .. } => publish,
            _ => simulate,
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let has_passed = match args.replay {
        Some(seed) => replay(&args, seed),
        None => run_many(&args),
    };
    if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn replay(args: &Args, seed: u64) -> bool {
    record_log(args.log).expect("the only subscriber");
    let report = args.scenario()(seed);
    // A reader such as `head` may close the pipe early.
    match write!(io::stdout(), "{report}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => panic!("cannot print: {error}"),
        _ => report.failures.is_empty(),
    }
}

fn run_many(args: &Args) -> bool {
    let (began, failed, mut count) = (Instant::now(), AtomicU64::new(0), 0);
    let seeds = (args.from..args.from + args.seeds.unwrap_or(MAX_SEEDS))
        .take_while(|_| args.time.is_none_or(|time| began.elapsed() < time))
        .take_while(|_| args.max_failures.is_none_or(|most| failed.load(Relaxed) < most.get()));
    let threads = args
        .threads
        .or(std::thread::available_parallelism().ok())
        .map_or(1, usize::from);
    let progress = |count: u64| {
        println!("{count} seeds in {:.1?}, {} failed", began.elapsed(), failed.load(Relaxed));
    };
    let coverage = sweep(seeds, threads, args.scenario(), |seed, report| {
        if let Some(first) = report.failures.first() {
            failed.fetch_add(1, Relaxed);
            if args.stress {
                print!("{report}");
            }
            println!("seed {seed}: {first}");
        }
        count += 1;
        if count % PROGRESS_SEEDS == 0 {
            progress(count);
        }
    });
    if args.coverage {
        print!("{coverage}");
    }
    progress(count);
    count > 0 && failed.into_inner() == 0
}
