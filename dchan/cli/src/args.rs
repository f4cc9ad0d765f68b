//! The arguments of each command.
//!
//! clap prints the doc comments of the commands, options and values here and in the submodules as `--help`.

mod addr;
mod backup;
mod batch;
mod call;
mod capacity;
mod combinations;
mod forms;
mod founders;
mod help;
mod input;
mod limit;
mod node;
mod outbox;
mod path;
mod publish;
mod pushes;
mod queue;
mod removed;
mod schedule;
mod selection;
#[cfg(unix)]
mod serve;
mod tag;
mod timeout;
mod top;
mod variables;
mod web;
#[cfg(unix)]
mod work;

use std::{path::PathBuf, time::Duration};

use clap::{Parser, Subcommand};
use dchan::{Namespace, internal::duration};
use dchan_core::internal::{check_pattern, check_subject};

use self::timeout::{JOIN_TIMEOUT, TimeoutArgs};
#[cfg(unix)]
pub(crate) use self::{addr::trimmed, serve::ServeArgs, work::WorkArgs};
pub(crate) use self::{
    backup::{BackupArgs, RestoreArgs},
    batch::BatchArgs,
    call::CallArgs,
    capacity::CAPACITY,
    forms::FormArgs,
    founders::FoundersArgs,
    input::InputArgs,
    node::{DEFAULT_CLUSTER, NodeArgs, cluster_name},
    outbox::OutboxArgs,
    path::{path, resolve as resolve_path},
    publish::PublishArgs,
    queue::{
        AllOrOne, Discarded, JobsArgs, LimitArgs, PriorityArg, PushArgs, WhichJobs, short_name,
    },
    schedule::ScheduleArgs,
    selection::GivenId,
    top::TopArgs,
    variables::{http_token, variable},
    web::{HttpArgs, PlainNodeArgs, ProxyArgs, WebArgs},
};

/// Channels, job queues and request/reply calls between the processes of a cluster, without a broker.
#[derive(Debug, Parser)]
#[command(name = "dchan", version = env!("DCHAN_VERSION"), after_help = help::ALL, propagate_version = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Log more to stderr: -v for info, -vv for debug, -vvv for trace
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// What the log has to say about options that have no effect, or can hardly be meant.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node, usually as a founder (Raft voter) that stores the queues
    ///
    /// The node is a founder if its address is in --peers. A founder needs a data directory to store the queues.
    #[command(after_help = help::NODE)]
    Node(PlainNodeArgs),
    /// Enqueue each line of stdin as a job in a durable queue on disk
    ///
    /// The founders replicate the queue, and the command exits when a majority of them has fsynced every job. It creates
    /// the queue if necessary. No worker needs to be running. `dchan work`, or any other worker of the channel NAME,
    /// processes the jobs. The last line on stderr is a summary:
    ///
    /// pushed=N known=N returned=N
    ///
    /// `known` counts jobs that were skipped because their --unique key or id is taken. `returned` counts lines
    /// that were read but not pushed.
    #[command(after_help = help::PUSH, override_usage = "dchan push <NAME> [OPTIONS]")]
    Push(PushArgs),
    /// Publish each line of stdin as an event, which becomes a job in each queue that subscribes to its topic
    ///
    /// An event reaches all subscribed queues or none, and is not kept for later subscribers. It may have 256 KiB. The
    /// last line on stderr is a summary:
    ///
    /// published=N known=N returned=N unrouted=N missed=N
    ///
    /// `known` counts events whose id all subscribers had already, and `returned` lines that were read but not published.
    /// `unrouted` counts the published events that had no subscriber, and `missed` the jobs that full queues with
    /// --may-miss did not get.
    #[command(after_help = help::PUBLISH, override_usage = "dchan publish <TOPIC> [OPTIONS]")]
    Publish(PublishArgs),
    /// Relay the rows of a table in PostgreSQL as jobs and events, so that they are part of your transactions
    ///
    /// Each committed row is pushed once, and then deleted. Several relays of one table take turns. After any fault of the
    /// database or the founders, the command logs the cause and keeps trying.
    #[command(after_help = help::OUTBOX)]
    Outbox(OutboxArgs),
    /// Run a worker that executes a command for each job of a channel or queue
    ///
    /// The command receives the job unchanged on stdin, and in place of `{}` in its arguments. Typed values from Rust
    /// programs are passed as JSON. Exit status 0 acknowledges the job. Any other status fails the attempt, and the job
    /// is retried on this or another worker if it has attempts left: see `dchan push --attempts` and
    /// `dchan send --at-least-once`. The command of a job that is cancelled is ended.
    #[cfg(unix)]
    #[command(after_help = help::WORK, override_usage = "dchan work <NAME> [OPTIONS] -- <COMMAND>...")]
    Work(WorkArgs),
    /// List queues, find, retry, cancel or export their jobs, and pause, limit, subscribe or delete a queue
    #[command(after_help = help::JOBS, override_usage = "dchan jobs [NAME] [ID] [OPTIONS]")]
    Jobs(Box<JobsArgs>),
    /// Show the progress of a batch of jobs, wait for its end, or forget it
    ///
    /// `dchan push --batch` adds members, and `dchan push --after-batch` closes the batch. It ends when it is closed and
    /// no member is waiting, delayed or running, and is kept for 7 days after that. `removed` counts the members that were
    /// cancelled, discarded, replaced or expired. If a member has failed or was removed, the follow-up fails too. It waits
    /// again when a failed member is retried, and `dchan jobs NAME --retry ID` runs it in any case.
    #[command(after_help = help::BATCH, override_usage = "dchan batch <ID | --forget-all> [OPTIONS]")]
    Batch(BatchArgs),
    /// Add a job to a queue at fixed times, or list or remove such schedules
    ///
    /// The job is one line of stdin. The founders store the schedule, so the command exits at once, and is safe to repeat.
    /// Each tick is one job, whichever founder leads. After an outage, one missed tick is made up. Like
    /// `dchan push`, this creates the queue if necessary.
    #[command(after_help = help::SCHEDULE, override_usage = "dchan schedule [QUEUE [NAME]] [OPTIONS]")]
    Schedule(Box<ScheduleArgs>),
    /// Monitor the cluster in the terminal: problems with advice, and statistics of channels, services and nodes
    ///
    /// The screen refreshes every second. Press `?` for the keys.
    #[command(after_help = help::TOP)]
    Top(TopArgs),
    /// Monitor the cluster in a browser
    ///
    /// Prints the URL of the dashboard and serves it until the command is stopped. It is reachable only from this
    /// machine. With DCHAN_HTTP_TOKEN in the environment, the page asks for that token as a password. Otherwise, with
    /// certificates, the URL has a new token that opens only the page.
    #[command(after_help = help::WEB)]
    Web(WebArgs),
    /// Send each line of stdin as a message to a channel
    ///
    /// Lines may contain arbitrary bytes, and the last line needs no newline. The command waits for a receiver, and
    /// exits when every message has been acknowledged or has another final outcome. The last line on stderr is the
    /// ledger, which counts these outcomes:
    ///
    /// accepted=N taken=N unknown=N dropped=N in-flight=N returned=N
    ///
    /// `taken` counts acknowledged messages, and `unknown` counts messages whose receiver was lost before it
    /// acknowledged them. `returned` counts lines that were read but not accepted, for example because they were too
    /// large. If jobs have failed, `given-up=N` follows: the number of dropped messages that workers failed and that
    /// were not retried.
    #[command(after_help = help::SEND, override_usage = "dchan send <NAME> [OPTIONS]")]
    Send(SendArgs),
    /// Receive messages from a channel and write them to stdout, one per line
    ///
    /// Text and bytes are written unchanged, and other values as one line of JSON.
    ///
    /// A receiver that has missed broadcasts warns of the gap and goes on. Without --may-miss or --subject, its exit code
    /// is then 1.
    ///
    /// A message is acknowledged only after its line has been written and flushed. When the command stops,
    /// unacknowledged messages go to other receivers.
    #[command(after_help = help::RECV, override_usage = "dchan recv <NAME> [OPTIONS]")]
    Recv(RecvArgs),
    /// Print copies of a channel's messages without consuming them
    ///
    /// Prints the messages, jobs and broadcasts of all nodes in the format of `recv`, one per line. Receivers and
    /// workers still get every message. While stdout is blocked the tap skips messages, and reports their number on
    /// stderr.
    #[command(after_help = help::TAP, override_usage = "dchan tap <NAME> [OPTIONS]")]
    Tap(TapArgs),
    /// Call a service (request/reply): read the request from stdin and write the reply to stdout
    ///
    /// All of stdin is one request of arbitrary bytes, and the reply is written unchanged. The call waits for a free
    /// server. If no reply arrives, the error message and the exit code tell whether the request may have been
    /// executed.
    #[command(after_help = help::CALL, override_usage = "dchan call <NAME> [OPTIONS] < REQUEST")]
    Call(CallArgs),
    /// Serve a service by running a command for each call
    ///
    /// The command receives the request unchanged on stdin, and in place of `{}` in its arguments. Its stdout is the
    /// reply. If it exits with a non-zero status, the caller gets an error with that status and the last lines of the
    /// command's stderr.
    #[cfg(unix)]
    #[command(after_help = help::SERVE, override_usage = "dchan serve <NAME> [OPTIONS] -- <COMMAND>...")]
    Serve(ServeArgs),
    /// List the cluster's nodes, the channels that have receivers, and the services
    ///
    /// The command joins the cluster briefly, and omits its own node from the list.
    #[command(after_help = help::LIST)]
    List(ListArgs),
    /// Create the certificates for mutual TLS between nodes
    #[command(subcommand, after_help = help::CERTS)]
    Certs(CertsCommand),
    /// List, add, remove or replace founders (the Raft voters)
    ///
    /// Opening a receiver or worker needs a quorum: a majority of the founders must be running. Messages keep flowing
    /// while the founders change.
    #[command(after_help = help::FOUNDERS, override_usage = "dchan founders [add ADDR | remove ADDR | replace OLD NEW] [OPTIONS]")]
    Founders(FoundersArgs),
    /// Write all queues to a file, as of one moment, while work goes on
    ///
    /// The file has the jobs, settings, limits, pauses, schedules, subscriptions, batches and remembered ids of all
    /// queues. An existing file is replaced only by a whole backup.
    #[command(after_help = help::BACKUP, override_usage = "dchan backup <FILE> [OPTIONS]")]
    Backup(BackupArgs),

    /// Restore a backup into queues that are absent or empty
    ///
    /// The whole file is checked first. The queues refuse pushes while they are filled. They and their schedules then stay
    /// paused until --resume. Jobs that were done since the backup run again, and those that were pushed since are not
    /// restored. An interrupted restore can be repeated.
    #[command(after_help = help::RESTORE, override_usage = "dchan restore <FILE [--queue NAME] [--check] | --resume> [OPTIONS]")]
    Restore(RestoreArgs),

    /// Recover a cluster that has lost a majority of its founders for good
    ///
    /// The command makes a stopped founder the only founder of its cluster, with everything that is on its disk. It
    /// changes only that data directory, and contacts no node.
    #[command(after_help = crate::recover::HELP, override_usage = "dchan recover --data <DIR> [--dry-run | --yes]")]
    Recover(crate::recover::RecoverArgs),
    /// Rebuild the damaged queues of a sole founder from what is still readable
    ///
    /// The command works on the files and does not join a cluster. It keeps the damaged files in the subdirectory
    /// `replicated`.
    #[command(after_help = crate::salvage::HELP)]
    Salvage(crate::salvage::SalvageArgs),
    /// Print the script with which a shell completes the commands and options of dchan
    #[command(after_help = crate::completions::HELP)]
    Completions {
        /// The shell that is to run the script
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Create the cluster's certificate authority (CA): ca.pem, which every node needs, and ca.key, which only `issue`
    /// needs
    Init {
        #[command(flatten)]
        dir: CertsDir,
    },
    /// Issue a certificate for hosts (HOST.pem and HOST.key, named after the first host), for any host, or for a viewer
    #[command(
        override_usage = "dchan certs issue <HOST>... [OPTIONS]\n       dchan certs issue --any-host [--cluster NAME] [OPTIONS]\n       dchan certs issue --viewer [--cluster NAME] [OPTIONS]"
    )]
    Issue {
        /// The DNS names or IP addresses under which the node advertises itself
        #[arg(value_name = "HOST", required_unless_present_any = ["any_host", "viewer"])]
        hosts: Vec<String>,
        /// Issue one certificate that all nodes of a cluster can share, as one file for --identity
        ///
        /// Its holder may advertise any address.
        #[arg(long, conflicts_with = "hosts")]
        any_host: bool,
        /// Issue a certificate for a browser (viewer.pem and viewer.key), which opens the dashboard without its actions
        ///
        /// No node accepts it as a peer. With any other certificate, its holder can change all queues.
        #[arg(long, conflicts_with_all = ["hosts", "any_host"])]
        viewer: bool,
        /// With --any-host or --viewer: the name of the cluster [default: $DCHAN_CLUSTER, or dchan]
        #[arg(long, value_name = "NAME", conflicts_with = "hosts", value_parser = cluster_name)]
        cluster: Option<String>,
        /// With --any-host: let the identity expire after this time, such as 90d [default: when the CA expires]
        #[arg(long, value_name = "TIME", value_parser = duration, requires = "any_host", conflicts_with_all = ["hosts", "viewer"])]
        lifetime: Option<Duration>,
        #[command(flatten)]
        dir: CertsDir,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertsDir {
    /// The directory of the certificates; existing files are never overwritten
    #[arg(long = "dir", value_name = "DIR", default_value = "certs", value_parser = path())]
    pub(crate) path: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecvArgs {
    /// The name of the channel
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) namespace: Namespace,
    /// Subscribe to the subjects that match this pattern, in which `*` is one part, and a final `>` one or more
    ///
    /// The command gets all that is published after it has logged `ready`, and slows no publisher. Wherever it may have
    /// missed messages, it warns of a gap and goes on. --headers prints each message's subject, as `dchan-subject`.
    ///
    /// No wildcard matches the subject of an inbox, so use `dchan tap` to see replies. The wildcards of MQTT, and a space at
    /// either end of a part, are refused.
    #[arg(long = "subject", value_name = "PATTERN", value_parser = pattern, conflicts_with_all = ["until_done", "dead_letters"])]
    pub(crate) pattern: Option<String>,
    /// Exit once at least one sender has connected, all senders have closed, and all messages are written
    ///
    /// The exit code is 1 if a sender is lost (killed, for example), or if a signal stops the command earlier.
    #[arg(long)]
    pub(crate) until_done: bool,
    /// Exit after N messages
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Terminate each message with a NUL byte instead of a newline
    #[arg(short = '0', long)]
    pub(crate) null: bool,
    /// Write one message unchanged to each of these files, then exit; `-` is stdout
    #[arg(long = "file", value_name = "FILE", value_parser = path(), num_args = 1.., conflicts_with_all = ["null", "count"])]
    pub(crate) files: Vec<PathBuf>,
    /// Read a dead-letter channel: print the attempt count, the failure reason and the message, separated by tabs
    ///
    /// Non-printable characters are escaped, as in `\n`.
    #[arg(long, conflicts_with = "files")]
    pub(crate) dead_letters: bool,
    /// Print each message's headers before it, as KEY=VALUE followed by a tab
    ///
    /// Non-printable characters in the headers and the message are escaped, as in `\n`, so the message starts after the
    /// last tab.
    #[arg(long, conflicts_with = "files")]
    pub(crate) headers: bool,
    /// Has no effect, because values of any type are printed.
    #[arg(long = "json", hide = true)]
    _json: bool,
    /// Buffer capacity (prefetch): how many messages may be buffered or in flight, up to 100000 [default: 65536]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) capacity: Option<u32>,
    /// Skip the broadcasts that do not fit into the buffer, instead of making their sender wait; logs how many
    #[arg(long)]
    pub(crate) may_miss: bool,
    /// Do not relay large broadcasts to other receiving nodes, for example on a slow or metered uplink
    #[arg(long)]
    pub(crate) no_relay: bool,
    #[command(flatten)]
    pub(crate) forms: FormArgs,
    /// Whether the command is `dchan tap`, which receives copies.
    #[arg(skip)]
    pub(crate) is_tap: bool,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TapArgs {
    /// The name of the channel
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    namespace: Namespace,
    /// Exit after N messages
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Terminate each message with a NUL byte instead of a newline
    #[arg(short = '0', long)]
    null: bool,
    /// Print each message's headers before it, as KEY=VALUE followed by a tab
    ///
    /// Non-printable characters in the headers and the message are escaped, as in `\n`, so the message starts after the
    /// last tab.
    #[arg(long)]
    headers: bool,
    #[command(flatten)]
    forms: FormArgs,
    #[command(flatten)]
    http: HttpArgs,
    #[command(flatten)]
    node: NodeArgs,
}

/// `dchan tap` runs as a `dchan recv` that receives copies.
impl From<TapArgs> for RecvArgs {
    fn from(tap: TapArgs) -> Self {
        let TapArgs { namespace, count, null, headers, forms, http, node } = tap;

        Self {
            namespace,
            pattern: None,
            until_done: false,
            count,
            null,
            files: Vec::new(),
            dead_letters: false,
            headers,
            _json: false,
            capacity: None,
            may_miss: false,
            no_relay: false,
            forms,
            is_tap: true,
            http,
            node,
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct SendArgs {
    /// The name of the channel
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) namespace: Namespace,
    /// Broadcast each message to all receivers instead of sending it to one; workers get no broadcasts
    ///
    /// The ledger counts each copy that is sent. `returned` counts the messages that reached no receiver. A subscriber
    /// that does not want a message gets no copy, and one that is too slow gets a gap in its place.
    #[arg(long, conflicts_with_all = ["at_least_once", "attempts", "dead_letters"])]
    pub(crate) broadcast: bool,
    /// With --broadcast: publish each message to this subject, such as `room.42`
    ///
    /// The command does not wait for a first subscriber, and no subscriber slows its messages down. A silent one delays
    /// its start and its end by a few seconds. At the end, it also waits as long as subscribers keep taking their copies. Copies that they miss do not change the exit code.
    #[arg(long, value_name = "SUBJECT", value_parser = subject)]
    pub(crate) subject: Option<String>,
    /// Send each node its copy directly, also when the receiving nodes could relay the broadcasts to each other
    #[arg(long, requires = "broadcast")]
    pub(crate) no_tree: bool,
    /// Redeliver the unacknowledged messages of a lost receiver, instead of counting them as unknown
    ///
    /// The default is at-most-once delivery. With this option no message is lost as long as this process runs, but a
    /// message may be delivered twice.
    #[arg(long)]
    pub(crate) at_least_once: bool,
    /// The maximum number of attempts per job, 1 to 15; more than 1 implies --at-least-once
    ///
    /// The default is 15 with --at-least-once, and 1 without it.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=15))]
    pub(crate) attempts: Option<u8>,
    /// Send jobs that have finally failed to this dead-letter channel, with the failure reason
    ///
    /// `dchan recv --dead-letters` reads them. Dead letters are held in this process's memory, so the command waits
    /// until a receiver has acknowledged them.
    #[arg(long, value_name = "CHANNEL", value_parser = Namespace::new)]
    pub(crate) dead_letters: Option<Namespace>,
    /// Add a header to each message; may be repeated
    ///
    /// `dchan recv --headers` prints headers. Keys that begin with `dchan.` are reserved.
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Parse the input as JSON values, which a Rust receiver deserializes into its own type as `serde_json` would
    ///
    /// Values may be pretty-printed or one per line (JSON Lines). Blank lines and byte order marks are skipped, and
    /// UTF-16 is converted. Invalid JSON, or an integer beyond 64 bits, is not sent, and counts as returned.
    #[arg(long)]
    pub(crate) json: bool,
    /// With --json: partition by this field, so that messages with the same value go to one receiver, in order. Write a
    /// nested field as `customer.id`
    #[arg(long, value_name = "FIELD", requires = "json", conflicts_with = "broadcast")]
    pub(crate) keyed: Option<String>,
    /// Normalize text input, such as files from Windows: convert UTF-16, strip byte order marks and the CR of CRLF,
    /// skip blank lines
    #[arg(long, conflicts_with_all = ["null", "files"])]
    pub(crate) text: bool,
    /// Split stdin at NUL bytes instead of newlines
    #[arg(short = '0', long)]
    pub(crate) null: bool,
    /// Send each of these files unchanged as one message, instead of reading lines; `-` is all of stdin
    #[arg(long = "file", value_name = "FILE", value_parser = path(), num_args = 1.., conflicts_with = "null")]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Print machine-readable JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// List only the nodes with this tag, and what runs on them; repeat the option to require several tags
    #[arg(long, value_name = "KEY=VALUE", value_parser = tag::parse)]
    pub(crate) with: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

/// Reads a header. The value may contain further `=`.
fn header(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE: there is no `=`")?;
    Ok((key.into(), value.into()))
}

fn subject(text: &str) -> Result<String, String> {
    check_subject(text)?;
    Ok(text.into())
}

fn pattern(text: &str) -> Result<String, String> {
    check_pattern(text)?;
    Ok(text.into())
}

impl Command {
    /// Returns the value of `--timeout`, if the command has that option and it is given.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        match self {
            Self::Send(args) => args.timeout.timeout,
            Self::Push(args) => args.timeout.timeout,
            Self::Publish(args) => args.timeout.timeout,
            Self::Batch(args) => args.timeout.timeout,
            Self::Jobs(args) => args.timeout.timeout,
            Self::Schedule(args) => args.timeout.timeout,
            Self::Backup(args) => args.timeout.timeout,
            Self::Restore(args) => args.timeout.timeout,
            Self::List(args) => args.timeout.timeout,
            _ => None,
        }
    }

    /// Keeps a command that ends by itself from waiting for a cluster for ever, so that a script sees the outage. A
    /// `--timeout` takes the place of that limit. `call`, `founders` and `top --once` have limits of their own.
    fn limit_joining(&mut self) {
        if self.timeout().is_some() {
            return;
        }

        let node = match self {
            Self::Send(args) => &mut args.node,
            Self::Push(args) => &mut args.node,
            Self::Publish(args) => &mut args.node,
            Self::Batch(args) => &mut args.node,
            Self::Jobs(args) => &mut args.node,
            Self::Schedule(args) => &mut args.node,
            Self::Backup(args) => &mut args.node,
            Self::Restore(args) => &mut args.node,
            Self::List(args) => &mut args.node,
            _ => return,
        };
        node.join_timeout = Some(JOIN_TIMEOUT);
    }
}

#[cfg(test)]
#[path = "args/tests.rs"]
mod tests;
