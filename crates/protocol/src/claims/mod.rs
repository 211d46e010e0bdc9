//! Claims of the tokens that the cluster signs: run credentials, grants, approval statements and tree heads.
//!
//! Each is an EdDSA JWT (RFC 7519, RFC 8037) with a distinct `typ`, so that one kind cannot be substituted
//! for another (RFC 8725 §3.11).
mod payload;

pub use payload::{GrantPayload, GrantRule, StatementPayload, SummaryClaim};

use crate::{
    Action, Fence, LeaseId, Mode, OperationId, Principal, ResourceId, RunId, Scope, Tenant,
    api::{Actions, Authority},
    fingerprint::Fingerprint,
    id::{ClusterId, Incarnation},
};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// `typ` of a run credential.
pub const RUN_TYPE: &str = "ringfence-run+jwt";
/// `typ` of a grant.
pub const GRANT_TYPE: &str = "ringfence-grant+jwt";
/// `typ` of an approval statement.
pub const APPROVAL_TYPE: &str = "ringfence-approval+jwt";
/// `typ` of a signed tree head of the audit journal.
pub const AUDIT_HEAD_TYPE: &str = "ringfence-audit-head+jwt";

/// The claims of a run credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunClaims {
    /// The cluster.
    pub iss: ClusterId,
    /// The cluster's incarnation.
    pub inc: Incarnation,
    /// The tenant.
    pub tenant: Tenant,
    /// The run.
    pub sub: RunId,
    /// The principal that created the run.
    pub principal: Principal,
    /// Signing time, in Unix seconds.
    pub iat: u64,
    /// End of the run's lifetime, in Unix seconds. The cluster itself enforces expiry by log time.
    pub exp: u64,
    /// ID of this credential among those issued for the run.
    pub jti: String,
    /// The command of a shared run with which the credential ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// The claims of a signed tree head of the audit journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditHeadClaims {
    /// The cluster.
    pub iss: ClusterId,
    /// The cluster's incarnation.
    pub inc: Incarnation,
    /// Number of records covered, counting from the first.
    pub size: u64,
    /// Hash of the last covered record, in hexadecimal.
    pub hash: String,
    /// Merkle root of the covered records, in hexadecimal.
    pub root: String,
    /// Configuration generation: the number of covered records that changed policies, tokens, membership or
    /// cluster settings.
    pub generation: u64,
    /// Signing time, in Unix milliseconds.
    pub at: u64,
}

/// The claims of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantClaims {
    /// The cluster.
    pub iss: ClusterId,
    /// The cluster's incarnation.
    pub inc: Incarnation,
    /// The tenant.
    pub tenant: Tenant,
    /// The run.
    pub sub: RunId,
    /// The principal that created the run.
    pub principal: Principal,
    /// The lease.
    pub lease: LeaseId,
    /// The lease's fencing token.
    pub fence: Fence,
    /// The write set.
    pub scopes: Vec<GrantScope>,
    /// Whether the grant authorizes writes. Default: `write`.
    #[serde(default, skip_serializing_if = "is_write")]
    pub authority: Authority,
    /// Signing time, in Unix seconds.
    pub iat: u64,
    /// Expiry of the lease unless renewed, in Unix seconds, rounded down.
    pub exp: u64,
    /// ID of this grant among those issued for the lease.
    pub jti: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_write(authority: &Authority) -> bool {
    *authority == Authority::Write
}

/// The claims of an approval statement, which authorizes one operation exactly as the approver reviewed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalClaims {
    /// The cluster.
    pub iss: ClusterId,
    /// The tenant.
    pub tenant: Tenant,
    /// The operation that was approved.
    pub operation: OperationId,
    /// The operation's idempotency key. A different key requires a new approval.
    pub key: String,
    /// Fingerprint of the approved command.
    pub fingerprint: Fingerprint,
    /// The version that the approver reviewed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_version: Option<String>,
    /// The resource.
    pub resource: ResourceId,
    /// The action.
    pub action: Action,
    /// The requester, which is the only principal that can use the statement.
    pub requested_by: Principal,
    /// The approver.
    pub approved_by: Principal,
    /// Expiry time, in Unix seconds.
    pub exp: u64,
}

/// One entry of the write set in a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantScope {
    /// The scope.
    pub s: Scope,
    /// The mode, as a letter.
    #[serde(with = "letter")]
    pub m: Mode,
    /// The allowed actions. Default: any.
    #[serde(default, skip_serializing_if = "is_any")]
    pub a: Actions,
    /// The actions for which policy requires approval.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apr: Vec<Action>,
}

fn is_any(actions: &Actions) -> bool {
    actions.list().is_none()
}

pub(crate) mod letter {
    use super::*;

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
    pub(crate) fn serialize<S: Serializer>(mode: &Mode, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_char(mode.letter())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mode, D::Error> {
        let letter = char::deserialize(deserializer)?;
        Mode::ALL
            .into_iter()
            .find(|mode| mode.letter() == letter)
            .ok_or_else(|| de::Error::custom("the mode in a grant must be x, s or o"))
    }
}

/// Reason a grant does not authorize a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoverageError {
    /// No entry covers the resource.
    OutOfScope,
    /// An entry covers the resource, but its actions or mode forbid the write, or the run can only propose.
    ActionNotPermitted,
}

impl GrantClaims {
    /// Returns the entry that authorizes `action` on `resource`.
    ///
    /// # Errors
    /// [`CoverageError`] if no entry covers the resource or the entry does not allow the write. Shared
    /// entries and `propose` grants allow no writes.
    pub fn coverage(&self, resource: &ResourceId, action: &Action) -> Result<&GrantScope, CoverageError> {
        // Entries of one write set do not overlap: at most one covers a resource.
        let entry =
            self.scopes.iter().find(|entry| entry.s.covers(resource)).ok_or(CoverageError::OutOfScope)?;
        let permitted = entry.m.may_write() && entry.a.allows(action) && self.authority == Authority::Write;
        if permitted { Ok(entry) } else { Err(CoverageError::ActionNotPermitted) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{string::ToString, vec};

    fn grant() -> GrantClaims {
        let entry = |scope: &str, m, actions: Option<&str>| GrantScope {
            s: scope.parse().unwrap(),
            m,
            a: actions.map_or(Actions::ANY, |action| Actions::new(vec![action.parse().unwrap()]).unwrap()),
            apr: Vec::new(),
        };
        GrantClaims {
            iss: ClusterId::from_bits(1),
            inc: Incarnation::from_bits(2),
            tenant: "default".parse().unwrap(),
            sub: RunId::from_bits(3),
            principal: "orchestrator:planner".parse().unwrap(),
            lease: LeaseId::from_bits(4),
            fence: Fence::new(1042).unwrap(),
            scopes: vec![
                entry("release/prod-eu", Mode::Exclusive, Some("deploy")),
                entry("config/eu/**", Mode::Shared, None),
            ],
            authority: Authority::Write,
            iat: 1,
            exp: 11,
            jti: "1".to_string(),
        }
    }

    #[test]
    fn grant_claims_match_the_wire_format() {
        let json = serde_json::to_value(grant()).unwrap();
        assert_eq!(json["scopes"][0], serde_json::json!({"s": "release/prod-eu", "m": "x", "a": ["deploy"]}));
        assert_eq!(json["scopes"][1], serde_json::json!({"s": "config/eu/**", "m": "s"}));
        assert!(json.get("authority").is_none());
        assert_eq!(serde_json::from_value::<GrantClaims>(json).unwrap(), grant());
    }

    #[test]
    fn coverage_checks_scope_action_mode_and_authority() {
        let resource = |text: &str| text.parse::<ResourceId>().unwrap();
        let deploy: Action = "deploy".parse().unwrap();
        let delete: Action = "delete".parse().unwrap();
        let grant = grant();
        assert!(grant.coverage(&resource("release/prod-eu"), &deploy).is_ok());
        assert_eq!(
            grant.coverage(&resource("release/prod-eu"), &delete),
            Err(CoverageError::ActionNotPermitted)
        );
        assert_eq!(grant.coverage(&resource("config/eu/a"), &deploy), Err(CoverageError::ActionNotPermitted));
        assert_eq!(grant.coverage(&resource("release/prod-us"), &deploy), Err(CoverageError::OutOfScope));
        let proposal = GrantClaims { authority: Authority::Propose, ..grant };
        assert_eq!(
            proposal.coverage(&resource("release/prod-eu"), &deploy),
            Err(CoverageError::ActionNotPermitted)
        );
    }
}
