//! Measures this process's use of resources that can leak.

use std::fmt;

/// The resource use of this process, as far as the operating system reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of tasks in the current runtime.
    pub tasks: usize,
    /// Open file descriptors, on Linux.
    pub files: Option<usize>,
    /// Resident memory in bytes, on Linux.
    pub resident: Option<usize>,
}

impl Usage {
    /// Returns the current usage. Must be called within a runtime.
    pub fn now() -> Self {
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        Self { tasks, files: files(), resident: resident() }
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tasks", self.tasks)?;
        match (self.files, self.resident) {
            (Some(files), Some(resident)) => {
                write!(f, ", {files} files, {} KiB resident", resident / 1024)
            }
            _ => f.write_str(", files and resident memory are not counted on this system"),
        }
    }
}

#[cfg(target_os = "linux")]
fn files() -> Option<usize> {
    // The directory that is being read is one of them.
    std::fs::read_dir("/proc/self/fd")
        .ok()
        .map(|entries| entries.count().saturating_sub(1))
}

#[cfg(target_os = "linux")]
fn resident() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: usize = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

#[cfg(not(target_os = "linux"))]
fn files() -> Option<usize> {
    None
}

#[cfg(not(target_os = "linux"))]
fn resident() -> Option<usize> {
    None
}
