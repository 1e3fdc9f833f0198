//! Data loss that an operator has accepted for a host's staged change.

use super::Staging;
use super::changes::Ranked;
use crate::data_loss::LossCause;
use crate::layout::Layout;
use crate::member::read_text;
use dunlin_types::HostId;
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::schema::KeyspaceDef;

/// Permission (`--accept-data-loss`) for the change staged for a host to lose data of one keyspace, for one cause.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct AcceptedLoss {
    host: HostId,
    cause: LossCause,
    keyspace: String,
}

/// The id of the keyspace whose loss was accepted. The permission does not extend to a recreated keyspace.
impl Ranked for u64 {}

impl AcceptedLoss {
    fn new(host: HostId, def: &KeyspaceDef, cause: LossCause) -> AcceptedLoss {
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

impl Staging {
    /// Records that the change staged for `host` is allowed to lose data in the keyspace for the given cause.
    pub(crate) fn accept(&mut self, by: HostId, host: HostId, def: &KeyspaceDef, cause: LossCause) {
        self.accepted.set(by, AcceptedLoss::new(host, def, cause), def.id);
    }

    /// Returns whether an operator has accepted losing, for `cause`, a range of keyspace `def` whose replicas
    /// under `layout` are `holders`.
    ///
    /// A missing source is accepted only with the removal of one of those holders: accepting the loss of one
    /// node's data says nothing about another node's.
    pub(crate) fn accepts(
        &self,
        layout: &Layout,
        def: &KeyspaceDef,
        cause: LossCause,
        holders: &[HostId],
    ) -> bool {
        let mut hosts = self.pending(layout).map(|(host, _)| host);
        hosts.any(|host| {
            (cause == LossCause::NoOwner || holders.contains(&host))
                && self.accepted.get(&AcceptedLoss::new(host, def, cause)) == Some(&def.id)
        })
    }

    /// Withdraws the operator's permission to lose data (`--accept-data-loss`) for every host that matches
    /// `is_over`.
    pub(crate) fn drop_acceptances(&mut self, is_over: impl Fn(HostId) -> bool) {
        self.accepted.cancel_where(|loss| is_over(loss.host));
    }
}
