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
/// How long the terminal still belongs to the thread that reads keys after the end.
const KEY_TIMEOUT: Duration = Duration::from_millis(50);

/// The whole terminal. Dropped, also in a panic, it is as it was.
#[derive(Debug)]
pub(super) struct Screen {
    /// Its destructor only shows the cursor, as [`Taken`] does, and panics if the terminal has closed.
    terminal: ManuallyDrop<Terminal<CrosstermBackend<BufWriter<Blocking<File>>>>>,
    _taken: Taken,
}

impl Screen {
    pub(super) fn open(stop: &Stop) -> io::Result<Self> {
        let taken = Taken::new(stop)?;
        let backend = CrosstermBackend::new(BufWriter::new(Blocking(stdout()?)));
        Ok(Self { terminal: ManuallyDrop::new(Terminal::new(backend)?), _taken: taken })
    }

    /// Waits while the terminal takes nothing.
    pub(super) fn draw(&mut self, state: &State) -> io::Result<()> {
        self.terminal.draw(|frame| draw(state, frame.buffer_mut())).map(drop)
    }
}

/// The terminal sends each key at once, and shows nothing else.
#[derive(Debug)]
struct Taken {
    /// Log lines would destroy what is shown.
    _log: Option<HeldBack>,
    /// The process must not end without giving the terminal back.
    _delay: TaskTrackerToken,
}

impl Taken {
    fn new(stop: &Stop) -> io::Result<Self> {
        let log = io::stderr().is_terminal().then(stderr::hold_back);
        let taken = Self { _log: log, _delay: stop.delay_exit() };
        enable_raw_mode()?;
        let mut to = Blocking(stdout()?);
        execute!(to, EnterAlternateScreen, Hide)?;
        Ok(taken)
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        // The terminal may be closed.
        let _closed = stdout()
            .map(Blocking)
            .and_then(|mut to| execute!(to, Show, LeaveAlternateScreen));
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
            if sender.blocking_send(event).is_err() || is_broken {
                return;
            }
        }
    })?;
    Ok(events)
}
