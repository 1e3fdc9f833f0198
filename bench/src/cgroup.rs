//! Memory limits for child processes, with the control groups of Linux, version 1 or 2.

use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::process::command;

const MOUNT: &str = "/sys/fs/cgroup";

/// A control group with the memory controller. Dropping it removes it, if its processes have exited.
pub(crate) struct MemoryGroup {
    path: PathBuf,
    is_v2: bool,
}

impl MemoryGroup {
    /// Creates a group. With a limit, its memory and page cache together are limited, and it cannot use swap space.
    pub(crate) fn create(name: &str, limit_bytes: Option<u64>) -> Result<MemoryGroup> {
        let create = || -> Result<MemoryGroup> {
            let own = fs::read_to_string("/proc/self/cgroup")?;
            let (parent, is_v2) =
                parent_of_new_groups(&own).context("this process is in no control group")?;
            let path = parent.join(format!("dunlin-bench.{}.{name}", std::process::id()));
            fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
            let group = MemoryGroup { path, is_v2 };
            if let Some(bytes) = limit_bytes {
                group.limit(bytes)?;
            }
            Ok(group)
        };
        create().context("cannot set a memory limit: this needs root, and the memory controller of cgroups")
    }

    fn file(&self, v1: &str, v2: &str) -> PathBuf {
        self.path.join(if self.is_v2 { v2 } else { v1 })
    }

    fn limit(&self, bytes: u64) -> Result<()> {
        let write = |file: &Path, value: u64| {
            fs::write(file, value.to_string()).with_context(|| format!("cannot write {}", file.display()))
        };
        write(&self.file("memory.limit_in_bytes", "memory.max"), bytes)?;
        // Version 1 limits the sum of memory and swap. A kernel that does not count swap has neither file.
        let swap = self.file("memory.memsw.limit_in_bytes", "memory.swap.max");
        if swap.exists() { write(&swap, if self.is_v2 { 0 } else { bytes }) } else { Ok(()) }
    }

    /// Creates a command whose process enters the group, and then becomes `program`.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut shell = command("sh", "-c");
        shell.arg(r#"echo $$ > "$0" && exec "$@""#).arg(self.path.join("cgroup.procs")).arg(program);
        shell
    }

    /// Returns the ids of the group's processes.
    pub(crate) fn pids(&self) -> Result<Vec<u32>> {
        fs::read_to_string(self.path.join("cgroup.procs"))?.lines().map(|pid| Ok(pid.parse()?)).collect()
    }

    /// Returns the memory that counts towards the limit, in MiB.
    pub(crate) fn used_mib(&self) -> Result<f64> {
        let bytes = fs::read_to_string(self.file("memory.usage_in_bytes", "memory.current"))?;
        Ok(bytes.trim().parse::<f64>()? / f64::from(1 << 20))
    }

    /// Returns the number of the group's processes that the kernel has killed for lack of memory.
    pub(crate) fn oom_kills(&self) -> Result<u64> {
        let events = fs::read_to_string(self.file("memory.oom_control", "memory.events"))?;
        let count = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(count.context("the kernel does not count OOM kills")?.parse()?)
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Returns the directory for new groups, and whether it has version 2, given the text of `/proc/self/cgroup`.
///
/// In version 1 that is this process's own group, whose limit thus still applies. In version 2, a group that has
/// processes cannot have children with controllers, so it is the parent.
fn parent_of_new_groups(own: &str) -> Option<(PathBuf, bool)> {
    let group_of = |controller: &str| {
        own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == controller).then(|| PathBuf::from(path))
        })
    };
    if let Some(path) = group_of("memory") {
        return Some((Path::new(MOUNT).join("memory").join(path), false));
    }
    let path = group_of("")?;
    Some((Path::new(MOUNT).join(path.parent().unwrap_or(&path)), true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_groups_are_children_in_version_1_and_siblings_in_version_2() {
        for (own, parent, is_v2) in [
            ("5:cpu,cpuacct:/\n4:memory:/a/b\n0::/c\n", "/sys/fs/cgroup/memory/a/b", false),
            ("0::/a/b\n", "/sys/fs/cgroup/a", true),
            ("0::/\n", "/sys/fs/cgroup", true),
        ] {
            assert_eq!(parent_of_new_groups(own), Some((PathBuf::from(parent), is_v2)));
        }
        assert_eq!(parent_of_new_groups("1:cpu:/\n"), None);
    }
}
