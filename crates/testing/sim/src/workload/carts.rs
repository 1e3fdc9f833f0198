//! Workload of shopping carts, whose requests must succeed whenever enough nodes are healthy.
//!
//! Clients add items to shared carts as in section 4.4 of the Dynamo paper, create carts in several ways, and delete
//! carts without a context. In the end every acknowledged item is in its cart, and every deleted cart is absent.

use super::client::SimClient;
use super::rows::SimRow;
use super::statement::{self, UsingClause};
use super::{CARTS_TABLE, KEYSPACE};
use crate::fault::PlannedFault;
use crate::oracle::{ForwardedWrite, TimedRequest};
use crate::replies::used_fallbacks;
use dunlin_check::oracle::{Rule, TableMode, Violation, WriteOutcome};
use dunlin_cql::CqlReply;
use dunlin_types::Consistency;
use dunlin_types::consistency::majority;
use dunlin_types::time::{MILLISECOND, Nanos};
use std::collections::BTreeSet;

/// Number of carts to which all clients add items.
const SHARED_CARTS: u64 = 4;
/// Number of carts that all owners have before the first fault, and that clients delete.
const OLD_CARTS: u64 = 6;
/// Timeout of each statement. It exceeds the checker's time limits.
const TIMEOUT_MS: u64 = 3500;
/// Maximum pause between two operations of a client.
const PAUSE_MAX: Nanos = 800 * MILLISECOND;

/// Kind of statement, which determines the nodes that can serve it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CartStatement {
    Read,
    Write,
    LoggedBatch,
    Delete,
    Conditional,
}

/// A client of [`CARTS_TABLE`].
pub struct CartClient {
    client: SimClient,
    faults: Vec<PlannedFault>,
    /// Time to which the fault plan is relative.
    started: Nanos,
    /// Level of the current operation.
    level: Consistency,
    /// Whether only owners count for the current operation.
    is_strict: bool,
}

fn insert(cart: &str, items: &str, clauses: &str) -> String {
    format!("INSERT INTO {KEYSPACE}.{CARTS_TABLE} (k, v) VALUES ('{cart}', '{items}') {clauses};")
}

impl SimClient {
    /// Creates the carts that clients will delete, and the Paxos table if they will need it.
    ///
    /// # Errors
    ///
    /// Returns a violation if a statement keeps failing.
    pub async fn create_old_carts(mut self) -> Result<(), Violation> {
        for number in 0..OLD_CARTS {
            let cart = format!("old{number}");
            self.query_until_done(None, &insert(&cart, "item", "USING CONSISTENCY ALL")).await?;
            self.workload.carts.lock().deletable.push(cart);
        }
        if self.has_conditional_carts() {
            self.query_until_done(None, &insert("first", "item", "IF NOT EXISTS")).await?;
        }
        Ok(())
    }

    fn has_conditional_carts(&self) -> bool {
        self.workload.options.seed.is_multiple_of(4)
    }
}

impl CartClient {
    /// Creates a client for a fault plan that begins now.
    pub fn new(client: SimClient, faults: &[PlannedFault]) -> CartClient {
        CartClient {
            started: client.now(),
            client,
            faults: faults.to_vec(),
            level: Consistency::Quorum,
            is_strict: false,
        }
    }

    /// Executes operations until the workload ends, and returns the violations in their replies.
    pub async fn run(mut self) -> Vec<Violation> {
        let workload = self.client.workload.clone();
        let levels = match workload.options.replicas[1] {
            0 => [Consistency::Quorum, Consistency::Quorum, Consistency::LocalQuorum, Consistency::One],
            _ => [Consistency::LocalQuorum; 4],
        };

        // The run must not end before the violations are returned.
        workload.enter();
        while !workload.is_over() {
            self.level = self.client.rng.pick(&levels);
            self.is_strict = self.client.rng.chance(0.1);

            match self.client.rng.below(10) {
                0..4 => self.add_item().await,
                4..8 => self.create_cart().await,
                _ => self.delete_cart().await,
            };
            self.client.cluster.world.sleep(self.client.rng.below(PAUSE_MAX)).await;
        }
        workload.leave();
        self.client.violations
    }

    /// Reads a cart, and in a `siblings` table writes back the union of its versions with one more item.
    async fn add_item(&mut self) -> Option<()> {
        let cart = format!("shared{}", self.client.rng.below(SHARED_CARTS));
        let columns = if self.has_siblings() { "v, CONTEXT(v)" } else { "v" };
        let select = format!(
            "SELECT {columns} FROM {KEYSPACE}.{CARTS_TABLE} WHERE k = '{cart}' {};",
            self.using().text()
        );
        let reply = self.execute(CartStatement::Read, &cart, &select).await?;
        let (versions, context) = match statement::read_result(&reply, self.has_siblings()) {
            Ok(result) => result?,
            Err(message) => {
                self.client.violations.push(Violation { rule: Rule::NODE_HEALTH, message });
                return None;
            }
        };
        let context = context.filter(|_| self.has_siblings())?;

        let item = format!("item{}", self.next_number());
        let mut items: BTreeSet<&str> = versions.iter().flat_map(|items| items.split(',')).collect();
        items.insert(&item);
        let using = UsingClause { context: Some(&context), ..self.using() };
        let write = insert(&cart, &Vec::from_iter(items).join(","), &using.text());
        self.execute(CartStatement::Write, &cart, &write).await?;
        self.client.workload.carts.lock().items.push((cart, item));
        Some(())
    }

    async fn create_cart(&mut self) -> Option<()> {
        let number = self.next_number();
        let (cart, id) = (format!("new{number}"), statement::request_id(number));
        let request = self.client.rng.chance(0.5).then_some(id.as_str());

        let (kind, text) = match self.client.rng.below(4) {
            0 if self.client.has_conditional_carts() && self.level == Consistency::Quorum => (
                CartStatement::Conditional,
                insert(&cart, "item", &format!("IF NOT EXISTS USING TIMEOUT {TIMEOUT_MS}ms")),
            ),
            1 => {
                // A batch on one partition would not be logged.
                let carts = [cart.clone(), self.cart_with_same_owners(&cart)?];
                let writes = carts.map(|cart| insert(&cart, "item", &self.using().text()));
                (CartStatement::LoggedBatch, statement::batch(&writes, true))
            }
            _ => {
                (CartStatement::Write, insert(&cart, "item", &UsingClause { request, ..self.using() }.text()))
            }
        };
        self.execute(kind, &cart, &text).await?;

        let mut log = self.client.workload.carts.lock();
        // A deletion in a `siblings` table need not find a version that only fallbacks have.
        if !self.has_siblings() && kind == CartStatement::Write {
            log.deletable.push(cart.clone());
        }
        log.items.push((cart, "item".to_owned()));
        Some(())
    }

    async fn delete_cart(&mut self) -> Option<()> {
        let cart = self.client.workload.carts.lock().begin_deletion()?;
        let delete =
            format!("DELETE FROM {KEYSPACE}.{CARTS_TABLE} {} WHERE k = '{cart}';", self.using().text());
        self.execute(CartStatement::Delete, &cart, &delete).await?;
        self.client.workload.carts.lock().deleted.push(cart);
        Some(())
    }

    /// Executes a statement on a random running node and checks its liveness. Returns the reply if it succeeded.
    async fn execute(&mut self, kind: CartStatement, cart: &str, text: &str) -> Option<CqlReply> {
        let mut nodes = self.client.cluster.running_all();
        let chosen = self.client.rng.below(nodes.len().max(1) as u64) as usize;
        let running = nodes.drain(..).nth(chosen)?;
        let mut request = self.begin_request(kind, cart, running.host.0 - 1)?;
        // A lone node does not vote in Paxos.
        if kind == CartStatement::Conditional && running.node.view().is_lone {
            request.owners.retain(|owner| *owner != request.coordinator);
        }

        let reply = self.client.execute(running, text).await;
        let now = self.client.now();
        let lines = reply.as_ref().map(|reply| String::from_utf8_lossy(&reply.to_bytes()).into_owned());
        request.description = format!("{text} got {lines:?}");
        request.period.end = now - self.started;
        if kind != CartStatement::Read {
            request.forwards = self.forwards(&request, cart);
        }
        request.outcome = match &reply {
            Some(reply) if reply.code().is_none() => WriteOutcome::Acknowledged(now),
            Some(reply) => statement::write_outcome(reply, now),
            None => WriteOutcome::Unknown,
        };

        let world = &self.client.cluster.world;
        match request.check(&self.faults) {
            Ok(true) => world.trace_event("request had to succeed", &[]),
            Ok(false) => world.trace_event("request was allowed to fail", &[]),
            Err(violation) => self.client.violations.push(violation),
        }

        let reply = reply.filter(|reply| reply.code().is_none())?;
        if used_fallbacks(&reply) {
            world.trace_event("cart served by fallbacks", &[]);
            if self.is_strict || !self.client.workload.options.sloppy {
                self.client
                    .violations
                    .push(Violation { rule: Rule::FALLBACK_COUNTED, message: request.description });
            }
        }
        Some(reply)
    }

    /// Describes a request that begins now, with the machines that can serve it.
    fn begin_request(&self, kind: CartStatement, cart: &str, coordinator: u32) -> Option<TimedRequest> {
        let options = &self.client.workload.options;
        let replicas = self.owners(cart)?;
        let is_local =
            |machine: &u32| options.data_center_of(*machine) == options.data_center_of(coordinator);
        let (owners, others): (Vec<u32>, Vec<u32>) =
            (0..options.nodes).filter(is_local).partition(|machine| replicas.contains(machine));

        let required = if self.level == Consistency::One { 1 } else { majority(owners.len()) };
        let owners_required = match kind {
            _ if self.is_strict || !options.sloppy => required,
            CartStatement::Conditional => required,
            // Only an owner knows that a row is absent, or which versions a deletion must cover.
            CartStatement::Read => usize::from(!self.has_siblings()),
            CartStatement::Delete => usize::from(self.has_siblings()),
            CartStatement::Write | CartStatement::LoggedBatch => 0,
        };

        let start = self.client.now() - self.started;
        Some(TimedRequest {
            description: String::new(),
            coordinator,
            owners,
            others,
            required,
            owners_required,
            logs_required: if kind == CartStatement::LoggedBatch { 2 } else { 0 },
            needs_hints: kind == CartStatement::Delete
                && self.has_siblings()
                && options.sloppy
                && !self.is_strict,
            forwards: Vec::new(),
            period: start..start,
            outcome: WriteOutcome::Unknown,
        })
    }

    /// Returns the writes to a cart that the coordinator has forwarded during a request.
    fn forwards(&self, request: &TimedRequest, cart: &str) -> Vec<ForwardedWrite> {
        let key = SimRow::Unclustered(cart.to_owned()).stored_key();
        let since = self.started + request.period.start;
        let forwards = self.client.cluster.forwards_since(since, request.coordinator, &key);
        forwards
            .into_iter()
            .map(|write| ForwardedWrite { sent: write.sent - self.started, ..write })
            .collect()
    }

    /// Returns the machines that own a cart; `None` if no running node knows them.
    fn owners(&self, cart: &str) -> Option<Vec<u32>> {
        let key = SimRow::Unclustered(cart.to_owned()).stored_key();
        self.client.cluster.running_all().iter().find_map(|running| {
            let view = running.node.view();
            let (def, layout) = (view.schema.table(KEYSPACE, CARTS_TABLE)?, view.read_layout()?);
            let replicas = view.replicas(view.table(def.id)?, layout.token(def, &key));
            let members = layout.members.iter().filter(|member| replicas.hosts.contains(&member.host));
            members.map(|member| Some(member.name.strip_prefix('n')?.parse::<u32>().ok()? - 1)).collect()
        })
    }

    fn cart_with_same_owners(&self, cart: &str) -> Option<String> {
        let owners = self.owners(cart);
        (0..100).map(|number| format!("{cart}-{number}")).find(|other| self.owners(other) == owners)
    }

    fn using(&self) -> UsingClause<'static> {
        UsingClause { is_strict: self.is_strict, ..UsingClause::plain(self.level, TIMEOUT_MS) }
    }

    fn has_siblings(&self) -> bool {
        self.client.workload.options.mode == TableMode::Siblings
    }

    /// Returns a number for a new cart or item. It counts down, so that its request id is not that of another write.
    fn next_number(&self) -> usize {
        let mut log = self.client.workload.carts.lock();
        log.numbers_used += 1;
        1_000_000 - log.numbers_used
    }
}
