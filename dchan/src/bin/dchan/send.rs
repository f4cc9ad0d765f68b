use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use dchan::{Headers, Node, OpenError, SendError, Sender};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, info, warn};

use crate::{
    args::SendArgs,
    dead_letters::DeadLetterSender,
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    input::{Format, Input, Source, is_standard, largest_message},
    input_counts::InputCounts,
    lines::Line,
    log::TARGET,
    node::{give_up_when_cut_off, shut_down, start_with_http},
    payload::Payload,
    progress::Progress,
    stalls::StallReporter,
    stderr,
    stop::Stop,
};

/// How long to wait, at the end, until receivers know of the sender.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a receiver cannot get JSON.
const NO_JSON: &str = "a receiver runs dchan 0.2 or earlier, which takes no JSON";

/// Runs `dchan send`.
pub(crate) async fn run(mut args: SendArgs, stop: Stop) -> Result<Exit, Failure> {
    args.node.broadcasts.tree = !args.no_tree;
    let limit = largest_message();
    check_files(&args.files, limit)?;
    if args.dead_letters.as_ref() == Some(&args.namespace) {
        let error = anyhow!(
            "--dead-letters needs another channel than {}",
            Quoted(args.namespace.as_str())
        );
        return Err(Failure::new(Exit::Usage, error));
    }
    let headers: Headers = args.headers.iter().cloned().collect();
    headers.check().map_err(|error| Failure::new(Exit::Usage, error))?;
    let node = start_with_http(&args.node, &args.http, &stop).await?;
    let _watching = give_up_when_cut_off(&node, &stop);
    let (sender, dead_letters) = match open_sender(&node, &args).await {
        Ok(opened) => opened,
        Err(error) => {
            shut_down(node).await;
            return Err(Failure::new(Exit::Start, error));
        }
    };
    info!(target: TARGET, addr = %node.addr(), namespace = %args.namespace, "ready");
    let source = Source::new(args.files, args.null);
    let counts = Arc::new(InputCounts::default());
    let stalls = StallReporter::new(node.clone(), args.namespace, counts.clone());
    let mut sending = SendSession {
        sender,
        headers,
        is_json: args.json,
        keyed: args.keyed,
        broadcast: args.broadcast.then_some(0),
        dead_letters,
        source: source.clone(),
        number: 0,
        counts: counts.clone(),
        progress: Progress::of_input(&source),
        stalls: AbortOnDropHandle::new(tokio::spawn(stalls.run())),
    };
    let count = move |read| _ = counts.read.fetch_add(read, Ordering::Relaxed);
    let copied = match source.read(Format::new(args.json, args.text), limit, count) {
        Ok(input) => sending.send_all(input, limit, &stop).await,
        Err(error) => Err(error.into()),
    };
    // Also if the rest of the input cannot be read: that is no reason to give up what was sent.
    if !matches!(copied, Ok(InputRead::Part)) {
        tokio::select! {
            () = sending.wait_until_taken(&node) => {}
            () = stop.requested() => {}
        }
    }
    Ok(sending.report_and_exit(node, copied).await)
}

/// Opens the sender. If its dead letters go to a channel, opens a second one, which only watches that channel until
/// they are taken.
async fn open_sender(
    node: &Node,
    args: &SendArgs,
) -> Result<(Sender<Payload>, Option<DeadLetterSender>), OpenError> {
    let mut opening = node.sender(args.namespace.as_str());
    if let Some(key) = args.keyed.clone() {
        opening = opening.keyed(move |message: &Payload| message.field(&key));
    }
    if args.at_least_once || args.attempts.is_some_and(|attempts| attempts > 1) {
        opening = opening.at_least_once();
    }
    if let Some(attempts) = args.attempts {
        opening = opening.attempts(attempts);
    }
    let Some(channel) = &args.dead_letters else {
        return Ok((opening.await?, None));
    };
    let sender = opening.dead_letters(channel.as_str()).await?;
    Ok((sender, Some(DeadLetterSender::open(node, channel).await?)))
}

/// Checks that all files can be sent, before the first one is.
fn check_files(files: &[PathBuf], limit: u64) -> Result<(), Failure> {
    let check = |path: &Path| {
        let known = path.metadata()?;
        ensure!(!known.is_dir(), "it is a directory, and a message is a file");
        if known.is_file() {
            // Not a pipe: to open and close it would end its writer.
            File::open(path)?;
            let size = known.len();
            ensure!(size <= limit, "it has {size} bytes: expected at most {limit}");
        }
        Ok(())
    };
    for path in files.iter().filter(|path| !is_standard(path)) {
        let checked = check(path).with_context(|| format!("cannot send {}", path.display()));
        checked.map_err(|error| Failure::new(Exit::Usage, error))?;
    }
    Ok(())
}

/// How much of the input was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputRead {
    All,
    Part,
}

/// Sends the messages of the input, and reports what became of them.
struct SendSession {
    sender: Sender<Payload>,
    /// Those of each message.
    headers: Headers,
    /// Whether messages are JSON.
    is_json: bool,
    /// The field of each message that chooses its receiver.
    keyed: Option<String>,
    /// How many messages have reached a receiver, if each goes to all. `None`: each goes to one.
    broadcast: Option<u64>,
    dead_letters: Option<DeadLetterSender>,
    source: Source,
    /// The number of the message that was read last, from 1.
    number: u64,
    counts: Arc<InputCounts>,
    progress: Progress,
    stalls: AbortOnDropHandle<()>,
}

impl SendSession {
    /// Sends the messages of the input until its end, or until the command is to stop.
    async fn send_all(
        &mut self,
        mut input: Input,
        limit: u64,
        stop: &Stop,
    ) -> anyhow::Result<InputRead> {
        let stopped = stop.requested();
        tokio::pin!(stopped);
        loop {
            let messages = tokio::select! {
                biased;
                () = &mut stopped => return Ok(InputRead::Part),
                messages = input.recv() => messages,
            };
            let Some(messages) = messages else {
                return Ok(InputRead::All);
            };
            for (number, message) in messages? {
                self.number = number;
                let message = match message {
                    Line::Whole(message) => message,
                    Line::TooLong(size) => {
                        self.report_too_large(size, limit);
                        continue;
                    }
                };
                let len = message.len() as u64 + 1;
                let message = match Payload::read(message, self.is_json, self.keyed.as_deref()) {
                    Ok(message) => message,
                    Err(why) => {
                        self.report_unsendable(&why);
                        continue;
                    }
                };
                let sent = tokio::select! {
                    biased;
                    sent = self.send(message) => sent,
                    () = &mut stopped => return Ok(InputRead::Part),
                };
                match sent {
                    Ok(()) => self.progress.add(1, len),
                    Err(SendError::TooLarge { size, limit, .. }) => {
                        self.report_too_large(size, limit)
                    }
                    // Other receivers can get any JSON.
                    Err(SendError::Encode { .. }) if self.is_json => {
                        let name = self.source.name(self.number);
                        return Err(anyhow!("cannot send {name}: {NO_JSON}"));
                    }
                    Err(error) => return Err(error.without_value().into()),
                }
            }
        }
    }

    /// Sends a message to one receiver, or to all.
    async fn send(&mut self, message: Payload) -> Result<(), SendError<Payload>> {
        let headers = self.headers.clone();
        let Some(reached) = &mut self.broadcast else {
            return self.sender.send_with(headers, message).await;
        };
        // As for other messages, wait for the first receiver. If the node stops, the next call says so.
        let _closed = self.sender.wait_for_receivers(1).await;
        let copies = self.sender.broadcast_with(headers, message).await?;
        *reached += u64::from(copies > 0);
        Ok(())
    }

    /// Waits until every message and every dead letter is taken or lost. Before that, waits a short time until all
    /// receivers know of this sender.
    async fn wait_until_taken(&self, node: &Node) {
        // A receiver that stops when all senders have ended (`recv --until-done`) must know of this one, even if it got
        // no message.
        let listed = node.view().borrow().receivers_of(self.sender.namespace()).count();
        // A receiver that cannot be reached does not delay the end for long.
        let _late = timeout(RECEIVER_TIMEOUT, self.sender.wait_for_receivers(listed)).await;
        // Lost messages are in the ledger.
        let _lost = self.sender.flush().await;
        if let Some(dead_letters) = &self.dead_letters {
            // This process keeps the dead letters until they are taken.
            dead_letters.wait_until_taken(self.sender.ledger().dropped.failed, node).await;
        }
    }

    fn report_too_large(&self, size: u64, limit: u64) {
        self.report_unsendable(&format!("has {size} bytes: expected at most {limit}"));
    }

    /// Logs and counts that the message that was read last cannot be sent.
    fn report_unsendable(&self, why: &str) {
        self.counts.unsendable.fetch_add(1, Ordering::Relaxed);
        let name = self.source.name(self.number);
        error!(target: TARGET, "{name} {}; it is not sent", Escaped(why));
    }

    /// Stops the node, prints what became of the messages, and returns the exit code.
    async fn report_and_exit(self, node: Node, copied: anyhow::Result<InputRead>) -> Exit {
        drop((self.progress, self.stalls));
        shut_down(node).await;
        let ledger = self.sender.ledger();
        let read = self.counts.read.load(Ordering::Relaxed);
        let returned = read.saturating_sub(self.broadcast.unwrap_or(ledger.accepted));
        // A receiver that leaves takes the copies for it along.
        let left = ledger.dropped.left;
        if left > 0 {
            warn!(target: TARGET, copies = left, "copies were dropped, because their receivers have closed or were removed from the view");
        }
        let all_taken = ledger.taken + left == ledger.accepted && returned == 0;
        let exit = match copied {
            Ok(InputRead::All) if all_taken => Exit::Done,
            Ok(_) => Exit::NotAllTaken,
            Err(error) => {
                stderr::print(&format!("error: {error:#}\n"));
                Exit::Broken
            }
        };
        if let Some(lost) = self
            .dead_letters
            .map(|dead_letters| dead_letters.untaken())
            .filter(|lost| *lost > 0)
        {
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
