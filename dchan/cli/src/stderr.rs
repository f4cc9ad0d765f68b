//! Writes to stderr on a thread of its own.
//!
//! A write blocks while nothing reads the pipe behind stderr, or after Ctrl-S on a terminal. On a thread of the
//! runtime, it would stop the node.
//!
//! Everything is therefore appended to one queue. What happens when that queue is long depends on the kind of text: results
//! and errors are always added, log lines are dropped and counted, the output of child processes waits, and updates of the
//! progress line are skipped.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, Write},
    panic::{self, PanicHookInfo},
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::pipe::Blocking;

/// How many bytes of log lines may wait, apart from those that are being written.
const MAX_WAITING: usize = 1 << 20;
/// While this many bytes wait, `forward` accepts no output of child processes. The rest of the queue is for log lines.
#[cfg(unix)]
const MAX_FORWARDED: usize = MAX_WAITING / 4;
/// How long a blocked stderr may delay the end of the process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

static QUEUE: Queue = Queue::new();

/// Starts the thread that writes. Panics are printed by it, too.
pub(crate) fn start() -> io::Result<FlushOnDrop> {
    thread::Builder::new()
        .name("stderr".into())
        .spawn(|| QUEUE.run(Blocking(io::stderr())))?;
    panic::set_hook(Box::new(print_panic));
    Ok(FlushOnDrop)
}

/// Waits, when it is dropped, as [`flush`] does.
#[must_use = "what is printed last would be lost"]
pub(crate) struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Prints a text, which is never left out.
pub(crate) fn print(text: &str) {
    QUEUE.push(text.as_bytes());
}

/// Prints the summary of a command, which scripts expect as the last line. Later log lines are dropped, because parts
/// of the node may still log while they stop.
pub(crate) fn print_last(text: &str) {
    QUEUE.push_last(text.as_bytes());
}

/// Prints a text unless others still wait to be written. For a display that the next text replaces.
pub(crate) fn print_if_idle(text: &str) {
    QUEUE.push_if_idle(text.as_bytes());
}

/// Prints the output of a child process, and waits first if stderr is slow or blocked. If the future is dropped,
/// nothing is printed.
#[cfg(unix)]
pub(crate) async fn forward(output: &[u8]) {
    loop {
        // The future is created before the attempt, so that it cannot miss a notification that comes right after it.
        let taken = QUEUE.taken.notified();
        let is_queued = QUEUE.try_forward(output);
        if is_queued {
            return;
        }
        taken.await;
    }
}

/// Prints lines or, while stderr is blocked and many lines wait, counts them as lost.
pub(crate) fn print_if_room(lines: &[u8]) {
    QUEUE.push_if_room(lines);
}

/// Holds back all texts until the result is dropped, for a command that uses the whole terminal. Before that, waits as
/// [`flush`] does.
pub(crate) fn hold_back() -> HeldBack {
    flush();
    QUEUE.set_held(true);
    HeldBack
}

/// Keeps texts from being written.
#[derive(Debug)]
#[must_use = "texts are held back only as long as this exists"]
pub(crate) struct HeldBack;

impl Drop for HeldBack {
    fn drop(&mut self) {
        QUEUE.set_held(false);
    }
}

/// Waits until everything is written, up to [`FLUSH_TIMEOUT`]. To be called before [`std::process::exit`].
pub(crate) fn flush() {
    QUEUE.flush(FLUSH_TIMEOUT);
}

/// Prints log lines. While stderr is blocked and many lines wait, further ones are counted instead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        print_if_room(lines);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Prints a panic as the standard library does. The process may end right after it.
fn print_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let mut text = format!("\nthread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }

    print(&text);
    flush();
}

/// Texts that wait to be written, in order.
struct Queue {
    waiting: Mutex<Waiting>,
    /// Wakes the writing thread when there is text, and callers of `flush` when that thread has finished a write.
    changed: Condvar,
    /// Wakes the tasks that forward output when the writing thread has emptied the queue.
    taken: Notify,
}

/// The state of the queue, under its lock.
struct Waiting {
    text: Vec<u8>,
    /// How many log lines were dropped after the end of `text`.
    lost: usize,
    /// Whether the summary has been printed, after which log lines are dropped.
    has_log_ended: bool,
    /// Whether the thread is writing the text that it took last.
    is_writing: bool,
    /// Whether a [`HeldBack`] keeps the thread from taking text.
    is_held: bool,
}

impl Queue {
    const fn new() -> Self {
        let waiting = Waiting {
            text: Vec::new(),
            lost: 0,
            has_log_ended: false,
            is_writing: false,
            is_held: false,
        };
        Self { waiting: Mutex::new(waiting), changed: Condvar::new(), taken: Notify::const_new() }
    }

    fn push(&self, text: &[u8]) {
        self.push_to(&mut self.waiting.lock(), text);
    }

    /// Adds a text after which no log line is accepted.
    fn push_last(&self, text: &[u8]) {
        let mut waiting = self.waiting.lock();
        self.push_to(&mut waiting, text);
        waiting.has_log_ended = true;
    }

    fn push_to(&self, waiting: &mut Waiting, text: &[u8]) {
        waiting.report_lost();
        waiting.text.extend_from_slice(text);
        self.changed.notify_all();
    }

    fn push_if_idle(&self, text: &[u8]) {
        let mut waiting = self.waiting.lock();
        if waiting.is_idle() {
            waiting.text.extend_from_slice(text);
            self.changed.notify_all();
        }
    }

    /// Adds the output of a child process, unless too many bytes wait. Returns whether it was added.
    #[cfg(unix)]
    fn try_forward(&self, output: &[u8]) -> bool {
        let mut waiting = self.waiting.lock();
        let has_room = waiting.text.len() < MAX_FORWARDED;
        if has_room {
            self.push_to(&mut waiting, output);
        }
        has_room
    }

    /// Adds log lines, or counts them as lost if the queue is full.
    fn push_if_room(&self, lines: &[u8]) {
        let mut waiting = self.waiting.lock();
        if waiting.has_log_ended {
            return;
        }

        // Once a line is lost, later ones are dropped too until the loss is reported, so that the report stands where
        // the lines are missing. An empty queue accepts lines of any size.
        let has_room = waiting.lost == 0 && waiting.text.len() + lines.len() <= MAX_WAITING;
        if has_room || waiting.text.is_empty() {
            waiting.text.extend_from_slice(lines);
            self.changed.notify_all();
        } else {
            waiting.lost += memchr::memchr_iter(b'\n', lines).count().max(1);
        }
    }

    /// Waits until everything is written, for at most `within`. Does not wait for texts that are held back.
    fn flush(&self, within: Duration) {
        let mut waiting = self.waiting.lock();
        let is_busy = |waiting: &mut Waiting| !waiting.is_idle() && !waiting.is_held;
        let _late = self.changed.wait_while_for(&mut waiting, is_busy, within);
    }

    fn set_held(&self, is_held: bool) {
        self.waiting.lock().is_held = is_held;
        self.changed.notify_all();
    }

    /// Writes all texts, for ever. If stderr is closed, they are dropped.
    fn run(&self, mut to: impl Write) {
        let mut text = Vec::new();
        loop {
            text.clear();
            self.take(&mut text);
            let _closed = to.write_all(&text);
        }
    }

    /// Waits for texts, and moves them into the empty buffer `text`.
    fn take(&self, text: &mut Vec<u8>) {
        let mut waiting = self.waiting.lock();

        // The text that was taken before has been written, which a flush may be waiting for.
        waiting.is_writing = false;
        self.changed.notify_all();

        self.changed
            .wait_while(&mut waiting, |waiting| waiting.text.is_empty() || waiting.is_held);
        waiting.report_lost();
        waiting.is_writing = true;
        std::mem::swap(text, &mut waiting.text);
        self.taken.notify_waiters();
    }
}

impl Waiting {
    fn is_idle(&self) -> bool {
        self.text.is_empty() && !self.is_writing
    }

    /// Appends a line that says how many log lines were lost, if any were.
    fn report_lost(&mut self) {
        match std::mem::take(&mut self.lost) {
            0 => {}
            1 => self.text.extend_from_slice(b"1 line lost: stderr was blocked\n"),
            count => {
                let report = format!("{count} lines lost: stderr was blocked\n");
                self.text.extend_from_slice(report.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    /// A queue whose thread writes to the returned pipe.
    fn queue() -> (&'static Queue, io::PipeReader) {
        let queue: &'static Queue = Box::leak(Box::new(Queue::new()));
        let (reader, writer) = io::pipe().unwrap();
        // It ends with the process of the tests.
        thread::spawn(move || queue.run(writer));
        (queue, reader)
    }

    #[test]
    fn lines_that_a_blocked_pipe_has_no_room_for_are_counted_in_their_place() {
        const LINES: usize = 300_000;
        let (queue, reader) = queue();
        // Far more than the pipe and the queue hold.
        (0..LINES).for_each(|number| queue.push_if_room(format!("{number}\n").as_bytes()));
        queue.flush(Duration::from_millis(1));
        queue.push_if_idle(b"progress\n");
        queue.push(b"result\n");
        let (mut next, mut lost) = (0, 0);
        for line in BufReader::new(reader).lines() {
            let line = line.unwrap();
            if let Some((count, _)) = line.split_once(" lines lost: ") {
                let count: usize = count.parse().unwrap();
                (next, lost) = (next + count, lost + count);
            } else if line == "result" {
                break;
            } else {
                assert_eq!(line, next.to_string());
                next += 1;
            }
        }
        assert_eq!(next, LINES);
        assert!(lost > 0);
        queue.flush(Duration::from_secs(60));
        queue.push_if_room(b"again\n");
        assert!(queue.waiting.lock().lost == 0);
    }

    #[test]
    fn no_log_line_follows_the_last_text() {
        let (queue, mut reader) = queue();
        queue.push_if_room(b"log\n");
        queue.push_last(b"ledger\n");
        queue.push_if_room(b"late\n");
        // A failure is told all the same.
        queue.push(b"panic\n");
        queue.flush(Duration::from_secs(60));
        let mut written = [0; 17];
        io::Read::read_exact(&mut reader, &mut written).unwrap();
        assert_eq!(&written, b"log\nledger\npanic\n");
    }

    #[test]
    fn texts_that_are_held_back_are_written_later() {
        let (queue, mut reader) = queue();
        queue.set_held(true);
        queue.push_if_room(b"log\n");
        queue.push(b"panic\n");
        // It waits for nothing that cannot happen.
        queue.flush(Duration::MAX);
        assert!(!queue.waiting.lock().is_idle());
        queue.set_held(false);
        let mut written = [0; 10];
        io::Read::read_exact(&mut reader, &mut written).unwrap();
        assert_eq!(&written, b"log\npanic\n");
    }

    #[test]
    fn everything_is_written_when_a_flush_returns() {
        let (queue, mut reader) = queue();
        queue.push_if_room(b"one\n");
        queue.push(b"two\n");
        queue.flush(Duration::from_secs(60));
        assert!(queue.waiting.lock().is_idle());
        let mut written = [0; 8];
        io::Read::read_exact(&mut reader, &mut written).unwrap();
        assert_eq!(&written, b"one\ntwo\n");
        // A closed pipe holds up nothing.
        drop(reader);
        queue.push(b"three\n");
        queue.flush(Duration::from_secs(60));
        assert!(queue.waiting.lock().is_idle());
    }
}
