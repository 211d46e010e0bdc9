//! The actions that a guard finds in the rows of a write.
//!
//! A route such as `POST /devices/bulk` has the action `post`. Its guard sees which resources it creates, edits or deletes,
//! and applies the grant's rules on those actions. If one holds the write, the rejection lists the resources in `covers`,
//! and names the action in the summary's seal, whose MAC keeps a worker from removing it. Unlike a further action that the
//! route declares, such an action does not concern the route's own resource, and the lease need not allow it.
//!
//! A stored operation from a guard of 0.1.9 has only deletions, and also names `delete` as a further action.
use super::{
    input::{Part, PolicyInput, parts_of_operation},
    matching::{CREATE, DELETE, EDIT},
};
use crate::{operation::state::Operations, state::State, upgrade::features::Features};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    Action, Tenant,
    api::{ChangeSummary, Operation},
};

fn is_in_seal(summary: Option<&ChangeSummary>, action: &str) -> bool {
    summary.is_some_and(|it| it.content().seal.contains(&format!(";{action}s=")))
}

fn remove_further_deletion(parts: &mut Vec<Part<'_>>) {
    parts.retain(|part| !(part.is_further && part.action.as_str() == DELETE));
}

impl State {
    /// Returns the number of a request among those of its write.
    pub(crate) fn round_of(&self, summary: Option<&ChangeSummary>) -> u32 {
        summary.filter(|_| self.features().extends_approvals()).map_or(1, ChangeSummary::round)
    }

    /// Returns the parts of an operation that its lease must allow.
    pub(crate) fn leased_parts<'a>(&self, operation: &'a Operation) -> Vec<Part<'a>> {
        let mut parts = parts_of_operation(operation);
        if has_found_deletions(operation.summary.as_ref(), self.features()) {
            remove_further_deletion(&mut parts);
        }
        parts
    }

    /// Returns the further actions that belong to a command. Whether it deletes a resource depends on the rows of the moment.
    pub(crate) fn declared_actions<'a>(
        &self,
        further_actions: &'a [Action],
        summary: Option<&ChangeSummary>,
    ) -> Vec<&'a Action> {
        let is_found = has_found_deletions(summary, self.features());
        further_actions.iter().filter(|action| !(is_found && action.as_str() == DELETE)).collect()
    }
}

fn has_found_deletions(summary: Option<&ChangeSummary>, features: Features) -> bool {
    features.finds_deletions() && is_in_seal(summary, DELETE)
}

impl Operations {
    /// Returns the actions for which a guard has held a write. A guard ignores the case of a rule that holds writes, so
    /// each comes in every spelling that the tenant's rules have.
    pub(crate) fn row_actions(
        &self,
        tenant: &Tenant,
        summary: Option<&ChangeSummary>,
        features: Features,
    ) -> Vec<Action> {
        if !features.judges_rows() {
            return Vec::new();
        }
        let rules = self.policies_of(tenant).map_or(&[][..], |policies| &policies.rules);

        let mut actions = Vec::new();
        for name in [CREATE, EDIT, DELETE].into_iter().filter(|name| is_in_seal(summary, name)) {
            let spellings = rules.iter().filter_map(|rule| rule.actions.list()).flatten();
            actions.extend(name.parse::<Action>());
            actions.extend(spellings.filter(|it| it.as_str().eq_ignore_ascii_case(name)).cloned());
        }
        actions.sort();
        actions.dedup();
        actions
    }

    /// Applies the actions that a guard has found to the write's covered scopes, and not to its own resource.
    pub(super) fn with_row_actions<'a>(
        &self,
        tenant: &Tenant,
        mut input: PolicyInput<'a>,
        features: Features,
    ) -> PolicyInput<'a> {
        input.row_actions = self.row_actions(tenant, input.summary, features);
        if has_found_deletions(input.summary, features) {
            remove_further_deletion(&mut input.parts);
            input.covered_action = DELETE.parse().ok().filter(|_| !features.judges_rows());
        }
        input
    }
}
