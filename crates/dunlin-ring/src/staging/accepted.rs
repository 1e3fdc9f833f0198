//! Data loss that an operator has accepted for a host's staged change.

use super::changes::Ranked;
use crate::data_loss::LossCause;
use crate::member::read_text;
use dunlin_types::HostId;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::schema::KeyspaceDef;

/// Permission (`--accept-data-loss`) for the change staged for a host to lose data of one keyspace, for one cause.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct AcceptedLoss {
    pub(super) host: HostId,
    cause: LossCause,
    keyspace: String,
}

/// The id of the keyspace whose loss was accepted. The permission does not extend to a recreated keyspace.
impl Ranked for u64 {}

impl AcceptedLoss {
    pub(super) fn new(host: HostId, def: &KeyspaceDef, cause: LossCause) -> AcceptedLoss {
        AcceptedLoss { host, cause, keyspace: def.name.clone() }
    }

    pub(super) fn encode(&self, keyspace_id: &u64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.host.0);
        out.push(match self.cause {
            LossCause::NoOwner => 0,
            LossCause::NoSource => 1,
            LossCause::StaleSource => 2,
        });
        put_bytes(out, self.keyspace.as_bytes());
        put_varint(out, *keyspace_id);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<(AcceptedLoss, u64), DecodeError> {
        let host = HostId(reader.array("accepted loss: host")?);
        let error = reader.error("accepted loss: cause");
        let cause = match reader.u8("accepted loss: cause")? {
            0 => LossCause::NoOwner,
            1 => LossCause::NoSource,
            2 => LossCause::StaleSource,
            _ => return Err(error),
        };
        let keyspace = read_text(reader, "accepted loss: keyspace")?;
        Ok((AcceptedLoss { host, cause, keyspace }, reader.varint("accepted loss: keyspace id")?))
    }
}
