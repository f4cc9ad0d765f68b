//! Typed channels between processes.
//!
//! A [`Sender`] and a [`Receiver`] work like those of `tokio::sync::mpsc`. Messages travel directly between their
//! processes, in order and with backpressure, and are not stored.
//!
//! ```no_run
//! async fn prices(node: dchan::Node) -> Result<(), Box<dyn std::error::Error>> {
//!     let mut rx = node.receiver::<u64>("prices").await?;
//!     let tx = node.sender::<u64>("prices").await?;
//!     tx.send(7).await?; // to one receiver
//!     tx.broadcast(8).await?; // to all of them
//!     assert_eq!(rx.recv().await?, Some(7));
//!     Ok(())
//! }
//! ```
//!
//! [`OpenSender`] and [`OpenReceiver`] have the options, and a [`Receipt`] or the [`Ledger`] tells what has become of
//! messages. A [`Worker`] is a receiver that acknowledges each message. The two ends need only compatible serde types:
//! as with JSON, fields can be added, removed and reordered.

pub use dchan_core::{
    DeadLetter, Delivery, Done, Dropped, FailedAttempt, FailureKind, FlushError, Headers,
    HeadersError, Job, JobInfo, Ledger, Namespace, NamespaceError, OpenError, OpenPublishOnly,
    OpenReceiver, OpenSender, OpenSubjects, OpenWorker, OwnedPermit, Permit, PermitError, Pick,
    Receipt, ReceiptError, Receiver, ReceiverId, RecvError, SendError, SendTimeoutError, Sender,
    TimedWorker, TryRecvError, TrySendError, Worker, in_trace, in_trace_with_state,
};
