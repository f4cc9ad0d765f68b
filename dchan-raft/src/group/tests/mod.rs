//! Groups with a toy state, on machines whose disks fill up, lose power and are damaged. Time is virtual.

#![expect(clippy::disallowed_methods, reason = "these tests seed the thread's generator")]

mod birth;
mod cluster;
mod damage;
mod disks;
mod leaders;
mod machine;
mod members;
mod messages;
mod power;
mod recorded_tests;
mod recovery;
mod restores;
mod space;
mod suite;
mod toy;

/// Returns how large a test is: `default`, or what the variable `name` says.
fn size(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |size| size.parse().expect("a number"))
}
