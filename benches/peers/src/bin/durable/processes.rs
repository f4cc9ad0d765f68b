//! The CPU time of the servers, which are all descendants of this process.

use std::{collections::BTreeMap, fs, time::Duration};

use anyhow::Context;

/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

struct Process {
    parent: u32,
    /// Its own time, and that of its children that have ended.
    ticks: u32,
}

pub(crate) fn of_descendants() -> anyhow::Result<Duration> {
    let processes = all_processes()?;

    let mut ticks = 0;
    let mut parents = vec![std::process::id()];
    while let Some(parent) = parents.pop() {
        for (id, child) in processes.iter().filter(|(_, process)| process.parent == parent) {
            ticks += child.ticks;
            parents.push(*id);
        }
    }
    Ok(TICK * ticks)
}

fn all_processes() -> anyhow::Result<BTreeMap<u32, Process>> {
    let mut processes = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Ok(id) = entry.file_name().to_string_lossy().parse() else {
            continue;
        };

        // The process may have ended meanwhile.
        if let Ok(stat) = fs::read_to_string(entry.path().join("stat")) {
            let process =
                parse(&stat).with_context(|| format!("a process has the status {stat:?}"))?;
            processes.insert(id, process);
        }
    }
    Ok(processes)
}

/// The fields are numbered as in `proc_pid_stat(5)`. The second is the program's name, which can have spaces.
fn parse(stat: &str) -> Option<Process> {
    let (_, after_name) = stat.rsplit_once(") ")?;
    let field = |number: usize| after_name.split(' ').nth(number - 3)?.parse::<u32>().ok();
    Some(Process { parent: field(4)?, ticks: (14..=17).map(field).sum::<Option<u32>>()? })
}
