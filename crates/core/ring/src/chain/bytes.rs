//! Binary encoding of a [`LayoutChain`], used for its digest, on disk and between nodes.

use super::{EncodedChain, LayoutChain};
use crate::layout::{Layout, LayoutError};
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, stable};
use std::sync::{Arc, OnceLock};

/// Format version, stored in the first byte.
const FORMAT: u8 = 1;

impl LayoutChain {
    /// Returns the canonical encoding, in which equal chains have equal bytes.
    pub fn encode(&self) -> Bytes {
        self.encoded().0.clone()
    }

    fn encoded(&self) -> &EncodedChain {
        self.encoded.get_or_init(|| {
            let bytes = self.encode_parts();
            let digest = *blake3::hash(&bytes).as_bytes();
            EncodedChain(bytes.into(), digest)
        })
    }

    fn encode_parts(&self) -> Vec<u8> {
        let LayoutChain { base, candidates, staging, watermarks, abandoned, .. } = self;
        let candidates: Vec<_> = candidates.iter().map(|candidate| Bytes::from(candidate.encode())).collect();
        stable::encode(&(FORMAT, Bytes::from(base.encode()), candidates, staging, watermarks, abandoned))
    }

    /// Decodes the output of [`LayoutChain::encode`] and checks its invariants. Never panics.
    ///
    /// # Errors
    ///
    /// Fails if the input is truncated or malformed, has an unknown format, or contains an invalid layout or
    /// inconsistent parts.
    pub fn decode(bytes: &[u8]) -> Result<LayoutChain, LayoutError> {
        let mut reader = ByteReader::from_slice(bytes);
        if reader.u8("chain: format")? != FORMAT {
            return Err(LayoutError::Chain("unknown format"));
        }

        let (base, candidates): (&[u8], Vec<&[u8]>) = reader.value("chain: layouts")?;
        let layout = |bytes: &[u8]| Layout::decode(bytes).map(Arc::new);
        let mut chain = LayoutChain {
            base: layout(base)?,
            candidates: candidates.into_iter().map(layout).collect::<Result<_, _>>()?,
            staging: reader.value("chain: staged changes")?,
            watermarks: reader.value("chain: watermarks")?,
            abandoned: reader.value("chain: abandoned candidates")?,
            active: Vec::new(),
            encoded: OnceLock::new(),
        };
        reader.finish("chain: end")?;

        chain.check()?;
        // Maps and sets accept their keys in any order and repeatedly, and numbers in a longer form.
        if chain.encode_parts()[..] != *bytes {
            return Err(LayoutError::Chain("entries are out of order, repeated or overlong"));
        }

        chain.refresh();
        Ok(chain)
    }

    /// Checks the invariants of a decoded chain. The candidates are not limited to `CANDIDATES_MAX`: merging can exceed
    /// it, and a node must be able to read back what it wrote.
    fn check(&self) -> Result<(), LayoutError> {
        let LayoutChain { base, candidates, staging, watermarks, abandoned, .. } = self;
        let wrong = |what| Err(LayoutError::Chain(what));
        let ring =
            |layout: &Layout| (layout.cluster, layout.vnodes, layout.partitioner, layout.partitioner_key);
        let follows =
            |c: &Layout| c.parent == base.digest() && c.version > base.version && ring(c) == ring(base);

        if !candidates.iter().all(|candidate| follows(candidate)) {
            return wrong("a proposed ring does not follow the current one");
        }
        // `merge` searches the candidates by binary search, so it depends on this order.
        if !candidates.is_sorted_by(|a, b| (a.version, a.digest()) < (b.version, b.digest())) {
            return wrong("proposed layouts are out of order");
        }
        if candidates.iter().any(|candidate| abandoned.contains(&candidate.digest())) {
            return wrong("an abandoned ring proposal is still listed");
        }

        if !staging.is_valid() {
            return wrong("a staged change has an invalid timestamp or host");
        }
        if !watermarks.values().all(|marks| marks.base == base.digest() && marks.is_valid()) {
            return wrong("topology change progress is out of order or belongs to another ring");
        }
        Ok(())
    }

    /// Returns the BLAKE3 hash of the canonical encoding. Nodes gossip it, and exchange their ring layouts
    /// when it differs.
    pub fn digest(&self) -> [u8; 32] {
        self.encoded().1
    }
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
