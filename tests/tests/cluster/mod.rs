//! Clusters of nodes, over each transport, and what can happen to them.

use crate::HEAP;

use crate::founders;

mod broadcasts;
mod budget;
mod calls;
mod cancel;
mod cancel_storm;
mod clock;
mod credit;
mod disks;
mod faults;
mod flow;
mod handover;
mod leaks;
mod memory;
mod missable;
mod private_channels;
mod raft;
mod slow_list;
mod storms;
mod streams;
