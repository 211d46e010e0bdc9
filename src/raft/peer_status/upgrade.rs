//! The work of removed kinds that is still open after an upgrade.
use super::problems::{HealthProblem, warning};
use ringfence_core::State;
use ringfence_protocol::Tenant;
use std::{collections::BTreeMap, fmt::Display};

/// Maximum number of IDs in one problem.
const MAX_LISTED: usize = 10;

/// Returns a warning for each tenant that has open sagas, and for each that has open non-strict assignments.
pub(super) fn open_work(state: &State) -> impl Iterator<Item = HealthProblem> {
    let sagas = by_tenant(
        "operations with steps",
        state.open_sagas(),
        "these can no longer start, so cancel them with `ringfence op cancel`; let a running one finish, and resolve an unknown one with `ringfence op resolve`",
    );
    let assignments = by_tenant(
        "non-strict assignments",
        state.open_non_strict_assignments(),
        "let a worker of the previous release finish them, or cancel them with `ringfence run end`; assign their work under a new name",
    );
    sagas.into_iter().chain(assignments)
}

fn by_tenant(kind: &str, open: Vec<(Tenant, impl Display)>, next: &str) -> Vec<HealthProblem> {
    let mut tenants = BTreeMap::<Tenant, Vec<_>>::new();
    for (tenant, id) in open {
        tenants.entry(tenant).or_default().push(id);
    }

    let problems = tenants.into_iter().map(|(tenant, ids)| {
        let mut listed: Vec<_> = ids.iter().take(MAX_LISTED).map(ToString::to_string).collect();
        if ids.len() > MAX_LISTED {
            listed.push(format!("and {} more", ids.len() - MAX_LISTED));
        }
        let message = format!("open {kind} of tenant `{tenant}`: {}", listed.join(", "));
        HealthProblem { tenant: Some(tenant), ..warning("upgrade", message, next) }
    });
    problems.collect()
}
