//! The tools of an MCP upstream beside its configuration, for `gateway tools` and `gateway init --mcp`.
use super::Active;
use crate::{
    config::{Config, ConfigError},
    draft::mcp::{McpDraftOptions, draft_tools},
    mask::Secrets,
    syntax::mcp::Definition,
    upstream::mcp::{Mcp, ToolState},
};
use serde::Serialize;
use serde_json::Value;
use std::{path::Path, sync::Arc, time::Duration};

/// One tool of a server or of its configuration.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct ToolReport {
    /// The name of the tool.
    pub name: String,
    /// Whether the gateway offers it.
    pub state: ToolState,
    /// The digest of the current definition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The members that the digest covers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definition: Option<Value>,
}

/// The reason that the tools of a server cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The configuration is invalid, or has no such upstream.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The server did not list its tools.
    #[error("{0}")]
    Server(String),
}

async fn list(config: &Config, name: &str) -> Result<Vec<(Arc<Definition>, ToolState)>, SurveyError> {
    let upstream = config.upstreams.get(name).filter(|upstream| upstream.mcp.is_some()).ok_or_else(|| {
        let known = config.upstreams.iter().filter(|(_, upstream)| upstream.mcp.is_some());
        let known: Vec<_> = known.map(|(name, _)| name.as_str()).collect();
        ConfigError::invalid(format!(
            "`{name}` is not an upstream with `mcp`; the configuration has {known:?}"
        ))
    })?;
    let server = Mcp::new(name, upstream, config.limits, &Arc::<Secrets>::default(), None)?;
    let tools = server.tools(None, upstream, Duration::ZERO).await;
    server.close().await;
    tools.map_err(|problem| SurveyError::Server(problem.detail))
}

/// Starts or connects to the server of an upstream, and compares its tools with the configuration. Calls no tool.
///
/// # Errors
/// If the configuration is invalid, or the server does not list its tools.
pub async fn survey(file: &Path, name: &str) -> Result<Vec<ToolReport>, SurveyError> {
    let config = Active::load(file, None)?.config;
    let tools = list(&config, name).await?;
    let missing =
        config.upstreams[name].tools.keys().filter(|name| tools.iter().all(|(tool, _)| tool.name != **name));
    let missing = missing.map(|name| ToolReport {
        name: name.clone(),
        state: ToolState::Missing,
        digest: None,
        definition: None,
    });
    let listed = tools.iter().map(|(tool, state)| ToolReport {
        name: tool.name.clone(),
        state: *state,
        digest: Some(tool.digest.clone()),
        definition: Some(tool.pinned.clone()),
    });
    Ok(listed.chain(missing).collect())
}

/// Starts or connects to a server, and returns a configuration for its tools. Calls no tool.
///
/// # Errors
/// If the options are invalid, or the server does not list its tools.
pub async fn draft_mcp(options: &McpDraftOptions<'_>) -> Result<String, SurveyError> {
    let head = options.head();
    let tools = list(&Config::from_toml(&head, Path::new(""))?, options.name).await?;
    Ok(head + &draft_tools(options.name, tools.iter().map(|(tool, _)| &**tool)))
}

/// Returns the faults that a valid configuration would have on this host. Starts and stops the programs of MCP upstreams.
///
/// # Errors
/// If the configuration is invalid.
pub async fn rehearse(file: &Path) -> Result<Vec<String>, ConfigError> {
    let active = Active::load(file, None)?;
    let programs = active.start_programs().await;
    for server in active.backends.values().filter_map(crate::upstream::Backend::as_mcp) {
        server.close().await;
    }
    let failed = programs.into_iter().filter_map(|(name, cause)| {
        Some(format!("upstreams.{name}: the MCP server cannot start: {}", cause?))
    });
    Ok(failed.chain(active.certificate_problem()).collect())
}
