//! Binary encoding of a [`LayoutChain`], used for its digest, on disk and between nodes.

use super::LayoutChain;
use crate::layout::{Layout, LayoutDigest, LayoutError};
use crate::staging::Staging;
use crate::watermarks::Watermarks;
use bytes::Bytes;
use dunlin_types::HostId;
use dunlin_types::codec::{ByteReader, put_varint};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// Format version, stored in the first byte.
const FORMAT: u8 = 1;

impl LayoutChain {
    /// Returns the canonical encoding, in which equal chains have equal bytes.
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
            put_varint(&mut out, marks.sync_ack_max);
        }
        put_varint(&mut out, self.abandoned.len() as u64);
        self.abandoned.iter().for_each(|digest| out.extend_from_slice(digest));
        Bytes::from(out)
    }

    /// Decodes the output of [`LayoutChain::encode`] and checks its invariants. Never panics.
    ///
    /// # Errors
    ///
    /// Fails if the input is truncated or malformed, has an unknown format, or contains an invalid layout or
    /// inconsistent parts.
    pub fn decode(bytes: &Bytes) -> Result<LayoutChain, LayoutError> {
        let mut reader = ByteReader::new(bytes);
        if reader.u8("chain: format")? != FORMAT {
            return Err(LayoutError::Chain("unknown format"));
        }
        let base = Arc::new(Layout::decode(&mut reader)?);
        let mut candidates: Vec<Arc<Layout>> = Vec::new();
        // Not limited to `CANDIDATES_MAX`: merging can exceed it, and a node must be able to read back what
        // it wrote.
        for _ in 0..reader.count(64, "chain: candidates")? {
            let candidate = Layout::decode(&mut reader)?;
            if candidate.parent != base.digest()
                || candidate.version <= base.version
                || candidate.cluster != base.cluster
            {
                return Err(LayoutError::Chain("a proposed ring does not follow the current one"));
            }
            // `merge` searches the candidates by binary search, so it depends on this order.
            let after = candidates
                .last()
                .is_none_or(|l| (l.version, l.digest()) < (candidate.version, candidate.digest()));
            let ring = |layout: &Layout| (layout.vnodes, layout.partitioner, layout.partitioner_key);
            if !after || ring(&candidate) != ring(&base) {
                return Err(LayoutError::Chain(
                    "proposed layouts are out of order or belong to a different ring",
                ));
            }
            candidates.push(Arc::new(candidate));
        }
        let staging = Staging::decode(&mut reader)?;
        let watermarks = decode_watermarks(&mut reader, base.digest())?;
        let abandoned = decode_abandoned(&mut reader)?;
        if candidates.iter().any(|candidate| abandoned.contains(&candidate.digest())) {
            return Err(LayoutError::Chain("an abandoned ring proposal is still listed"));
        }
        reader.finish("chain: end")?;
        let (active, digest) = (Vec::new(), OnceLock::new());
        let mut chain = LayoutChain { base, candidates, abandoned, staging, watermarks, active, digest };
        chain.refresh();
        Ok(chain)
    }

    /// Returns the BLAKE3 hash of the canonical encoding. Nodes gossip it, and exchange their ring layouts
    /// when it differs.
    pub fn digest(&self) -> [u8; 32] {
        *self.digest.get_or_init(|| *blake3::hash(&self.encode()).as_bytes())
    }
}

fn decode_watermarks(
    reader: &mut ByteReader<'_>,
    base: LayoutDigest,
) -> Result<BTreeMap<HostId, Watermarks>, LayoutError> {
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
            sync_ack_max: reader.varint("watermarks: sync_ack_max")?,
        };
        let steps = [marks.commit, marks.sync_ack, marks.sync, marks.ack];
        let ordered = watermarks.last_key_value().is_none_or(|(last, _)| *last < host);
        // A revision of `u64::MAX` would overflow at the member's next update.
        if !ordered || marks.revision == u64::MAX || !steps.is_sorted() {
            return Err(LayoutError::Chain("topology change progress is out of order"));
        }
        watermarks.insert(host, marks);
    }
    Ok(watermarks)
}

fn decode_abandoned(reader: &mut ByteReader<'_>) -> Result<BTreeSet<LayoutDigest>, LayoutError> {
    let mut abandoned = BTreeSet::new();
    for _ in 0..reader.count(32, "chain: abandoned candidates")? {
        let digest = reader.array("chain: abandoned candidates")?;
        if abandoned.last().is_some_and(|last| *last >= digest) {
            return Err(LayoutError::Chain("abandoned ring proposals are out of order"));
        }
        abandoned.insert(digest);
    }
    Ok(abandoned)
}

impl PartialEq for LayoutChain {
    fn eq(&self, other: &LayoutChain) -> bool {
        self.base == other.base
            && self.candidates == other.candidates
            && self.abandoned == other.abandoned
            && self.staging == other.staging
            && self.watermarks == other.watermarks
    }
}

impl Eq for LayoutChain {}

impl From<LayoutChain> for Bytes {
    fn from(chain: LayoutChain) -> Bytes {
        chain.encode()
    }
}

impl TryFrom<Bytes> for LayoutChain {
    type Error = LayoutError;
    fn try_from(bytes: Bytes) -> Result<LayoutChain, LayoutError> {
        LayoutChain::decode(&bytes)
    }
}
