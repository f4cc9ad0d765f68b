//! Clusters of memberships without channels, on a simulated network.

pub(crate) mod log_capture;
pub(crate) mod net;

mod bootstrap;
mod changes;
mod clock;
mod disks;
mod durable;
mod founders;
mod leases;
mod leaving;
mod log;
mod recovery;
mod second_cluster;
mod seeds;
mod start_status;
mod trial;
mod watching;
