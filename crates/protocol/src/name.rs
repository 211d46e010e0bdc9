//! Validated names: tenants, roles, principals, actions and short human-readable strings.
use crate::text::checked_text;
use alloc::{format, string::String};
use arcstr::ArcStr;
use core::{fmt, str::FromStr};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Error parsing a name, with the rule that was violated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameError(pub(crate) &'static str);

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl core::error::Error for NameError {}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $check:expr, $rule:literal, $example:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(ArcStr);

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                let check: fn(&str) -> bool = $check;
                if check(text) { Ok(Self(text.into())) } else { Err(NameError($rule)) }
            }
        }

        checked_text!($name, $rule, $example);
    };
}

fn is_word(text: &str, max: usize, extra: &[u8]) -> bool {
    (1..=max).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || extra.contains(&byte))
}

/// Maximum length of a single-line string, in bytes.
const MAX_LINE_BYTES: usize = 256;

fn is_line(text: &str, max: usize) -> bool {
    text.len() <= max && !text.chars().any(char::is_control)
}

name!(
    /// A tenant: an isolated namespace whose objects are invisible to other tenants.
    Tenant,
    |text| is_word(text, 64, b"-_."),
    "a tenant must be 1-64 characters from `A-Z a-z 0-9 . _ -`",
    "default"
);
name!(
    /// The name of a token's principal within its role.
    Name,
    |text| is_word(text, 128, b"-_.@+~"),
    "a name must be 1-128 characters from `A-Z a-z 0-9 . _ @ + ~ -`",
    "planner"
);
name!(
    /// The kind of a write, such as `deploy`. In a write set only, `*` matches any action.
    Action,
    |text| text == "*" || is_word(text, 64, b"-_.:"),
    "an action must be 1-64 characters from `A-Z a-z 0-9 . _ : -`, or `*` for any",
    "deploy"
);
name!(
    /// A label's key.
    LabelKey,
    |text| is_word(text, 64, b"-_./"),
    "a label key must be 1-64 characters from `A-Z a-z 0-9 . _ / -`",
    "task"
);
name!(
    /// A short human-readable string, such as a run name, purpose, label value or reason.
    Reason,
    |text| is_line(text, MAX_LINE_BYTES),
    "the value must be at most 256 bytes on one line, without control characters",
    "roll out a1b2c3"
);
name!(
    /// The name of a job in a plan.
    JobName,
    |text| !text.is_empty() && text.chars().count() <= 128 && !text.chars().any(char::is_control),
    "a job name must be 1-128 characters on one line, without control characters",
    "deploy-eu"
);

name!(
    /// A resource version assigned by its target: an `ETag` without quotes.
    Version,
    |text| !text.is_empty() && is_line(text, MAX_LINE_BYTES),
    "a version must be 1-256 bytes on one line, without control characters",
    "41"
);
name!(
    /// An external ID used to deduplicate operations, such as an alert, order or invoice ID. Do not use a
    /// title.
    BusinessKey,
    |text| !text.is_empty() && is_line(text, MAX_LINE_BYTES),
    "a business key must be 1-256 bytes on one line, without control characters",
    "alert-7c91"
);

impl Reason {
    /// Replaces control characters with spaces and truncates the text to the length limit.
    #[must_use]
    pub fn shortened(text: &str) -> Self {
        let mut line: String =
            text.chars().map(|character| if character.is_control() { ' ' } else { character }).collect();
        line.truncate(line.floor_char_boundary(MAX_LINE_BYTES));
        Self(line.into())
    }
}

impl Action {
    /// Returns whether this is the wildcard `*`.
    #[must_use]
    pub fn is_any(&self) -> bool {
        &*self.0 == "*"
    }
}

/// A role, which determines a token's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Manages the cluster: tenant admin tokens, membership, leadership and metrics. Belongs to no tenant.
    Operator,
    /// Manages a tenant, including its tokens and revocations.
    Admin,
    /// Creates runs and acquires leases for them.
    Orchestrator,
    /// Verifies grants, as a service that agents write to.
    Target,
    /// Approves or denies operations requested by other principals.
    Approver,
    /// Reads the audit journal.
    Auditor,
    /// Takes the jobs that are meant for it. Cannot create runs or acquire leases.
    Worker,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 7] = [
        Self::Operator,
        Self::Admin,
        Self::Orchestrator,
        Self::Target,
        Self::Approver,
        Self::Auditor,
        Self::Worker,
    ];

    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::Orchestrator => "orchestrator",
            Self::Target => "target",
            Self::Approver => "approver",
            Self::Auditor => "auditor",
            Self::Worker => "worker",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::ALL.into_iter().find(|role| role.as_str() == text).ok_or(NameError(
            "a role must be operator, admin, orchestrator, worker, target, approver or auditor",
        ))
    }
}

/// The identity behind a token or run, written `role:name`. Tokens with the same role and name share one
/// principal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal(ArcStr);

impl Principal {
    /// Creates a principal from a role and a name.
    #[must_use]
    pub fn new(role: Role, name: &Name) -> Self {
        Self(format!("{role}:{name}").into())
    }

    /// Returns the principal as `role:name`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name without the role.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }
}

impl FromStr for Principal {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (role, name) =
            text.split_once(':').ok_or(NameError("a principal must have the form `role:name`"))?;
        role.parse::<Role>()?;
        name.parse::<Name>()?;
        Ok(Self(text.into()))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl Serialize for Principal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Principal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        crate::text::parsed(deserializer, str::parse)
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Principal {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        crate::api::schema::string(
            "The identity behind a credential, written `role:name`.",
            "",
            "orchestrator:planner",
        )
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Principal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_a_role_and_a_name() {
        let principal: Principal = "orchestrator:planner".parse().unwrap();
        assert_eq!(principal, Principal::new(Role::Orchestrator, &"planner".parse().unwrap()));
        for bad in ["planner", "king:planner", "orchestrator:", "orchestrator:a b"] {
            assert!(bad.parse::<Principal>().is_err(), "{bad}");
        }
    }

    #[test]
    fn reason_must_be_a_single_line() {
        assert!("roll out ä1".parse::<Reason>().is_ok());
        assert!("a\nb".parse::<Reason>().is_err());
        assert!("x".repeat(257).parse::<Reason>().is_err());
        let long = format!("a\nb{}", "ä".repeat(200));
        let shortened = Reason::shortened(&long);
        assert!(shortened.as_str().starts_with("a bä") && shortened.as_str().len() == 255);
        assert_eq!(shortened.as_str().parse(), Ok(shortened));
    }

    #[test]
    fn tenant_name_rejects_scope_syntax() {
        for bad in ["", "t1:a", "a/b", "a b", "*"] {
            assert!(bad.parse::<Tenant>().is_err(), "{bad}");
        }
    }
}
