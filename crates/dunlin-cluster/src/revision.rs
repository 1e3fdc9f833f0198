//! Protocol revision negotiation: finds the highest revision that all members support. Newer messages must
//! not be sent (docs/upgrade.md).
//!
//! Once all members have announced [`PARTITIONS_REVISION`], the cluster stores data that older builds would
//! misread. Each node records that it is *upgraded*, and from then on rejects such builds.

use crate::system_file;
use dunlin_replication::message::PARTITIONS_REVISION;
use dunlin_storage::fs::Fs;
use dunlin_types::ClusterId;
use std::io;

const FILE: &str = "system/revision";
const HEAD: &str = "dunlin revision 1\n";

/// Reason with which an upgraded cluster rejects an older build. Joining nodes recognise this text and then
/// state their revision, so it must not change.
pub(crate) const BUILD_TOO_OLD: &str = "this cluster requires protocol revision 5 or later: upgrade the node";

fn record(cluster: ClusterId) -> String {
    format!("{cluster} {PARTITIONS_REVISION}")
}

/// Returns whether `cluster` is recorded as upgraded. If the record is unreadable, gossip restores it.
pub(crate) fn load_upgraded(fs: &dyn Fs, cluster: ClusterId) -> bool {
    matches!(system_file::read(fs, FILE, HEAD), Ok(Some(content)) if content == record(cluster))
}

/// Durably records that `cluster` is upgraded.
pub(crate) fn save_upgraded(fs: &dyn Fs, cluster: ClusterId) -> io::Result<()> {
    system_file::write(fs, FILE, HEAD, record(cluster).as_bytes())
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
