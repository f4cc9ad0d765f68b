//! Queues on disk beside each other: how many jobs a second are stored, and how many are stored, worked on and done.
//!
//! It starts each server with its data in `TMPDIR`, which has to be on a disk. Workers run in processes of their own.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod dchan;
mod disk;
mod founders;
mod http;
mod measure;
mod nats;
mod rabbitmq;
mod redis;
mod report;
#[path = "../../server/mod.rs"]
mod server;
mod system;
mod work;

use std::time::Duration;

use clap::{Parser, Subcommand};

use self::{founders::Found, measure::Running, report::Report, system::Name, work::Work};

/// Measures queues on disk.
#[derive(Parser)]
struct Args {
    /// The systems; the first one is compared with the others
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Name::ALL)]
    contenders: Vec<Name>,
    /// How many times all are measured, one after the other
    #[arg(long, default_value_t = 7)]
    reps: usize,
    /// How long jobs are pushed each time
    #[arg(long, default_value_t = 1.0)]
    secs: f64,
    #[command(subcommand)]
    role: Option<Role>,
}

/// What the program starts itself for.
#[derive(Subcommand)]
enum Role {
    #[command(hide = true)]
    Work(Work),
    #[command(hide = true)]
    Found(Found),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Args { contenders, reps, secs, role } = Args::parse();
    match role {
        Some(Role::Work(work)) => return work.run().await,
        Some(Role::Found(found)) => return found.run().await,
        None => {}
    }
    let time = Duration::try_from_secs_f64(secs)?;
    let mut running = Vec::new();
    for name in contenders {
        match name.lacks() {
            Some(why) => eprintln!("without {name}: {why}"),
            None => running.push(Running::start(name).await?),
        }
    }
    let mut report = Report::default();
    for rep in 0..reps {
        report.add("fdatasync", "disk", disk::syncs_a_second(time)?);
        for system in &running {
            system.measure(rep, time, &mut report).await?;
        }
        eprintln!("{} of {reps}", rep + 1);
    }
    for system in running {
        system.stop().await?;
    }
    print!("{report}");
    Ok(())
}
