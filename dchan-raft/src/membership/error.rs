use crate::{ConfigError, DataDirError};

/// The error returned by [`RaftMembership::new`](crate::RaftMembership::new).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NewError {
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used, or a file in it is damaged.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}
