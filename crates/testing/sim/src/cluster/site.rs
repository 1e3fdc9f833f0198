//! Position of a node in the topology: data center, rack and weight.

use dunlin_node::config::Config;

/// Node settings that determine which ranges the node owns.
#[derive(Clone, Copy, Debug)]
pub struct Site {
    /// Value of the `node.data_center` setting.
    pub data_center: &'static str,
    /// Value of the `node.rack` setting.
    pub rack: &'static str,
    /// Value of the `node.weight` setting.
    pub weight: u32,
}

impl Site {
    pub(super) fn apply(self, config: &mut Config) {
        self.data_center.clone_into(&mut config.node.data_center);
        self.rack.clone_into(&mut config.node.rack);
        config.node.weight = self.weight;
    }
}
