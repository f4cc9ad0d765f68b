//! What `/proc` tells of the servers, which are all descendants of this process.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    time::Duration,
};

use anyhow::Context;
use nix::errno::Errno;

/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

struct Process {
    parent: u32,
    /// Its own time, and that of its children that have ended.
    ticks: u32,
    has_ended: bool,
}

/// Returns the ids of the processes that this one has started.
pub(crate) fn children() -> anyhow::Result<BTreeSet<u32>> {
    Ok(children_of(std::process::id(), &all_processes()?).collect())
}

/// Returns the CPU time of these processes and their descendants.
pub(crate) fn processor_time(ids: &BTreeSet<u32>) -> anyhow::Result<Duration> {
    let processes = all_processes()?;

    let mut ticks = 0;
    let mut uncounted: Vec<u32> = ids.iter().copied().collect();
    while let Some(id) = uncounted.pop() {
        ticks += processes.get(&id).context("a server has ended")?.ticks;
        uncounted.extend(children_of(id, &processes));
    }
    Ok(TICK * ticks)
}

pub(crate) fn has_ended(id: u32) -> anyhow::Result<bool> {
    Ok(read(id)?.is_none_or(|process| process.has_ended))
}

fn children_of(parent: u32, processes: &BTreeMap<u32, Process>) -> impl Iterator<Item = u32> {
    processes
        .iter()
        .filter(move |(_, process)| process.parent == parent)
        .map(|(id, _)| *id)
}

fn all_processes() -> anyhow::Result<BTreeMap<u32, Process>> {
    let mut processes = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(id) = entry?.file_name().to_string_lossy().parse() else {
            continue;
        };
        if let Some(process) = read(id)? {
            processes.insert(id, process);
        }
    }
    Ok(processes)
}

/// Returns `None` if the process is gone.
fn read(id: u32) -> anyhow::Result<Option<Process>> {
    let stat = match fs::read_to_string(format!("/proc/{id}/stat")) {
        Ok(stat) => stat,
        Err(error) if is_gone(&error) => return Ok(None),
        Err(error) => return Err(error).context(format!("cannot read the status of process {id}")),
    };
    parse(&stat)
        .map(Some)
        .with_context(|| format!("a process has the status {stat:?}"))
}

/// A process can end before its file is opened, or before that is read.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOENT | Errno::ESRCH))
}

/// The fields are numbered as in `proc_pid_stat(5)`. The second is the program's name, which can have spaces.
fn parse(stat: &str) -> Option<Process> {
    let (_, after_name) = stat.rsplit_once(") ")?;
    let field = |number: usize| after_name.split(' ').nth(number - 3)?.parse::<u32>().ok();
    let ticks = (14..=17).map(field).sum::<Option<u32>>()?;
    Some(Process { parent: field(4)?, ticks, has_ended: after_name.starts_with('Z') })
}
