//! What a node answers over HTTP, and its page in a browser.

mod api;
mod browser;
#[cfg(unix)]
mod chat;
mod clicks;
mod client;
mod dashboard;
mod guards;
mod limits;
mod lists;
mod only;
mod page;
mod picture;
mod pretended;
mod probes;
mod replica_probe;
mod secure;
mod selection;
mod streams;
mod subjects;
mod token;
