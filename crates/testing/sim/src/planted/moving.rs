//! Bugs planted in the messages that move data: streaming, bulk load, relayed writes, and the comparisons of repair.

use super::indexes;
use crate::bug::Bug;
use dunlin_node::Node;
use dunlin_peers::message::relay::RelayRequest;
use dunlin_peers::message::repair::{NodeSum, RepairPurpose, RepairRequest, RepairResponse};
use dunlin_peers::message::stream::{StreamAction, StreamRequest, StreamResponse};
use dunlin_peers::message::{Envelope, ReplicaRequest, ReplicaResponse};
use dunlin_peers::store::ReplicaStore;
use dunlin_storage::{BlockPage, BlockPageBuilder};
use dunlin_types::record::raw::RecordView;
use dunlin_types::schema::Compression;
use dunlin_types::{HostId, Token, TokenRange, TokenRanges};
use std::sync::OnceLock;

/// Distance from the end of a record of the moved table to a byte of its value.
const INSIDE_VALUE: usize = 150;

/// Alters a request before it is sent.
pub(super) fn alter_request(bug: Bug, request: &mut ReplicaRequest) {
    match (bug, request) {
        (Bug::GatherSkipped, ReplicaRequest::Stream(stream)) => {
            if let StreamAction::Gather { with, .. } = &mut stream.action {
                with.clear();
            }
        }
        (Bug::IngestDropsPage, ReplicaRequest::Ingest(ingest)) if ingest.pages.len() > 1 => {
            _ = ingest.pages.pop()
        }
        (_, ReplicaRequest::Relay(relay)) if is_not_passed_on(bug, relay) => relay.others.clear(),
        _ => {}
    }
}

/// Returns whether the bug makes a relay respond for all replicas without calling them.
fn is_not_passed_on(bug: Bug, relay: &RelayRequest) -> bool {
    let inner = Envelope::decode(&relay.request).map(|envelope| envelope.request);
    matches!(
        (bug, inner),
        (Bug::RelayAcknowledgesForAll, Ok(ReplicaRequest::Merge(_)))
            | (Bug::CenterHintReachesOne, Ok(ReplicaRequest::Hints(_)))
    )
}

/// The state of a worker's copies: whether an earlier process had ingested a file when this one got its first page.
#[derive(Default)]
pub(super) struct ResumedCopy(OnceLock<bool>);

impl ResumedCopy {
    /// Alters a response before `node` sees it. `sent` is the request as that node made it.
    pub fn alter_response(
        &self,
        bug: Bug,
        node: &Node,
        sent: &ReplicaRequest,
        response: &mut ReplicaResponse,
    ) {
        match (sent, response) {
            (ReplicaRequest::Stream(request), ReplicaResponse::Stream(reply)) => match &mut **reply {
                StreamResponse::Blocks(page) => self.alter_page(bug, node, request, page),
                gathered => alter_gathered(bug, node, request, gathered),
            },
            (ReplicaRequest::Stream(request), rejected)
                if bug == Bug::RejectedPageSkipped
                    && matches!(request.action, StreamAction::Blocks { .. }) =>
            {
                *rejected = ReplicaResponse::Stream(Box::new(StreamResponse::Blocks(BlockPage::default())));
            }
            (ReplicaRequest::Relay(relay), ReplicaResponse::Relayed(responses))
                if bug == Bug::RelayHidesFailures || is_not_passed_on(bug, relay) =>
            {
                let own = responses.first().cloned().flatten();
                *responses = vec![own; 1 + relay.others.len()];
            }
            (ReplicaRequest::Repair(request), ReplicaResponse::Repair(reply)) => {
                alter_repair(bug, request, reply)
            }
            _ => {}
        }
    }

    fn alter_page(&self, bug: Bug, node: &Node, request: &StreamRequest, page: &mut BlockPage) {
        match bug {
            Bug::ResumeSkipsPiece
                if *self.0.get_or_init(|| !node.store.ingest_note(request.table).is_empty()) =>
            {
                *page = BlockPage::default();
            }
            Bug::IngestedFileUnindexed => indexes::alter_terms(bug, node),
            Bug::StreamingTruncated => alter_records(page, |records| _ = records.pop()),
            Bug::ExportOmitsTombstones => alter_records(page, |records| {
                records.retain(|(_, _, record)| !RecordView::parse(record).is_ok_and(|view| view.tombstone));
            }),
            Bug::IngestsCorruptBlock => alter_records(page, |records| {
                for (_, _, record) in
                    records.iter_mut().filter(|(_, _, record)| record.len() > 2 * INSIDE_VALUE)
                {
                    let at = record.len() - INSIDE_VALUE;
                    record[at] ^= 1;
                }
            }),
            _ => {}
        }
    }
}

/// Rebuilds a page, with valid checksums, after `alter` has changed its tokens, keys and records. A corrupt page stays.
fn alter_records(page: &mut BlockPage, alter: impl FnOnce(&mut Vec<(Token, Vec<u8>, Vec<u8>)>)) {
    let mut records = Vec::new();
    let visited = page.visit(&mut |token, key, record| {
        records.push((token, key.to_vec(), record.to_vec()));
        Ok(())
    });
    if visited.is_ok() {
        alter(&mut records);
        let mut builder = BlockPageBuilder::new(Compression::None, 1024);
        for (token, key, record) in &records {
            builder.push(*token, key, record);
        }
        page.blocks = builder.finish().blocks;
    }
}

/// Makes a source claim that it has the data of all owners.
fn alter_gathered(bug: Bug, node: &Node, request: &StreamRequest, reply: &mut StreamResponse) {
    let (StreamAction::Gather { with, .. }, StreamResponse::Gathered { sizes, pulled }) =
        (&request.action, reply)
    else {
        return;
    };
    let everyone = || node.view().peers.keys().copied().collect();
    let owners: Vec<HostId> = match bug {
        Bug::GatherSkipped => with.clone(),
        Bug::JoinEarly => {
            sizes.fill(Some(0));
            everyone()
        }
        Bug::RelayNotAwaited if sizes.contains(&None) => {
            for size in sizes.iter_mut() {
                *size = size.or(Some(0));
            }
            everyone()
        }
        _ => return,
    };
    pulled.0.extend(owners.into_iter().map(|owner| (owner, TokenRanges::from(TokenRange::ALL))));
}

fn alter_repair(bug: Bug, request: &RepairRequest, reply: &mut RepairResponse) {
    match (bug, request, reply) {
        (
            Bug::HorizonNotInherited,
            RepairRequest::Roots { purpose: RepairPurpose::Transfer, .. },
            RepairResponse::Differ { differing, .. },
        ) => {
            for range in differing.iter_mut() {
                range.purged = Default::default();
            }
        }
        (
            Bug::SumsAlwaysEqual | Bug::LabelAdoptedUnchecked,
            RepairRequest::Sums { ranges, .. },
            RepairResponse::Sums(sums),
        ) => {
            for ((_, own), theirs) in ranges.iter().flat_map(|range| &range.nodes).zip(sums) {
                let label =
                    theirs.and_then(|theirs| theirs.label).filter(|_| bug == Bug::LabelAdoptedUnchecked);
                *theirs = own.map(|own| NodeSum { sum: own.sum, label });
            }
        }
        (Bug::ChangesOmitted, _, RepairResponse::Changes(nodes)) => {
            for changes in nodes.iter_mut().flatten() {
                changes.tokens.clear();
            }
        }
        _ => {}
    }
}
