//! The metric of undelivered receipts.
use super::UNDELIVERED_RECEIPTS;
use metrics::gauge;
use ringfence_protocol::Tenant;

/// Keeps the count cheap after a long outage.
pub(crate) const MAX_COUNT: u32 = 1000;

pub(crate) fn set_undelivered(tenant: &Tenant, count: u32) {
    gauge!(UNDELIVERED_RECEIPTS, "tenant" => tenant.to_string()).set(count);
}
