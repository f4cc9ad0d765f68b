//! A deterministic simulation of whole clusters. A seed makes a random program and random faults, and a model checks
//! the resulting history against what the manual promises. `README.md` explains how to run and extend it.

mod applications;
mod coverage;
mod faults;
mod history;
mod light_senders;
mod log;
mod model;
mod operator;
mod plan;
mod program;
mod random;
mod restores;
mod run;
mod scenario;
mod sweep;
mod world;

pub use coverage::Coverage;
pub use log::record_log;
pub use run::{
    Report, intervene, migrate, misbehave, operate, publish, replicate, restore, simulate, stream,
    stress, take_turns,
};
pub use sweep::sweep;
