//! `nodetool version --all`.

use comfy_table::{Table, presets};
use dunlin_admin::Version;

/// A row for each node, and the revision that all of them know.
pub fn text(version: &Version) -> anyhow::Result<String> {
    anyhow::ensure!(
        !version.nodes.is_empty(),
        "this node is too old to tell of the others: ask one that was upgraded"
    );
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["Node", "Up", "Version", "Revision"]);
    for node in &version.nodes {
        let (up, revision) = (if node.up { "yes" } else { "no" }, node.revision.to_string());
        table.add_row([&node.name, up, node.version.as_deref().unwrap_or("?"), &revision]);
    }
    Ok(format!("{}\nprotocol revision in use: {}\n", super::lines(&mut table), version.revision_in_use))
}
