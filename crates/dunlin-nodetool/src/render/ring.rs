//! `nodetool ring`: Cassandra's columns, a line for each vnode.

use super::status::known;
use super::{lines, size};
use comfy_table::{Table, presets};
use dunlin_admin::{NodeNow, Ring};
use dunlin_terminal::printable;

/// The token is the vnode's last one.
pub fn text(ring: &Ring) -> String {
    let (mut table, unknown) = (Table::new(), NodeNow::default());
    let header = ["Address", "Rack", "Status", "State", "Load", "Owns", "Token", "Vnode", "Name"];
    table.load_style(presets::NOTHING).set_header(header);
    for vnode in &ring.vnodes {
        // A dead node and its heir may have one name.
        let owners = ring.nodes.iter().filter(|node| node.name == vnode.owner);
        let node = owners.max_by_key(|node| node.vnodes).unwrap_or(&unknown);
        table.add_row([
            known(&node.address),
            known(&node.rack),
            if node.up { "Up" } else { "Down" }.to_owned(),
            super::names::capital(&printable(&node.state)),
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
    fn one_line_a_vnode() {
        let vnode =
            RingVnode { vnode: 7, last_token: "99".into(), owner: "n1".into(), ..RingVnode::default() };
        let (address, state) = (Some("10.0.0.1".to_owned()), "normal".to_owned());
        let node = NodeNow { name: "n1".into(), address, state, up: true, owns: 0.5, ..NodeNow::default() };
        let text = text(&Ring { version: 1, vnodes: vec![vnode], nodes: vec![node] });
        let words: Vec<&str> = text.lines().skip(1).flat_map(str::split_whitespace).collect();
        assert_eq!(words, ["10.0.0.1", "-", "Up", "Normal", "?", "50.00%", "99", "7", "n1"]);
    }
}
