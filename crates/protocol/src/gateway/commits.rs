//! The owners of pushed commits, by which the rule condition `discard` is decided.
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The label that ties a run to the earlier runs of its agent. Its value is [`AGENT_BY_NAME`], or identifies a working tree.
pub const AGENT_LABEL: &str = "exec_agent";
/// The value of [`AGENT_LABEL`] if the user has chosen the run's name.
pub const AGENT_BY_NAME: &str = "name";

/// Asks which commits belong to a run's agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayCommits {
    /// The digests of the commits.
    pub commits: Vec<u64>,
}

/// The effect of a push on the owners of commits. Each list has at most 4,096 digests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PushedCommits {
    /// The commits that are new to the server.
    pub added: Vec<u64>,
    /// The commits that take the place of another owner's, and may contain that work.
    pub replacements: Vec<u64>,
}
