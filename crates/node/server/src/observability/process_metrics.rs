//! Process resource metrics for `/metrics`, under the standard Prometheus `process_*` names.
//!
//! Memory, threads and the start time are read from `/proc`, and are omitted on systems without it.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: never runs in the simulator")]

use dunlin_node::observability::metrics::{MetricSample, SampleWriter};
use rustix::time::{ClockId, clock_gettime};
use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

/// Clock ticks per second for times in `/proc` (`USER_HZ`); the same on every Linux architecture that Rust
/// supports.
const TICKS: f64 = 100.0;

/// Returns the memory use, file descriptors, CPU time and start time of this process.
pub(crate) fn samples() -> Vec<MetricSample> {
    let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    let mut samples = Vec::new();
    let mut out = SampleWriter::new(&mut samples);
    out.counter("process_cpu_seconds", "CPU time used by this process, in seconds", cpu.as_secs_f64());

    if let Some((threads, start_ticks)) = stat() {
        static BOOT: OnceLock<Option<f64>> = OnceLock::new();
        if let Some(boot) = BOOT.get_or_init(boot_time) {
            let help = "Start time of this process, in seconds since 1970";
            out.gauge("process_start_time_seconds", help, boot + start_ticks as f64 / TICKS);
        }
        out.gauge("process_threads", "Number of threads in this process", threads);
    }

    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (field, name, help) in [
        ("VmRSS:", "process_resident_memory_bytes", "Resident memory size of this process"),
        ("VmSize:", "process_virtual_memory_bytes", "Virtual memory size of this process"),
    ] {
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        if let Some(kib) = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()) {
            out.gauge(name, help, kib << 10);
        }
    }

    if let Some(open) = open_files() {
        out.gauge("process_open_fds", "File descriptors in use", open);
        let max = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let help = "Maximum number of file descriptors for this process";
        out.gauge("process_max_fds", help, max.unwrap_or(u64::MAX));
    }
    samples
}

/// Returns the number of threads of this process, and its start time in ticks since boot.
fn stat() -> Option<(u64, u64)> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the program name, which may contain any character; the field after it is number 3
    // in proc(5).
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    number(20).zip(number(22))
}

/// Returns the system boot time, in seconds since 1970.
fn boot_time() -> Option<f64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Returns the number of open file descriptors. Since Linux 6.2 this is the size of `/proc/self/fd`; on other
/// kernels the entries of `/dev/fd` are counted.
fn open_files() -> Option<u64> {
    match fs::metadata("/proc/self/fd").map_or(0, |directory| directory.len()) {
        0 => Some(fs::read_dir("/dev/fd").ok()?.count() as u64),
        counted => Some(counted),
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use dunlin_local_replica::Meters;
    use dunlin_node::observability::metrics::Metrics;

    #[test]
    fn process_metrics_are_plausible() {
        let text = Metrics::new(&Meters::default(), Vec::new()).render(Vec::new(), super::samples());
        let value = |name: &str| -> f64 {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} in {text}"))
        };
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!(value("process_virtual_memory_bytes") >= value("process_resident_memory_bytes"));
        assert!(value("process_open_fds") >= 3.0 && value("process_open_fds") <= value("process_max_fds"));
        assert!(value("process_threads") >= 1.0);
        assert!(value("process_cpu_seconds_total") >= 0.0);
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs_f64();
        assert!((0.0..86_400.0).contains(&(now + 2.0 - value("process_start_time_seconds"))));
    }
}
