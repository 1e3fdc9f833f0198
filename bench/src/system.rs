//! Information about the machine and its processes, from `/proc`.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use xtask::process::{RunCommand, command};

/// Length of the clock tick in which `/proc` reports CPU time.
const MICROS_PER_TICK: f64 = 10_000.0;

/// Describes the CPU, memory and kernel.
pub(crate) fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let model = field("/proc/cpuinfo", "model name").unwrap_or_else(|_| "unknown model".to_owned());
    let memory = kibibytes("/proc/meminfo", "MemTotal").unwrap_or(0.0) / f64::from(1 << 20);
    let kernel = command("uname", "-sr").read().unwrap_or_default();
    format!(
        "{cores} cores ({model}), {memory:.0} GiB of memory, {}",
        kernel.split('-').next().unwrap_or_default()
    )
}

/// Returns the value of a `name: value` line.
fn field(file: &str, name: &str) -> Result<String> {
    let text = fs::read_to_string(file)?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
    Ok(value.with_context(|| format!("{file} has no {name}"))?.1.trim().to_owned())
}

fn kibibytes(file: &str, name: &str) -> Result<f64> {
    Ok(field(file, name)?.trim_end_matches(" kB").parse()?)
}

/// Returns the resident memory of a process in MiB.
pub(crate) fn resident_mib(pid: u32) -> Result<f64> {
    Ok(kibibytes(&format!("/proc/{pid}/status"), "VmRSS")? / 1024.0)
}

/// Returns the resident memory of a process that no file backs, in MiB.
pub(crate) fn anonymous_mib(pid: u32) -> Result<f64> {
    Ok(kibibytes(&format!("/proc/{pid}/status"), "RssAnon")? / 1024.0)
}

/// Returns the peak of the resident memory of a process in whole MiB.
pub(crate) fn peak_mib(pid: u32) -> Result<u64> {
    Ok(kibibytes(&format!("/proc/{pid}/status"), "VmHWM")? as u64 >> 10)
}

/// Returns the bytes that the processes have read from storage devices.
pub(crate) fn read_bytes(pids: &[u32]) -> Result<f64> {
    pids.iter().map(|pid| Ok(field(&format!("/proc/{pid}/io"), "read_bytes")?.parse::<f64>()?)).sum()
}

/// Sums the first `count` of a process's times in ticks: user, system, children's user, children's system.
fn ticks(pid: u32, count: usize) -> Result<f64> {
    parse_ticks(&fs::read_to_string(format!("/proc/{pid}/stat"))?, count)
}

fn parse_ticks(stat: &str, count: usize) -> Result<f64> {
    let fields = stat.rsplit_once(") ").context("cannot parse /proc/PID/stat")?.1.split(' ');
    fields.skip(11).take(count).map(|field| Ok(field.parse::<f64>()?)).sum()
}

/// Returns the CPU time that a process has used, in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    Ok(ticks(pid, 2)? * MICROS_PER_TICK / 1e6)
}

/// Returns the CPU time in microseconds of each thread of a process, by the thread's directory in `/proc`.
pub(crate) fn thread_cpu_times(pid: u32) -> Result<BTreeMap<PathBuf, f64>> {
    thread_stats(pid)?.map(|(stat, thread)| Ok((thread, parse_ticks(&stat, 2)? * MICROS_PER_TICK))).collect()
}

/// Returns whether a thread of the processes runs, or waits for a core or a disk.
pub(crate) fn has_busy_thread(pids: &[u32]) -> Result<bool> {
    let is_busy = |stat: &str| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['R', 'D']));
    pids.iter().try_fold(false, |found, pid| Ok(found || thread_stats(*pid)?.any(|(stat, _)| is_busy(&stat))))
}

/// Returns the contents of the file `stat` of each thread of a process, and the thread's directory.
fn thread_stats(pid: u32) -> Result<impl Iterator<Item = (String, PathBuf)>> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten().map(|entry| entry.path());
    // A thread may exit before its file is read.
    Ok(threads.filter_map(|thread| Some((fs::read_to_string(thread.join("stat")).ok()?, thread))))
}

/// Runs `action`, and returns its result and the CPU time, in microseconds, that the processes used meanwhile.
pub(crate) fn cpu_time<T>(pids: &[u32], action: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let total = || pids.iter().map(|&pid| ticks(pid, 2)).sum::<Result<f64>>();
    let before = total()?;
    let result = action()?;
    Ok((result, (total()? - before) * MICROS_PER_TICK))
}

/// Returns the machine's CPU ticks: those used by unrelated processes or other virtual machines, and the total.
///
/// Child processes count as related only after they have exited.
pub(crate) fn foreign_and_total_ticks() -> Result<(f64, f64)> {
    let stat = fs::read_to_string("/proc/stat")?;
    let times: Vec<f64> =
        stat.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<_, _>>()?;
    let (total, idle) = (times.iter().sum::<f64>(), times[3] + times[4]);
    Ok((total - idle - ticks(std::process::id(), 4)?, total))
}
