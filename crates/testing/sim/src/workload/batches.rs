//! Workload for the atomicity of batches. Each batch inserts rows that nothing else writes, either into one
//! partition or, as a logged batch, into several. Its coordinator is sometimes killed meanwhile.

use super::client::SimClient;
use super::rows::SimRow;
use super::statement::{self, UsingClause};
use super::{BATCHES_TABLE, KEYSPACE, RECONNECT, TIMEOUTS_MS};
use crate::fault::SimFault;
use crate::oracle::{AtomicBatch, BatchGuarantees};
use crate::values::padded;
use dunlin_check::oracle::{Violation, WriteOutcome};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::Consistency;
use dunlin_types::schema::SortOrder;
use dunlin_types::time::{MILLISECOND, SECOND};
use futures::future::join;

/// Returns the rows that a batch inserts.
pub fn batch_rows(batch: &AtomicBatch) -> impl Iterator<Item = SimRow> {
    (0..batch.rows).map(|row| {
        let partition = format!("b{}-{}", batch.number, if batch.is_logged { row % 3 } else { 0 });
        SimRow::Clustered(partition, format!("c{row}"), SortOrder::Ascending)
    })
}

impl SimClient {
    /// Sends batches and reads them until the workload ends or a result is wrong; returns that violation.
    pub async fn send_atomic_batches(mut self) -> Option<Violation> {
        while !self.workload.is_over() {
            self.workload.enter();
            let violation = self.send_atomic_batch().await;
            self.workload.leave();
            if violation.is_some() {
                return violation;
            }
            self.cluster.world.sleep(RECONNECT + self.rng.below(SECOND / 2)).await;
        }
        None
    }

    async fn send_atomic_batch(&mut self) -> Option<Violation> {
        let running = self.node()?;
        let (rows, is_logged) = (self.rng.pick(&[2, 3, 5]), self.rng.chance(0.5));
        let number = self.workload.batches.lock().len();
        let mut batch = AtomicBatch { number, rows, is_logged, outcome: WriteOutcome::Unknown };
        self.workload.batches.lock().push(batch);
        let using = UsingClause::plain(Consistency::Quorum, self.rng.pick(&TIMEOUTS_MS)).text();
        let value = format!("'{}'", padded(number, self.rng.below(400)));
        let insert = |row: SimRow| {
            format!("INSERT INTO {KEYSPACE}.{BATCHES_TABLE} {} {using};", row.insertion("v", &value))
        };
        let text = statement::batch(&batch_rows(&batch).map(insert).collect::<Vec<_>>(), is_logged);
        let pause =
            self.rng.heavy_tail(0, 20 * MILLISECOND + 2 * self.workload.options.network_conditions.delay_max);
        let kills = self.workload.options.has_fault("kill") && self.rng.chance(0.15);
        let fault =
            SimFault::Kill { machine: running.host.0 - 1, lasts: self.rng.heavy_tail(SECOND, 20 * SECOND) };
        let readers = [(); 2].map(|()| self.machine());
        if kills {
            // Unlike a client, a timer never runs while a step of the node is suspended.
            let cluster = self.cluster.clone();
            self.cluster.world.after(pause, move || {
                if !cluster.is_healed() {
                    cluster.inject(fault);
                }
            });
        }
        let meanwhile = async {
            self.cluster.world.sleep(pause).await;
            self.read_batch(batch, readers[0]).await
        };
        let (reply, violation) = join(self.execute(running, &text), meanwhile).await;
        batch.outcome =
            reply.map_or(WriteOutcome::Unknown, |reply| statement::write_outcome(&reply, self.now()));
        self.workload.batches.lock()[number] = batch;
        violation.or(self.read_batch(batch, readers[1]).await)
    }

    /// Reads the rows of a batch at QUORUM through a machine. A page is larger than any batch.
    async fn read_batch(&self, batch: AtomicBatch, machine: u32) -> Option<Violation> {
        let (options, using) = (&self.workload.options, UsingClause::plain(Consistency::Quorum, 1000).text());
        let partitions = [0, 1, 2].map(|partition| format!("'b{}-{partition}'", batch.number));
        let partitions = partitions[..if batch.is_logged { 3 } else { 1 }].join(", ");
        let text = format!("SELECT c FROM {KEYSPACE}.{BATCHES_TABLE} WHERE k IN ({partitions}) {using};");
        let reply = self.execute_paged(self.cluster.running(machine)?, &text, Some(100)).await?;
        let CqlReply { body: Body::Rows { rows, .. }, .. } = reply else { return None };
        self.cluster.world.trace_event("atomic batch read", &[]);
        let is_intact = self.cluster.disks_lost() == 0;
        let copies_rows = self.cluster.replicas_may_have_moved()
            || (options.repair_interval_s > 0 && options.replication_factor() > 1);
        let guarantees = BatchGuarantees {
            sees_acknowledged: is_intact && !options.sloppy,
            // Buggify points split a page into several reads of the replicas.
            is_isolated: is_intact && !batch.is_logged && !copies_rows && !options.buggify,
        };
        batch.check(rows.len(), guarantees).err()
    }
}
