//! What a guard's error says about reads.
use ringfence_protocol::ErrorCode;
use serde::Deserialize;

/// The members of a guard's error that concern reads.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Rejection {
    pub(crate) error: String,
    pub(crate) resources: Vec<String>,
    /// Whether the body is older than the reads, so that no further read helps.
    pub(crate) same_body: bool,
}

impl Rejection {
    pub(crate) fn parse(body: &[u8]) -> Self {
        let mut rejection: Self = serde_json::from_slice(body).unwrap_or_default();
        let conflicts = [ErrorCode::StaleVersion.as_str(), ErrorCode::PreconditionRequired.as_str()];
        if !conflicts.contains(&rejection.error.as_str()) {
            rejection.resources.clear();
        }
        rejection
    }
}
