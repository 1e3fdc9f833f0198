//! The number of workers and their UDP ports, where the configuration leaves them open.

use super::sections::{InternodeSection, NodeSection};
use std::num::NonZero;

/// Maximum number of workers of a node.
pub(super) const WORKERS_MAX: u16 = 32;
/// First worker port of a node whose main port is the default, [`MAIN_PORT`].
const FIRST_PORT: u16 = 11_000;
const MAIN_PORT: u16 = 7000;
/// Number of default port ranges. It is prime, so that main ports that differ by 1, 10, 100 or 1,000 get
/// different ranges. All of them lie below the ports that the kernel assigns.
const RANGES: u16 = 127;

impl NodeSection {
    /// Returns the number of workers: `workers`, or if that is 0, three quarters of the cores that the process
    /// may use, given its CPU affinity and its container's CPU limit.
    pub fn worker_count(&self) -> usize {
        match self.workers {
            0 => workers_for(std::thread::available_parallelism().map_or(1, NonZero::get)),
            workers => workers,
        }
    }
}

fn workers_for(cores: usize) -> usize {
    (cores * 3 / 4).clamp(1, WORKERS_MAX.into())
}

impl InternodeSection {
    /// Returns the UDP ports of all workers but the first, of a node that has `workers`. They are 0, which
    /// selects any free port, if the main port is 0 and `worker_port` is not set.
    pub fn worker_ports(&self, workers: usize) -> Vec<u16> {
        let advertised = if self.advertise.is_empty() { &self.address } else { &self.advertise };
        let first = match (self.worker_port, port_of(advertised)) {
            (0, 0) => return vec![0; workers.saturating_sub(1)],
            (0, main) => FIRST_PORT + WORKERS_MAX * ((main % RANGES + RANGES - MAIN_PORT % RANGES) % RANGES),
            (first, _) => first,
        };
        (first..=u16::MAX).take(workers.saturating_sub(1)).collect()
    }
}

/// Returns the port of a `host:port` address, or 0 if it has none.
pub(super) fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn default_is_three_quarters_of_the_cores() {
        assert_eq!([1, 2, 3, 4, 8, 16, 43, 256].map(workers_for), [1, 1, 2, 3, 6, 12, 32, 32]);
    }

    #[test]
    fn nodes_on_one_address_get_different_ports() {
        let at =
            |port: u16| InternodeSection { address: format!("n1:{port}"), ..InternodeSection::default() };
        assert_eq!(at(7000).worker_ports(3), [11_000, 11_001]);
        assert_eq!(at(0).worker_ports(3), [0, 0]);
        assert_eq!(InternodeSection { worker_port: 500, ..at(7000) }.worker_ports(3), [500, 501]);
        assert_eq!(InternodeSection { advertise: "[::1]:7001".into(), ..at(7000) }.worker_ports(2), [11_032]);
        for step in [1, 10, 100, 1000] {
            let ports: BTreeSet<u16> =
                (0..20).flat_map(|node| at(7000 + node * step).worker_ports(32)).collect();
            assert_eq!(ports.len(), 20 * 31, "main ports {step} apart");
        }
    }
}
