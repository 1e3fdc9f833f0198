//! The measured workload: concurrent clients, each with its own connection.

use super::args::Mix;
use super::plan::{BenchPlan, with_progress};
use super::stats::{MixResult, StatsRecorder};
use dunlin_client::{Connection, ErrorReply};
use futures::FutureExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The running client tasks, which are aborted on drop.
struct ClientTasks(Vec<JoinHandle<()>>);

impl Drop for ClientTasks {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// Runs one workload mix (a ratio of operations) for the configured duration and returns its results.
///
/// # Errors
///
/// Fails if a client cannot connect or panics, or the timeline file cannot be written.
pub async fn measure(plan: &Arc<BenchPlan>, mix: Mix) -> anyhow::Result<MixResult> {
    let mut connections = Vec::new();
    for client in 0..usize::try_from(plan.args.clients)? {
        connections.push(plan.connect(client).await?);
    }
    let stats = Arc::new(Mutex::new(StatsRecorder::new(mix, plan.args.timeline.as_deref())?));
    let started = Instant::now();
    let until = started + plan.args.seconds;
    let mut tasks = ClientTasks(Vec::new());
    for (client, connection) in connections.into_iter().enumerate() {
        let random =
            StdRng::seed_from_u64(plan.args.seed ^ (client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let in_flight = VecDeque::new();
        let stats = stats.clone();
        let worker = LoadWorker { plan: plan.clone(), mix, connection, random, until, in_flight, stats };
        tasks.0.push(match plan.args.rate {
            None => tokio::spawn(worker.closed_loop()),
            Some(rate) => {
                let interval = Duration::from_secs_f64(f64::from(plan.args.clients) / f64::from(rate));
                // Stagger the clients' first statements evenly over one interval.
                let first = started + interval.mul_f64(client as f64 / f64::from(plan.args.clients));
                tokio::spawn(worker.open_loop(first, interval))
            }
        });
    }
    let all_finished = async {
        let second = Duration::from_secs(1);
        let mut seconds = tokio::time::interval_at((started + second).into(), second);
        while let Some(task) = tasks.0.last_mut() {
            tokio::select! {
                biased;
                _ = seconds.tick() => stats.lock().end_second()?,
                ended = task => {
                    ended?;
                    tasks.0.pop();
                }
            }
        }
        anyhow::Ok(())
    };
    let text = || {
        let fraction = started.elapsed().as_secs_f64() / plan.args.seconds.as_secs_f64();
        (format!("measuring {} for {:.0} s", mix.name(), plan.args.seconds.as_secs_f64()), Some(fraction))
    };
    with_progress(plan.args.format, text, all_finished).await?;
    stats.lock().finish(started.elapsed())
}

/// A statement that has been sent and awaits its response.
struct InFlightStatement {
    read: bool,
    /// Start of the latency measurement: the scheduled time in open loop, the send time in closed loop.
    since: Instant,
    sent: Instant,
}

/// One benchmark client with its connection.
struct LoadWorker {
    plan: Arc<BenchPlan>,
    mix: Mix,
    connection: Connection,
    random: StdRng,
    until: Instant,
    /// Statements awaiting a response, oldest first.
    in_flight: VecDeque<InFlightStatement>,
    stats: Arc<Mutex<StatsRecorder>>,
}

impl LoadWorker {
    /// Keeps the pipeline full, sending a new statement whenever a response arrives.
    async fn closed_loop(mut self) {
        loop {
            let now = Instant::now();
            while now < self.until && self.in_flight.len() < self.plan.args.pipeline as usize {
                self.queue(now, now);
            }
            let ended = match self.connection.flush().await {
                Ok(()) if self.in_flight.is_empty() => return,
                Ok(()) => self.receive().await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = ended {
                return self.record_connection_error(error);
            }
        }
    }

    /// Sends each statement at its scheduled time without waiting for earlier responses; falls behind
    /// schedule while the pipeline is full.
    async fn open_loop(mut self, first: Instant, interval: Duration) {
        let mut due = first;
        loop {
            let full = self.in_flight.len() >= self.plan.args.pipeline as usize;
            let sends = due < self.until;
            if !sends && self.in_flight.is_empty() {
                return;
            }
            let ended = tokio::select! {
                biased;
                () = tokio::time::sleep_until(due.into()), if sends && !full => {
                    // Measure latency from the scheduled time, which avoids coordinated omission.
                    self.queue(due, Instant::now());
                    due += interval;
                    self.connection.flush().await.map_err(|error| error.to_string())
                }
                received = receive(&mut self.connection, &mut self.in_flight, &self.stats),
                    if !self.in_flight.is_empty() => received,
            };
            if let Err(error) = ended {
                return self.record_connection_error(error);
            }
        }
    }

    fn queue(&mut self, since: Instant, sent: Instant) {
        let n = self.random.random_range(0..self.plan.args.keys);
        let read = self.random.random_bool(self.mix.read_fraction());
        let plan = &self.plan;
        self.connection.queue(&match (read, self.mix) {
            (true, Mix::E) => plan.scan_statement(self.random.random()),
            (true, _) => plan.get_statement(n),
            (false, _) => plan.put_statement(n),
        });
        self.in_flight.push_back(InFlightStatement { read, since, sent });
    }

    /// Receives the next response and any others already buffered, so that the following statements go out in
    /// one write.
    async fn receive(&mut self) -> Result<(), String> {
        receive(&mut self.connection, &mut self.in_flight, &self.stats).await?;
        while !self.in_flight.is_empty()
            && let Some(received) =
                receive(&mut self.connection, &mut self.in_flight, &self.stats).now_or_never()
        {
            received?;
        }
        Ok(())
    }

    fn record_connection_error(self, error: String) {
        self.stats.lock().record_failure(error);
    }
}

/// Receives and records the next response. Cancel-safe: `in_flight` is only popped once the response is
/// complete.
async fn receive(
    connection: &mut Connection,
    in_flight: &mut VecDeque<InFlightStatement>,
    stats: &Mutex<StatsRecorder>,
) -> Result<(), String> {
    let response = connection.receive().await.map_err(|error| error.to_string())?;
    let Some(InFlightStatement { read, since, sent }) = in_flight.pop_front() else {
        return Err("received a response with no statement in flight".to_owned());
    };
    match response {
        Ok(_) => {
            let now = Instant::now();
            stats.lock().record_success(read, now - since, now - sent);
        }
        Err(ErrorReply { code, .. }) => stats.lock().record_failure(code),
    }
    Ok(())
}
