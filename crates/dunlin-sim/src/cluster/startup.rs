//! Node startup on a simulated machine.

use super::{SimCluster, inspect};
use crate::native::{PASSWORD, SimClientPort};
use crate::network::SimTransport;
use crate::options::Protocols;
use crate::planted;
use crate::runtime::SimRuntime;
use dunlin_query::FileSecret;
use dunlin_server::config::Config;
use dunlin_server::{Node, NodeParts, StoreMode, WorkerParts};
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
        if let Err(error) = planted::node::before_start(&self.world, machine.disk.fs()) {
            tracing::info!(machine = number, %error, "failed to alter the disk for the planted bug");
        }
        let process = self.world.start_process(machine.host);
        let address = self.address(number);
        let transport = SimTransport::bind(&self.world, &self.network, machine.host, process, &name, address);
        let Some(transport) = transport else {
            self.report_unhealthy_node(format!("{name} cannot start: its address is already in use"));
            return;
        };
        let parts = NodeParts {
            config: self.config(number, name),
            workers: vec![WorkerParts {
                runtime: SimRuntime::new(self.world.clone(), machine.host, process),
                transport: planted::wire::wrap_transport(transport, self.world.planted()),
            }],
            fs: Arc::new(machine.disk.fs().clone()),
            store_mode: StoreMode::Inline,
            certificates: Arc::default(),
            names: self.resolver(number),
            entry: machine.entry.lock().clone(),
        };
        let cluster = self.clone();
        let start = async move { cluster.run_node(number, process, parts) };
        self.world.spawn(machine.host, "node start", Box::pin(start));
    }

    fn run_node(self: &Arc<Self>, number: u32, process: u32, parts: NodeParts) {
        let machine = self.machine(number);
        let address = parts.workers[0].transport.local_addr();
        match Node::start(parts) {
            Ok(node) if self.world.is_running(machine.host, process) => {
                self.world.trace_event("node started", &[u64::from(number)]);
                if self.options.clients_use == Protocols::BothWithLogins {
                    node.main()
                        .clients
                        .superuser
                        .get_or_init(|| FileSecret::fixed("client.superuser_file", PASSWORD));
                }
                let handler = planted::wire::wrap_handler(&node, self.world.planted());
                self.network.listen(address, inspect::checked_handler(Arc::downgrade(self), number, handler));
                let port = Arc::new(SimClientPort::new(node.main().clients.clone()));
                *machine.node.lock() = Some((process, node, port));
            }
            // The process was killed during startup, for example by a power loss.
            Ok(node) => drop(node),
            Err(error) => {
                tracing::info!(machine = number, %error, "node failed to start");
                self.world.trace_event("node startup failed", &[u64::from(number)]);
                if self.is_healed() {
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
        let center = self.options.data_center_of(number);
        config.node.data_center = format!("dc{}", center + 1);
        config.node.rack =
            format!("r{}", if self.options.replicas[1] == 0 { number } else { number / 2 } % 3);
        if let Some(site) = *self.machine(number).site.lock() {
            site.apply(&mut config);
        }
        config.internode.address = self.address(number).to_string();
        config.repair.interval_s = self.options.repair_interval_s;
        config.repair.purge_margin_s = self.options.purge_margin_s;
        config.limits.internode_requests = self.options.internode_requests;
        config.limits.statements = self.options.statements;
        planted::node::configure(&self.world, &mut config);
        config
    }
}
