//! One call of the function of `retry_on_conflict`. The code says *invocation*, because a *call* is any gateway request.
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The value of `Ringfence-Call`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Invocation {
    /// 32 lowercase hexadecimal digits.
    #[cfg_attr(feature = "openapi", schema(pattern = "^[0-9a-f]{32}$"))]
    pub id: String,
    /// False if the step has declared that it does not use the drafts of earlier steps.
    pub uses_drafts: bool,
}

impl Invocation {
    /// Parses the header, or returns `None` if it is malformed.
    #[must_use]
    pub fn parse(header: &str) -> Option<Self> {
        let (id, uses_drafts) = match header.split_once(';') {
            None => (header, true),
            Some((id, parameter)) if parameter.trim() == "drafts=unused" => (id.trim_end(), false),
            Some(_) => return None,
        };
        Self::parse_id(id).map(|_| Self { id: id.into(), uses_drafts })
    }

    /// Returns the value of an ID, or `None` if it is malformed.
    #[must_use]
    pub fn parse_id(id: &str) -> Option<u128> {
        let is_valid = id.len() == 32 && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        u128::from_str_radix(id, 16).ok().filter(|_| is_valid)
    }
}
