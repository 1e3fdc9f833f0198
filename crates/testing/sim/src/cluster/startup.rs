//! Node startup on a simulated machine.

use super::{SimCluster, inspect};
use crate::native::{PASSWORD, SimClientPort};
use crate::options::Protocols;
use crate::planted;
use dunlin_node::config::{Config, Size};
use dunlin_node::settings::StoreMode;
use dunlin_node::{Node, NodeParts, WorkerParts};
use dunlin_query::FileSecret;
use dunlin_storage::fs::replace_file;
use dunlin_storage::snapshot::{RESTORED, restore_times};
use dunlin_storage::{EngineOptions, scrub_directory};
use dunlin_testkit::executor::SimRuntime;
use dunlin_testkit::network::SimTransport;
use std::sync::Arc;

impl SimCluster {
    /// Starts a machine's node, unless it is already running or the machine is retired.
    pub fn start(self: &Arc<Self>, number: u32) {
        let machine = self.machine(number);
        if *machine.retired.lock() {
            return;
        }
        *machine.active.lock() = true;
        self.launch(number, format!("n{}", number + 1));
    }

    /// Starts a node with the given name, unless a process already runs on the machine.
    pub(super) fn launch(self: &Arc<Self>, number: u32, name: String) {
        let machine = self.machine(number);
        if !std::mem::replace(&mut *machine.reaped.lock(), false) {
            return;
        }
        self.scrub_offline(number);
        self.accept_snapshots_far_apart(number);
        if let Err(error) = planted::node::before_start(self.options.planted, machine.disk.fs()) {
            tracing::info!(machine = number, %error, "failed to alter the disk for the planted bug");
        }
        let trees = machine.trees.lock().take();
        if let Err(error) = planted::trees::save_stale(self.options.planted, machine.disk.fs(), trees) {
            tracing::info!(machine = number, %error, "failed to save trees for the planted bug");
        }
        let process = self.world.start_process(machine.host);
        let Some(workers) = self.create_workers(number, process, &name) else {
            self.report_unhealthy_node(format!("{name} cannot start: its address is already in use"));
            return;
        };
        let parts = NodeParts {
            config: self.config(number, name),
            workers,
            fs: Arc::new(machine.disk.fs().clone()),
            store_mode: StoreMode::Inline,
            certificates: Arc::default(),
            names: self.resolver(number),
            entry: machine.entry.lock().clone(),
            earlier_revision: self.earlier_revision(number),
        };
        let cluster = self.clone();
        let start = async move { cluster.run_node(number, process, parts) };
        self.world.spawn(machine.host, "node start", Box::pin(start));
    }

    /// Runs an offline scrub on a stopped node's directory if its commit log was corrupted or a file was
    /// deleted.
    fn scrub_offline(&self, machine: u32) {
        if !std::mem::take(&mut *self.machine(machine).needs_offline_scrub.lock()) {
            return;
        }
        self.end_power_loss(machine);
        let fs = self.disk(machine).fs();
        if planted::node::conceal_log_corruption(self.options.planted, fs) {
            return;
        }
        match scrub_directory(fs, &EngineOptions::small()).map(|scrub| scrub.lost_data()) {
            Ok(true) => self.world.trace_event("commit log scrubbed, data lost", &[u64::from(machine)]),
            Ok(false) => self.world.trace_event("commit log scrubbed", &[u64::from(machine)]),
            Err(error) => {
                // The disk is currently failing. The node will fail to start too, and the scrub is retried
                // then.
                tracing::info!(machine, %error, "offline scrub of the commit log failed; will retry");
                *self.machine(machine).needs_offline_scrub.lock() = true;
                self.end_power_loss(machine);
                if self.is_healed() {
                    self.report_unhealthy_node(format!(
                        "offline scrub cannot repair the commit log of n{}: {error}",
                        machine + 1
                    ));
                }
            }
        }
    }

    /// Empties the marker of a restore once two machines have lost data. If they are all the owners of a range, an
    /// operator would have to do that to merge snapshots from different times.
    fn accept_snapshots_far_apart(&self, machine: u32) {
        let fs = self.disk(machine).fs();
        if self.disks_lost() > 1
            && matches!(restore_times(fs), Ok((Some(_), _)))
            && let Err(error) = replace_file(fs, RESTORED, b"")
        {
            tracing::info!(machine, %error, "failed to empty the marker of the restore");
        }
    }

    /// Creates a random number of workers for a new process; `None` if one of their addresses is in use.
    fn create_workers(self: &Arc<Self>, number: u32, process: u32, name: &str) -> Option<Vec<WorkerParts>> {
        let (machine, range) = (self.machine(number), &self.options.workers);
        let count = machine.worker_rng.lock().between(*range.start() as u64, *range.end() as u64 + 1);
        let runtime = SimRuntime::new(self.world.clone(), machine.host, process);
        let main = SimTransport::bind(
            &self.world,
            &self.network,
            machine.host,
            process,
            name,
            self.address(number),
        )?;
        let create = |worker| {
            let transport = if worker == 0 { main.clone() } else { main.bind_worker(worker)? };
            let cluster = Arc::downgrade(self);
            let node = Arc::new(move || Some(cluster.upgrade()?.running(number)?.node));
            let transport = planted::wire::wrap_transport(transport, self.options.planted, node);
            let transport = self.record_forwards(number, transport);
            Some(WorkerParts { runtime: runtime.of_worker(worker), transport })
        };
        (0..count as usize).map(create).collect()
    }

    fn run_node(self: &Arc<Self>, number: u32, process: u32, parts: NodeParts) {
        let machine = self.machine(number);
        let addresses: Vec<_> = parts.workers.iter().map(|worker| worker.transport.local_addr()).collect();
        match self.world.exempt(|| Node::start(parts)) {
            Ok(node) if self.world.is_running(machine.host, process) => {
                self.world.trace_event("node started", &[u64::from(number), addresses.len() as u64]);
                if self.options.clients_use == Protocols::BothWithLogins {
                    let secret = FileSecret::fixed("client.superuser_file", PASSWORD);
                    dunlin_node::logins::configure(&node, Some(secret));
                }
                let in_progress = Arc::default();
                for (worker, address) in addresses.into_iter().enumerate() {
                    self.network.wrap_handler(address, |handler| {
                        let handler =
                            planted::handler::wrap(self.options.planted, &self.world, &node, worker, handler);
                        let runtime =
                            SimRuntime::new(self.world.clone(), machine.host, process).of_worker(worker);
                        let planted = self.options.planted;
                        let handler =
                            planted::updates::wrap(planted, (&node, worker), runtime.clone(), handler);
                        let machine = (Arc::downgrade(self), number);
                        let handler = inspect::BatchingHandler::wrap(
                            machine,
                            runtime,
                            Arc::clone(&in_progress),
                            handler,
                        );
                        inspect::checked_handler(Arc::downgrade(self), number, handler)
                    });
                }
                let ports = SimClientPort::for_workers(&node);
                *machine.node.lock() = Some((process, node, ports));
            }
            // The process was killed during startup, for example by a power loss.
            Ok(node) => drop(node),
            Err(error) => {
                tracing::info!(machine = number, %error, "node failed to start");
                self.world.trace_event("node startup failed", &[u64::from(number)]);
                // On a paused or slow machine, faults can end between a failed offline scrub and this start. The next
                // start repeats the scrub, which must then succeed.
                if self.is_healed() && !*machine.needs_offline_scrub.lock() {
                    self.report_unhealthy_node(format!("n{} failed to start: {error}", number + 1));
                }
                self.world.request_exit(machine.host, "start failed");
            }
        }
    }

    fn config(&self, number: u32, name: String) -> Config {
        let mut config = Config::default();
        config.cluster.name = "simulated".into();
        config.cluster.seeds = self.seeds(number);
        config.cluster.default_replication_factor = self.options.replication_factor();
        config.cluster.vnodes = self.options.vnodes;
        config.cluster.partitioner = self.options.partitioner;
        config.node.name = name;
        config.node.lone_downtime_max_s = super::clocks::LONE_DOWNTIME_MAX_S;
        let center = self.options.data_center_of(number);
        config.node.data_center = format!("dc{}", center + 1);
        config.node.rack =
            format!("r{}", if self.options.replicas[1] == 0 { number } else { number / 2 } % 3);
        if let Some(site) = *self.machine(number).site.lock() {
            site.apply(&mut config);
        }
        config.internode.address = self.address(number).to_string();
        config.repair.interval_s = self.options.repair_interval_s;
        config.repair.verify_interval_s = 6 * self.options.repair_interval_s;
        config.repair.purge_margin_s = self.options.purge_margin_s;
        config.repair.clock_step_hold_s =
            self.options.clock_step_hold_s.max(config.time_bounds().step_hold_min.as_secs());
        config.limits.internode_requests = self.options.internode_requests;
        config.limits.statements = self.options.statements;
        if self.options.cold_data {
            // The simulator's store scales this minimum down to a few blocks.
            config.storage.block_cache_size = Size::mib(1);
        }
        planted::node::configure(self.options.planted, &mut config);
        config
    }
}
