//! The vector clocks of a record as `nodetool explain` shows them, with the names of nodes as actors.

use dunlin_admin::{ClockEntry, RowClock, SiblingDot};
use dunlin_node::observability::keys::storage_key_literals;
use dunlin_peers::core::SALTED_BYTES;
use dunlin_replication::write::{is_load, is_paxos};
use dunlin_types::record::SiblingSet;
use dunlin_types::{Actor, Context, Dot, Generation, HostId, Key, Micros, Record, TableDef};
use std::collections::BTreeMap;

/// Number of epochs in which the actor of the writes with request ids is shown under the name of its node.
const CLAIM_EPOCHS_NAMED: u32 = 64;

/// Describes the vector clocks of one table's records.
pub(super) struct ClockDescriber<'a> {
    table: &'a TableDef,
    /// Name and latest generation for each id under which a known node writes to the table.
    actors: BTreeMap<HostId, (String, Generation)>,
    /// Time at which values are tested for expiry.
    now: Micros,
}

impl<'a> ClockDescriber<'a> {
    /// Creates a describer from the name and the latest start of each node.
    pub fn new(table: &'a TableDef, nodes: impl IntoIterator<Item = (String, Actor)>, now: Micros) -> Self {
        let mut actors = BTreeMap::new();
        for (name, actor) in nodes {
            let actor = actor.in_table(table.id);
            let roles =
                [(actor, ""), (actor.non_replica_actor(), "/non-replica"), (actor.batch_actor(), "/batch")];
            let claimed = (0..CLAIM_EPOCHS_NAMED).map(|epoch| actor.claim_actor(epoch));
            let claimed = claimed
                .flat_map(|actor| [(actor, "/request-id"), (actor.non_replica_actor(), "/request-id")]);
            for (Actor { host, generation }, role) in roles.into_iter().chain(claimed) {
                actors.insert(host, (format!("{name}{role}"), generation));
            }
        }
        ClockDescriber { table, actors, now }
    }

    /// Returns the clock of each row in a record that was read under `key`.
    pub fn rows(&self, key: &[u8], record: &Record) -> Vec<RowClock> {
        match record {
            Record::Siblings(set) => {
                let key = Key::new(key.to_vec()).ok().and_then(|key| storage_key_literals(self.table, &key));
                let key = key.unwrap_or_default();
                vec![RowClock { key, siblings: self.siblings(set), vector: self.vector(set.seen()) }]
            }
            Record::Bundle(bundle) => {
                let members = bundle.members().iter();
                members.flat_map(|(suffix, member)| self.rows(&[key, suffix].concat(), member)).collect()
            }
            Record::Latest(_) | Record::RangeTombstones(_) | Record::Paxos(_) => Vec::new(),
        }
    }

    fn siblings(&self, set: &SiblingSet) -> Vec<SiblingDot> {
        let cells = set.cells(self.now).ok();
        let mapped = cells.iter().flat_map(|cells| &cells.mapped).map(|(dot, cell)| (*dot, &cell.value));
        let whole =
            set.values().iter().filter(|(_, value)| !value.is_stamp()).map(|(dot, value)| (*dot, value));

        // A write has the state of its most lively part.
        let mut states = BTreeMap::new();
        for (dot, value) in whole.chain(mapped) {
            let state = states.entry(dot).or_insert("tombstone");
            if value.visible(self.now).is_some() {
                *state = "value";
            } else if value.expires.is_some() && *state != "value" {
                *state = "expired";
            }
        }
        let describe = |(dot, state): (Dot, &str)| SiblingDot {
            actor: self.name(dot.actor),
            counter: dot.counter,
            state: state.to_owned(),
        };
        let mut siblings: Vec<SiblingDot> = states.into_iter().map(describe).collect();
        siblings.sort_unstable();
        siblings
    }

    fn vector(&self, seen: &Context) -> Vec<ClockEntry> {
        let entry = |actor, first, last| ClockEntry {
            actor: self.name(actor),
            first,
            last: (!seen.is_closed(actor)).then_some(last),
        };
        let mut entries: Vec<ClockEntry> =
            seen.writers().map(|(actor, last)| entry(actor, 1, last)).collect();
        entries.extend(seen.intervals().iter().map(|dots| entry(dots.actor, dots.first, dots.last)));
        entries.sort_unstable();
        entries
    }

    /// Returns the name of the known actor from which a lone node has derived `actor`.
    fn lone_node(&self, actor: Actor) -> Option<&String> {
        let without_salt = |mut host: HostId| {
            host.0[SALTED_BYTES].fill(0);
            host
        };
        let known = self.actors.iter().find(|(host, _)| without_salt(**host) == without_salt(actor.host));
        known.map(|(_, (name, _))| name)
    }

    fn name(&self, actor: Actor) -> String {
        let generation = actor.generation.0;
        match self.actors.get(&actor.host) {
            Some((name, latest)) if *latest == actor.generation => name.clone(),
            Some((name, _)) => format!("{name}@{generation}"),
            None if is_paxos(actor) => "paxos".to_owned(),
            None if is_load(actor) => format!("load@{generation}"),
            None if let Some(name) = self.lone_node(actor) => format!("{name}/lone@{generation}"),
            // The node has left, or the row was restored from another table.
            None => format!("{:08x}@{generation}", actor.host.short()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{ConflictMode, DotInterval, RecordValue, TableId};

    #[test]
    fn actors_are_named_by_node_role_and_start() {
        let table = TableDef::key_value(TableId(9), "ks", "t", ConflictMode::Siblings);
        let start = |host, generation| Actor { host: HostId([host; 16]), generation: Generation(generation) };
        let actor = |host, generation| start(host, generation).in_table(table.id);
        let value = |expires| RecordValue { written: Micros(1), expires, data: Some("v".into()) };

        let mut context = Context::new();
        context.note_column(4);
        context.close(actor(1, 5));
        context.add_interval(DotInterval { actor: actor(1, 7).batch_actor(), first: 5, last: 6 });
        let mut set = SiblingSet::default();
        set.write(&context, actor(1, 7), 3, value(None));
        set.write(&context, actor(1, 6), 8, RecordValue::tombstone(Micros(1)));
        set.write(&context, actor(2, 4), 1, value(Some(Micros(2))));

        let describer = ClockDescriber::new(&table, [("n1".to_owned(), start(1, 7))], Micros(3));
        let clock = &describer.rows(b"cart", &Record::Siblings(set))[0];
        assert_eq!(clock.key, "'cart'");
        assert_eq!(clock.dots(), "02020202@4:1 (expired), n1:3, n1@6:8 (tombstone)");
        assert_eq!(clock.version_vector(), "{02020202@4:1, n1:3, n1/batch:5-6, n1@5:all, n1@6:8}");

        let mut lone = actor(1, 7);
        lone.host.0[SALTED_BYTES].fill(9);
        assert_eq!(describer.name(lone), "n1/lone@7");
    }
}
