//! What the handles and subscriptions of one name share.

use std::sync::Arc;

use super::Table;
use crate::Sender;

/// Keeps a name open, and its node running.
pub(crate) struct OpenName {
    pub(crate) sender: Sender<()>,
    /// `None` if the process only publishes.
    pub(crate) table: Option<Arc<Table>>,
    /// Dropping these takes the process out of the view, and ends the tasks of the name.
    pub(crate) _resources: Box<dyn Send + Sync>,
}
