//! Binding and connecting Unix sockets by [`Addr`], with what the kernel does by itself for TCP.

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    ops::RangeInclusive,
    os::unix::{fs::FileTypeExt, net::UnixDatagram},
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::{
    net::{UnixListener, UnixStream},
    time::{Instant, sleep},
};

use crate::Addr;

/// The ports that port 0 can become.
const ASSIGNED_PORTS: RangeInclusive<u16> = 1024..=u16::MAX;
/// The system does not signal the end of a full backlog, and a wait for a lock would block the thread.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// A `bind` holds the lock for a few system calls. One that is held this long belongs to something else.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A directory of Unix sockets, in which the address `orders:7` is the file of that name. Only on Unix.
///
/// A [`Transport`](crate::Transport) gets its sockets here, and they keep the contract as those of TCP do.
///
/// Whoever may write to a socket's file can connect, so the permissions of the directory are the access control. All
/// processes that use it must run on one kernel, because a socket of another machine looks like one without a process.
#[derive(Clone, Debug)]
pub struct SocketDir(PathBuf);

impl SocketDir {
    /// Uses a directory that the application creates. Keep its path short: that of a socket has at most about 100 bytes.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self(dir.into())
    }

    /// Returns the path of the socket for an address. It is always directly in the directory.
    pub fn path(&self, addr: &Addr) -> PathBuf {
        self.0.join(addr.as_str())
    }

    /// Listens at `at`, and returns the listener with its address. Port 0 becomes the first free port from 1024 on.
    ///
    /// The file of a socket outlives its listener, and this method replaces such a file. It removes neither a socket that
    /// a process has open, nor a file of another type.
    ///
    /// # Errors
    ///
    /// Returns [`AddrInUse`](ErrorKind::AddrInUse) if such a socket or file has the address, and
    /// [`TimedOut`](ErrorKind::TimedOut) if another process keeps the directory locked for 10 seconds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the directory unchanged.
    pub async fn bind(&self, at: &Addr) -> io::Result<(UnixListener, Addr)> {
        // Or two listeners could find the same file stale, and the second would remove the socket of the first.
        let _lock = self.lock().await?;

        if at.port() != 0 {
            return Ok((bind_over_stale(&self.path(at))?, at.clone()));
        }
        for port in ASSIGNED_PORTS {
            let local = at.with_port(port);
            match bind_over_stale(&self.path(&local)) {
                Ok(listener) => return Ok((listener, local)),
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(ErrorKind::AddrInUse.into())
    }

    /// Connects to the listener at `to`. While its backlog is full, this waits without a timeout, which the node applies.
    ///
    /// The future borrows neither the directory nor the address.
    ///
    /// # Errors
    ///
    /// Returns [`ConnectionRefused`](ErrorKind::ConnectionRefused) if no process listens, whether or not the file exists.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the attempt.
    pub fn connect(&self, to: &Addr) -> impl Future<Output = io::Result<UnixStream>> + use<> {
        connect_when_there_is_room(self.path(to))
    }

    /// Locks the directory until the file is dropped.
    async fn lock(&self) -> io::Result<File> {
        let dir = File::open(&self.0)?;
        let deadline = Instant::now() + LOCK_TIMEOUT;

        while Instant::now() < deadline {
            match dir.try_lock() {
                Ok(()) => return Ok(dir),
                Err(TryLockError::WouldBlock) => sleep(RETRY_PAUSE).await,
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        let message = format!("another process keeps {} locked", self.0.display());
        Err(io::Error::new(ErrorKind::TimedOut, message))
    }
}

fn bind_over_stale(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {}
        bound => return bound,
    }

    // The file's owner may have removed it meanwhile.
    if let Err(error) = remove_if_stale(path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    UnixListener::bind(path)
}

fn remove_if_stale(path: &Path) -> io::Result<()> {
    // Linux also refuses the probe at a file that is no socket.
    if fs::symlink_metadata(path)?.file_type().is_socket() && is_abandoned(path)? {
        fs::remove_file(path)?;
    }
    Ok(())
}

async fn connect_when_there_is_room(path: PathBuf) -> io::Result<UnixStream> {
    loop {
        let error = match UnixStream::connect(&path).await {
            Ok(socket) => return Ok(socket),
            Err(error) => error,
        };
        match error.kind() {
            ErrorKind::NotFound => return Err(ErrorKind::ConnectionRefused.into()),
            // A full backlog on Linux.
            ErrorKind::WouldBlock => {}
            // A full backlog on macOS and BSD, or a socket that is about to listen.
            ErrorKind::ConnectionRefused if !is_abandoned(&path)? => {}
            _ => return Err(error),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns whether no process has a socket open at this file.
///
/// The probe is a datagram socket, which a listener rejects for its type. One for a stream would be accepted as a peer,
/// and on macOS a full backlog would refuse it.
fn is_abandoned(path: &Path) -> io::Result<bool> {
    let probed = UnixDatagram::unbound()?.connect(path);
    Ok(probed.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused))
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::symlink, net};

    use tempfile::TempDir;
    use tokio::{net::UnixSocket, time::timeout};

    use super::*;

    fn setup() -> (TempDir, SocketDir, Addr) {
        let temp = tempfile::tempdir().unwrap();
        let dir = SocketDir::new(temp.path());
        (temp, dir, "node:1024".parse().unwrap())
    }

    async fn assert_taken(dir: &SocketDir, at: &Addr) {
        assert_eq!(dir.bind(at).await.unwrap_err().kind(), ErrorKind::AddrInUse);
        let (_listener, assigned) = dir.bind(&at.with_port(0)).await.unwrap();
        assert_eq!(assigned, at.with_port(1025));
    }

    #[tokio::test]
    async fn a_stale_socket_refuses_like_a_missing_one_and_is_replaced() {
        let (_temp, dir, at) = setup();
        for asked in [at.clone(), at.with_port(0), at.clone()] {
            assert_eq!(dir.connect(&at).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);

            let (_listener, local) = dir.bind(&asked).await.unwrap();
            assert_eq!(local, at);
            dir.connect(&at).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_live_listener_stays_and_notices_nothing() {
        let (_temp, dir, at) = setup();
        let listener = net::UnixListener::bind(dir.path(&at)).unwrap();
        listener.set_nonblocking(true).unwrap();

        assert_taken(&dir, &at).await;
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
        let _socket = dir.connect(&at).await.unwrap();
        listener.accept().unwrap();
    }

    #[tokio::test]
    async fn a_live_datagram_socket_stays() {
        let (_temp, dir, at) = setup();
        let _socket = UnixDatagram::bind(dir.path(&at)).unwrap();
        assert_taken(&dir, &at).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_socket_that_is_about_to_listen_stays_and_is_waited_for() {
        let (_temp, dir, at) = setup();
        let socket = UnixSocket::new_stream().unwrap();
        socket.bind(dir.path(&at)).unwrap();

        assert_taken(&dir, &at).await;
        let mut connecting = Box::pin(dir.connect(&at));
        timeout(RETRY_PAUSE * 3, &mut connecting).await.unwrap_err();
        let _listener = socket.listen(1).unwrap();
        connecting.await.unwrap();
    }

    #[tokio::test]
    async fn a_link_to_a_stale_socket_stays() {
        let (temp, dir, at) = setup();
        let stale = temp.path().join("stale");
        drop(UnixListener::bind(&stale).unwrap());
        symlink(&stale, dir.path(&at)).unwrap();

        assert_taken(&dir, &at).await;
        assert_eq!(fs::read_link(dir.path(&at)).unwrap(), stale);
    }

    #[tokio::test(start_paused = true)]
    async fn bind_waits_for_the_lock_but_not_forever() {
        let (_temp, dir, at) = setup();
        let lock = dir.lock().await.unwrap();
        assert_eq!(dir.bind(&at).await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert!(!dir.path(&at).exists());

        let mut binding = Box::pin(dir.bind(&at));
        timeout(LOCK_TIMEOUT / 2, &mut binding).await.unwrap_err();
        drop(lock);
        binding.await.unwrap();
    }
}
