//! A chain as bytes: for its digest, the disk, and other nodes.

use super::LayoutChain;
use crate::layout::{Layout, LayoutDigest, LayoutError};
use crate::staging::Staging;
use crate::watermarks::Watermarks;
use bytes::Bytes;
use dunlin_types::HostId;
use dunlin_types::codec::{DecodeError, Reader, put_varint};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

/// The first byte. Those of former formats are read too: one more than the sum of what the chain has.
const FORMAT: u8 = 5;
const HAD_KEYSPACES: u8 = 1;
/// Watermarks, or candidates that were renounced.
const HAD_WATERMARKS: u8 = 2;

/// Bytes that are no chain of layouts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// The bytes end early or a field has an impossible value.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// One of its layouts is none.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The parts contradict each other.
    #[error("not a chain of layouts: {0}")]
    Inconsistent(&'static str),
}

impl LayoutChain {
    /// The canonical bytes: equal chains have equal ones.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        self.base.encode(&mut out);
        put_varint(&mut out, self.candidates.len() as u64);
        for candidate in &self.candidates {
            candidate.encode(&mut out);
        }
        self.staging.encode(&mut out);
        put_varint(&mut out, self.watermarks.len() as u64);
        for (host, marks) in &self.watermarks {
            out.extend_from_slice(&host.0);
            put_varint(&mut out, marks.revision);
            put_varint(&mut out, marks.ack);
            out.extend_from_slice(&marks.ack_digest);
            put_varint(&mut out, marks.sync);
            put_varint(&mut out, marks.sync_ack);
            put_varint(&mut out, marks.commit);
            put_varint(&mut out, marks.vouched);
        }
        put_varint(&mut out, self.renounced.len() as u64);
        self.renounced.iter().for_each(|digest| out.extend_from_slice(digest));
        Bytes::from(out)
    }

    /// Reads canonical bytes and checks the invariants; never panics.
    pub fn decode(bytes: &Bytes) -> Result<LayoutChain, ChainError> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8("chain: format")?;
        if !(1..=FORMAT).contains(&format) {
            return Err(ChainError::Inconsistent("unknown format"));
        }
        let had = |what: u8| format < FORMAT && (format - 1) & what != 0;
        let base = Arc::new(Layout::decode(&mut reader)?);
        let mut candidates: Vec<Arc<Layout>> = Vec::new();
        // As many as there are bytes for: a node must be able to read what merging made it write.
        for _ in 0..reader.count(64, "chain: candidates")? {
            let candidate = Layout::decode(&mut reader)?;
            if candidate.parent != base.digest()
                || candidate.version <= base.version
                || candidate.cluster != base.cluster
            {
                return Err(ChainError::Inconsistent(
                    "a candidate that does not follow the completed layout",
                ));
            }
            let after = candidates
                .last()
                .is_none_or(|l| (l.version, l.digest()) < (candidate.version, candidate.digest()));
            let ring = |layout: &Layout| (layout.vnodes, layout.partitioner, layout.partitioner_key);
            if !after || ring(&candidate) != ring(&base) {
                return Err(ChainError::Inconsistent("candidates out of order or of another ring"));
            }
            candidates.push(Arc::new(candidate));
        }
        let mut staging = match format {
            FORMAT => Staging::decode(&mut reader)?,
            _ => Staging::decode_former(&mut reader)?,
        };
        let watermarks = decode_watermarks(&mut reader, base.digest())?;
        let renounced = match format == FORMAT || had(HAD_WATERMARKS) {
            true => decode_renounced(&mut reader)?,
            false => BTreeSet::new(),
        };
        if had(HAD_KEYSPACES) {
            staging.decode_former_keyspaces(&mut reader)?;
        }
        if candidates.iter().any(|candidate| renounced.contains(&candidate.digest())) {
            return Err(ChainError::Inconsistent("a candidate that was renounced"));
        }
        reader.finish("chain: end")?;
        let (active, digest) = (Vec::new(), OnceLock::new());
        let mut chain = LayoutChain { base, candidates, renounced, staging, watermarks, active, digest };
        chain.refresh();
        Ok(chain)
    }

    /// BLAKE3 over the canonical bytes: nodes exchange chains when these differ.
    pub fn digest(&self) -> [u8; 32] {
        *self.digest.get_or_init(|| *blake3::hash(&self.encode()).as_bytes())
    }
}

fn decode_watermarks(
    reader: &mut Reader<'_>,
    base: LayoutDigest,
) -> Result<BTreeMap<HostId, Watermarks>, ChainError> {
    let mut watermarks: BTreeMap<HostId, Watermarks> = BTreeMap::new();
    for _ in 0..reader.count(54, "chain: watermarks")? {
        let host = HostId(reader.array("watermarks: host")?);
        let marks = Watermarks {
            revision: reader.varint("watermarks: revision")?,
            base,
            ack: reader.varint("watermarks: ack")?,
            ack_digest: reader.array("watermarks: digest")?,
            sync: reader.varint("watermarks: sync")?,
            sync_ack: reader.varint("watermarks: sync_ack")?,
            commit: reader.varint("watermarks: commit")?,
            vouched: reader.varint("watermarks: vouched")?,
        };
        let steps = [marks.commit, marks.sync_ack, marks.sync, marks.ack];
        let ordered = watermarks.last_key_value().is_none_or(|(last, _)| *last < host);
        if !ordered || marks.revision == u64::MAX || !steps.is_sorted() {
            return Err(ChainError::Inconsistent("watermarks out of order"));
        }
        watermarks.insert(host, marks);
    }
    Ok(watermarks)
}

fn decode_renounced(reader: &mut Reader<'_>) -> Result<BTreeSet<LayoutDigest>, ChainError> {
    let mut renounced = BTreeSet::new();
    for _ in 0..reader.count(32, "chain: renounced")? {
        let digest = reader.array("chain: renounced")?;
        if renounced.last().is_some_and(|last| *last >= digest) {
            return Err(ChainError::Inconsistent("renounced candidates out of order"));
        }
        renounced.insert(digest);
    }
    Ok(renounced)
}

impl PartialEq for LayoutChain {
    fn eq(&self, other: &LayoutChain) -> bool {
        self.base == other.base
            && self.candidates == other.candidates
            && self.renounced == other.renounced
            && self.staging == other.staging
            && self.watermarks == other.watermarks
    }
}

impl Eq for LayoutChain {}

impl fmt::Debug for LayoutChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LayoutChain")
            .field("base", &self.base)
            .field("candidates", &self.candidates)
            .field("renounced", &self.renounced.len())
            .field("staging", &self.staging)
            .field("watermarks", &self.watermarks)
            .finish()
    }
}

impl From<LayoutChain> for Bytes {
    fn from(chain: LayoutChain) -> Bytes {
        chain.encode()
    }
}

impl TryFrom<Bytes> for LayoutChain {
    type Error = ChainError;
    fn try_from(bytes: Bytes) -> Result<LayoutChain, ChainError> {
        LayoutChain::decode(&bytes)
    }
}
