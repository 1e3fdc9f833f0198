//! The measured workload: concurrent clients, each with its own connection.

use super::args::{Mix, WRITES_PER_READ};
use super::plan::BenchPlan;
use super::stats::{MixResult, StatsRecorder};
use crate::progress::with_progress;
use anyhow::Context;
use dunlin_client::{Connection, ErrorReply};
use futures::FutureExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Runs one workload mix (a ratio of operations) for the configured duration and returns its results.
///
/// # Errors
///
/// Fails if a client cannot connect or panics, or the timeline file cannot be written.
pub async fn measure(plan: &Arc<BenchPlan>, mix: Mix) -> anyhow::Result<MixResult> {
    let mut connections = Vec::new();
    for client in 0..usize::try_from(plan.args.clients)? {
        connections.push(plan.settings.connect(client).await?);
    }

    let stats = Arc::new(Mutex::new(StatsRecorder::new(mix, plan.args.timeline.as_deref())?));
    let started = Instant::now();
    let until = started + plan.args.seconds;

    #[allow(clippy::disallowed_types, reason = "the clients run in real time, and stop when it is dropped")]
    let mut tasks = tokio::task::JoinSet::new();
    for (client, connection) in connections.into_iter().enumerate() {
        let random =
            StdRng::seed_from_u64(plan.args.seed ^ (client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let in_flight = VecDeque::new();
        let contexts = VecDeque::new();
        let stats = stats.clone();
        let worker =
            LoadWorker { plan: plan.clone(), mix, connection, random, until, in_flight, contexts, stats };
        let schedule = plan.args.rate.map(|rate| {
            let interval = Duration::from_secs_f64(f64::from(plan.args.clients) / f64::from(rate));
            // Stagger the clients' first statements evenly over one interval.
            (started + interval.mul_f64(client as f64 / f64::from(plan.args.clients)), interval)
        });
        tasks.spawn(worker.run(schedule));
    }

    let all_finished = async {
        let second = Duration::from_secs(1);
        let mut seconds = tokio::time::interval_at((started + second).into(), second);
        while !tasks.is_empty() {
            tokio::select! {
                biased;
                _ = seconds.tick() => stats.lock().end_second()?,
                Some(ended) = tasks.join_next() => ended?,
            }
        }
        anyhow::Ok(())
    };

    let text = || {
        let fraction = started.elapsed().as_secs_f64() / plan.args.seconds.as_secs_f64();
        (format!("measuring {} for {:.0} s", mix.name(), plan.args.seconds.as_secs_f64()), Some(fraction))
    };
    with_progress(plan.args.progress(), text, all_finished).await?;
    stats.lock().finish(started.elapsed())
}

/// A statement that has been sent and awaits its response.
struct InFlightStatement {
    read: bool,
    /// Start of the latency measurement: the scheduled time in open loop, the send time in closed loop.
    since: Instant,
    sent: Instant,
    next: Option<ContextWrites>,
}

/// The remaining writes of a key in [`Mix::Context`]. Each needs the context of the previous response.
#[derive(Clone, Copy)]
struct ContextWrites {
    key: u64,
    count: u8,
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
    /// Writes whose context has arrived. They are sent before any read, so there are at most as many as fit in the
    /// pipeline.
    contexts: VecDeque<(ContextWrites, String)>,
    stats: Arc<Mutex<StatsRecorder>>,
}

impl LoadWorker {
    /// Runs until the end of the measurement or the failure of the connection. An open loop has a `schedule`: the
    /// time of its first statement, and the interval between two.
    async fn run(mut self, schedule: Option<(Instant, Duration)>) {
        let ended = match schedule {
            None => self.closed_loop().await,
            Some((first, interval)) => self.open_loop(first, interval).await,
        };
        if let Err(error) = ended {
            self.stats.lock().record_failure(error.to_string());
        }
    }

    /// Keeps the pipeline full, sending a new statement whenever a response arrives. It fills the pipeline at least
    /// once, even if a short measurement has ended before this client starts.
    async fn closed_loop(&mut self) -> anyhow::Result<()> {
        let mut is_first = true;
        loop {
            let now = Instant::now();
            while (is_first || now < self.until) && self.in_flight.len() < self.plan.args.pipeline as usize {
                self.queue(now, now);
            }
            is_first = false;

            self.connection.flush().await?;
            if self.in_flight.is_empty() {
                return Ok(());
            }
            self.receive().await?;
            // Take the responses that are already buffered, so that the following statements go out in one write.
            while !self.in_flight.is_empty()
                && let Some(received) = self.receive().now_or_never()
            {
                received?;
            }
        }
    }

    /// Sends each statement at its scheduled time without waiting for earlier responses; falls behind
    /// schedule while the pipeline is full.
    async fn open_loop(&mut self, mut due: Instant, interval: Duration) -> anyhow::Result<()> {
        while due < self.until || !self.in_flight.is_empty() {
            let can_send = due < self.until && self.in_flight.len() < self.plan.args.pipeline as usize;
            let can_receive = !self.in_flight.is_empty();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(due.into()), if can_send => {
                    // Measure latency from the scheduled time, which avoids coordinated omission.
                    self.queue(due, Instant::now());
                    due += interval;
                    self.connection.flush().await?;
                }
                received = self.receive(), if can_receive => received?,
            }
        }
        Ok(())
    }

    fn queue(&mut self, since: Instant, sent: Instant) {
        let n = self.random.random_range(0..self.plan.args.keys);
        let plan = &self.plan;
        let (statement, read, next) = match (self.contexts.pop_front(), self.mix) {
            (Some((ContextWrites { key, count }, context)), _) => {
                let next = (count > 1).then(|| ContextWrites { key, count: count - 1 });
                (plan.put_context_statement(key, &context), false, next)
            }
            (None, Mix::Context) => {
                (plan.get_context_statement(n), true, Some(ContextWrites { key: n, count: WRITES_PER_READ }))
            }
            (None, mix) if !self.random.random_bool(mix.read_fraction()) => {
                (plan.put_statement(n), false, None)
            }
            (None, Mix::E) => (plan.scan_statement(self.random.random()), true, None),
            (None, _) => (plan.get_statement(n), true, None),
        };
        self.connection.queue(&statement);
        self.in_flight.push_back(InFlightStatement { read, since, sent, next });
    }

    /// Receives and records the next response. Cancel-safe: `in_flight` is only popped once the response is
    /// complete.
    async fn receive(&mut self) -> anyhow::Result<()> {
        let response = self.connection.receive().await?;
        let InFlightStatement { read, since, sent, next } =
            self.in_flight.pop_front().context("received a response with no statement in flight")?;
        match response {
            Ok(reply) => {
                if let Some(next) = next {
                    // A read has it in its last column.
                    let context = reply.field("context").or_else(|| reply.rows.first()?.last()?.as_deref());
                    let context = context.context("no context was returned: use a siblings table")?;
                    self.contexts.push_back((next, context.to_owned()));
                }
                let now = Instant::now();
                self.stats.lock().record_success(read, now - since, now - sent);
            }
            Err(ErrorReply { code, .. }) => self.stats.lock().record_failure(code),
        }
        Ok(())
    }
}
