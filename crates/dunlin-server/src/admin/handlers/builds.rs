//! Software versions and internode protocol revisions of the cluster's nodes.

use dunlin_admin::{NodeVersion, VersionResponse};
use dunlin_cluster::message::announced_revision;
use dunlin_gossip::key;
use dunlin_node::Node;
use dunlin_node::settings::VERSION;
use std::collections::BTreeMap;

/// Handles `version`: returns the version of every node that has not left the cluster.
pub(super) fn versions(node: &Node) -> VersionResponse {
    let nodes =
        node.membership.status().nodes().into_iter().filter(|n| n.state != "left").map(|n| NodeVersion {
            version: n.value(key::VERSION).map(str::to_owned),
            revision: announced_revision(n.value(key::REVISION)),
            up: n.up,
            name: n.name,
        });
    VersionResponse {
        version: VERSION.to_owned(),
        revision_in_use: node.view().revision,
        nodes: nodes.collect(),
    }
}

/// Returns a warning if the nodes that have reported a version run different builds.
pub(super) fn warnings(node: &Node) -> Vec<String> {
    let VersionResponse { nodes, revision_in_use, .. } = versions(node);
    let builds = nodes.iter().filter_map(|n| Some((n.name.as_str(), n.version.as_deref()?, n.revision)));
    line(builds, revision_in_use).into_iter().collect()
}

/// Formats the warning that nodes run different versions, from each node's name, software version and
/// protocol revision; `None` if all are the same. `in_use` is the revision that the cluster currently uses.
fn line<'a>(nodes: impl Iterator<Item = (&'a str, &'a str, u32)>, in_use: u32) -> Option<String> {
    let mut builds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, version, revision) in nodes {
        builds.entry((revision, version)).or_default().push(name);
    }
    let builds: Vec<String> = builds
        .iter()
        .map(|((revision, version), names)| {
            format!("{version} (protocol revision {revision}) on {}", names.join(", "))
        })
        .collect();
    (builds.len() > 1).then(|| {
        format!("builds differ: {}. Revision {in_use} is in use; finish the upgrade", builds.join("; "))
    })
}

#[cfg(test)]
mod tests {
    use super::line;

    #[test]
    fn builds_are_listed_only_if_they_differ() {
        let nodes = [("n1", "0.2.0", 2), ("n2", "0.2.0", 2), ("n3", "0.1.0", 1)];
        assert_eq!(line(nodes.into_iter().take(2), 2), None);
        assert_eq!(
            line(nodes.into_iter(), 1).unwrap(),
            "builds differ: 0.1.0 (protocol revision 1) on n3; 0.2.0 (protocol revision 2) on n1, n2. Revision 1 is in use; \
             finish the upgrade"
        );
    }
}
