//! Validation of configuration values.

use super::sections::{WORKERS_MAX, port_of};
use super::{AdminSection, ClientSection, Config, ConfigError, MEMORY_MIN, Size, parse_log_levels};
use dunlin_types::cluster_time::TimeBounds;
use dunlin_types::limits;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// One mebibyte, in bytes.
const MIB: u64 = 1 << 20;

/// The errors that validation has found, in the order of the checks.
#[derive(Default)]
struct InvalidValues(Vec<ConfigError>);

impl InvalidValues {
    fn reject(&mut self, key: &'static str, message: String) {
        self.0.push(ConfigError::at(key, message));
    }

    /// Records an error for `key` unless it `is_valid`.
    fn require(&mut self, key: &'static str, is_valid: bool, message: impl Into<String>) {
        if !is_valid {
            self.reject(key, message.into());
        }
    }

    fn check_text(&mut self, key: &'static str, value: &str, bytes_max: usize) {
        let fits = (1..=bytes_max).contains(&value.len());
        self.require(key, fits, format!("must have 1 to {bytes_max} bytes"));
        self.require(key, !fits || !value.contains(char::is_control), "must not contain control characters");
    }

    fn check_address(&mut self, key: &'static str, value: &str) {
        let is_valid = value.parse::<SocketAddr>().is_ok()
            || value.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains([':', '/', ' ']) && port.parse::<u16>().is_ok()
            });
        let message = format!("{value:?} is not an address of the form HOST:PORT");
        self.require(key, is_valid, message);
    }

    fn check_count(&mut self, key: &'static str, value: u64, max: u64) {
        self.require(key, (1..=max).contains(&value), format!("must be 1 to {max}"));
    }
}

impl Config {
    /// Validates a configuration that was built in code.
    ///
    /// # Errors
    ///
    /// Returns the first invalid value.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.errors().into_iter().next().map_or(Ok(()), Err)
    }

    /// Returns the purge margin and the bounds that follow from it.
    pub fn time_bounds(&self) -> TimeBounds {
        TimeBounds::new(Duration::from_secs(self.repair.purge_margin_s))
    }

    /// Returns an error for each invalid value.
    pub fn errors(&self) -> Vec<ConfigError> {
        let mut found = InvalidValues::default();
        found.check_text("cluster.name", &self.cluster.name, 256);
        found.check_text("node.name", &self.node.name, 253);
        found.check_text("node.rack", &self.node.rack, 256);
        if !self.node.data_center.is_empty() {
            found.check_text("node.data_center", &self.node.data_center, 256);
        }

        for seed in &self.cluster.seeds {
            found.check_address("cluster.seeds", seed);
        }
        found.check_address("internode.address", &self.internode.address);
        found.check_address("client.address", &self.client.address);
        found.check_address("admin.address", &self.admin.address);
        let optional = [
            ("internode.advertise", &self.internode.advertise),
            ("client.advertise", &self.client.advertise),
            ("metrics.address", &self.metrics.address),
            ("tracing.otlp_address", &self.tracing.otlp_address),
        ];
        for (key, address) in optional.into_iter().filter(|(_, address)| !address.is_empty()) {
            found.check_address(key, address);
        }

        found.0.extend(parse_log_levels(&self.log.level).err());
        check_numbers(self, &mut found);
        check_times(self, &mut found);
        check_workers(self, &mut found);
        check_storage(self, &mut found);
        check_client_exposure(&self.client, &mut found);
        check_client_tls(&self.client, &mut found);
        check_admin_exposure(&self.admin, &self.client, &mut found);
        found.0
    }

    /// Returns warnings about settings that are valid but possibly unintended.
    pub fn warnings(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.cluster.seeds.is_empty() {
            notes.push(
                "cluster.seeds is empty: if it has no data, this node bootstraps a cluster of its own"
                    .to_owned(),
            );
        }
        let dir = &self.node.data_dir;
        if dir.is_relative() {
            let shown = dir.display();
            notes.push(format!(
                "node.data_dir is the relative path {shown}, resolved against the server's working directory"
            ));
        }
        let statement = self.limits.statement_size_max;
        let value = self.limits.value_size_max;
        if statement < value {
            notes.push(format!(
                "limits.statement_size_max is {statement}, so no value can reach the {value} allowed by \
                 limits.value_size_max"
            ));
        } else if self.statement_size_max() < value {
            notes.push(format!(
                "node.memory limits a statement to {} and a result to {}, so this node cannot write or return the \
                 largest values and rows",
                self.statement_size_max(),
                self.memory_shares().work
            ));
        }

        if self.log.level.eq_ignore_ascii_case("off") {
            notes.push("log.level is off: not even errors are logged".to_owned());
        }
        notes
    }
}

fn check_numbers(config: &Config, found: &mut InvalidValues) {
    let vnodes = config.cluster.vnodes;
    let message = format!("must be a power of two up to {}, not {vnodes}", limits::VNODES_MAX);
    found.require("cluster.vnodes", vnodes.is_power_of_two() && vnodes <= limits::VNODES_MAX, message);

    let factor = config.cluster.default_replication_factor;
    let factor_max = u64::from(limits::REPLICATION_FACTOR_MAX);
    found.check_count("cluster.default_replication_factor", u64::from(factor), factor_max);

    let message = "must be 1 or more: a node with weight 0 would store no data";
    found.require("node.weight", config.node.weight > 0, message);

    let gossip = &config.gossip;
    let message = "must be 10 to 10000: detecting that a node is down takes about ten intervals";
    found.require("gossip.interval_ms", (10..=10_000).contains(&gossip.interval_ms), message);
    let message = "must be 1 to 64; 8 is usual";
    found.require("gossip.phi_threshold", (1.0..=64.0).contains(&gossip.phi_threshold), message);

    found.require("audit.file_size", config.audit.file_size.0 >= 64 << 10, "must be 64 KiB or more");
    found.require("audit.files", (2..=1000).contains(&config.audit.files), "must be 2 to 1000");
    found.require("tracing.probability", (0.0..=1.0).contains(&config.tracing.probability), "must be 0 to 1");

    let rate = config.repair.stream_rate.0;
    let message = "must be at least 1 MiB, or 0 for no limit: requests for data would time out";
    found.require("repair.stream_rate", rate == 0 || rate >= MIB, message);

    let bounds = &config.limits;
    for (key, value, max) in [
        ("replication.read_timeout_ms", config.replication.read_timeout_ms, 120_000),
        ("replication.write_timeout_ms", config.replication.write_timeout_ms, 120_000),
        ("client.receive_timeout_s", config.client.receive_timeout_s, 86_400),
        ("limits.connections", bounds.connections as u64, limits::CONNECTIONS_MAX as u64),
        ("limits.pipeline", bounds.pipeline as u64, limits::PIPELINE_MAX as u64),
        ("limits.statement_size_max", bounds.statement_size_max.0, limits::STATEMENT_BYTES_MAX as u64),
        ("limits.value_size_max", bounds.value_size_max.0, limits::VALUE_BYTES_MAX as u64),
        ("limits.internode_requests", bounds.internode_requests as u64, 1 << 20),
        ("limits.statements", bounds.statements as u64, 1 << 20),
        ("limits.latency_target_ms", bounds.latency_target_ms, 60_000),
        ("limits.queue_wait_ms", bounds.queue_wait_ms, 60_000),
        ("limits.watch_polls", bounds.watch_polls as u64, 1 << 16),
        ("limits.admin_requests", bounds.admin_requests as u64, 1 << 16),
    ] {
        found.check_count(key, value, max);
    }
}

fn check_times(config: &Config, found: &mut InvalidValues) {
    found.require(
        "repair.purge_margin_s",
        config.repair.purge_margin_s > 0,
        "must be 1 or more; 240 is usual",
    );

    let hold_s = config.time_bounds().step_hold_min.as_secs();
    let message =
        format!("must be {hold_s} or more: a step of the clocks could make a retried increment count twice");
    found.require("repair.clock_step_hold_s", config.repair.clock_step_hold_s >= hold_s, message);
}

fn check_workers(config: &Config, found: &mut InvalidValues) {
    if config.node.workers > WORKERS_MAX.into() {
        let message = format!("must be 1 to {WORKERS_MAX}, or 0 for three quarters of the cores");
        return found.reject("node.workers", message);
    }
    let first = config.internode.worker_port;
    let main = port_of(&config.internode.address);
    // Room for the most workers, so that the file is valid on a machine of any size.
    let count = WORKERS_MAX - 1;
    let Some(last) = first.checked_add(count - 1) else {
        return found
            .reject("internode.worker_port", format!("must leave room for {count} ports below 65536"));
    };
    let message =
        format!("the workers' ports, {first} to {last}, must not include that of internode.address");
    found.require("internode.worker_port", first == 0 || !(first..=last).contains(&main), message);
}

fn check_storage(config: &Config, found: &mut InvalidValues) {
    const KIB: u64 = 1 << 10;
    const GIB: u64 = 1 << 30;
    const TIB: u64 = 1 << 40;

    let Config { node, storage, .. } = config;
    if (1..MEMORY_MIN.0).contains(&node.memory.0) {
        // The sizes that follow from it would be reported too.
        return found.reject("node.memory", format!("must be at least {MEMORY_MIN}, or 0 for the default"));
    }

    let shares = config.memory_shares();
    for (key, size, min, max) in [
        ("storage.memtable_size", shares.memtable, 64 * KIB, 4 * GIB),
        ("storage.memtables_size_max", shares.memtables, 256 * KIB, TIB),
        ("storage.log_segment_size", storage.log_segment_size, MIB, GIB),
        ("storage.log_size_max", storage.log_size_max, 2 * MIB, TIB),
        ("storage.archive_size_max", storage.archive_size_max, MIB, TIB),
        ("storage.block_cache_size", shares.block_cache, MIB, TIB),
    ] {
        let message = format!("must be {} to {}, not {size}", Size(min), Size(max));
        found.require(key, (min..=max).contains(&size.0), message);
    }

    let twice = [
        (
            ("storage.memtables_size_max", shares.memtables),
            ("storage.memtable_size", shares.memtable),
            "one memtable takes writes while another is flushed",
        ),
        (
            ("storage.log_size_max", storage.log_size_max),
            ("storage.log_segment_size", storage.log_segment_size),
            "only whole segments are deleted",
        ),
    ];
    for ((key, all), (part, one), why) in twice {
        found.require(key, all.0 / 2 >= one.0, format!("must be at least twice {part} ({one}): {why}"));
    }

    let is_enough = storage.open_files_max == 0 || storage.open_files_max >= 16;
    found.require("storage.open_files_max", is_enough, "must be at least 16, or 0 for the default");
    found.check_count("storage.read_threads", storage.read_threads as u64, 256);
    found.check_count("storage.compaction_threads", storage.compaction_threads as u64, 64);

    let rate = storage.compaction_bytes_per_second.0;
    let message =
        "must be at least 1 MiB, or 0 for no limit: SSTables would accumulate until writes are rejected";
    found.require("storage.compaction_bytes_per_second", rate == 0 || rate >= MIB, message);
}

/// Rejects TLS settings that would have no effect.
fn check_client_tls(client: &ClientSection, found: &mut InvalidValues) {
    let has_ca = !client.ca.as_os_str().is_empty();
    found.require("client.ca", client.tls || !has_ca, "needs client.tls = true");
    found.require("client.allow_tls_1_2", client.tls || !client.allow_tls_1_2, "needs client.tls = true");
    let message = "needs client.ca, the CA that issues the clients' certificates";
    found.require("client.require_certificate", has_ca || !client.require_certificate, message);
}

/// Rejects client ports on a non-loopback address that lack encryption or logins, unless that is explicitly allowed.
fn check_client_exposure(client: &ClientSection, found: &mut InvalidValues) {
    let address = &client.address;
    let message = format!(
        "{address} is not a loopback address: set client.tls = true, or client.allow_plaintext = true if the \
         network between clients and this node is trusted"
    );
    found.require("client.address", client.tls || client.allow_plaintext || is_loopback(address), message);

    let knows_clients = client.has_superuser() || client.require_certificate;
    let message = format!(
        "anyone who can reach {address} could read and change all data: add client.superuser_file = \"FILE\" to \
         require logins, or client.allow_anonymous = true if everyone on that network is trusted"
    );
    found.require("client.address", knows_clients || client.allow_anonymous || is_loopback(address), message);

    for origin in &client.http_origins {
        let is_origin =
            origin.split_once("://").is_some_and(|(_, site)| !site.is_empty() && !site.contains(['/', '*']));
        let message =
            format!("{origin:?} must be like \"https://shop.example\", without a path or a wildcard");
        found.require("client.http_origins", is_origin, message);
    }
}

/// Rejects an admin port on a wildcard address without a token or `allow_open`, because it is exposed to
/// every network of the machine. A specific address is allowed: the admin API then accepts
/// changes only from the local machine. With logins, any address needs one of the two settings. A token on a
/// non-loopback address needs TLS or `allow_plaintext`.
fn check_admin_exposure(admin: &AdminSection, client: &ClientSection, found: &mut InvalidValues) {
    let address = &admin.address;
    let has_token = !admin.token_file.as_os_str().is_empty();
    let message = format!(
        "{address} is open to every network of this machine, so anyone who can reach it can send admin \
         requests: listen on a specific address, set admin.token_file, or admin.allow_open = true to \
         allow any client"
    );
    found.require("admin.address", admin.allow_open || has_token || !is_wildcard(address), message);

    let message = format!(
        "{address} is not a loopback address, so the admin token would cross the network in plain text: set \
         admin.tls = true, or admin.allow_plaintext = true if the network between operators and this node is trusted"
    );
    let is_token_exposed = has_token && !admin.tls && !is_loopback(address);
    found.require("admin.address", admin.allow_plaintext || !is_token_exposed, message);

    let message = "clients must log in, so the admin port needs a token: add admin.token_file = \"FILE\", with a \
                   secret from `openssl rand -hex 32`, and give nodetool and backups that file with --token-file";
    found.require("client.superuser_file", admin.allow_open || has_token || !client.has_superuser(), message);
}

/// Returns whether an address of the configuration, with its port, can be reached only from this machine.
pub fn is_loopback(address: &str) -> bool {
    host_of(address) == "localhost" || ip_of(address).is_some_and(|ip| ip.is_loopback())
}

fn is_wildcard(address: &str) -> bool {
    ip_of(address).is_some_and(|ip| ip.is_unspecified())
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn ip_of(address: &str) -> Option<IpAddr> {
    host_of(address).trim_matches(['[', ']']).parse().ok()
}
