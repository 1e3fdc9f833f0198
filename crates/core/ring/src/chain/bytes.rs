//! Binary encoding of a [`LayoutChain`], used for its digest, on disk and between nodes.

use super::{DecidedRing, EPOCH_MAX, EncodedChain, LayoutChain};
use crate::layout::{Layout, LayoutError};
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, stable};
use std::sync::{Arc, OnceLock};

/// Format version, stored in the first byte.
const FORMAT: u8 = 2;

impl DecidedRing {
    pub(super) fn encode(&self) -> Vec<u8> {
        let DecidedRing { epoch, schema, layouts, is_switched, missed } = self;
        let layouts: Vec<_> = layouts.iter().map(|layout| Bytes::from(layout.encode())).collect();
        stable::encode(&(epoch, schema, layouts, is_switched, missed))
    }

    fn check(&self) -> Result<(), LayoutError> {
        let wrong = |what| Err(LayoutError::Chain(what));
        let ring = |layout: &Layout| {
            (layout.cluster, layout.vnodes, layout.doublings, layout.partitioner, layout.partitioner_key)
        };
        match &self.layouts[..] {
            [_] if !self.is_switched => {}
            [old, new]
                if new.parent == old.digest() && new.version > old.version && ring(new) == ring(old) => {}
            _ => return wrong("the layouts are not those of one topology change"),
        }

        // The next decision must not overflow a number.
        if self.epoch > EPOCH_MAX || self.layouts.iter().any(|layout| layout.version == u64::MAX) {
            return wrong("the epoch or a version is too high");
        }
        Ok(())
    }
}

impl LayoutChain {
    /// Returns the canonical encoding, in which equal chains have equal bytes.
    pub fn encode(&self) -> Bytes {
        self.encoded().0.clone()
    }

    fn encoded(&self) -> &EncodedChain {
        self.encoded.get_or_init(|| {
            let bytes = [&[FORMAT][..], &self.decided.encode(), &stable::encode(&self.staging)].concat();
            let digest = *blake3::hash(&bytes).as_bytes();
            EncodedChain(bytes.into(), digest)
        })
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

        let (epoch, schema) = reader.value("chain: epoch")?;
        let layouts: Vec<&[u8]> = reader.value("chain: layouts")?;
        let layouts = layouts.into_iter().map(|bytes| Layout::decode(bytes).map(Arc::new));
        let decided = DecidedRing {
            epoch,
            schema,
            layouts: layouts.collect::<Result<_, _>>()?,
            is_switched: reader.value("chain: switch")?,
            missed: reader.value("chain: missed transfers")?,
        };
        let staging = reader.value("chain: staged changes")?;
        reader.finish("chain: end")?;

        decided.check()?;
        let chain = LayoutChain { decided, staging, encoded: OnceLock::new() };
        if !chain.staging.is_valid() {
            return Err(LayoutError::Chain("a staged change has an invalid timestamp or host"));
        }
        // Maps and sets accept their keys in any order and repeatedly, and numbers in a longer form.
        if chain.encoded().0 != *bytes {
            return Err(LayoutError::Chain("entries are out of order, repeated or overlong"));
        }
        Ok(chain)
    }

    /// Returns the BLAKE3 hash of the canonical encoding. Nodes gossip it, and exchange their ring layouts
    /// when it differs.
    pub fn digest(&self) -> [u8; 32] {
        self.encoded().1
    }
}

impl PartialEq for LayoutChain {
    fn eq(&self, other: &LayoutChain) -> bool {
        self.decided == other.decided && self.staging == other.staging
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
