//! Protocol revision negotiation: finds the highest revision that all members support. Newer messages must
//! not be sent (docs/upgrade.md).
//!
//! Once all members have announced one of the [`DATA_REVISIONS`], the cluster stores data that older builds
//! would misread. Each node records that revision as *required*, and from then on rejects such builds.

use dunlin_storage::fs::Fs;
use dunlin_storage::state_file::StateFile;
use dunlin_types::ClusterId;
use dunlin_types::schema::Schema;
use std::io;

const FILE: StateFile<(ClusterId, u32)> = StateFile::json("system/revision", 1);

pub(crate) const PARTITIONS_REVISION: u32 = 5;
pub(crate) const COLLECTIONS_REVISION: u32 = 6;
pub(crate) const PAXOS_REVISION: u32 = 7;
pub(crate) const INDEX_REVISION: u32 = 9;

/// The revisions that introduced new kinds of schemas and records.
pub(crate) const DATA_REVISIONS: [u32; 4] =
    [PARTITIONS_REVISION, COLLECTIONS_REVISION, PAXOS_REVISION, INDEX_REVISION];

/// Reason for rejecting a build before [`PARTITIONS_REVISION`]. Joining nodes recognise this text and then state
/// their revision, so it must not change.
pub(crate) const BUILD_TOO_OLD: &str = "this cluster requires protocol revision 5 or later: upgrade the node";

/// Returns the lowest revision that can represent `schema`.
pub(crate) fn required_by(schema: &Schema) -> u32 {
    if schema.has_indexes() {
        INDEX_REVISION
    } else if schema.has_paxos_tables() {
        PAXOS_REVISION
    } else if schema.has_nested_types() {
        COLLECTIONS_REVISION
    } else if schema.has_legacy_form() {
        1
    } else {
        PARTITIONS_REVISION
    }
}

/// Returns the revision that is recorded as required in `cluster`. If the record is unreadable, gossip restores
/// it.
pub(crate) fn load_required(fs: &dyn Fs, cluster: ClusterId) -> Option<u32> {
    FILE.load(fs).ok()?.filter(|(of, _)| *of == cluster).map(|(_, revision)| revision)
}

/// Durably records that `cluster` requires `revision`.
pub(crate) fn save_required(fs: &dyn Fs, cluster: ClusterId, revision: u32) -> io::Result<()> {
    FILE.save(fs, &(cluster, revision))
}

/// Parses a node's gossiped protocol revision. Defaults to 1, because builds that predate revisions announce
/// none, and a node not seen since startup may be such a build.
pub fn announced(value: Option<&str>) -> u32 {
    value.and_then(|value| value.parse().ok()).unwrap_or(1)
}

/// Returns the lowest protocol revision announced by any member, up or down.
pub(crate) fn common(members: impl Iterator<Item = Option<String>>) -> u32 {
    members.map(|value| announced(value.as_deref())).min().unwrap_or(1)
}

#[cfg(test)]
mod tests {
    #[test]
    fn old_or_unknown_member_lowers_the_common_revision() {
        let common =
            |values: &[Option<&str>]| super::common(values.iter().map(|value| value.map(str::to_owned)));
        assert_eq!(common(&[Some("3"), Some("3")]), 3);
        assert_eq!(common(&[Some("10"), Some("2"), Some("10")]), 2);
        assert_eq!(common(&[Some("3"), None]), 1);
    }
}
