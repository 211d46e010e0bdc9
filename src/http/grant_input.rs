//! The additions to a lease's grant: the tenant's policy, a job's private scope, and the decision about a gateway write.
use super::app::App;
use ringfence_core::{Now, PolicyEvaluator, RuleExtent, State, WriteGrant, outcome::GrantedLease};
use ringfence_protocol::{
    LeaseId, Timestamp,
    api::{Lease, Policies},
    claims::GrantPayload,
};
use std::borrow::Cow;

/// Precedes any clock and leeway. It is not 0, which some JWT libraries take for a missing claim.
const FROZEN_EXPIRY: u64 = 1;

/// A lease whose grant is to be signed.
#[derive(Debug)]
pub(crate) struct GrantInput {
    pub(crate) granted: GrantedLease,
    /// Set for the grant of one gateway write.
    pub(crate) of_write: Option<WriteGrant>,
    /// The time from which the lease's remaining time counts, if that is not the arrival of the request.
    pub(crate) counts_from: Option<Timestamp>,
}

impl GrantInput {
    pub(crate) const fn new(granted: GrantedLease) -> Self {
        Self { granted, of_write: None, counts_from: None }
    }

    /// Creates the input for a request that has not learned the leader's time. However old its view of the lease is, that
    /// view is from after the lease was granted.
    pub(crate) const fn since_granted(granted: GrantedLease) -> Self {
        Self { counts_from: granted.lease.granted_at, granted, of_write: None }
    }

    /// Returns the lease as a response shows it. Only its grant has a job's private scope.
    pub(crate) fn into_lease(self) -> Lease {
        let mut lease = self.granted.lease;
        lease.write_set.truncate(ringfence_core::requested_entries(&lease.write_set).len());
        lease
    }

    /// Makes this the grant of one gateway write.
    pub(crate) fn for_write(mut self, of_write: Option<WriteGrant>) -> Self {
        if let Some(policies) = of_write.as_ref().and_then(WriteGrant::policies) {
            self.granted.required_approvals =
                PolicyEvaluator(policies).required_approvals(&self.granted.lease.write_set);
        }
        Self { of_write, ..self }
    }

    /// Reads a lease and its approval requirements from the state.
    pub(crate) fn read(state: &State, lease: LeaseId, now: Now) -> Option<Self> {
        state.granted(lease, now).map(Self::new)
    }

    /// Adds the actions that require approval, and the rules that a guard applies.
    pub(super) fn add_policy(&self, app: &App, claims: &mut GrantPayload) {
        // The policies can have changed since the lease was read. The grant must be no laxer than the version it names.
        let (version, current) = app.consensus.read(|state, _| {
            let approvals =
                |policies| PolicyEvaluator(policies).required_approvals(&self.granted.lease.write_set);
            (
                state.policy_version(&self.granted.tenant),
                self.policies(state).map(approvals).unwrap_or_default(),
            )
        });
        claims.policy = version;
        for wanted in [&self.granted.required_approvals, &current] {
            for (scope, actions) in claims.base.scopes.iter_mut().zip(wanted) {
                let further =
                    Vec::from_iter(actions.iter().filter(|action| !scope.apr.contains(action)).cloned());
                scope.apr.extend(further);
            }
        }
        claims.denials = !self.granted.required_approvals.is_empty() || !current.is_empty();
        self.set_rules(app, claims, RuleExtent::Complete);
    }

    /// Makes the grant of a frozen lease useless for a write, also at a guard that does not know the freeze.
    pub(super) fn add_freeze(&self, app: &App, claims: &mut GrantPayload) {
        let GrantedLease { lease, tenant, .. } = &self.granted;
        let (last_freeze, frozen) = app.consensus.read(|state, _| {
            (state.last_freeze(tenant), state.freeze_of(tenant, &lease.write_set).map(|it| it.reason.clone()))
        });

        // This node's state can be newer than the leader's reply, or older.
        (claims.last_freeze, claims.frozen) = (last_freeze, frozen.or_else(|| lease.frozen.clone()));
        if claims.frozen.is_some() {
            claims.base.exp = FROZEN_EXPIRY;
        }
    }

    /// Replaces the claims that state the rules.
    pub(super) fn set_rules(&self, app: &App, claims: &mut GrantPayload, extent: RuleExtent) {
        let write_set = &self.granted.lease.write_set;
        let found = app
            .consensus
            .read(|state, _| Some(state.rules_of_grant(self.policies(state)?, write_set, extent)));

        let found = found.unwrap_or_default();
        (claims.rules, claims.deletions) = (found.rules, found.deletions);
        (claims.judges_rows, claims.omitted_rules) = (found.judges_rows, found.omitted_rules);
    }

    /// Returns the claims to sign. They differ from `claims` only for a gateway write.
    pub(super) fn final_claims<'a>(&self, claims: &'a GrantPayload) -> Cow<'a, GrantPayload> {
        match &self.of_write {
            Some(grant) => Cow::Owned(grant.claims(claims.clone())),
            None => Cow::Borrowed(claims),
        }
    }

    fn policies<'a>(&'a self, state: &'a State) -> Option<&'a Policies> {
        self.of_write.as_ref().and_then(WriteGrant::policies).or_else(|| state.policies(&self.granted.tenant))
    }
}
