//! Takes over the terminal (raw mode and the alternate screen), and restores it on exit.

use std::{
    fs::File,
    io::{self, BufWriter, IsTerminal},
    mem::ManuallyDrop,
    thread,
    time::Duration,
};

use ratatui::{
    Terminal,
    backend::CrosstermBackend,
    crossterm::{
        cursor::{Hide, Show},
        event::{self, Event},
        execute,
        terminal::{EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode},
    },
};
use tokio::sync::mpsc;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{draw::draw, state::State};
use crate::{
    output::stdout,
    pipe::Blocking,
    stderr::{self, HeldBack},
    stop::Stop,
};

/// How many keys may wait.
const KEY_BUFFER: usize = 16;
/// How long the thread that reads keys waits for one, before it checks whether it is still needed.
const KEY_TIMEOUT: Duration = Duration::from_millis(50);

/// The whole terminal. Dropping this restores the terminal, also in a panic.
#[derive(Debug)]
pub(super) struct Screen {
    /// Never dropped, because its destructor panics if the terminal has closed. The destructor only shows the cursor, which
    /// [`Takeover`] does, too.
    terminal: ManuallyDrop<Terminal<CrosstermBackend<BufWriter<Blocking<&'static File>>>>>,
    _takeover: Takeover,
}

impl Screen {
    pub(super) fn open(stop: &Stop) -> io::Result<Self> {
        let takeover = Takeover::new(stop)?;
        let backend = CrosstermBackend::new(BufWriter::new(Blocking(stdout()?)));
        Ok(Self { terminal: ManuallyDrop::new(Terminal::new(backend)?), _takeover: takeover })
    }

    /// Draws the state. Blocks while the terminal accepts no output.
    pub(super) fn draw(&mut self, state: &State) -> io::Result<()> {
        self.terminal.draw(|frame| draw(state, frame.buffer_mut()))?;
        Ok(())
    }
}

/// Keeps the terminal in raw mode and on the alternate screen, without a cursor and without log lines.
#[derive(Debug)]
struct Takeover {
    /// Log lines would destroy what is shown.
    _log: Option<HeldBack>,
    /// The process must not end without giving the terminal back.
    _delay: TaskTrackerToken,
}

impl Takeover {
    fn new(stop: &Stop) -> io::Result<Self> {
        let log = if io::stderr().is_terminal() {
            Some(stderr::hold_back())
        } else {
            None
        };
        // The guard exists before the terminal is changed, so that a failure below restores the terminal.
        let takeover = Self { _log: log, _delay: stop.delay_exit() };

        enable_raw_mode()?;
        let mut to = Blocking(stdout()?);
        execute!(to, EnterAlternateScreen, Hide)?;
        Ok(takeover)
    }
}

impl Drop for Takeover {
    fn drop(&mut self) {
        // These steps fail if the terminal has closed, and then there is nothing to restore.
        if let Ok(file) = stdout() {
            let mut to = Blocking(file);
            let _closed = execute!(to, Show, LeaveAlternateScreen);
        }
        let _closed = disable_raw_mode();
    }
}

/// Reads keys and new sizes on a thread of its own, until the result is dropped.
pub(super) fn events() -> io::Result<mpsc::Receiver<io::Result<Event>>> {
    let (sender, events) = mpsc::channel(KEY_BUFFER);
    thread::Builder::new().name("keys".into()).spawn(move || {
        while !sender.is_closed() {
            let event = match event::poll(KEY_TIMEOUT) {
                Ok(false) => continue,
                Ok(true) => event::read(),
                Err(error) => Err(error),
            };

            let is_broken = event.is_err();
            let sent = sender.blocking_send(event);
            if sent.is_err() || is_broken {
                return;
            }
        }
    })?;

    Ok(events)
}
