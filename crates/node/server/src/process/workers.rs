//! The workers of a real process: a thread with a current-thread tokio runtime and a QUIC endpoint for each.

use super::isolation::BlockedPeers;
use anyhow::Context;
use dunlin_node::WorkerParts;
use dunlin_node::config::Config;
use dunlin_node::runtime::{TokioRuntime, run_worker};
use dunlin_transport::TlsIdentity;
use dunlin_transport::quic::{QuicOptions, QuicTransport, TransportObservers};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Stack size of a worker thread, the same as that of a process's main thread, which runs worker 0.
const STACK_BYTES: usize = 8 << 20;
/// Time after which an idle thread for blocking work exits. tokio wakes these threads in turn, so with its default of
/// 10 s, a node's periodic work would keep all that a burst has started, each with about 1.5 MiB in the allocator.
const BLOCKING_THREAD_IDLE_TIMEOUT: Duration = Duration::from_millis(200);

/// The runtimes and transports of all workers, by worker number. Dropping it ends their threads.
pub(super) struct WorkerThreads {
    pub(super) runtimes: Vec<Arc<TokioRuntime>>,
    pub(super) transports: Vec<Arc<QuicTransport>>,
    /// Threads of the workers from 1 on.
    threads: Vec<WorkerThread>,
}

impl WorkerThreads {
    /// Makes the current tokio runtime worker 0, which listens on `listen`, and starts the other workers.
    ///
    /// # Errors
    ///
    /// Fails if the main port cannot be bound, or a thread, runtime or socket cannot be created. A worker
    /// whose port is unavailable takes any free one, with a warning.
    pub(super) fn start(
        config: &Config,
        listen: SocketAddr,
        advertise: Option<SocketAddr>,
        tls: TlsIdentity,
    ) -> anyhow::Result<WorkerThreads> {
        let runtime = Arc::new(TokioRuntime::new().with_log_flush(crate::observability::log::flush));
        let options = QuicOptions { listen, advertise, tls, observers: observers(&runtime) };
        let main = Arc::new(QuicTransport::bind(options).context("internode.address")?);
        let mut workers =
            WorkerThreads { runtimes: vec![runtime], transports: vec![main], threads: Vec::new() };
        for port in config.internode.worker_ports(config.node.worker_count()) {
            let number = workers.runtimes.len();
            workers
                .add(number, listen, port)
                .with_context(|| format!("node.workers: cannot start worker {number}"))?;
        }
        Ok(workers)
    }

    fn add(&mut self, number: usize, mut listen: SocketAddr, port: u16) -> anyhow::Result<()> {
        let (thread, tokio) = WorkerThread::start(number)?;
        self.threads.push(thread);
        let runtime = Arc::new(self.runtimes[0].for_worker(tokio.clone()));
        // The socket and the transport's tasks belong to the runtime whose context is entered.
        let _context = tokio.enter();
        let mut bind = |port| {
            listen.set_port(port);
            self.transports[0].bind_worker(number, listen, observers(&runtime))
        };
        let transport = bind(port).or_else(|error| {
            tracing::warn!(
                worker = number, %error,
                "a worker's port is unavailable, so it takes any free port, which a firewall may block; set \
                 internode.worker_port to the first of a range of free ports"
            );
            bind(0)
        })?;
        self.runtimes.push(runtime);
        self.transports.push(Arc::new(transport));
        Ok(())
    }

    /// Returns the dependencies of each worker of the node.
    pub(super) fn parts(&self, blocked: Option<&BlockedPeers>) -> Vec<WorkerParts> {
        let workers = self.runtimes.iter().zip(&self.transports);
        workers
            .map(|(runtime, transport)| WorkerParts {
                runtime: runtime.clone(),
                transport: match blocked {
                    Some(blocked) => blocked.apply_to(transport.clone()),
                    None => transport.clone(),
                },
            })
            .collect()
    }

    /// Waits up to a second until the closed transports have notified their peers, and ends the threads. The
    /// node must have stopped.
    pub(super) async fn stop(self) {
        futures::future::join_all(self.transports.iter().map(|transport| transport.closed())).await;
    }
}

fn observers(runtime: &TokioRuntime) -> TransportObservers {
    TransportObservers { packets: runtime.watch("quic"), calls: runtime.watch("internode") }
}

/// Builds the tokio runtime of one worker.
pub(super) fn build_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(BLOCKING_THREAD_IDLE_TIMEOUT)
        .build()
}

/// Thread that runs a tokio runtime until this is dropped, which drops the runtime's tasks and waits for that.
struct WorkerThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl WorkerThread {
    fn start(number: usize) -> anyhow::Result<(WorkerThread, Handle)> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, started) = mpsc::sync_channel(1);
        // The runtime is built and dropped on its own thread: tokio forbids dropping it within another.
        let run = move || match build_runtime() {
            Ok(tokio) => {
                let _ = report.send(Ok(tokio.handle().clone()));
                run_worker(&tokio, pin!(async { stopped.await.unwrap_or_default() }));
                tokio.shutdown_background();
            }
            Err(error) => drop(report.send(Err(error))),
        };
        let builder = std::thread::Builder::new().name(format!("worker-{number}")).stack_size(STACK_BYTES);
        let thread = WorkerThread(Some((stop, builder.spawn(run)?)));
        Ok((thread, started.recv()??))
    }
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // Joining fails only after a panic, which has aborted the process.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::build_runtime;
    use std::sync::{Arc, Barrier};
    use std::thread;
    use std::time::Duration;

    #[test]
    fn periodic_blocking_work_does_not_keep_the_threads_of_a_burst() {
        const BURST: usize = 16;
        let tokio = build_runtime().unwrap();
        let barrier = Arc::new(Barrier::new(BURST));
        let meet = move || {
            barrier.wait();
            thread::current().id()
        };
        let burst: Vec<_> = (0..BURST).map(|_| tokio.spawn_blocking(meet.clone())).collect();
        let started: Vec<_> = burst.into_iter().map(|job| tokio.block_on(job).unwrap()).collect();

        let periodic = || {
            tokio.block_on(async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                tokio::task::spawn_blocking(|| thread::current().id()).await.unwrap()
            })
        };
        let used: Vec<_> = (0..BURST).map(|_| periodic()).collect();
        let kept = started.iter().filter(|thread| used.contains(thread)).count();
        assert!(kept <= BURST / 2, "{kept} of {BURST} threads were kept");
    }
}
