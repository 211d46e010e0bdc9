//! The rules that forbid some members of a pool.
use super::matching::applicable_rules;
use crate::operation::state::Operations;
use alloc::vec::Vec;
use ringfence_protocol::{
    Mode, Scope, Tenant,
    api::{LeaseRule, PolicyRule, WriteSetEntry},
};

impl Operations {
    /// Returns the members on which a rule forbids a lease, and the number of comparisons that this has taken.
    pub(crate) fn forbidden_members(&self, tenant: &Tenant, pool: &[WriteSetEntry]) -> (Vec<Scope>, usize) {
        let Some(policies) = self.policies_of(tenant) else { return (Vec::new(), 0) };
        let forbids = |rule: &PolicyRule| rule.lease == LeaseRule::Forbidden;
        let forbidding: Vec<_> = policies.rules.iter().filter(|rule| forbids(rule)).collect();
        let (mut forbidden, mut comparisons) =
            (Vec::new(), policies.rules.len() + forbidding.len() * pool.len());

        // Most members are far from any such rule. For the others, an earlier rule can still make an exception.
        for member in pool.iter().filter(|member| member.mode != Mode::Optimistic) {
            if forbidding.iter().any(|rule| rule.scope.intersection(&member.scope).is_some()) {
                comparisons += policies.rules.len();
                if applicable_rules(policies, member).any(|(rule, _)| forbids(rule)) {
                    forbidden.push(member.scope.clone());
                }
            }
        }
        (forbidden, comparisons)
    }
}
