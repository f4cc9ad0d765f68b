//! The `dchan` command. Its subcommands run a node, send and receive messages, enqueue and process jobs, make and serve
//! calls, monitor and administer a cluster, and create certificates.

mod args;
mod backup;
mod batch;
mod call;
mod certs;
mod completions;
#[cfg(unix)]
mod container_init;
mod dead_letters;
mod errors;
mod escape;
mod exit;
mod export;
mod founders;
mod guest;
mod import;
mod inlet;
mod input;
mod input_counts;
#[cfg(unix)]
mod item_buffer;
mod job_line;
mod job_view;
mod jobs;
mod lines;
mod list;
mod log;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod malloc;
mod missed;
mod node;
#[cfg(unix)]
mod open_files;
mod outbox;
mod output;
#[cfg(unix)]
mod own_program;
mod payload;
mod pipe;
mod progress;
mod publish;
mod publisher;
mod push;
mod push_input;
mod push_session;
mod received;
mod recover;
mod recv;
#[cfg(unix)]
mod resident;
mod salvage;
mod schedule;
mod send;
#[cfg(unix)]
mod serve;
mod service;
mod stalls;
mod state_dir;
mod status_line;
mod stderr;
mod stop;
#[cfg(unix)]
mod subprocess;
mod subscriptions;
mod table;
mod terminal;
mod timestamp;
mod top;
#[cfg(unix)]
mod turns;
mod wait_report;
mod web;
#[cfg(unix)]
mod work;

use std::{io::Write, process::ExitCode, time::Duration};

use crate::{
    args::{Args, Command},
    exit::{Exit, Failure},
    stop::Stop,
};

/// How long the end of the process waits for the runtime's blocking threads.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

fn main() -> ExitCode {
    // Another thread writes to stderr. Dropping `_flush`, at the end of `main`, waits for what it has yet to write.
    let _flush = match stderr::start() {
        Ok(flush) => flush,
        Err(error) => {
            // A direct write is harmless here, because nothing runs yet that it could hold up. If stderr is closed,
            // only the exit code reports the error.
            let _closed = writeln!(std::io::stderr(), "error: cannot start a thread: {error}");
            return Exit::Start.into();
        }
    };

    // As PID 1 of a container, and for `work` or `serve` on a terminal, this process does not run the command. It
    // starts `dchan` again as a child without a terminal, passes signals on to it, reaps orphans, and exits with the
    // child's code. The child also passes through here once, to leave the terminal.
    #[cfg(unix)]
    if container_init::is_needed() {
        return match container_init::run() {
            Ok(code) => code,
            Err(error) => Failure::new(Exit::Start, error).report().into(),
        };
    }

    // The watchdog is a hidden subcommand, which `dchan work` and `dchan serve` start themselves. It outlives them, to
    // terminate the programs that they were running for jobs or calls.
    #[cfg(unix)]
    if std::env::args_os()
        .nth(1)
        .is_some_and(|name| name == subprocess::watchdog::COMMAND_NAME)
    {
        return block_on(subprocess::watchdog::run());
    }

    let args = Args::read();
    log::init(args.verbose, &args.command);

    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if matches!(args.command, Command::Node(_)) {
        // This replaces the process with a new run of `dchan`, whose environment makes glibc give freed memory back.
        // `main` then begins again, and in that run the call returns.
        malloc::restart_with_fixed_threshold();
    }
    #[cfg(unix)]
    open_files::raise_limit(&args.command);

    for warning in &args.warnings {
        tracing::warn!(target: log::TARGET, "{warning}");
    }
    block_on(log::reporting_suppressed(run(args.command)))
}

/// Runs a command to its end, and returns the exit code of the process.
fn block_on(command: impl Future<Output = Result<Exit, Failure>>) -> ExitCode {
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::new(Exit::Start, error).report().into(),
    };
    let exit = runtime.block_on(command).unwrap_or_else(|failure| failure.report());

    // A thread that reads a terminal, or writes to a pipe that is not read, cannot be stopped. Dropping the runtime
    // would wait for it for ever.
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    exit.into()
}

/// Runs a command until it ends, or until a signal or its `--timeout` stops it.
async fn run(command: Command) -> Result<Exit, Failure> {
    let stop = Stop::on_signals().map_err(|error| Failure::new(Exit::Start, error))?;
    let exit = match command.timeout() {
        Some(timeout) => stop.within(timeout, dispatch(command, stop.clone())).await?,
        None => dispatch(command, stop.clone()).await?,
    };

    // `send` and `push` give up if their node has lost its cluster for good. They then end as they do after a signal,
    // so their own exit code does not show the failure.
    if stop.has_given_up() {
        return Ok(Exit::Broken);
    }
    Ok(exit)
}

async fn dispatch(mut command: Command, stop: Stop) -> Result<Exit, Failure> {
    // A command may have inherited the data directory or the address of a founder, as in a cron job. This takes them
    // out of its options, so that its node does not pose as that founder.
    guest::leave_founder_alone(&mut command).await;

    match command {
        Command::Node(args) => node::run(args, stop).await,
        Command::Recv(args) => recv::run(args, stop).await,
        Command::Tap(args) => recv::run(args.into(), stop).await,
        Command::Send(args) => send::run(args, stop).await,
        Command::Push(args) => push::run(args, stop).await,
        Command::Publish(args) => publish::run(args, stop).await,
        Command::Outbox(args) => outbox::run(args, stop).await,
        Command::Batch(args) => batch::run(args, stop).await,
        Command::Jobs(args) => jobs::run(*args, stop).await,
        Command::Schedule(args) => schedule::run(*args, stop).await,
        #[cfg(unix)]
        Command::Work(args) => work::run(args, stop).await,
        Command::Call(args) => call::run(args, stop).await,
        #[cfg(unix)]
        Command::Serve(args) => serve::run(args, stop).await,
        Command::List(args) => list::run(args, stop).await,
        Command::Founders(args) => founders::run(args, stop).await,
        Command::Backup(args) => backup::run(args, stop).await,
        Command::Restore(args) => backup::restore(args, stop).await,
        Command::Recover(args) => recover::run(args, stop).await,
        Command::Top(args) => top::run(args, stop).await,
        Command::Web(args) => web::run(args, stop).await,
        Command::Salvage(args) => salvage::run(args, stop).await,
        Command::Certs(command) => certs::run(&command, &stop).await,
        Command::Completions { shell } => completions::run(shell, &stop).await,
    }
}
