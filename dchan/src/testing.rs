//! In-memory clusters for testing applications, with fault injection.
//!
//! A test [`Cluster`] opens no ports, and writes no files unless it has founders or a data directory. Your application uses
//! the same [`Node`](crate::Node) type as in production. With tokio's paused clock, timeouts elapse without any real
//! waiting.
//!
//! ```rust,test_harness
//! use dchan::testing::Cluster;
//!
//! #[tokio::test(start_paused = true)]
//! async fn a_lost_worker_loses_no_message() {
//!     let cluster = Cluster::start(3).await;
//!     let mut lost = cluster.node(1).worker::<String>("orders").await.unwrap();
//!     let orders = cluster.node(0).sender::<String>("orders").at_least_once().await.unwrap();
//!     orders.send("a widget".into()).await.unwrap();
//!     let begun = lost.recv().await.unwrap().unwrap();
//!     cluster.kill(1).await;
//!
//!     let mut other = cluster.node(2).worker::<String>("orders").await.unwrap();
//!     let order = other.recv().await.unwrap().unwrap();
//!     assert_eq!((order.as_str(), order.attempt()), ("a widget", 2));
//!     order.done();
//!     orders.flush().await.unwrap();
//! }
//! ```
//!
//! Durable jobs need founders, as in `Cluster::start(3).founders(1)`. [`Cluster::drain`] then runs them to their end.
//!
//! The page *Testing* (`docs/testing.md`) lists the available faults, explains how a paused clock
//! affects timeouts, and describes common pitfalls.
//!
//! # Differences from production
//!
//! Only the queues of [founders](StartCluster::founders) run Raft, and the membership does not.
//! Test nodes share one membership view (the list of nodes and receivers), which changes
//! instantly and which only an [isolated](Cluster::isolate) node cannot reach. If a [`shutdown`](crate::Node::shutdown)
//! future is dropped before it completes, the node stays in the view until it is [killed](Cluster::kill). All layers
//! above the membership and the transport are the same as in production, and messages between nodes are serialized.
//!
//! # Repeating a run
//!
//! A failing test prints the seed of its cluster. To reproduce the run, set the environment variable `DCHAN_SEED` to
//! that seed or pass it to [`seed`](StartCluster::seed). The cluster then repeats the same delays, broken connections,
//! retry backoffs and message routing at the same times.
//!
//! This requires a paused clock, the same version of dchan and a deterministic test. A `select!` that is not `biased`,
//! the iteration order of a `HashMap`, other threads, the test's own random numbers and the names of multiple [private
//! channels](dchan_core::Node::channel) can each change the run.

mod cluster;
#[cfg(feature = "queue")]
mod drain;
mod membership;
#[cfg(feature = "postgres")]
mod outboxes;
mod process;
#[cfg(feature = "queue")]
mod replicas;
mod start;

pub use cluster::Cluster;
#[doc(inline)]
pub use dchan_core::{Misfit, NotStorable, received_as, record, replay};
#[cfg(feature = "queue")]
pub use drain::DrainError;
pub use start::StartCluster;
