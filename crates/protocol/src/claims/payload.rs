//! The complete payloads of grants and statements. Each has its basic claims in `base`.
use super::{ApprovalClaims, GrantClaims, GrantScope};
use crate::{Action, ApprovalId, Fingerprint, ResourceId, RunId, Scope, api::Actions, scope::ResourceError};
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The claims of an approval statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatementPayload {
    /// The basic claims.
    #[serde(flatten)]
    pub base: ApprovalClaims,
    /// The approval, as withdrawals name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApprovalId>,
    /// The only run that may use the statement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    /// The approved actions besides `action`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_actions: Vec<Action>,
    /// The further scopes that the approval covers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub covers: Vec<Scope>,
    /// The read positions with which the approval was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<crate::ReadPositions>,
    /// The summary that the approver saw. The claim `fingerprint` then binds it too, and matches no command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<SummaryClaim>,
    /// Whether a run's allowance has approved the write, so that no approver has seen its command.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub by_allowance: bool,
}

/// The claim with which a statement binds a guard's summary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SummaryClaim {
    /// The hexadecimal SHA-256 of the summary's RFC 8785 form, without its seal.
    pub sha256: String,
    /// The guard's proof that it has made the summary.
    pub seal: String,
}

impl From<ApprovalClaims> for StatementPayload {
    fn from(base: ApprovalClaims) -> Self {
        Self {
            base,
            approval: None,
            run: None,
            further_actions: Vec::new(),
            covers: Vec::new(),
            read_positions: None,
            summary: None,
            by_allowance: false,
        }
    }
}

impl StatementPayload {
    /// Names the first property of a write that the statement was not issued for.
    #[must_use]
    pub fn mismatch(
        &self,
        grant: &GrantClaims,
        (resource, action): (&ResourceId, &Action),
        key: &str,
        fingerprint: Fingerprint,
        version: Option<&str>,
    ) -> Option<&'static str> {
        let base = &self.base;
        let version = version.map(|version| version.trim_matches('"'));
        let checks = [
            ("the principal", base.requested_by == grant.principal),
            ("the command", base.fingerprint == fingerprint),
            ("the key", base.key == key),
            ("the resource", base.resource == *resource),
            ("the action", base.action == *action),
            (
                "the version",
                base.expected_version.as_ref().is_none_or(|seen| Some(seen.trim_matches('"')) == version),
            ),
            ("the run", self.run.is_none_or(|run| run == grant.sub)),
        ];
        checks.into_iter().find_map(|(name, matches)| (!matches).then_some(name))
    }
}

/// The claims of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GrantPayload {
    /// The basic claims.
    #[serde(flatten)]
    pub base: GrantClaims,
    /// The policy rules, in order, that narrow `apr` to parts of a scope or deny a write. Empty if `apr` says it all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<GrantRule>,
    /// Whether `rules` flags the denials, which `apr` does not tell from approvals. Unset if no entry has `apr`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub denials: bool,
    /// Whether `rules` also decides the `create`, `edit` and `delete` of each changed resource, inside `scopes` or not.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub judges_rows: bool,
    /// The first segments, or `*` for all, below which `rules` is complete only inside `scopes`, to keep the grant small.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted_rules: Vec<String>,
    /// The policy rules on deletions, in order, for the guards that do not know `judges_rows`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deletions: Vec<GrantRule>,
    /// The version of the tenant's policies that the grant reflects, or 0 if it has none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub policy: u64,
    /// The number of the tenant's latest freeze when the grant was signed, or 0 if it has had none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_freeze: u64,
    /// The reason for the freeze that stops this lease. Such a grant has also expired, for targets that do not know this claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frozen: Option<crate::Reason>,
    /// Further scopes of a compact grant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<ScopeGroup>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
const fn is_zero(version: &u64) -> bool {
    *version == 0
}

/// The scopes `s/NAME` for each name in `n`, all with the same mode and actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ScopeGroup {
    #[serde(flatten)]
    parent: GrantScope,
    n: Vec<String>,
}

/// The part of a policy rule that decides whether a write needs approval or is denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GrantRule {
    /// The rule's scope.
    pub s: Scope,
    /// The rule's actions.
    #[serde(default, skip_serializing_if = "super::is_any")]
    pub a: Actions,
    /// Whether the rule requires approval.
    pub apr: bool,
    /// A scope with `*`, which replaces `s`. A guard that does not know it requires approval for more writes, never fewer.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "crate::pattern::deserialize_optional"
    )]
    pub p: Option<Scope>,
    /// Whether no approval can permit the write. Such a rule also has `apr`, for guards that do not know this claim.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub deny: bool,
}

impl GrantRule {
    /// Creates a rule.
    #[must_use]
    pub const fn new(s: Scope, a: Actions, apr: bool) -> Self {
        Self { s, a, apr, p: None, deny: false }
    }

    /// Creates a rule whose scope can have `*`, except as its first segment.
    #[must_use]
    pub fn of_pattern(pattern: Scope, a: Actions, apr: bool) -> Self {
        let s = if apr { pattern.hull() } else { pattern.without_wildcards() };
        Self { s, a, apr, p: pattern.has_wildcard().then_some(pattern), deny: false }
    }

    /// Returns whether the first matching rule requires approval. Rules that require it match actions
    /// case-insensitively.
    pub fn require_approval(rules: &[Self], resource: &ResourceId, action: &Action) -> bool {
        Self::first_match(rules, resource, action).is_some_and(|rule| rule.apr)
    }

    /// Returns whether the first matching rule denies the write.
    pub fn deny(rules: &[Self], resource: &ResourceId, action: &Action) -> bool {
        Self::first_match(rules, resource, action).is_some_and(|rule| rule.deny)
    }

    fn first_match<'r>(rules: &'r [Self], resource: &ResourceId, action: &Action) -> Option<&'r Self> {
        rules.iter().find(|rule| rule.pattern().includes(&resource.scope()) && rule.names(action))
    }

    fn pattern(&self) -> &Scope {
        self.p.as_ref().unwrap_or(&self.s)
    }

    fn names(&self, action: &Action) -> bool {
        self.a.allows(action) || (self.apr && self.a.list().is_some_and(|list| includes(list, action)))
    }

    /// Returns whether a denial, or else a rule that only requires approval, is the first to match any part of a region.
    fn decide_within(rules: &[Self], region: &Scope, action: &Action, is_denial: bool) -> bool {
        let mut decided: Vec<Scope> = Vec::new();
        for rule in rules.iter().filter(|rule| rule.names(action)) {
            let Some(part) = rule.pattern().intersection(region) else { continue };
            if rule.apr && rule.deny == is_denial && !decided.iter().any(|earlier| earlier.includes(&part)) {
                return true;
            }
            decided.push(part);
        }
        false
    }
}

fn includes(list: &[Action], action: &Action) -> bool {
    list.iter().any(|known| known.is_any() || known.as_str().eq_ignore_ascii_case(action.as_str()))
}

impl GrantScope {
    /// Returns whether `apr` lists the action, ignoring case.
    #[must_use]
    pub fn needs_approval(&self, action: &Action) -> bool {
        includes(&self.apr, action)
    }
}

impl From<GrantClaims> for GrantPayload {
    fn from(base: GrantClaims) -> Self {
        Self {
            base,
            rules: Vec::new(),
            denials: false,
            judges_rows: false,
            omitted_rules: Vec::new(),
            deletions: Vec::new(),
            policy: 0,
            last_freeze: 0,
            frozen: None,
            groups: Vec::new(),
        }
    }
}

impl GrantPayload {
    /// Whether `rules` exempts a write from the approval that `apr` requires.
    #[must_use]
    pub fn exempts(&self, resource: &ResourceId, action: &Action) -> bool {
        !self.rules.is_empty() && !GrantRule::require_approval(&self.rules, resource, action)
    }

    /// Whether an action needs approval anywhere in the granted part of a scope. A denial does not count.
    #[must_use]
    pub fn needs_approval_within(&self, scope: &Scope, action: &Action) -> bool {
        self.has_rule_within(scope, action, false)
    }

    /// Whether an action is denied anywhere in the granted part of a scope.
    #[must_use]
    pub fn denies_within(&self, scope: &Scope, action: &Action) -> bool {
        self.has_rule_within(scope, action, true)
    }

    fn has_rule_within(&self, scope: &Scope, action: &Action, is_denial: bool) -> bool {
        let entries = self.base.scopes.iter().filter(|entry| entry.needs_approval(action));
        entries.filter_map(|entry| entry.s.intersection(scope)).any(|region| {
            if self.rules.is_empty() {
                !is_denial
            } else {
                GrantRule::decide_within(&self.rules, &region, action, is_denial)
            }
        })
    }

    /// Groups the scopes by parent. `scopes` is left empty, so a guard that does not know groups rejects every write.
    pub fn compact(&mut self) {
        for entry in core::mem::take(&mut self.base.scopes) {
            // The empty name stands for the parent itself.
            let (parent, name) = entry.s.as_str().rsplit_once('/').unwrap_or((entry.s.as_str(), ""));
            let (s, name) = (parent.parse().expect("a prefix of a scope is a scope"), String::from(name));
            let parent = GrantScope { s, ..entry };
            match self.groups.iter_mut().find(|group| group.parent == parent) {
                Some(group) => group.n.push(name),
                None => self.groups.push(ScopeGroup { parent, n: Vec::from([name]) }),
            }
        }
    }

    /// Reverses [`Self::compact`].
    ///
    /// # Errors
    /// [`ResourceError`] if a group does not expand to valid scopes.
    pub fn expanded(mut self) -> Result<Self, ResourceError> {
        for ScopeGroup { parent, n } in core::mem::take(&mut self.groups) {
            for name in n {
                let s = if name.is_empty() {
                    parent.s.clone()
                } else {
                    format!("{}/{name}", parent.s).parse()?
                };
                self.base.scopes.push(GrantScope { s, ..parent.clone() });
            }
        }
        Ok(self)
    }
}
