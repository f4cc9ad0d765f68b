//! What the handles and subscriptions of one name share.

use std::sync::Arc;

use tokio_util::sync::DropGuard;

use super::Table;
use crate::Sender;

/// Keeps a name open, and its node running.
pub(crate) struct OpenName {
    pub(crate) sender: Sender<()>,
    /// `None` if the process only publishes.
    pub(crate) table: Option<Arc<Table>>,
    /// Dropping this takes the process out of the view, and ends the tasks of the name.
    pub(crate) _close_on_drop: DropGuard,
}
