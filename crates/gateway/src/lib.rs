//! The gateway: leases, duplicate suppression, approvals and audit for HTTP APIs, SSH hosts and MCP servers.
//!
//! It holds the upstream credentials and keeps no data. All state is in the cluster, which it reaches through the
//! public API only, so any number of replicas can run. It is internal and has no stable API.
//!
//! `docs/internals/gateway.md` draws the path of a request through these modules.
// This comes first, because `preset` declares its enum from the registry.
#[macro_use]
mod protocols;

mod check;
mod cluster;
mod config;
mod draft;
mod explain;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod mask;
mod preset;
mod protocol;
mod read;
mod request;
mod response;
mod server;
#[cfg(test)]
mod testing;
mod tools;
mod upgrade;
mod upstream;
mod write;

use ringfence_syntax::{self as syntax, spool};

pub use config::{Config, ConfigError, SecretError};
pub use draft::{DraftOptions, LEFT_OUT, draft, guarded::from_discovery, mcp::McpDraftOptions};
pub use explain::{explain, explain_claim};
pub use preset::{
    Preset, error_format,
    stanza::{LISTENER, Stanza},
};
pub use server::{
    PARTIAL_UNDO, Server, StartError, check,
    condition::ClusterAccess,
    survey::{SurveyError, ToolReport, draft_mcp, rehearse, survey},
};
pub use upstream::{
    auth::program::run_credential_program,
    credential_test::{Verdict, test_credential, test_credentials},
    mcp::ToolState,
};
