//! Stable addresses for nodes that listen on port 0.

use std::{collections::HashMap, sync::Arc};

use async_trait::async_trait;
use dchan_core::{Addr, Connection, Incoming, Listener, Transport, TransportError};
use parking_lot::Mutex;

use crate::transport::{Held, TransportFixture};

/// The real address behind each advertised one, while its node listens.
type Routes = Arc<Mutex<HashMap<Addr, Addr>>>;

/// The transport under test, with addresses that are translated as by a name service. Connections and errors pass
/// unchanged.
///
/// Founders must know each other's addresses before they listen. Also, the port of a killed node may go to another
/// test, which must not get its peers' dials. Those go to the fixture's dead address instead.
#[derive(Debug)]
pub(super) struct Routed {
    real: Arc<dyn Transport>,
    listen_at: Addr,
    dead: Held,
    routes: Routes,
}

impl Routed {
    pub(super) async fn new(fixture: &dyn TransportFixture) -> Self {
        Self {
            real: fixture.transport(),
            listen_at: fixture.listen_at(),
            dead: fixture.dead().await,
            routes: Routes::default(),
        }
    }

    /// Returns the address that the node at a place advertises. The real transport never sees it.
    pub(super) fn addr(&self, place: usize) -> Addr {
        self.listen_at.with_port(place as u16 + 1)
    }

    pub(super) fn is_listening(&self, place: usize) -> bool {
        self.routes.lock().contains_key(&self.addr(place))
    }
}

#[async_trait]
impl Transport for Routed {
    fn name(&self) -> &'static str {
        self.real.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let real = self.real.listen(&self.listen_at).await?;
        self.routes.lock().insert(at.clone(), real.local_addr());
        Ok(Box::new(RoutedListener { real, at: at.clone(), routes: self.routes.clone() }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        let route = self.routes.lock().get(to).cloned();
        self.real.dial(route.as_ref().unwrap_or(&self.dead.addr)).await
    }
}

#[derive(Debug)]
struct RoutedListener {
    real: Box<dyn Listener>,
    at: Addr,
    routes: Routes,
}

#[async_trait]
impl Listener for RoutedListener {
    fn local_addr(&self) -> Addr {
        self.at.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        self.real.accept().await
    }
}

impl Drop for RoutedListener {
    fn drop(&mut self) {
        self.routes.lock().remove(&self.at);
    }
}
