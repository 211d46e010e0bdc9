//! The freezes of gateway calls alone.
//!
//! The gateway's own table has at most one, which was stored with nothing but its reason.
use super::state::Origin;
use crate::{outcome::Refusal, state::State};
use alloc::{collections::BTreeSet, format, vec::Vec};
use ringfence_protocol::{
    Reason, Tenant,
    api::{GatewayOnlyFreeze, MAX_FREEZES},
};

/// The number by which a request names the freeze in the gateway's own table.
const UNNUMBERED: u64 = 0;

impl State {
    /// Returns a tenant's freezes of gateway calls alone, oldest first.
    #[must_use]
    pub fn gateway_freezes(&self, tenant: &Tenant) -> Vec<GatewayOnlyFreeze> {
        let unnumbered = self.gateway.freezes().get(tenant).cloned();
        let unnumbered = unnumbered.map(|reason| GatewayOnlyFreeze::new(UNNUMBERED, reason));
        unnumbered.into_iter().chain(self.freezes.gateway_only(tenant).iter().cloned()).collect()
    }

    /// Returns the tenants that have a freeze of gateway calls alone.
    #[must_use]
    pub fn frozen_tenants(&self) -> BTreeSet<&Tenant> {
        let unnumbered = self.gateway.freezes().iter().map(|(tenant, _)| tenant);
        unnumbered.chain(self.freezes.tenants_with_gateway_only()).collect()
    }

    /// Returns the reason for the oldest freeze of gateway calls alone.
    pub(crate) fn gateway_freeze_reason(&self, tenant: &Tenant) -> Option<&Reason> {
        let numbered = || self.freezes.gateway_only(tenant).first().map(|freeze| &freeze.reason);
        self.gateway.freezes().get(tenant).or_else(numbered)
    }

    pub(crate) fn begin_gateway_freeze(
        &mut self,
        tenant: &Tenant,
        origin: Origin<'_>,
    ) -> Result<(), Refusal> {
        if !self.features().keeps_each_freeze() {
            self.gateway.freeze(tenant.clone(), origin.reason.clone());
            return Ok(());
        }
        if self.freezes.gateway_only(tenant).len() >= MAX_FREEZES {
            let detail = format!(
                "gateway calls already have {MAX_FREEZES} freezes; see them with `ringfence gateway status`"
            );
            return Err(Refusal::LimitExceeded(detail.into()));
        }
        self.freezes.begin_gateway_only(tenant, origin);
        Ok(())
    }

    pub(crate) fn lift_gateway_freezes(&mut self, tenant: &Tenant, is_lifted: impl Fn(u64) -> bool) {
        if is_lifted(UNNUMBERED) {
            self.gateway.unfreeze(tenant);
        }
        self.freezes.lift_gateway_only(tenant, is_lifted);
    }
}
