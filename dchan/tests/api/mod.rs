//! The library, as applications use it.

mod ended_runtime;
mod generated_code;
mod handbook;
mod identity;
mod inboxes;
mod metrics;
mod node;
mod order;
mod paced_views;
mod patterns;
#[cfg(unix)]
mod proxies;
mod queue;
mod quic;
mod relays;
mod round_trips;
mod slow_handshakes;
mod subjects;
mod testing;
