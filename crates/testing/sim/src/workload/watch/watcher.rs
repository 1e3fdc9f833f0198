//! One watcher: its polls, and what it records for [`crate::oracle::check_watchers`].

use super::mirror::{MirrorChange, MirrorPage, SimMirror};
use super::scope::{SimScope, mirror_key, row_id};
use crate::cluster::RunningNode;
use crate::oracle::WatchHistory;
use crate::workload::client::SimClient;
use crate::workload::statement::UsingClause;
use crate::workload::{COLLECTIONS_TABLE, KEYSPACE, RECONNECT, TABLE, TIMEOUTS_MS};
use dunlin_check::oracle::{HistoryRead, KeyId, Rule, Violation};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{Consistency, ErrorCode};
use futures::future::{Either, join, select};
use std::pin::pin;

/// Time within which a waiting poll must return an acknowledged write, in a run without faults.
const WOKEN_WITHIN: Nanos = SECOND;
/// Time by which a token may be ahead of its coordinator before its age is unknown, less what clocks drift in a run.
const TOKEN_AHEAD_MAX_US: u64 = 110_000_000;

pub(super) struct SimWatcher {
    pub client: SimClient,
    pub scope: SimScope,
    pub mirror: SimMirror,
    pub history: WatchHistory,
    /// The data centre in which the watcher stays, at `LOCAL_QUORUM`; `None` for `QUORUM`.
    center: Option<usize>,
    /// Whether the watch begins with `SINCE NOW`.
    skips_existing_rows: bool,
    /// Whether a poll has met a change of owners that may justify a reset.
    may_have_lost_owners: bool,
    /// Whether wrong clocks may have made a token of this watcher seem outdated, which justifies a reset.
    may_have_sent_misdated_token: bool,
    machine: u32,
    /// The `SINCE` clause of the last poll.
    last_since: String,
}

impl SimWatcher {
    pub fn new(mut client: SimClient, table: &'static str) -> SimWatcher {
        let center = Some(client.rng.pick(&[0, 1]))
            .filter(|center| client.workload.options.replicas[*center] >= 3 && client.rng.chance(0.5));
        SimWatcher {
            scope: client.draw_scope(table),
            mirror: SimMirror::default(),
            history: WatchHistory::default(),
            center,
            skips_existing_rows: table == TABLE && client.rng.chance(0.2),
            may_have_lost_owners: false,
            may_have_sent_misdated_token: false,
            machine: client.machine(),
            last_since: String::new(),
            client,
        }
    }

    pub fn count(&self, event: &'static str) {
        self.client.cluster.world.trace_event(event, &[]);
    }

    pub fn violation(&self, rule: Rule, detail: &str) -> Violation {
        let (query, seconds) = (&self.scope.query, self.client.now() as f64 / 1e9);
        Violation { rule, message: format!("WATCH {query}, at {seconds:.6}: {detail}") }
    }

    /// Returns the node for the next statement, which is often that of the last one.
    pub async fn connect(&mut self) -> Option<RunningNode> {
        let client = &mut self.client;
        if client.rng.chance(0.4) || !client.cluster.is_ready(self.machine) {
            self.machine = client.machine();
        }
        let is_local =
            |running: &RunningNode| self.center.is_none_or(|center| center == client.data_center_of(running));
        let running = client.cluster.running(self.machine).filter(is_local);
        if running.is_none() {
            client.cluster.world.sleep(RECONNECT).await;
        }
        running
    }

    /// Fetches a page of at most `limit` rows and applies it, except for its token. Returns `None` if the poll failed.
    pub async fn poll(&mut self, limit: u16, wait_ms: u64) -> Result<Option<MirrorPage>, Violation> {
        let Some(running) = self.connect().await else { return Ok(None) };
        let level = if self.center.is_some() { Consistency::LocalQuorum } else { Consistency::Quorum };
        let using = UsingClause::plain(level, self.client.rng.pick(&TIMEOUTS_MS)).text();
        let is_skipping = self.skips_existing_rows && self.mirror.token.is_none();
        let since = match &self.mirror.token {
            Some(token) => format!(" AND SINCE '{token}'"),
            None if is_skipping => " AND SINCE NOW".to_owned(),
            None => String::new(),
        };
        let text = format!("WATCH {} LIMIT {limit} {using} AND WAIT {wait_ms}ms", self.scope.query);
        let (mut invoked, center) = (self.client.now(), self.client.data_center_of(&running));
        let misdated_before = self.misdated_tokens();
        let reply = self.execute_in_company(&running, &text, since).await;
        self.may_have_sent_misdated_token |= self.misdated_tokens() > misdated_before;
        self.may_have_lost_owners |=
            !self.client.cluster.knows_that_owners_stayed(&running, (KEYSPACE, TABLE));
        let Some(page) = self.interpret(reply, limit)? else {
            self.client.cluster.world.sleep(5 * RECONNECT).await;
            return Ok(None);
        };
        let (workload, completed) = (self.client.workload.clone(), self.client.now());
        if is_skipping {
            self.count("watcher began with SINCE NOW");
            self.history.start = Some(invoked..completed);
            self.mirror.unknown = workload.keys().into_iter().map(|id| mirror_key(&workload, id)).collect();
        }
        if workload.options.faults == 0 && page.changes.is_empty() {
            invoked = invoked.max(completed.saturating_sub(WOKEN_WITHIN));
        }
        let values = Vec::new();
        self.apply(
            &page,
            &HistoryRead {
                key: 0,
                level,
                center,
                invoked,
                completed,
                values,
                after: None,
                is_scan: false,
                filter: None,
            },
        )?;
        Ok(Some(page))
    }

    /// Executes a poll that continues `since` a token. Watchers draw their scopes, so they would rarely share a round. In
    /// one run of four, the poll therefore has companions with this token and the one before, which are then cancelled.
    async fn execute_in_company(
        &mut self,
        running: &RunningNode,
        text: &str,
        since: String,
    ) -> Option<CqlReply> {
        let before = std::mem::replace(&mut self.last_since, since.clone());
        let execute =
            async |since: &str| self.client.execute(running.clone(), &format!("{text}{since};")).await;
        if !self.client.workload.options.seed.is_multiple_of(4) {
            return execute(&since).await;
        }
        let companions = join(execute(&before), execute(&since));
        match select(pin!(companions), pin!(execute(&since))).await {
            Either::Left((_, poll)) => poll.await,
            Either::Right((reply, _)) => reply,
        }
    }

    /// Returns the number of tokens that were found outdated, if the clocks have differed enough to explain that.
    /// A coordinator's own clock does not tell: it uses cluster time, which may follow any clock during a poll.
    fn misdated_tokens(&self) -> u64 {
        let cluster = &self.client.cluster;
        if cluster.clock_spread_us() <= TOKEN_AHEAD_MAX_US {
            return 0;
        }
        cluster.world.trace().coverage().get("watch_reset_outdated").copied().unwrap_or(0)
    }

    fn interpret(&self, reply: Option<CqlReply>, limit: u16) -> Result<Option<MirrorPage>, Violation> {
        let is_within_limit = |page: &MirrorPage| {
            page.changes
                .iter()
                .filter(|change| matches!(change, MirrorChange::Row(_, live) if !live.is_empty()))
                .count()
                <= limit.into()
        };
        let page = match reply.as_ref().map(|reply| &reply.body) {
            Some(Body::Rows { rows, .. }) => self.scope.columns.parse_page(rows).filter(is_within_limit),
            Some(Body::Ok(_) | Body::Error { code: ErrorCode::Syntax | ErrorCode::BadContext, .. }) => None,
            _ => {
                self.count("watch poll failed");
                self.client.count_failure(reply.as_ref());
                return Ok(None);
            }
        };
        page.map(Some)
            .ok_or_else(|| self.violation(Rule::NODE_HEALTH, &format!("LIMIT {limit} returned {reply:?}")))
    }

    /// Applies a page to the mirror, and records copies of `poll` for the rows of the main table.
    fn apply(&mut self, page: &MirrorPage, poll: &HistoryRead) -> Result<(), Violation> {
        // A row may be removed with its range and then delivered, so only the state after the page counts.
        for change in &page.changes {
            self.mirror.apply(change);
        }
        for change in &page.changes {
            self.count(match change {
                MirrorChange::Reset if self.mirror.token.is_none() => "watcher received the initial reset",
                MirrorChange::Reset if self.may_be_reset() => "watcher received a later reset",
                MirrorChange::Reset => {
                    return Err(self.violation(Rule::WATCH_WASTE, "reset, although nothing was lost"));
                }
                MirrorChange::Clear(..) => "watcher received a range deletion",
                MirrorChange::Row(_, siblings) if siblings.is_empty() => "watcher received a deletion",
                MirrorChange::Row(_, siblings) if siblings.len() > 1 => "watcher received siblings",
                MirrorChange::Row(..) => "watcher received a row",
            });
            if let (MirrorChange::Row(key, _), Some(contains)) = (change, &self.scope.contains) {
                let outside =
                    || self.violation(Rule::MIRROR_DIFFERS, &format!("{key:?} is outside the scope"));
                let id = row_id(key).filter(|id| contains(*id)).ok_or_else(outside)?;
                self.history.delivered.extend(self.read_mirror(id, poll));
            }
        }
        self.count(if page.is_caught_up {
            "watch page ended in caught_up"
        } else {
            "watch page ended in more"
        });
        if let Some(contains) = self.scope.contains.as_ref().filter(|_| page.is_caught_up) {
            for id in self.client.workload.keys().into_iter().filter(|id| contains(*id)) {
                self.history.caught_up.extend(self.read_mirror(id, poll));
            }
        }
        Ok(())
    }

    /// Returns whether a coordinator has given a reason for a reset that the run justifies. Crashes and network faults
    /// justify none. A watcher never changes its data centre, and no watched table is truncated.
    fn may_be_reset(&self) -> bool {
        let cluster = &self.client.cluster;
        let events = cluster.world.trace().coverage();
        let has = |event: &str| events.contains_key(event);
        let is_outdated = has("watch_reset_outdated");
        let have_owners_changed = self.may_have_lost_owners || has("watch_kept_owner_unread");
        let is_altered = (self.scope.table == TABLE && cluster.options.table.alters)
            || (self.scope.table == COLLECTIONS_TABLE && has("new field of a user type sent"));
        // Clocks differ by at most four days, so they purge nothing under the long grace period.
        (cluster.options.purges_tombstones() && (is_outdated || has("watch_reset_purged")))
            || (have_owners_changed && (is_outdated || has("watch_reset_data_loss")))
            || (is_altered && has("watch_reset_schema"))
            || self.may_have_sent_misdated_token
            || cluster.disks_lost() > 0
    }

    /// Returns the mirror's state of a row of the main table as a read, unless the row is unknown.
    fn read_mirror(&self, id: KeyId, poll: &HistoryRead) -> Option<HistoryRead> {
        let workload = &self.client.workload;
        let key = Some(mirror_key(workload, id)).filter(|key| !self.mirror.unknown.contains(key))?;
        let values = self.mirror.rows.get(&key).map(|siblings| siblings.concat()).unwrap_or_default();
        Some(HistoryRead { key: id, values, ..poll.clone() })
    }
}
