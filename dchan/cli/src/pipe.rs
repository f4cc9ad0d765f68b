//! Pipes that another process may have made non-blocking.
//!
//! `O_NONBLOCK` is a property of the pipe's end, which several processes can share. If one of them sets it, the reads
//! and writes of all these processes fail instead of waiting.

use std::io::{self, Read, Write};

#[cfg(unix)]
use std::os::fd::AsFd as Handle;
#[cfg(windows)]
use std::os::windows::io::AsHandle as Handle;

/// Reads and writes like a blocking pipe, even if the pipe is non-blocking.
#[derive(Debug)]
pub(crate) struct Blocking<P>(pub(crate) P);

impl<P: Read + Handle> Read for Blocking<P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    wait(&self.0, Ready::ToRead)?
                }
                done => return done,
            }
        }
    }
}

impl<P: Write + Handle> Write for Blocking<P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.0.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    wait(&self.0, Ready::ToWrite)?
                }
                done => return done,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// What to wait for.
#[derive(Clone, Copy, Debug)]
enum Ready {
    ToRead,
    ToWrite,
}

/// Waits until a read or write does not fail with `WouldBlock`.
#[cfg(unix)]
fn wait(pipe: &impl Handle, ready: Ready) -> io::Result<()> {
    use rustix::event::PollFlags;

    let events = match ready {
        Ready::ToRead => PollFlags::IN,
        Ready::ToWrite => PollFlags::OUT,
    };
    poll(pipe, events).map(drop)
}

/// Waits a moment, after which the caller tries again.
#[cfg(windows)]
fn wait(_pipe: &impl Handle, _ready: Ready) -> io::Result<()> {
    std::thread::sleep(std::time::Duration::from_millis(10));
    Ok(())
}

/// Waits for one of these events, or for an error or the end of the pipe. Returns the events that have occurred.
#[cfg(unix)]
fn poll(
    pipe: &impl Handle,
    events: rustix::event::PollFlags,
) -> io::Result<rustix::event::PollFlags> {
    let mut polled = [rustix::event::PollFd::new(pipe, events)];
    loop {
        match rustix::event::poll(&mut polled, None) {
            Ok(_) => return Ok(polled[0].revents()),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Waits until the reader has closed this pipe. Returns `false` if the system does not tell.
#[cfg(unix)]
pub(crate) fn wait_until_closed(pipe: &impl Handle) -> bool {
    use rustix::event::PollFlags;

    // `poll` reports these two events even if it is asked for none.
    let ends = PollFlags::ERR | PollFlags::HUP;
    poll(pipe, PollFlags::empty()).is_ok_and(|events| events.intersects(ends))
}

/// Returns `false` at once: Windows does not tell when the reader has closed a pipe.
#[cfg(windows)]
pub(crate) fn wait_until_closed(_pipe: &impl Handle) -> bool {
    false
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_non_blocking_pipe_is_waited_for() {
        let (mut reader, mut writer) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&reader, true).unwrap();
        rustix::io::ioctl_fionbio(&writer, true).unwrap();
        assert_eq!(reader.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        // Far more than a pipe holds: each end waits for the other many times.
        let sent: Vec<u8> = (0..8 << 20).map(|at: u32| (at * 31) as u8).collect();
        let bytes = sent.clone();
        let writing = std::thread::spawn(move || Blocking(&mut writer).write_all(&bytes).unwrap());
        let mut got = Vec::new();
        Blocking(&mut reader).read_to_end(&mut got).unwrap();
        writing.join().unwrap();
        assert!(got == sent);
    }

    #[test]
    fn the_end_of_a_pipe_is_noticed_while_nothing_is_written() {
        let (reader, writer) = io::pipe().unwrap();
        let waiting = std::thread::spawn(move || wait_until_closed(&writer));
        drop(reader);
        assert!(waiting.join().unwrap());
    }
}
