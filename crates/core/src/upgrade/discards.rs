//! Discards below [`HANDOFF`](super::level::HANDOFF), which need no approval by default. They count only in a tenant
//! that has a rule on them.
use crate::operation::{policy::discards, state::Operations};
use ringfence_protocol::{Tenant, gateway::WriteReach};

impl Operations {
    /// Takes every target for a ref whose name is like that of one.
    pub(crate) fn legacy_reach_with_discards(&self, tenant: &Tenant, reach: WriteReach) -> WriteReach {
        if self.discard_rules(tenant).next().is_none() {
            return reach;
        }
        discards::with_possible_discards(reach, |_| true)
    }

    /// The gateway examines every push, whatever the rules decide.
    pub(crate) fn legacy_needs_examination(&self, tenant: &Tenant, is_push: bool) -> bool {
        is_push && self.discard_rules(tenant).next().is_some()
    }
}
