//! Plans and commits schema statements in separate steps, so that tests can interleave them.

use crate::schema::{SchemaOutcome, apply, default_schema, describe};
use crate::{Operation, SessionState, plan};
use dunlin_cql::parse;
use dunlin_types::schema::Schema;
use dunlin_types::{HostId, Micros};

const HOST: HostId = HostId([1; 16]);

pub(super) fn planned(schema: &Schema, text: &str) -> Result<Operation, String> {
    let statement = parse(text).unwrap();
    assert_eq!(parse(&statement.to_string()).unwrap(), statement);
    plan(statement, schema, &SessionState::default()).map_err(|error| error.message)
}

/// Applies an operation, and returns the schema of a node that receives the change as a delta.
pub(super) fn commit(schema: &Schema, operation: Operation) -> Result<Schema, String> {
    let if_needed = matches!(operation, Operation::SchemaIfNeeded(_));
    let mut peer = schema.clone();
    let stamp = (Micros(schema.stamp_max().0 + 1), HOST);
    if let Operation::Schema(change) | Operation::SchemaIfNeeded(change) = operation
        && let SchemaOutcome::Changed(next) =
            apply(schema, change, if_needed, stamp, stamp.0.0 << 8).map_err(|error| error.message)?
    {
        peer.merge(
            &serde_json::from_str(&serde_json::to_string(&next.since(schema.version())).unwrap()).unwrap(),
        );
        assert_eq!(peer, next);
    }
    Ok(peer)
}

pub(super) fn run(schema: &Schema, script: &str) -> Result<Schema, String> {
    script
        .split_terminator(';')
        .try_fold(schema.clone(), |schema, text| commit(&schema, planned(&schema, text)?))
}

pub(crate) fn schema_of(script: &str) -> Schema {
    run(&default_schema((Micros(1), HOST), 7, 3), script).unwrap()
}

/// Replaying gives each table and type the current definitions, so this also finds outdated copies.
pub(super) fn check_replay(schema: &Schema) {
    let replayed = schema_of(&describe::schema(schema).concat());
    let types = |schema: &Schema| -> Vec<_> {
        schema.tables().flat_map(|table| table.columns()).map(|column| column.ty.clone()).collect()
    };
    assert!(replayed.user_types().eq(schema.user_types()));
    assert_eq!(types(&replayed), types(schema));
}
