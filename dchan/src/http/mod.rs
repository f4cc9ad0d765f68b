//! A node's HTTP server: health probes, Prometheus metrics, the web dashboard, and the API for other languages.
//!
//! `server` accepts connections, and `answers` routes their requests to the probes, to `page` or to `api`. `dashboard`
//! serves the same page from an application's own server.

mod answers;
mod api;
#[cfg(feature = "queue")]
mod browse;
mod chunks;
mod connections;
mod dashboard;
mod events;
mod guard;
#[cfg(feature = "queue")]
mod job_json;
mod only;
mod page;
#[cfg(feature = "queue")]
mod selection;
mod server;
mod site;
mod snapshots;
mod socket;
mod token;

#[cfg(feature = "queue")]
pub use self::job_json::describe_batch;
pub(crate) use self::{
    api::Backend,
    server::Server,
    site::Protection,
    token::{Auth, Token},
};
pub use self::{
    dashboard::{Dashboard, DashboardBody},
    only::HttpOnly,
};
