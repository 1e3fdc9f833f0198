//! Bugs planted in the messages of index queries, and in the terms of indexes.

use crate::bug::Bug;
use dunlin_local_replica::term_extractors;
use dunlin_node::Node;
use dunlin_peers::message::scan::{CandidateOutput, IndexCandidate};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_storage::TermExtractor;
use dunlin_types::Key;
use dunlin_types::schema::IndexId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Alters a request before it is sent.
pub(super) fn alter_request(bug: Bug, request: &mut ReplicaRequest) {
    if let (Bug::AllPredicatesAtReplica, ReplicaRequest::IndexStep(step)) = (bug, request) {
        step.data_tokens = step.tokens.clone();
    }
}

/// The first version of each row that a worker has received as a candidate.
#[derive(Default)]
pub(super) struct FirstCandidates(Mutex<BTreeMap<Key, IndexCandidate>>);

impl FirstCandidates {
    /// Alters a replica's list of candidates.
    pub fn alter_response(&self, bug: Bug, response: &mut ReplicaResponse) {
        let ReplicaResponse::IndexStep(reply) = response else { return };
        match bug {
            Bug::AllPredicatesAtReplica => {
                reply.candidates.retain(|row| row.output != CandidateOutput::Skipped)
            }
            Bug::LimitBeforeJoin => reply.end = None,
            Bug::VectorFloorUnreported => reply.floor = None,
            Bug::MissingIndexMeansEmpty if !reply.is_built => reply.candidates.clear(),
            Bug::CandidateFromOneSource => {
                for row in &mut reply.candidates {
                    *row = self.0.lock().entry(row.key.clone()).or_insert_with(|| row.clone()).clone();
                }
            }
            _ => {}
        }
    }
}

/// Makes the indexes of a node list the records that have no term, for [`Bug::DeletedRowsIndexed`], or no record.
pub(super) fn alter_terms(bug: Bug, node: &Node) {
    for table in node.view().schema.tables() {
        let indexes = term_extractors(table).into_iter().map(|index| Arc::new(AlteredTerms(index, bug)) as _);
        // A table that was dropped meanwhile needs no indexes.
        let _ = node.store.engine().set_indexes(table.id, indexes.collect());
    }
}

struct AlteredTerms(Arc<dyn TermExtractor>, Bug);

impl TermExtractor for AlteredTerms {
    fn id(&self) -> IndexId {
        self.0.id()
    }

    fn terms(&self, key: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        if self.1 != Bug::DeletedRowsIndexed {
            return;
        }
        let mut is_listed = false;
        self.0.terms(key, record, &mut |term| {
            is_listed = true;
            emit(term);
        });
        if !is_listed {
            emit(b"deleted");
        }
    }
}
