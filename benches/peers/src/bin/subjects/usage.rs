//! What the processes of a run use for a message.

use std::time::Duration;

use anyhow::{Context, ensure};
use dchan_benches::clock;
use nix::{time::clock_getcpuclockid, unistd::Pid};

use crate::{instance::sleep_until, plan::Plan};

/// The share of a run after which the measurement ends, so that it does not include the instances' reports.
const END: f64 = 0.95;

pub(crate) struct Usage {
    /// Of all threads, in the kernel too.
    pub(crate) cpu_secs: f64,
    /// Of all IP packets in this network namespace, with their headers.
    pub(crate) bytes: f64,
}

impl Usage {
    /// Watches a run that begins at `start`. The result holds only if the system keeps up with the rate.
    pub(crate) async fn per_message(
        processes: &[Pid],
        plan: Plan,
        start: f64,
    ) -> anyhow::Result<Self> {
        sleep_until(start + plan.warm_up_secs()).await;
        let began = clock::now();
        let before = Self::so_far(processes)?;

        sleep_until(start + plan.secs * END).await;
        let ended = clock::now();
        let after = Self::so_far(processes)?;

        let messages = (ended.min(start + plan.secs) - began) * plan.rate as f64;
        ensure!(messages >= 1.0, "the run is too short to measure a message");
        Ok(Self {
            cpu_secs: (after.cpu_secs - before.cpu_secs) / messages,
            bytes: (after.bytes - before.bytes) / messages,
        })
    }

    fn so_far(processes: &[Pid]) -> anyhow::Result<Self> {
        let mut cpu = Duration::ZERO;
        for process in processes {
            cpu += Duration::from(clock_getcpuclockid(*process)?.now()?);
        }
        Ok(Self { cpu_secs: cpu.as_secs_f64(), bytes: sent_bytes()? })
    }
}

/// The file has a line of names for each protocol, and then a line of values.
fn sent_bytes() -> anyhow::Result<f64> {
    let counters = std::fs::read_to_string("/proc/net/netstat").context("is this Linux?")?;
    let mut lines = counters.lines().filter(|line| line.starts_with("IpExt:"));
    let (names, values) = lines.next().zip(lines.next()).context("no counters of IP")?;

    let mut counters = names.split(' ').zip(values.split(' '));
    let (_, bytes) = counters.find(|(name, _)| *name == "OutOctets").context("no OutOctets")?;
    Ok(bytes.parse()?)
}
