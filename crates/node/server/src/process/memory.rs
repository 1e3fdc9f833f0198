//! The default of `node.memory`, from the machine and the control groups of Linux.
#![allow(clippy::disallowed_methods, reason = "I/O boundary: read before the node and its I/O traits exist")]

use dunlin_node::config::{Config, MEMORY_MIN, Size};
use std::num::NonZeroU16;
use std::path::Path;

/// Sets `node.memory` if it is 0, and logs how it is divided. It stays 0 if the system does not tell its memory.
/// `nodes` is the number of nodes that share this machine and control group, including this one.
pub(super) fn resolve(config: &mut Config, nodes: NonZeroU16) {
    let nodes = u64::from(nodes.get());
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let group = group_limit(&read);
    if config.node.memory.0 == 0
        && let Some(bytes) = group.into_iter().chain(machine_memory(&read).map(|bytes| bytes / 2)).min()
    {
        config.node.memory = Size::mib((bytes / nodes) >> 20).max(MEMORY_MIN);
    }

    let (memory, shares) = (config.node.memory, config.memory_shares());
    tracing::info!(%memory, block_cache = %shares.block_cache, memtables = %shares.memtables, "memory limits");
    if let Some(limit) = group.map(|bytes| Size(bytes / nodes)).filter(|limit| *limit < memory) {
        tracing::warn!(
            "node.memory is {memory}, but the control group allows only {} MiB for each node, so the node may be \
             killed under load; raise that limit, or lower node.memory",
            limit.0 >> 20
        );
    }
    if memory.0 > 0 && shares.total() > memory {
        tracing::warn!(
            "with the sizes in [storage], the node may use {} MiB under load, but node.memory is {memory}; lower \
             them, or raise node.memory",
            shares.total().0 >> 20
        );
    }
}

/// Returns the machine's memory in bytes.
fn machine_memory(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of the process's control group and its ancestors, in bytes.
fn group_limit(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        // Version 2 has one hierarchy, which lists no controllers.
        let (mount, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        // A container may see its own group at the mount point, whatever the group's path is.
        let directories = Path::new(group).ancestors().map(|group| Path::new(mount).join(group));
        let paths = directories.flat_map(|directory| files.iter().map(move |file| directory.join(file)));
        paths.filter_map(|path| read(&path)?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        group_limit(&|path| {
            let Ok(name) = path.strip_prefix("/sys/fs/cgroup") else { return Some(groups.to_owned()) };
            files.iter().find(|(file, _)| Path::new(file) == name).map(|(_, text)| format!("{text}\n"))
        })
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_counts() {
        assert_eq!(limit("0::/a/b\n", &[("a/b/memory.max", "max")]), None);
        assert_eq!(limit("0::/a/b\n", &[("a/b/memory.max", "900"), ("a/memory.high", "700")]), Some(700));
        assert_eq!(limit("0::/\n", &[("memory.max", "500")]), Some(500));

        let version_1 = "5:cpu,cpuacct:/x\n4:memory:/docker/1\n0::/\n";
        assert_eq!(limit(version_1, &[("memory/docker/1/memory.limit_in_bytes", "300")]), Some(300));
        assert_eq!(limit(version_1, &[("memory/memory.limit_in_bytes", "400")]), Some(400));
        assert_eq!(limit(version_1, &[("memory/x/memory.limit_in_bytes", "100")]), None);
    }

    #[test]
    fn machine_memory_is_in_bytes() {
        assert_eq!(machine_memory(&|_| Some("MemTotal:   2048 kB\nMemFree: 1 kB\n".into())), Some(2 << 20));
    }
}
