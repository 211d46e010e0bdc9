//! The cluster's part of the condition `discard`. It knows the owners of commits, and the gateway knows which a push drops.
//!
//! The gateway must query the server for each push, so it does not if the policy lets every discard pass.
use super::Step;
use crate::{
    gateway::state::Gateway,
    operation::{policy::discards, state::Operations},
    state::{State, digest::Digest},
    upgrade::features::Features,
};
use alloc::vec::Vec;
use ringfence_protocol::{
    OperationId, RunId, Tenant,
    api::{Policies, PolicyRule},
    gateway::{AGENT_BY_NAME, AGENT_LABEL, WriteReach},
};

impl State {
    /// Identifies the agent of a run. A default name is that of a program, and does not tell two agents apart.
    fn agent_of(&self, run: RunId) -> Option<Digest> {
        let record = self.lessor.run(run)?;
        let principal = &record.created_by;
        let label = record
            .labels
            .iter()
            .find(|(key, _)| key.as_str() == AGENT_LABEL)
            .map(|(_, value)| value.as_str());
        let joined = self.access.joined_run(Digest::of(&(&record.tenant, principal, &record.name)));

        if label == Some(AGENT_BY_NAME) || joined == Some(run) {
            return Some(Digest::of(&(principal, AGENT_BY_NAME, &record.name)));
        }
        Some(match label {
            Some(tree) => Digest::of(&(principal, tree)),
            None => Digest::of(&self.jobs.job_id_of(run).unwrap_or(run)),
        })
    }

    /// Returns those of the commits that belong to a run's agent, or `None` if the tenant records no owners.
    #[must_use]
    pub fn own_commits(&self, run: RunId, commits: &[u64]) -> Option<Vec<u64>> {
        let tenant = &self.lessor.run(run)?.tenant;
        let (owners, agent) = (self.gateway.commit_owners(tenant), self.agent_of(run)?);
        let is_own = |commit: &u64| owners.is_some_and(|owners| owners.is_owner(*commit, agent));
        self.operations
            .tracks_commits(tenant, self.features())
            .then(|| commits.iter().copied().filter(is_own).collect())
    }

    /// Records the commits of a push as it starts, so that they have their owner even if the response is lost.
    pub(super) fn record_commit_owners(&mut self, tenant: &Tenant, push: OperationId, step: &Step<'_>) {
        let Some(commits) = &step.write.commits else { return };
        let Some(agent) = self.agent_of(step.run) else { return };

        let owners = self.gateway.commit_owners_mut(tenant);
        owners.start_push(push, &commits.added, agent);
        commits.replacements.iter().for_each(|commit| owners.disown(*commit, agent));
    }
}

impl Gateway {
    pub(super) fn end_push(&mut self, tenant: &Tenant, push: OperationId, is_rejected: bool) {
        if self.commit_owners(tenant).is_some_and(|owners| owners.is_unconfirmed(push)) {
            self.commit_owners_mut(tenant).end_push(push, is_rejected);
        }
    }
}

impl Operations {
    pub(crate) fn discard_rules(&self, tenant: &Tenant) -> impl Iterator<Item = &PolicyRule> {
        self.policies_of(tenant)
            .into_iter()
            .flat_map(|policies| &policies.rules)
            .filter(|it| it.names_discard())
    }

    fn tracks_commits(&self, tenant: &Tenant, features: Features) -> bool {
        features.holds_discards() || self.discard_rules(tenant).next().is_some()
    }

    /// Returns a write's reach, with a possible discard wherever it can take commits from a ref that its gateway has not
    /// examined.
    pub(super) fn reach_with_discards(
        &self,
        tenant: &Tenant,
        step: &Step<'_>,
        reach: WriteReach,
        features: Features,
    ) -> WriteReach {
        if step.write.commits.is_some() {
            return reach;
        }
        if !features.holds_discards() {
            return self.legacy_reach_with_discards(tenant, reach);
        }

        // The key of a file can look like a ref, and the default must not apply to that.
        discards::with_possible_discards(reach, |target| {
            step.is_push()
                || self.discard_rules(tenant).any(|rule| rule.scope.intersection(&target.scope).is_some())
        })
    }

    /// Whether the gateway must examine a write's commits, because of this write or to record their owner.
    ///
    /// `reach` is the result of [`Self::reach_with_discards`].
    pub(super) fn needs_examination(
        &self,
        tenant: &Tenant,
        step: &Step<'_>,
        reach: &WriteReach,
        features: Features,
    ) -> bool {
        if step.write.commits.is_some() {
            return false;
        }
        if !features.holds_discards() {
            return self.legacy_needs_examination(tenant, step.is_push());
        }

        let none = Policies::default();
        let policies = self.policies_of(tenant).unwrap_or(&none);
        let needs_owners = self.discard_rules(tenant).any(PolicyRule::holds_writes)
            || reach.targets.iter().any(|target| discards::has_default_rule(policies, reach, target));
        (step.is_push() && needs_owners) || discards::needs_approval(policies, reach)
    }
}
