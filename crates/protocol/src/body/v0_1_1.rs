//! The names that release 0.1.1 gave to the types in [`api`], and its conversion functions.
use super::v0_1_0;
pub use crate::api::{
    AcquireLease as AcquireLeaseV2, CreateToken as CreateTokenV2, RenewLease as RenewLeaseV2,
    Token as TokenV2, TokenRole as RoleV2, Verdict as VerdictV2, Verify as VerifyV2,
};
#[cfg(feature = "json")]
pub use crate::api::{Policies as PoliciesV2, PolicyRule as PolicyRuleV2};
use crate::{Role, api};
#[cfg(feature = "json")]
use {crate::api::StatementRule, alloc::vec::Vec};

impl api::TokenRole {
    /// Returns the 0.1.0 role, if there is one.
    #[must_use]
    pub const fn to_v1(self) -> Option<Role> {
        if matches!(self, Self::Gateway) { None } else { Some(self.principal_role()) }
    }
}

impl api::Token {
    /// Extends a 0.1.0 token.
    #[must_use]
    pub fn new(token: v0_1_0::Token, gateway: bool) -> Self {
        Self { gateway, ..token.into() }
    }
}

#[cfg(feature = "json")]
impl api::Policies {
    /// Combines 0.1.0 policies with the indexes of the rules that set `statement: at_start`.
    #[must_use]
    pub fn from_parts(policies: v0_1_0::Policies, at_start: &[usize]) -> Self {
        let upgrade = |(index, rule): (usize, v0_1_0::PolicyRule)| {
            let statement =
                if at_start.contains(&index) { StatementRule::AtStart } else { StatementRule::AtApproval };
            api::PolicyRule { statement, ..rule.into() }
        };
        let v0_1_0::Policies { rules, registered, retention_days } = policies;
        Self {
            rules: rules.into_iter().enumerate().map(upgrade).collect(),
            registered,
            retention_days,
            ..Self::default()
        }
    }

    /// Reverses [`Self::from_parts`]. Drops all other options that 0.1.0 lacks.
    #[must_use]
    pub fn into_parts(self) -> (v0_1_0::Policies, Vec<usize>) {
        let Self { rules, registered, retention_days, .. } = self;
        let at_start =
            (0..rules.len()).filter(|index| rules[*index].statement == StatementRule::AtStart).collect();
        // The old form has no denial and no budget, and must not turn them into exemptions.
        let downgrade = |rule: api::PolicyRule| {
            api::PolicyRule {
                approval: rule.deny.then_some(api::ApprovalRule::PerOperation).or(rule.required_approval()),
                ..rule
            }
            .into()
        };
        let rules = rules.into_iter().map(downgrade).collect();
        (v0_1_0::Policies { rules, registered, retention_days }, at_start)
    }
}
