//! One client of real nodes: the simulator's kind of workload over [`dunlin_client`].

use super::trial::Trial;
use crate::key::{KeyClass, class_of, key_text};
use crate::oracle::{Basis, KeyId, Outcome, Read, Seen, TableMode, Write, value_of, write_of};
use crate::random::Stream;
use crate::time::{MILLISECOND, Nanos};
use crate::token::Tokens;
use dunlin_client::{ClientError, Context, Value};
use dunlin_types::Consistency;
use std::time::Duration;

/// Longest pause between two statements; the mean is a seventh of it.
const PAUSE_MAX: Nanos = 140 * MILLISECOND;
/// Pause after a failure.
const PAUSE_FAILED: Nanos = 20 * MILLISECOND;
/// Limits of statements, milliseconds.
const TIMEOUTS_MS: [u64; 3] = [500, 1000, 3000];

pub(super) struct Client<'a> {
    trial: &'a Trial,
    chance: Stream,
    levels: &'static [Consistency],
    tokens: Tokens,
}

impl Client<'_> {
    /// Every fourth one asks at ALL, so that the others go on while a replica is away.
    pub fn new(trial: &Trial, number: u32) -> Client<'_> {
        let levels: &[Consistency] = match number % 4 {
            3 => &[Consistency::All],
            _ => &[Consistency::Quorum, Consistency::Quorum, Consistency::One],
        };
        let chance = Stream::new(trial.options.seed, number);
        Client { trial, chance, levels, tokens: Tokens::default() }
    }

    /// Asks one thing after another until then.
    pub async fn run(mut self, until: Nanos) {
        let nodes = &self.trial.nodes;
        while nodes.now() < until {
            nodes.sleep(self.chance.heavy_tail(0, PAUSE_MAX)).await;
            if let Err(error) = self.step().await {
                self.trial.count_failure(&error);
                nodes.sleep(PAUSE_FAILED).await;
            }
        }
    }

    async fn step(&mut self) -> Result<(), ClientError> {
        let (first, keys) = self.trial.keys_in_use();
        self.tokens.forget_before(first);
        if self.chance.chance(0.1) {
            // One that is not written any more.
            let key = self.chance.below(u64::from(first)) as KeyId;
            return self.read(key).await;
        }
        let key = first + self.chance.below(u64::from(keys)) as KeyId;
        let contextual = self.trial.options.mode == TableMode::Siblings;
        match self.chance.chance(0.4) || (contextual && self.tokens.newest(key).is_none()) {
            true => self.read(key).await,
            false => self.write(key).await,
        }
    }

    async fn read(&mut self, key: KeyId) -> Result<(), ClientError> {
        let Trial { nodes, table, .. } = self.trial;
        let (level, timeout) = (self.chance.pick(self.levels), self.timeout());
        let after = self.tokens.newest(key).filter(|_| self.chance.chance(0.15)).cloned();
        let mut get = nodes.once.get(table, key_text(key)).consistency(level).timeout(timeout);
        if let Some(token) = &after {
            get = get.after(Context::new(&token.text));
        }
        let invoked = nodes.now();
        let found = get.await.inspect_err(|_| self.trial.history.lock().reads_failed += 1)?;
        let completed = nodes.now();
        let values = texts(&found.values);
        if let Some(context) = found.context {
            let shown = values.iter().filter_map(|value| write_of(value)).collect();
            self.tokens.remember(key, context.as_str().to_owned(), Seen { shown, at: completed });
        }
        let after = after.map(|token| token.seen);
        let read = Read { key, level, center: 0, invoked, completed, values, after, is_scan: false };
        self.trial.history.lock().reads.push(read);
        Ok(())
    }

    async fn write(&mut self, key: KeyId) -> Result<(), ClientError> {
        let Trial { nodes, table, options, .. } = self.trial;
        let class = match options.mode {
            TableMode::Siblings => class_of(key, options.mode),
            TableMode::LastWriteWins => KeyClass::Clocked,
        };
        let is_delete = class != KeyClass::Contextual && self.chance.chance(0.15);
        let token = self.tokens.draw(key, class, &mut self.chance).cloned();
        let basis = match (&token, class) {
            (Some(token), _) => Basis::Context(token.seen.clone()),
            (None, KeyClass::Clocked) => Basis::Clock,
            (None, _) => Basis::Upsert,
        };
        let (level, timeout) = (self.chance.pick(self.levels), self.timeout());
        let may_be_double = self.chance.chance(0.25);
        let id = {
            let mut history = self.trial.history.lock();
            history.invoke(Write {
                key,
                is_delete,
                basis,
                level,
                center: 0,
                is_buffered: false,
                may_be_double,
                ttl: None,
                // Under the lock: writes are in the order of these times.
                invoked: nodes.now(),
                outcome: Outcome::Unknown,
            })
        };
        let client = if may_be_double { &nodes.again } else { &nodes.once };
        let mut write = match is_delete {
            true => client.delete(table, key_text(key)),
            false => client.put(table, key_text(key), value_of(id)),
        };
        write = write.consistency(level).timeout(timeout);
        if let Some(token) = &token {
            write = write.context(Context::new(&token.text));
        }
        let written = write.await;
        let at = nodes.now();
        let outcome = match &written {
            Ok(_) => Outcome::Acknowledged(at),
            Err(error) if error.maybe_applied() => Outcome::Unknown,
            Err(_) => Outcome::NotApplied,
        };
        self.trial.history.lock().complete(id, 0, outcome);
        if let Some(context) = written?.context {
            // What was given, and the write itself.
            let mut seen = token.map_or(Seen { shown: Vec::new(), at }, |token| token.seen);
            seen.shown.push(id);
            self.tokens.remember(key, context.as_str().to_owned(), seen);
        }
        Ok(())
    }

    fn timeout(&mut self) -> Duration {
        Duration::from_millis(self.chance.pick(&TIMEOUTS_MS))
    }
}

/// Values as the history has them.
pub(super) fn texts(values: &[Value]) -> Vec<String> {
    values.iter().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)).collect()
}
