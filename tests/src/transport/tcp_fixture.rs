use std::sync::Arc;

use async_trait::async_trait;
use dchan_core::{Addr, Transport};

use super::{Breakable, Held, TransportFixture, ip};

/// The fixture for any transport over TCP. It listens on the loopback address.
#[derive(Debug)]
pub struct TcpFixture {
    transport: Arc<dyn Transport>,
    malformed: Vec<Vec<u8>>,
}

impl TcpFixture {
    /// Creates the fixture. `malformed` has a sequence of bytes for each thing that the transport's format forbids, such
    /// as a header with an excessive length. T-MALFORMED-1 sends each on a connection of its own, and needs at least one.
    /// For `Connection::from_byte_stream`, pass [`MALFORMED_FRAMES`](super::MALFORMED_FRAMES).
    pub fn new(transport: impl Transport, malformed: &[&[u8]]) -> Self {
        let malformed = malformed.iter().map(|bytes| bytes.to_vec()).collect();
        Self { transport: Arc::new(transport), malformed }
    }
}

#[async_trait]
impl TransportFixture for TcpFixture {
    fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    fn listen_at(&self) -> Addr {
        ip::listen_at()
    }

    async fn dead(&self) -> Held {
        ip::dead()
    }

    async fn black_hole(&self) -> Held {
        ip::black_hole().await
    }

    async fn breakable(&self, to: &Addr) -> Breakable {
        ip::breakable(to).await
    }

    async fn garble(&self, to: &Addr, nth: usize) -> bool {
        let Some(bytes) = self.malformed.get(nth) else {
            return false;
        };
        ip::intrude(to, bytes.clone()).await;
        true
    }
}
