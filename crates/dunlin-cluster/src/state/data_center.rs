//! The data centre of a node whose configuration names none.

use super::MembershipState;
use dunlin_gossip::key;
use dunlin_ring::LayoutChain;

/// Default data centre of a new cluster. It is Cassandra's, because applications name it in their driver's
/// settings.
const DEFAULT: &str = "datacenter1";
/// Default data centre of builds before protocol revision 5.
const FORMER_DEFAULT: &str = "dc1";

impl MembershipState {
    /// Chooses this node's data centre for the cluster of `chain`, unless it is configured. A member keeps its
    /// data centre, and a new node takes the default name that its cluster uses.
    pub(crate) fn choose_data_center(&mut self, chain: Option<&LayoutChain>) {
        if self.is_data_center_configured {
            return;
        }
        let members = || chain.into_iter().flat_map(LayoutChain::write_layouts).flat_map(|l| &l.members);
        let is_used = |name: &str| members().any(|member| member.data_center == name);
        self.member.data_center = match members().find(|member| member.host == self.me()) {
            Some(own) => own.data_center.clone(),
            None if is_used(FORMER_DEFAULT) && !is_used(DEFAULT) => FORMER_DEFAULT.to_owned(),
            None => DEFAULT.to_owned(),
        };
        self.gossip.set(key::DATA_CENTER, self.member.data_center.clone());
    }
}
