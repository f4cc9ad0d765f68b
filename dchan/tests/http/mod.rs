//! What a node answers over HTTP, and its page in a browser.

mod api;
mod browser;
#[cfg(unix)]
mod chat;
mod client;
mod dashboard;
mod guards;
mod limits;
mod only;
mod page;
mod picture;
mod pretended;
mod probes;
mod replica_probe;
mod secure;
mod selection;
mod subjects;
