//! The restriction of a server to one purpose. `page` and `api/route` list the routes that each purpose leaves open.

/// The only purpose of a node's HTTP server, for [`Builder::http_only`](crate::Builder::http_only).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HttpOnly {
    /// The dashboard and the API show queues and jobs, and change nothing. Calls are refused as well, and so is listening
    /// to a channel, which takes its messages.
    Read,
    /// The API pushes jobs and publishes events, with all their options. There is no dashboard.
    Push,
}

impl HttpOnly {
    /// Tells a client why its route is closed.
    pub(super) fn refusal(self) -> &'static str {
        match self {
            Self::Read => "this server only reads: see `--http-only`",
            Self::Push => "this server only takes pushes and publishes: see `--http-only`",
        }
    }
}
