//! Requests and their replies.
//!
//! A [`Client`] sends each request to one [`Server`] of a service, or to all of them. [`PendingCall`] has the timeout and
//! the retries, and a [`CallError`] tells whether the handler may have run. A [`StreamClient`] gets an [`ItemStream`] for each
//! request, whose handler sends through [`Items`].
//!
//! ```no_run
//! async fn length(node: dchan::Node) -> Result<usize, Box<dyn std::error::Error>> {
//!     let _server = node.serve("length", |text: String| async move { text.len() }).await?;
//!     let lengths: dchan::Client<String, usize> = node.client("length").await?;
//!     Ok(lengths.call("seven".into()).await?)
//! }
//! ```

pub use dchan_core::{
    Answers, CallContext, CallError, Client, ItemError, ItemStream, Items, OpenClient, OpenServer,
    OpenStreamClient, OpenStreamServer, PendingCall, PendingStream, QuorumError, Server,
    StreamClient,
};
