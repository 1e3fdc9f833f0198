//! What is measured: clients, each with a connection of its own.

#![allow(clippy::disallowed_methods, reason = "a load generator measures real time and runs tasks on tokio")]

use super::plan::Plan;
use super::seen::{Outcome, Seen};
use super::shown;
use crate::args::Mix;
use dunlin_client::{Connection, Failure};
use futures::FutureExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Clients at work. Dropped, they stop.
struct Clients(Vec<JoinHandle<()>>);

impl Drop for Clients {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// Runs one mix.
pub async fn measure(plan: &Arc<Plan>, mix: Mix) -> anyhow::Result<Outcome> {
    let mut connections = Vec::new();
    for client in 0..usize::try_from(plan.args.clients)? {
        connections.push(plan.connect(client).await?);
    }
    let seen = Arc::new(Mutex::new(Seen::new(mix, plan.args.timeline.as_deref())?));
    let began = Instant::now();
    let until = began + plan.args.seconds;
    let mut tasks = Clients(Vec::new());
    for (client, connection) in connections.into_iter().enumerate() {
        let random =
            StdRng::seed_from_u64(plan.args.seed ^ (client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let (flying, seen) = (VecDeque::new(), seen.clone());
        let worker = Worker { plan: plan.clone(), mix, connection, random, until, flying, seen };
        tasks.0.push(match plan.args.rate {
            None => tokio::spawn(worker.closed_loop()),
            Some(rate) => {
                let interval = Duration::from_secs_f64(f64::from(plan.args.clients) / f64::from(rate));
                let first = began + interval.mul_f64(client as f64 / f64::from(plan.args.clients));
                tokio::spawn(worker.open_loop(first, interval))
            }
        });
    }
    let gathered = async {
        let second = Duration::from_secs(1);
        let mut seconds = tokio::time::interval_at((began + second).into(), second);
        while let Some(task) = tasks.0.last_mut() {
            tokio::select! {
                biased;
                _ = seconds.tick() => seen.lock().end_second()?,
                ended = task => {
                    ended?;
                    tasks.0.pop();
                }
            }
        }
        anyhow::Ok(())
    };
    let text = || {
        let gone = began.elapsed().as_secs_f64() / plan.args.seconds.as_secs_f64();
        (format!("measuring {} for {:.0} s", mix.name(), plan.args.seconds.as_secs_f64()), Some(gone))
    };
    shown(plan.args.format, text, gathered).await?;
    seen.lock().end(began.elapsed())
}

/// A statement on its way.
struct Flying {
    read: bool,
    /// From when its time counts.
    since: Instant,
    sent: Instant,
}

/// One client.
struct Worker {
    plan: Arc<Plan>,
    mix: Mix,
    connection: Connection,
    random: StdRng,
    until: Instant,
    /// Statements without an answer.
    flying: VecDeque<Flying>,
    seen: Arc<Mutex<Seen>>,
}

impl Worker {
    /// Sends as many as may be in flight, and the next when one is answered.
    async fn closed_loop(mut self) {
        loop {
            let now = Instant::now();
            while now < self.until && self.flying.len() < self.plan.args.pipeline as usize {
                self.queue(now, now);
            }
            let ended = match self.connection.flush().await {
                Ok(()) if self.flying.is_empty() => return,
                Ok(()) => self.receive().await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = ended {
                return self.broken(error);
            }
        }
    }

    /// Sends when a statement is due, whether or not those before it were answered; behind when as many are in
    /// flight as may be.
    async fn open_loop(mut self, first: Instant, interval: Duration) {
        let mut due = first;
        loop {
            let full = self.flying.len() >= self.plan.args.pipeline as usize;
            let sends = due < self.until;
            if !sends && self.flying.is_empty() {
                return;
            }
            let ended = tokio::select! {
                biased;
                () = tokio::time::sleep_until(due.into()), if sends && !full => {
                    self.queue(due, Instant::now());
                    due += interval;
                    self.connection.flush().await.map_err(|error| error.to_string())
                }
                received = receive(&mut self.connection, &mut self.flying, &self.seen),
                    if !self.flying.is_empty() => received,
            };
            if let Err(error) = ended {
                return self.broken(error);
            }
        }
    }

    fn queue(&mut self, since: Instant, sent: Instant) {
        let n = self.random.random_range(0..self.plan.args.keys);
        let read = self.random.random_bool(self.mix.reads());
        let plan = &self.plan;
        self.connection.queue(&match (read, self.mix) {
            (true, Mix::E) => plan.scan_statement(self.random.random()),
            (true, _) => plan.get_statement(n),
            (false, _) => plan.put_statement(n),
        });
        self.flying.push_back(Flying { read, since, sent });
    }

    /// Takes the next answer and all that came with it: what follows them goes out in one write.
    async fn receive(&mut self) -> Result<(), String> {
        receive(&mut self.connection, &mut self.flying, &self.seen).await?;
        while !self.flying.is_empty()
            && let Some(received) = receive(&mut self.connection, &mut self.flying, &self.seen).now_or_never()
        {
            received?;
        }
        Ok(())
    }

    fn broken(self, error: String) {
        self.seen.lock().failed(error);
    }
}

/// Takes the next answer. Safe to drop: nothing is taken from `flying` before the answer is whole.
async fn receive(
    connection: &mut Connection,
    flying: &mut VecDeque<Flying>,
    seen: &Mutex<Seen>,
) -> Result<(), String> {
    let answer = connection.receive().await.map_err(|error| error.to_string())?;
    let Some(Flying { read, since, sent }) = flying.pop_front() else {
        return Err("an answer to nothing".to_owned());
    };
    match answer {
        Ok(_) => {
            let now = Instant::now();
            seen.lock().answered(read, now - since, now - sent);
        }
        Err(Failure { code, .. }) => seen.lock().failed(code),
    }
    Ok(())
}
