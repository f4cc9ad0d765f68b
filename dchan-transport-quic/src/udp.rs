//! The UDP socket beneath a quinn endpoint.

use std::{
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use dchan_core::SocketRetry;
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::time::{Sleep, sleep};

use crate::tuning::MTU;

/// The size that is requested for the socket's buffers, in bytes. The system may grant less.
const BUFFER_SIZE: usize = 4 << 20;

/// A UDP socket that retries after transient receive errors. quinn would close all of its connections after any such
/// error.
#[derive(Debug)]
pub(crate) struct RetryingSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    receive_retry: Mutex<ReceiveRetry>,
}

/// The backoff after failed receives.
#[derive(Debug, Default)]
struct ReceiveRetry {
    retry: SocketRetry,
    /// The pause that must end before the next attempt.
    pause: Option<Pin<Box<Sleep>>>,
}

impl RetryingSocket {
    /// Binds a socket with large buffers.
    pub(crate) fn bind(at: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(at), Type::DGRAM, Some(Protocol::UDP))?;

        // The system may refuse these sizes. The socket works with smaller buffers too.
        let _refused = socket.set_recv_buffer_size(BUFFER_SIZE);
        let _refused = socket.set_send_buffer_size(BUFFER_SIZE);

        socket.set_nonblocking(true)?;
        socket.bind(&at.into())?;
        let registered = TokioRuntime.wrap_udp_socket(socket.into())?;
        Ok(Self::new(registered))
    }

    fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        Self { socket, receive_retry: Mutex::default() }
    }
}

impl AsyncUdpSocket for RetryingSocket {
    /// Returns how many packets the kernel may coalesce into one datagram (generic receive offload, GRO). quinn
    /// allocates buffers for 32 times that many packets of the maximum size, which is 13 MiB for the 64 that the kernel
    /// reports. A coalesced datagram has at most 64 KiB, however, so 2 MiB are enough.
    fn max_receive_segments(&self) -> usize {
        let packets_in_64_kib = usize::from(u16::MAX).div_ceil(MTU.into());
        self.socket.max_receive_segments().min(packets_in_64_kib)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        into: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let ReceiveRetry { retry, pause } = &mut *self.receive_retry.lock();
        loop {
            if let Some(pausing) = pause {
                ready!(pausing.as_mut().poll(cx));
                *pause = None;
            }

            let error = match ready!(self.socket.poll_recv(cx, into, meta)) {
                Ok(received) => {
                    retry.on_success();
                    return Poll::Ready(Ok(received));
                }
                // Some peer has rejected an earlier datagram. quinn ignores this error, so it needs no pause.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                    return Poll::Ready(Err(error));
                }
                Err(error) => error,
            };

            match retry.after(&error) {
                Some(delay) => *pause = Some(Box::pin(sleep(delay))),
                None => return Poll::Ready(Err(error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A socket that fails with these error codes, the last one first, and then receives something.
    #[derive(Debug)]
    struct Failing(Mutex<Vec<i32>>);

    impl AsyncUdpSocket for Failing {
        fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
            unreachable!("nothing is sent")
        }

        fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
            unreachable!("nothing is sent")
        }

        fn poll_recv(
            &self,
            _: &mut Context<'_>,
            _: &mut [IoSliceMut<'_>],
            _: &mut [RecvMeta],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(
                self.0
                    .lock()
                    .pop()
                    .map_or(Ok(1), |code| Err(io::Error::from_raw_os_error(code))),
            )
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            unreachable!("quinn does not use it")
        }
    }

    async fn receive(errors: &[i32]) -> io::Result<usize> {
        let socket = RetryingSocket::new(Arc::new(Failing(Mutex::new(errors.to_vec()))));
        poll_fn(|cx| socket.poll_recv(cx, &mut [], &mut [])).await
    }

    #[tokio::test]
    async fn temporary_errors_do_not_end_the_socket() {
        // ENOMEM, ENETDOWN, ENOBUFS and EBADF.
        assert_eq!(receive(&[12, 100, 105]).await.unwrap(), 1);
        assert_eq!(receive(&[9, 12]).await.unwrap_err().raw_os_error(), Some(9));
    }
}
