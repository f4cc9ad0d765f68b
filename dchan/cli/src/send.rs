//! `dchan send`: sends each message of the input to a channel, and prints the ledger.
//!
//! The *ledger* is the node's count of what became of the messages. The last line of the command shows it, and adds
//! `returned` and `given-up`:
//!
//! - *accepted*: the send has returned `Ok`. A broadcast counts once for each receiver's *copy*.
//! - *taken*: a receiver has handed the message to its application, or a worker has finished it as a job.
//! - *returned*: the message was read from the input, but never accepted, for example because it is too large.
//! - *given-up*: a worker has refused the job, or its attempts are used up. With `--dead-letters`, the node sends such
//!   a job and the reason to a second channel, as a *dead letter*.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use dchan::{Headers, Ledger, Node, OpenError, SendError, Sender};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::{
    args::SendArgs,
    dead_letters::DeadLetterSender,
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    input::{Format, Input, Source, is_stdio, largest_message},
    input_counts::InputCounts,
    lines::Line,
    log::{TARGET, report_invalid_input},
    node::{give_up_when_cut_off, shut_down, shut_down_sender, start_with_http},
    payload::Payload,
    progress::Progress,
    publisher::Publisher,
    stalls::StallReporter,
    stderr,
    stop::Stop,
};

/// How long to wait, at the end, until receivers know of the sender.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `dchan send`.
pub(crate) async fn run(mut args: SendArgs, stop: Stop) -> Result<Exit, Failure> {
    // In a tree, the receiving nodes relay broadcasts to each other, so that this node sends fewer copies.
    args.node.broadcasts.tree = !args.no_tree;

    let limit = largest_message();
    check_files(&args.files, limit)?;
    if args.dead_letters.as_ref() == Some(&args.namespace) {
        let name = Quoted(args.namespace.as_str());
        let error = anyhow!("--dead-letters needs another channel than {name}");
        return Err(Failure::new(Exit::Usage, error));
    }
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;

    let node = start_with_http(&args.node, &args.http, &stop).await?;
    // If the node loses its cluster for good, this requests `stop`, so that the ledger is still printed.
    let _watching = give_up_when_cut_off(&node, &stop);
    let (outlet, dead_letters) = match open(&node, &args, &stop).await {
        Ok(opened) => opened,
        Err(failure) => {
            shut_down(node).await;
            return Err(failure);
        }
    };
    info!(target: TARGET, addr = %node.addr(), namespace = %args.namespace, "ready");

    let source = Source::new(args.files, args.null);
    let counts = Arc::new(InputCounts::default());
    // A publisher waits for no subscriber, so it has no stall to report.
    let stalls = args.subject.is_none().then(|| {
        let reporter = StallReporter::new(node.clone(), args.namespace, counts.clone());
        AbortOnDropHandle::new(tokio::spawn(reporter.run()))
    });
    let mut session = SendSession {
        outlet,
        headers,
        is_json: args.json,
        key_field: args.keyed,
        dead_letters,
        source: source.clone(),
        last_number: 0,
        counts: counts.clone(),
        progress: Progress::of_input(&source),
        stalls,
    };

    let format = Format::new(args.json, args.text);
    // A thread reads ahead, and counts each message in `counts`. Those that a stop leaves unsent are thus returned.
    let input_end = match source.read(format, limit, move |messages| counts.add_read(messages)) {
        Ok(input) => session.send_all(input, limit, &stop).await,
        Err(error) => Err(error.into()),
    };

    // Only a stop skips this wait. An error in the rest of the input is no reason to abandon what was sent.
    if !matches!(input_end, Ok(InputEnd::Stopped)) {
        tokio::select! {
            () = session.wait_until_taken(&node) => {}
            () = stop.requested() => {}
        }
    }

    Ok(session.report_and_exit(node, input_end).await)
}

/// Opens what the options ask for.
async fn open(
    node: &Node,
    args: &SendArgs,
    stop: &Stop,
) -> Result<(Outlet, Option<DeadLetterSender>), Failure> {
    if let Some(subject) = &args.subject {
        let publisher = Publisher::open(node, &args.namespace, subject, stop).await?;
        return Ok((Outlet::Subject(publisher), None));
    }

    let opened = open_sender(node, args).await;
    let (sender, dead_letters) = opened.map_err(|error| Failure::new(Exit::Start, error))?;
    let outlet = if args.broadcast {
        Outlet::Broadcast { sender, reached: 0 }
    } else {
        Outlet::OneReceiver(sender)
    };
    Ok((outlet, dead_letters))
}

/// Opens the sender. With `--dead-letters`, also opens a sender of that channel, which only watches whether the dead
/// letters are taken.
async fn open_sender(
    node: &Node,
    args: &SendArgs,
) -> Result<(Sender<Payload>, Option<DeadLetterSender>), OpenError> {
    let mut opening = node.sender(args.namespace.as_str());
    if let Some(key) = args.keyed.clone() {
        opening = opening.keyed(move |message: &Payload| message.field(&key));
    }
    if args.at_least_once {
        opening = opening.at_least_once();
    }
    // One attempt is the default of at-most-once delivery, which setting the number would turn off.
    if let Some(attempts) = args.attempts
        && (attempts > 1 || args.at_least_once)
    {
        opening = opening.attempts(attempts);
    }

    let Some(channel) = &args.dead_letters else {
        return Ok((opening.await?, None));
    };
    let sender = opening.dead_letters(channel.as_str()).await?;
    let dead_letters = DeadLetterSender::open(node, channel).await?;
    Ok((sender, Some(dead_letters)))
}

/// Checks that all files can be sent, before the first is sent.
fn check_files(files: &[PathBuf], limit: u64) -> Result<(), Failure> {
    for path in files.iter().filter(|path| !is_stdio(path)) {
        check_file(path, limit)
            .with_context(|| format!("cannot send {}", path.display()))
            .map_err(|error| Failure::new(Exit::Usage, error))?;
    }
    Ok(())
}

/// Checks that a file can be read, and has at most `limit` bytes.
fn check_file(path: &Path, limit: u64) -> anyhow::Result<()> {
    let metadata = path.metadata()?;
    ensure!(!metadata.is_dir(), "it is a directory, and a message is a file");

    // Only a regular file is opened as a test. Opening and closing a named pipe would end its writer.
    if metadata.is_file() {
        File::open(path)?;
        let size = metadata.len();
        ensure!(size <= limit, "it has {size} bytes: expected at most {limit}");
    }
    Ok(())
}

/// Why no more input is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputEnd {
    /// All of the input was read.
    Exhausted,
    /// The command was told to stop.
    Stopped,
}

/// Where the messages go.
enum Outlet {
    OneReceiver(Sender<Payload>),
    Broadcast {
        sender: Sender<Payload>,
        /// The number of messages that were sent to at least one receiver. The ledger counts copies instead.
        reached: u64,
    },
    Subject(Publisher),
}

impl Outlet {
    fn ledger(&self) -> Ledger {
        match self {
            Self::OneReceiver(sender) | Self::Broadcast { sender, .. } => sender.ledger(),
            Self::Subject(publisher) => publisher.ledger(),
        }
    }

    /// Warns of the copies that were not taken and do not fail the command, and returns their number.
    fn report_excused_copies(&self, ledger: &Ledger) -> u64 {
        if let Self::Subject(publisher) = self {
            return publisher.report_misses(ledger);
        }

        // The copies of a broadcast for a receiver that has left are dropped.
        let dropped_copies = ledger.dropped.left;
        if dropped_copies > 0 {
            warn!(target: TARGET, copies = dropped_copies, "copies were dropped, because their receivers have closed or were removed from the view");
        }
        dropped_copies
    }
}

/// Sends the messages of the input, and reports what became of them.
struct SendSession {
    outlet: Outlet,
    /// The headers of each message.
    headers: Headers,
    /// Whether messages are JSON.
    is_json: bool,
    /// The field of each message that chooses its receiver.
    key_field: Option<String>,
    dead_letters: Option<DeadLetterSender>,
    source: Source,
    /// The number by which errors name the current message: the line in which it begins, or the position of its file
    /// among the `--file`s. It counts from 1.
    last_number: u64,
    counts: Arc<InputCounts>,
    progress: Progress,
    /// The task that logs why no message gets through, such as "no receiver for 'lines' yet".
    stalls: Option<AbortOnDropHandle<()>>,
}

impl SendSession {
    /// Sends the messages of the input until its end, or until the command is to stop. A message that has more than
    /// `limit` bytes, or is not the JSON that the options ask for, is logged and skipped. Any other error ends the
    /// input.
    async fn send_all(
        &mut self,
        mut input: Input,
        limit: u64,
        stop: &Stop,
    ) -> anyhow::Result<InputEnd> {
        let stopped = stop.requested();
        tokio::pin!(stopped);

        loop {
            let messages = tokio::select! {
                biased;
                () = &mut stopped => return Ok(InputEnd::Stopped),
                messages = input.recv() => messages,
            };
            let Some(messages) = messages else {
                return Ok(InputEnd::Exhausted);
            };

            for (number, line) in messages? {
                self.last_number = number;
                let bytes = match line {
                    Line::Whole(bytes) => bytes,
                    Line::TooLong => {
                        self.report_unsendable(&format!(
                            "is too long: expected at most {limit} bytes"
                        ));
                        continue;
                    }
                };
                // The size of the input, which the progress line counts towards, includes the end of each message.
                let len = bytes.len() as u64 + 1;
                let message = match Payload::read(bytes, self.is_json, self.key_field.as_deref()) {
                    Ok(message) => message,
                    Err(why) => {
                        self.report_unsendable(&why);
                        continue;
                    }
                };

                let sent = tokio::select! {
                    biased;
                    sent = self.send(message) => sent,
                    () = &mut stopped => return Ok(InputEnd::Stopped),
                };
                match sent {
                    Ok(()) => self.progress.add(1, len),
                    Err(SendError::TooLarge { size, limit, .. }) => {
                        self.report_too_large(size, limit)
                    }
                    Err(error) => return Err(error.without_value().into()),
                }
            }
        }
    }

    /// Sends a message to one receiver, or to all.
    async fn send(&mut self, message: Payload) -> Result<(), SendError<Payload>> {
        let headers = self.headers.clone();
        let (sender, reached) = match &mut self.outlet {
            Outlet::OneReceiver(sender) => return sender.send_with(headers, message).await,
            Outlet::Subject(publisher) => return publisher.publish(headers, message).await,
            Outlet::Broadcast { sender, reached } => (sender, reached),
        };

        // A broadcast without receivers would succeed with no copy, so wait for the first one, as a plain send does.
        // The wait fails if the node stops, which the broadcast then reports.
        let _closed = sender.wait_for_receivers(1).await;
        let copies = sender.broadcast_with(headers, message).await?;
        if copies > 0 {
            *reached += 1;
        }
        Ok(())
    }

    /// Waits until every message and every dead letter is taken or lost. Before that, waits a short time until all
    /// receivers know of this sender.
    async fn wait_until_taken(&self, node: &Node) {
        let sender = match &self.outlet {
            Outlet::OneReceiver(sender) | Outlet::Broadcast { sender, .. } => sender,
            Outlet::Subject(publisher) => return publisher.wait_until_taken().await,
        };

        // A receiver that stops when all senders have ended (`recv --until-done`) must know of this one, even if it got
        // no message. `wait_for_receivers` counts those that have responded to this node, so it waits for as many as
        // the membership view lists.
        let listed = node.view().borrow().receivers_of(sender.namespace()).count();
        // A receiver that cannot be reached does not delay the end for long.
        let _late = timeout(RECEIVER_TIMEOUT, sender.wait_for_receivers(listed)).await;

        // The flush waits until no message is on its way. It fails if some were lost, which the ledger shows anyway.
        let _lost = sender.flush().await;
        if let Some(dead_letters) = &self.dead_letters {
            // Each failed job becomes a dead letter, which exists only in this process until it is taken.
            let failed_jobs = sender.ledger().dropped.failed;
            dead_letters.wait_until_taken(failed_jobs, node).await;
        }
    }

    fn report_too_large(&self, size: u64, limit: u64) {
        self.report_unsendable(&format!("has {size} bytes: expected at most {limit}"));
    }

    /// Logs and counts that the message that was read last cannot be sent.
    fn report_unsendable(&self, why: &str) {
        self.counts.add_unsendable();
        let name = self.source.name(self.last_number);
        report_invalid_input(format_args!("{name} {}; it is not sent", Escaped(why)));
    }

    /// Stops the node, prints what became of the messages, and returns the exit code.
    async fn report_and_exit(self, node: Node, input_end: anyhow::Result<InputEnd>) -> Exit {
        drop(self.progress);
        drop(self.stalls);
        // The shutdown comes first, because it can still change the ledger: it drops messages that have no receiver.
        shut_down_sender(node).await;

        let ledger = self.outlet.ledger();
        let sent = match &self.outlet {
            Outlet::OneReceiver(_) => ledger.accepted,
            Outlet::Broadcast { reached, .. } => *reached,
            Outlet::Subject(publisher) => publisher.published(),
        };
        let returned = self.counts.read().saturating_sub(sent);

        let excused = self.outlet.report_excused_copies(&ledger);
        let all_taken = ledger.taken + excused == ledger.accepted && returned == 0;
        let exit = match input_end {
            Ok(InputEnd::Exhausted) if all_taken => Exit::Done,
            Ok(_) => Exit::Incomplete,
            Err(error) => {
                stderr::print(&format!("error: {error:#}\n"));
                Exit::Broken
            }
        };

        let lost = self.dead_letters.map_or(0, |dead_letters| dead_letters.untaken());
        if lost > 0 {
            stderr::print(&format!("{lost} dead letters were not taken, and are lost\n"));
        }

        let given_up = match ledger.dropped.failed {
            0 => String::new(),
            count => format!(" given-up={count}"),
        };
        stderr::print_last(&format!("{ledger} returned={returned}{given_up}\n"));
        exit
    }
}
