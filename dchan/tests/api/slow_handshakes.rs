//! A node joins although its handshakes take longer than the membership waits for a founder.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use dchan::{
    Addr, MemoryNetwork, Node, Transport, TransportError,
    core::{Connection, Listener},
};
use dchan_test_support::soon;

/// A transport whose dials are as slow as those to a founder that many starting nodes keep busy.
#[derive(Debug)]
struct Slow(Arc<dyn Transport>);

#[async_trait]
impl Transport for Slow {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        self.0.listen(at).await
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        tokio::time::sleep(Duration::from_secs(3)).await;
        self.0.dial(to).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_a_founder_that_is_slow_to_connect() {
    let network = MemoryNetwork::new(1);
    let at = |addr: &str| network.transport(&addr.parse().unwrap());
    let founder = Node::builder("a:1").transport(at("a:1")).start().await.unwrap();
    let join = Node::builder("b:1")
        .transport(Arc::new(Slow(at("b:1"))))
        .founders(["a:1"])
        .join();
    soon("it joins", join.start()).await.unwrap().shutdown().await.unwrap();
    founder.shutdown().await.unwrap();
}
