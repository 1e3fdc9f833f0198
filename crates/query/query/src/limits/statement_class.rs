//! The classes of statements that admission control limits separately.

use dunlin_planner::Operation;
use dunlin_planner::operation::WriteOperation;
use dunlin_replication::view::View;
use dunlin_ring::Vnode;
use dunlin_types::{Consistency, Key, TableDef};

/// The properties that decide for which replicas a statement waits. A slow node or link delays the statements of some
/// classes, such as writes at ALL, and leaves the others fast. The default is the class of statements without a level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatementClass {
    work: ReplicaWork,
    level: Consistency,
    /// Number of replicas of the keyspace: a quorum of two needs all of them, and one of three does not.
    replicas: u8,
    /// Whether a replica of the statement's first partition has a stalled disk.
    has_stalled_replica: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ReplicaWork {
    Read,
    Write,
    Paxos,
    #[default]
    Other,
}

impl StatementClass {
    /// Returns the class of an operation. A batch has that of its first write.
    pub(crate) fn of(operation: &Operation, view: &View) -> StatementClass {
        let of_write = |write: &WriteOperation| {
            let work = if write.cas.is_some() { ReplicaWork::Paxos } else { ReplicaWork::Write };
            StatementClass::new(view, work, write.consistency, &write.table, Some(&write.mutation.partition))
        };
        let class = match operation {
            Operation::Write(write) => of_write(write),
            Operation::Batch(batch) => batch.writes.first().and_then(of_write),
            Operation::Select(read) => {
                let partition = read.partitions.keys().first();
                StatementClass::new(view, ReplicaWork::Read, read.consistency, &read.table, partition)
            }
            _ => None,
        };
        class.unwrap_or_default()
    }

    /// Returns `None` if the table has been dropped.
    fn new(
        view: &View,
        work: ReplicaWork,
        level: Consistency,
        table: &TableDef,
        partition: Option<&Key>,
    ) -> Option<StatementClass> {
        let placed = view.table(table.id)?.keyspace.placements.last()?;
        let replicas = u8::try_from(placed.placement.replicas(Vnode(0)).len()).unwrap_or(u8::MAX);

        // The token is computed only while some node has a fault.
        let has_stalled_replica = partition.filter(|_| !view.not_serving.is_empty()).is_some_and(|key| {
            placed.replicas(placed.layout.token(table, key)).iter().any(|host| view.is_stalled(*host))
        });
        Some(StatementClass { work, level, replicas, has_stalled_replica })
    }
}

#[cfg(any(test, feature = "testing"))]
impl StatementClass {
    /// Returns the class of writes to three healthy replicas.
    pub fn of_writes(level: Consistency) -> StatementClass {
        StatementClass { work: ReplicaWork::Write, level, replicas: 3, has_stalled_replica: false }
    }
}
