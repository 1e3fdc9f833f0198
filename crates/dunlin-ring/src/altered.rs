//! Replication settings that were altered after their keyspace was created.
//!
//! A keyspace's replicas are derived from its definition and a layout. If a new definition took effect
//! immediately, reads would go to nodes that have no data yet. Each layout therefore records the replication
//! of every altered keyspace, which makes the change a layout change: data is streamed before it is read. The
//! keyspace definition is updated to match once that layout is complete.

use crate::member::{read_text, read_u32};
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::schema::Replication;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Replication setting of an altered keyspace, which overrides the keyspace definition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ReplicationOverride {
    /// The keyspace's [id](dunlin_types::schema::KeyspaceDef::id). The override does not apply to a recreated
    /// keyspace with the same name.
    pub id: u64,
    /// New replication strategy and factors.
    pub replication: Replication,
}

/// Replication overrides, indexed by keyspace name.
pub type AlteredKeyspaces = BTreeMap<String, ReplicationOverride>;

pub(crate) fn encode(keyspaces: &AlteredKeyspaces, out: &mut Vec<u8>) {
    put_varint(out, keyspaces.len() as u64);
    for (name, altered) in keyspaces {
        put_bytes(out, name.as_bytes());
        altered.encode(out);
    }
}

pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<AlteredKeyspaces, DecodeError> {
    let mut keyspaces = AlteredKeyspaces::new();
    for _ in 0..reader.count(3, "altered keyspaces")? {
        let error = reader.error("altered keyspaces: out of order");
        let name = read_text(reader, "altered keyspace: name")?;
        if keyspaces.last_key_value().is_some_and(|(last, _)| *last >= name) {
            return Err(error);
        }
        keyspaces.insert(name, ReplicationOverride::decode(reader)?);
    }
    Ok(keyspaces)
}

impl ReplicationOverride {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.id);
        match &self.replication {
            Replication::Simple(factor) => {
                out.push(0);
                put_varint(out, u64::from(*factor));
            }
            Replication::NetworkTopology(factors) => {
                out.push(1);
                put_varint(out, factors.len() as u64);
                for (center, factor) in factors {
                    put_bytes(out, center.as_bytes());
                    put_varint(out, u64::from(*factor));
                }
            }
        }
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<ReplicationOverride, DecodeError> {
        let id = reader.varint("altered keyspace: id")?;
        let error = reader.error("altered keyspace: replication");
        let factor = |reader: &mut ByteReader<'_>| read_u32(reader, "altered keyspace: factor");
        let replication = match reader.u8("altered keyspace: replication")? {
            0 => Replication::Simple(factor(reader)?),
            1 => {
                let mut factors = BTreeMap::new();
                for _ in 0..reader.count(2, "altered keyspace: data centers")? {
                    let center = read_text(reader, "altered keyspace: data center")?;
                    if factors.last_key_value().is_some_and(|(last, _)| *last >= center) {
                        return Err(error);
                    }
                    factors.insert(center, factor(reader)?);
                }
                Replication::NetworkTopology(factors)
            }
            _ => return Err(error),
        };
        Ok(ReplicationOverride { id, replication })
    }
}
