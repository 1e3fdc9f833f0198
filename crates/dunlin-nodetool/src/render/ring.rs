//! Output of `nodetool ring`: one line per vnode, with Cassandra's columns.

use super::format::{lines, or_dash, size};
use comfy_table::{Table, presets};
use dunlin_admin::{NodeStatusEntry, RingResponse};
use dunlin_terminal::printable;

/// Renders the ring. The `Token` column shows each vnode's last token.
pub fn text(ring: &RingResponse) -> String {
    let (mut table, unknown) = (Table::new(), NodeStatusEntry::default());
    let header = ["Address", "Rack", "Status", "State", "Load", "Owns", "Token", "Vnode", "Name"];
    table.load_style(presets::NOTHING).set_header(header);
    for vnode in &ring.vnodes {
        // A dead node and its replacement may have the same name.
        let owners = ring.nodes.iter().filter(|node| node.name == vnode.owner);
        let node = owners.max_by_key(|node| node.vnodes).unwrap_or(&unknown);
        table.add_row([
            or_dash(&node.address),
            or_dash(&node.rack),
            if node.up { "Up" } else { "Down" }.to_owned(),
            super::names::capitalize(&printable(&node.state)),
            node.load_bytes.map_or("?".to_owned(), size),
            format!("{:.2}%", node.owns * 100.0),
            printable(&vnode.last_token),
            vnode.vnode.to_string(),
            printable(&vnode.owner),
        ]);
    }
    lines(&mut table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_admin::RingVnode;

    #[test]
    fn ring_has_one_line_per_vnode() {
        let vnode =
            RingVnode { vnode: 7, last_token: "99".into(), owner: "n1".into(), ..RingVnode::default() };
        let (address, state) = (Some("10.0.0.1".to_owned()), "normal".to_owned());
        let node = NodeStatusEntry {
            name: "n1".into(),
            address,
            state,
            up: true,
            owns: 0.5,
            ..NodeStatusEntry::default()
        };
        let text = text(&RingResponse { version: 1, vnodes: vec![vnode], nodes: vec![node] });
        let fields: Vec<&str> = text.lines().skip(1).flat_map(str::split_whitespace).collect();
        assert_eq!(fields, ["10.0.0.1", "-", "Up", "Normal", "?", "50.00%", "99", "7", "n1"]);
    }
}
