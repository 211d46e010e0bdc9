//! The check of a write's further actions and covered scopes.
use crate::{idempotency::attempt::Attempt, refusal::Reason};
use ringfence_protocol::{Action, Scope, claims::GrantPayload};

impl Attempt {
    /// Returns whether the write's extent requires an approval, or an error if the grant does not permit it.
    pub(crate) fn check_extent(&self) -> Result<bool, Reason> {
        let (grant, request, extent) = (&*self.grant.0, self.command.request(), &self.command.extent);
        let Some(entry) = grant.base.scopes.iter().find(|entry| entry.s.covers(&request.resource)) else {
            return Ok(false);
        };

        let mut needs_approval = false;
        for action in &extent.actions {
            if !entry.a.allows(action) {
                return Err(Reason::ActionNotPermitted { action: action.clone() });
            }
            needs_approval |= entry.needs_approval(action) && !grant.exempts(&request.resource, action);
        }

        for scope in extent.covers.iter().filter(|scope| scope.as_str() != request.resource.as_str()) {
            for action in extent.actions.iter().chain([&request.action]) {
                // Without a check of the changed rows, a holder could avoid a rule by leaving its scope out of the lease.
                if !self.is_protected {
                    check_whole_scope(grant, scope, action)?;
                }
                needs_approval |= grant.denials && grant.needs_approval_within(scope, action);
            }
        }
        Ok(needs_approval)
    }
}

fn check_whole_scope(grant: &GrantPayload, scope: &Scope, action: &Action) -> Result<(), Reason> {
    let entry = grant.base.scopes.iter().find(|entry| entry.s.contains(scope));
    let entry = entry.ok_or_else(|| Reason::CoveredScopeMissing { scope: scope.clone() })?;

    // In a grant that does not flag denials, a need for approval may be one.
    let may_be_denied =
        grant.denies_within(scope, action) || (!grant.denials && grant.needs_approval_within(scope, action));
    if may_be_denied || !entry.m.may_write() || !entry.a.allows(action) {
        return Err(Reason::CoveredScopeNotPermitted { scope: scope.clone(), action: action.clone() });
    }
    Ok(())
}
