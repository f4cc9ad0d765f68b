//! A node's HTTP server: health probes, Prometheus metrics, and the web dashboard.

mod answers;
mod events;
mod guard;
mod page;
mod server;
mod site;
mod socket;

pub(crate) use self::server::Server;
