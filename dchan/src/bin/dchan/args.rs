//! The arguments of each command.

mod addr;
mod call;
mod capacity;
mod duration;
mod founders;
mod help;
mod node;
mod path;
mod queue;
#[cfg(unix)]
mod serve;
mod tag;
mod top;
mod variables;
mod web;
#[cfg(unix)]
mod work;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use dchan::Namespace;

pub(crate) use self::{
    call::CallArgs,
    capacity::CAPACITY,
    founders::FoundersArgs,
    node::NodeArgs,
    queue::{Discarded, JobsArgs, PushArgs, ShownState, WhichJobs},
    top::TopArgs,
    web::{PlainNodeArgs, WebArgs},
};
#[cfg(unix)]
pub(crate) use self::{serve::ServeArgs, work::WorkArgs};

/// Channels that span a cluster.
#[derive(Debug, Parser)]
#[command(name = "dchan", version = env!("DCHAN_VERSION"), after_help = help::ALL, propagate_version = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Say more on stderr: once for what happens, twice for details, three times for everything
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a plain node, which votes if it is a founder
    #[command(after_help = help::NODE)]
    Node(PlainNodeArgs),
    /// Write the messages of a channel to stdout, a line each
    ///
    /// Text and bytes are written as they are, and values of programs in Rust as JSON.
    ///
    /// Lines are flushed before more are taken: a line counts as taken once it is written. What is not
    /// taken when it stops goes to other receivers.
    #[command(after_help = help::RECV, override_usage = "dchan recv <NAME> [OPTIONS]")]
    Recv(RecvArgs),
    /// Write copies of what is sent to a channel to stdout, and take nothing
    ///
    /// Shows messages, jobs and broadcasts of all nodes as `recv` does, a line each, and says on stderr how many it has missed while its
    /// output was blocked. Receivers and workers get all that they would get without it.
    #[command(after_help = help::TAP, override_usage = "dchan tap <NAME> [OPTIONS]")]
    Tap(TapArgs),
    /// Send the lines of stdin to a channel
    ///
    /// Lines are arbitrary bytes; a last line without a newline counts. Waits for receivers, and ends when
    /// every line is taken, or nobody can tell whether it was. The last line on stderr is the ledger:
    ///
    /// accepted=N taken=N unknown=N dropped=N in-flight=N returned=N
    ///
    /// where `returned` counts lines that were read and not accepted, such as too large ones. If workers have failed,
    /// `given-up=N` follows: so many of the dropped lines got no other attempt.
    #[command(after_help = help::SEND, override_usage = "dchan send <NAME> [OPTIONS]")]
    Send(SendArgs),
    /// Run a command for each message of a channel
    ///
    /// Each message is a job: it is the command's stdin, as it is, and `{}` in the arguments. A value of a program in
    /// Rust is JSON there. Exit status 0 says
    /// that it is done. After anything else it gets another attempt, here or at another worker, if its sender allows
    /// that: see `dchan send --at-least-once`.
    #[cfg(unix)]
    #[command(after_help = help::WORK, override_usage = "dchan work <NAME> [OPTIONS] -- <COMMAND>...")]
    Work(WorkArgs),
    /// Add the lines of stdin to a queue, where they wait on disk until a worker has done them
    ///
    /// Ends when every line is on the disk of a node that keeps queues, as `dchan node` does, whether there is a worker or
    /// not. `dchan work` takes them, and so does any worker of the channel NAME. The last line on stderr says how many were
    /// pushed, left out as their --unique key is in the queue, and read but not pushed: pushed=N known=N returned=N
    #[command(after_help = help::PUSH, override_usage = "dchan push <NAME> [OPTIONS]")]
    Push(PushArgs),
    /// Show the jobs that are in queues; try failed ones again, or throw them away
    #[command(after_help = help::JOBS, override_usage = "dchan jobs [NAME] [OPTIONS]")]
    Jobs(JobsArgs),
    /// Ask a server: stdin is the request, and stdout gets the answer
    ///
    /// All of stdin is one request of arbitrary bytes, and the answer is written as it is. Waits until a server is
    /// free. If there is no answer, the error on stderr says whether the request may have run, and so does the exit
    /// code.
    #[command(after_help = help::CALL, override_usage = "dchan call <NAME> [OPTIONS] < REQUEST")]
    Call(CallArgs),
    /// Answer calls with what a command writes
    ///
    /// The command runs once for each call. The request is its stdin, as it is, and `{}` in the arguments; its stdout
    /// is the answer. With another exit status than 0 the caller gets the status and the last lines of stderr instead.
    #[cfg(unix)]
    #[command(after_help = help::SERVE, override_usage = "dchan serve <NAME> [OPTIONS] -- <COMMAND>...")]
    Serve(ServeArgs),
    /// Show the nodes of the cluster, the channels that have receivers, and the services
    ///
    /// Joins the cluster for as long as it takes, and does not show itself.
    #[command(after_help = help::LIST)]
    List(ListArgs),
    /// Show the founders, which vote for the leader; give a vote to another node, or take it
    ///
    /// A majority of them must run, so that channels can be opened. Messages flow while they change.
    #[command(after_help = help::FOUNDERS, override_usage = "dchan founders [add ADDR | remove ADDR | replace OLD NEW] [OPTIONS]")]
    Founders(FoundersArgs),
    /// Show what is wrong in the cluster and what to do, and the numbers of channels, services and nodes
    ///
    /// On a terminal they are new each second, and `?` explains the keys.
    #[command(after_help = help::TOP)]
    Top(TopArgs),
    /// Show the cluster in a browser: what is wrong, its channels, services and nodes
    ///
    /// Prints the address of the page, which is for programs on this machine alone, and shows it until it is stopped.
    #[command(after_help = help::WEB)]
    Web(WebArgs),
    /// Rebuild damaged queues with all jobs that can be read
    ///
    /// Works on the files, and joins no cluster. The damaged files are kept, in `damaged` in the data directory.
    #[command(after_help = crate::salvage::HELP)]
    Salvage(crate::salvage::SalvageArgs),
    /// Make the certificates that nodes know each other by
    #[command(subcommand, after_help = help::CERTS)]
    Certs(CertsCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Make the authority of a cluster: ca.pem, which every node needs, and ca.key, which none needs
    Init {
        #[command(flatten)]
        dir: CertsDir,
    },
    /// Make a certificate for a node: HOST.pem and HOST.key, from the first host named
    Issue {
        /// The hosts of the address that the node advertises, as DNS names or IP addresses
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
        #[command(flatten)]
        dir: CertsDir,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertsDir {
    /// Where the files are; nothing in it is overwritten
    #[arg(long = "dir", value_name = "DIR", default_value = "certs", value_parser = path::path())]
    pub(crate) path: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecvArgs {
    /// The name of the channel
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) namespace: Namespace,
    /// Stop when the senders have: at least one has come, all have ended, and everything is written
    ///
    /// A sender that is lost, such as a killed one, makes the exit code 1. So does a signal before that.
    #[arg(long)]
    pub(crate) until_done: bool,
    /// Stop after so many messages
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// End each message with a NUL byte instead of a newline
    #[arg(short = '0', long)]
    pub(crate) null: bool,
    /// Write a message to each of these files, as it is, and stop after the last one; `-` is stdout
    #[arg(long = "file", value_name = "FILE", value_parser = path::path(), num_args = 1.., conflicts_with_all = ["null", "count"])]
    pub(crate) files: Vec<PathBuf>,
    /// Receive dead letters: write the attempts, the reason and the message, with tabs between them
    ///
    /// What does not print is escaped, as in `\n`.
    #[arg(long, conflicts_with = "files")]
    pub(crate) dead_letters: bool,
    /// Write the headers of each message before it: KEY=VALUE, with a tab after each
    ///
    /// What does not print is escaped, as in `\n`, also in the message: it begins after the last tab.
    #[arg(long, conflicts_with = "files")]
    pub(crate) headers: bool,
    /// Show messages of any type: a text as it is, and any other value as a line of JSON
    ///
    /// Without this, they are left out, with a warning and exit code 1. Dead letters are always shown.
    #[arg(long)]
    pub(crate) json: bool,
    /// How many messages may be here or on their way: at most 100000 [default: 65536]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) capacity: Option<u32>,
    /// Get copies, as `dchan tap`.
    #[arg(skip)]
    pub(crate) is_tap: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TapArgs {
    /// The name of the channel
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    namespace: Namespace,
    /// Stop after so many messages
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// End each message with a NUL byte instead of a newline
    #[arg(short = '0', long)]
    null: bool,
    /// Write the headers of each message before it: KEY=VALUE, with a tab after each
    ///
    /// What does not print is escaped, as in `\n`, also in the message: it begins after the last tab.
    #[arg(long)]
    headers: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl From<TapArgs> for RecvArgs {
    fn from(TapArgs { namespace, count, null, headers, node }: TapArgs) -> Self {
        let (until_done, files, dead_letters, capacity) = Default::default();
        Self {
            namespace,
            until_done,
            count,
            null,
            files,
            dead_letters,
            headers,
            json: true,
            capacity,
            is_tap: true,
            node,
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct SendArgs {
    /// The name of the channel
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) namespace: Namespace,
    /// Send each message to all receivers instead of one; workers get none
    ///
    /// Each copy counts in the ledger. `returned` counts the messages that reached no receiver.
    #[arg(long, conflicts_with_all = ["at_least_once", "attempts", "dead_letters"])]
    pub(crate) broadcast: bool,
    /// Send again what a receiver may have taken when it was lost, instead of counting it as unknown
    ///
    /// No message is lost then as long as this process lives, and some may come twice.
    #[arg(long)]
    pub(crate) at_least_once: bool,
    /// How many times workers may begin a message: 1 to 15, where more than 1 implies --at-least-once
    ///
    /// Without this it is 15 with --at-least-once, and 1 otherwise.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=15))]
    pub(crate) attempts: Option<u8>,
    /// Send what workers have failed at to that channel, with the reason: `dchan recv --dead-letters` shows it
    ///
    /// Dead letters are lost with this process, so it waits until receivers have taken them.
    #[arg(long, value_name = "CHANNEL", value_parser = Namespace::new)]
    pub(crate) dead_letters: Option<Namespace>,
    /// Add a header to each message: a text that its receivers find by the key. May be given several times
    ///
    /// `dchan recv --headers` shows them. Keys that begin with `dchan.` are reserved.
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Messages are JSON: a program gets each one as a value of its own type, as from `serde_json`
    ///
    /// Values may be pretty-printed, or one in each line. Empty lines and byte order marks are skipped, and UTF-16 is
    /// converted. What is no JSON is not sent, and counts as returned.
    #[arg(long)]
    pub(crate) json: bool,
    /// With --json: messages with an equal field go to one receiver, in order. `customer.id` is a field in another one
    #[arg(long, value_name = "FIELD", requires = "json", conflicts_with = "broadcast")]
    pub(crate) keyed: Option<String>,
    /// Lines are text, as Windows saves it: convert UTF-16, strip byte order marks and the CR of CRLF, skip blank lines
    #[arg(long, conflicts_with_all = ["null", "files"])]
    pub(crate) text: bool,
    /// Messages on stdin end with a NUL byte instead of a newline
    #[arg(short = '0', long)]
    pub(crate) null: bool,
    /// Send each of these files as one message, as it is, instead of the lines of stdin; `-` is all of stdin
    #[arg(long = "file", value_name = "FILE", value_parser = path::path(), num_args = 1.., conflicts_with = "null")]
    pub(crate) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Print JSON, for programs
    #[arg(long)]
    pub(crate) json: bool,
    /// Only nodes with this tag, and what runs on them; repeat it for nodes that have all of several
    #[arg(long, value_name = "KEY=VALUE", value_parser = tag::parse)]
    pub(crate) with: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Reads a header. The value may contain further `=`.
fn header(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE: there is no `=`")?;
    Ok((key.into(), value.into()))
}

#[cfg(test)]
#[path = "args/tests.rs"]
mod tests;
