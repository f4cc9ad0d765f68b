//! Sets up the log of the command line.

use std::{fmt, sync::LazyLock, time::Duration};

use dchan::core::LogLimit;
use dchan_core::internal::quoted;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::{
    debug, error,
    field::{Field, Visit},
    warn,
};
use tracing_subscriber::{
    EnvFilter, Layer,
    field::{RecordFields, VisitOutput},
    fmt::format::{DefaultVisitor, FormatFields, Writer},
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

use crate::{args::Command, escape::Lines, stderr::LogWriter, terminal};

/// The log target of the commands themselves. Their messages are shown by default.
pub(crate) const TARGET: &str = "dchan::cli";

/// The log filter without `-v`. It hides the membership's repeated warnings about waiting, because the commands and the
/// node's health report each cause once.
const DEFAULT_FILTER: &str = "error,dchan=warn,dchan_raft::bootstrap=error,\
    dchan_raft::telemetry::log_backoff=error,dchan_raft::leadership::quorum_loss=error,\
    dchan::cli=info,dchan::health=info,dchan::outbox=info,dchan::actions=info";

/// What `dchan node` adds to that filter. Other commands are rarely meant to be founders, and many run for only a moment.
const NODE_FILTER: &str = "dchan::role=info";

/// How often the log is checked for suppressed lines that no later line has reported.
const SUPPRESSED_INTERVAL: Duration = Duration::from_secs(5);

/// The rate limit for the lines that each job, call or message can cause.
pub(crate) static LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// Starts logging to stderr. `verbose` is the number of `-v` flags. Without any, `RUST_LOG` applies if it is set.
pub(crate) fn init(verbose: u8, command: &Command) {
    let for_node = format!("{DEFAULT_FILTER},{NODE_FILTER}");
    let for_verbosity = match verbose {
        0 if matches!(command, Command::Node(_)) => for_node.as_str(),
        0 => DEFAULT_FILTER,
        1 => "warn,dchan=info",
        2 => "info,dchan=debug",
        _ => "debug,dchan=trace",
    };
    let filter = match EnvFilter::try_from_default_env() {
        Ok(filter) if verbose == 0 => filter,
        _ => EnvFilter::new(for_verbosity),
    };
    // `dchan work` reports its failed attempts and a failed opening itself, with its command's last words.
    #[expect(clippy::expect_used, reason = "each command parses it")]
    let filter = filter.add_directive("dchan::worker=off".parse().expect("a valid directive"));

    let layer = tracing_subscriber::fmt::layer()
        .fmt_fields(EscapedFields)
        .with_writer(|| LogWriter)
        .with_ansi(terminal::shows_colour(std::io::stderr()))
        .with_filter(filter);
    tracing_subscriber::registry().with(layer).init();
}

/// Escapes the message and the fields of each line, which may have users' text, whichever crate has logged them.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut to: Writer<'a>, fields: R) -> fmt::Result {
        // The names of the fields have no styles.
        let mut visitor = EscapingVisitor(DefaultVisitor::new(Writer::new(&mut to), true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

/// Escapes each value before the default visitor gets it, which has other rules.
struct EscapingVisitor<'a>(DefaultVisitor<'a>);

impl Visit for EscapingVisitor<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.record_debug(field, &format_args!("{value}"));
        } else {
            self.record_debug(field, &format_args!("{}", quoted(value)));
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        self.0.record_debug(field, &format_args!("{}", Lines(&text)));
    }
}

/// Logs a warning about one job, call or message. Beyond the rate limit of its kind, the line has the level `debug`.
pub(crate) fn warn_limited(kind: &'static str, line: fmt::Arguments<'_>) {
    // `held` counts the lines of this kind that were suppressed before this one.
    match LIMIT.pass(kind) {
        Some(held) => warn!(target: TARGET, suppressed = held.lines(), "{line}"),
        None => debug!(target: TARGET, "{line}"),
    }
}

/// Logs that a message of the input cannot be used. Beyond the rate limit, the line has the level `debug`.
pub(crate) fn report_invalid_input(line: fmt::Arguments<'_>) {
    match LIMIT.pass("invalid input") {
        Some(held) => error!(target: TARGET, suppressed = held.lines(), "{line}"),
        None => debug!(target: TARGET, "{line}"),
    }
}

/// Runs a command, and logs how many of its lines were suppressed: after each flood, and when it ends.
pub(crate) async fn reporting_suppressed<T>(command: impl Future<Output = T>) -> T {
    let _reporting = AbortOnDropHandle::new(tokio::spawn(report_periodically()));
    let done = command.await;
    report(LIMIT.take_suppressed());
    done
}

async fn report_periodically() {
    loop {
        sleep(SUPPRESSED_INTERVAL).await;
        report(LIMIT.overdue());
    }
}

/// Logs how many lines of each kind were suppressed.
fn report(counts: Vec<(&'static str, u64)>) {
    for (kind, suppressed) in counts {
        warn!(target: TARGET, kind, suppressed, "similar log lines were suppressed");
    }
}
