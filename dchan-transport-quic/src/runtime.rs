//! The runtime that quinn gets. It differs from the default only in how it spawns tasks.

use std::{io, net::UdpSocket, pin::Pin, sync::Arc, time::Instant};

use futures::future::BoxFuture;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use crate::driver::Driver;

/// quinn's runtime for tokio, with [drivers](Driver) that can be polled inline.
#[derive(Debug)]
pub(crate) struct InlineRuntime;

impl Runtime for InlineRuntime {
    fn spawn(&self, future: BoxFuture<'static, ()>) {
        Driver::spawn(future);
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
