//! Watchers, which mirror a part of a table with `WATCH`. They change nodes, pause, and return to older tokens.

mod comparison;
mod mirror;
mod scope;
mod watcher;

use super::client::SimClient;
use dunlin_check::oracle::Violation;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use mirror::SimMirror;
use watcher::SimWatcher;

/// Values of `LIMIT`. A watcher draws one of these sets, and a value from it for each poll.
const LIMITS: [&[u16]; 4] = [&[1, 2, 3], &[1, 3, 8, 1000], &[4, 1000], &[1000]];
/// Values of `WAIT`, in milliseconds.
const WAITS_MS: [u64; 5] = [0, 30, 300, 1000, 2500];

impl SimClient {
    /// Watches a part of `table` until [`super::Workload::finish_watchers`] is called, and then compares its mirror
    /// with the table. Returns the first violation.
    pub async fn watch_table(self, table: &'static str) -> Option<Violation> {
        let workload = self.workload.clone();
        let mut watcher = SimWatcher::new(self, table);
        let result = watcher.run().await;
        workload.watchers.lock().push(watcher.history);
        result.err()
    }
}

impl SimWatcher {
    async fn run(&mut self) -> Result<(), Violation> {
        let (workload, rng) = (self.client.workload.clone(), &mut self.client.rng);
        let (limits, think_time) = (rng.pick(&LIMITS), rng.pick(&[60, 200, 600]) * MILLISECOND);
        // Repeated deliveries can conceal a missed one, and read repairs a failure to converge.
        let (rewinds, polls_in_recovery) = (rng.pick(&[0.0, 0.05]), rng.chance(0.6));
        let duration = workload.options.duration;
        let pause_within = if workload.options.purges_tombstones() { duration } else { 2 * duration };
        let (start, mut until_pause) = (rng.heavy_tail(0, duration / 2), rng.below(pause_within));
        let mut saved = Vec::new();
        self.pause(start).await;
        while !workload.are_watchers_finishing() && (polls_in_recovery || !workload.is_over()) {
            let (began, rng) = (self.client.now(), &mut self.client.rng);
            let (limit, wait_ms, mut pause) =
                (rng.pick(limits), rng.pick(&WAITS_MS), rng.between(1, think_time));
            if let Some(page) = self.poll(limit, wait_ms).await? {
                self.advance(page.token, rewinds, &mut saved);
                pause = if page.is_caught_up { pause } else { 1 + pause / 8 };
            }
            until_pause = until_pause.saturating_sub(self.client.now() - began + pause);
            if until_pause == 0 {
                (pause, until_pause) = (self.client.rng.between(duration / 5, duration), duration);
                if pause / SECOND >= workload.options.gc_grace_s + workload.options.purge_margin_s {
                    self.count("watcher paused beyond the grace period");
                }
            }
            self.pause(pause).await;
        }
        self.pause(Nanos::MAX).await;
        self.compare_with_table().await
    }

    /// Sleeps for `duration`, or until the watchers are to finish.
    async fn pause(&self, duration: Nanos) {
        let (client, until) = (&self.client, self.client.now().saturating_add(duration));
        while client.now() < until && !client.workload.are_watchers_finishing() {
            client.cluster.world.sleep((until - client.now()).min(SECOND / 5)).await;
        }
    }

    /// Continues from the token of a page that has been applied. With the probability `rewinds` each, loses that token,
    /// or returns to one of the `saved` states.
    fn advance(&mut self, token: String, rewinds: f64, saved: &mut Vec<SimMirror>) {
        let rng = &mut self.client.rng;
        if self.mirror.token.is_some() && rng.chance(rewinds) {
            return self.count("watcher lost its last token");
        }
        self.mirror.token = Some(token);
        if rng.chance(3.0 * rewinds) {
            saved.push(self.mirror.clone());
        } else if rng.chance(rewinds) {
            saved.truncate(saved.len().saturating_sub(rng.pick(&[0, 0, 1, 3])));
            let Some(older) = saved.pop() else { return };
            // A token from before a reset does not deliver the rows that the reset removed.
            if older.resets == self.mirror.resets && rng.chance(0.5) {
                self.mirror.token = older.token;
                self.count("watcher returned to an older token");
            } else {
                self.mirror = older;
                self.count("watcher returned to an older token and mirror");
            }
        }
    }
}
