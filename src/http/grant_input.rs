//! The additions to a lease's grant: the tenant's policy, a job's private scope, and the decision about a gateway write.
use super::{app::App, write_grant::WriteGrant};
use ringfence_core::{Now, PolicyEvaluator, State, grant_rules, leased_grant_rules, outcome::GrantedLease};
use ringfence_protocol::{
    Action, LeaseId,
    api::{Lease, Policies},
    claims::{GrantPayload, GrantRule},
};
use std::borrow::Cow;

/// A lease and, for each write set entry, the actions that require approval. The list is empty if none do.
#[derive(Debug)]
pub(crate) struct GrantInput {
    pub(crate) granted: GrantedLease,
    pub(crate) wanted: Vec<Vec<Action>>,
    /// Set for the grant of one gateway write.
    pub(crate) of_write: Option<WriteGrant>,
}

impl GrantInput {
    /// Returns the lease as a response shows it. Only its grant has a job's private scope.
    pub(crate) fn into_lease(self) -> Lease {
        let mut lease = self.granted.lease;
        lease.write_set.truncate(ringfence_core::requested_entries(&lease.write_set).len());
        lease
    }

    /// Makes this the grant of one gateway write.
    pub(crate) fn for_write(mut self, of_write: Option<WriteGrant>) -> Self {
        if let Some(policies) = of_write.as_ref().and_then(WriteGrant::policies) {
            self.wanted = PolicyEvaluator(policies).required_approvals(&self.granted.lease.write_set);
        }
        Self { of_write, ..self }
    }

    /// Reads a lease and its approval requirements from the state.
    pub(crate) fn read(state: &State, lease: LeaseId, now: Now) -> Option<Self> {
        let granted = state.granted(lease, now)?;
        Some(Self { wanted: state.required_approvals(&granted), granted, of_write: None })
    }

    /// Adds the actions that require approval, and the rules that a guard applies.
    pub(super) fn add_policy(&self, app: &App, claims: &mut GrantPayload) {
        for (scope, actions) in claims.base.scopes.iter_mut().zip(&self.wanted) {
            scope.apr.clone_from(actions);
        }
        claims.denials = !self.wanted.is_empty();

        let write_set = &self.granted.lease.write_set;
        let rules = app.consensus.read(|state, _| {
            let policies = self.policies(state)?;
            Some((grant_rules(policies, write_set), state.deletion_rules(policies, write_set)))
        });
        (claims.rules, claims.deletions) = rules.unwrap_or_default();
    }

    /// Returns the rules without the denials outside the lease's scopes.
    pub(super) fn leased_rules(&self, app: &App) -> Vec<GrantRule> {
        app.consensus.read(|state, _| {
            self.policies(state)
                .map(|it| leased_grant_rules(it, &self.granted.lease.write_set))
                .unwrap_or_default()
        })
    }

    /// Returns the claims to sign. They differ from `claims` only for a gateway write.
    pub(super) fn final_claims<'a>(&self, claims: &'a GrantPayload) -> Cow<'a, GrantPayload> {
        let mut claims = Cow::Borrowed(claims);
        if let Some(changes) = &self.of_write {
            changes.apply(claims.to_mut());
        }
        claims
    }

    fn policies<'a>(&'a self, state: &'a State) -> Option<&'a Policies> {
        self.of_write.as_ref().and_then(WriteGrant::policies).or_else(|| state.policies(&self.granted.tenant))
    }
}
