//! The current connection to one peer, for those who send in it or wait for it without a lock of the peer.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use crate::{id::ConnectionNumber, link::Outbox, wire::Control};

/// The outbox and the number of a peer's current connection. It touches nothing but that outbox.
///
/// The peer sets both while it holds its `transition_lock`. A new connection has its outbox first, and is announced as
/// up when the lanes are attached to it.
#[derive(Default)]
pub(super) struct CurrentConnection {
    /// The send queue.
    outbox: ArcSwapOption<Outbox>,
    up: watch::Sender<ConnectionNumber>,
}

impl CurrentConnection {
    pub(super) fn set_outbox(&self, outbox: Option<Arc<Outbox>>) {
        self.outbox.store(outbox);
    }

    /// Announces a new connection, or with [`ConnectionNumber::NONE`] that there is none.
    pub(super) fn announce(&self, connection: ConnectionNumber) {
        self.up.send_replace(connection);
    }

    /// The outbox of the current connection.
    pub(super) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.load_full()
    }

    /// The outbox of `connection`, if that is the current one.
    pub(super) fn outbox_of(&self, connection: ConnectionNumber) -> Option<Arc<Outbox>> {
        self.outbox().filter(|outbox| outbox.connection == connection)
    }

    /// Sends a control message in the current connection, if there is one.
    pub(super) fn control(&self, control: Control) {
        if let Some(outbox) = self.outbox() {
            outbox.control(control);
        }
    }

    /// Sends a control message in `connection`. Discards it if that is not the current one.
    pub(super) fn control_in(&self, connection: ConnectionNumber, control: Control) {
        if let Some(outbox) = self.outbox_of(connection) {
            outbox.control(control);
        }
    }

    /// The number that was last [announced](Self::announce).
    pub(super) fn number(&self) -> ConnectionNumber {
        *self.up.borrow()
    }

    /// Whether there is a connection.
    pub(super) fn is_up(&self) -> bool {
        self.number() != ConnectionNumber::NONE
    }

    /// Watches the [number](Self::number).
    pub(super) fn watch(&self) -> watch::Receiver<ConnectionNumber> {
        self.up.subscribe()
    }
}
