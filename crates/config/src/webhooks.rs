//! The settings of webhooks.
use super::{ConfigError, console::secure_url};
use ringfence_protocol::{Name, Tenant};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// `[[webhooks]]`: a destination for notifications. Configure the same ones on all nodes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebhookConfig {
    /// Unique name, under which the cluster records what was delivered. Required.
    pub name: Name,
    /// Destination URL. Must use `https`, except on loopback. Either this or `url_file` is required.
    #[serde(default)]
    pub url: Option<String>,
    /// File with the destination URL, for a URL that is a secret. Either this or `url` is required.
    #[serde(default)]
    pub url_file: Option<PathBuf>,
    /// File with the signing secret: `whsec_` and 24 to 64 bytes in base64. Required unless `format` is `slack`.
    #[serde(default)]
    pub secret_file: Option<PathBuf>,
    /// Body format: `json` or `slack`. Default: `json`.
    #[serde(default)]
    pub format: WebhookFormat,
    /// Events to send: `approval.pending`, `operation.unknown`, `lease.break_glass`, `gateway.freeze`,
    /// `gateway.unfreeze`, `job.stuck` and `job.unapplied`. Default: all except the last two.
    #[serde(default)]
    pub events: Option<Vec<WebhookEvent>>,
    /// Tenants whose events are sent. Default: all.
    #[serde(default)]
    pub tenants: Option<Vec<Tenant>>,
    /// Includes the effect and command of an approval, which the `slack` format never has. Default: `true`.
    #[serde(default = "enabled")]
    pub details: bool,
    /// CA certificates (PEM) that verify the receiver. Default: those of the system.
    #[serde(default)]
    pub ca_file: Option<PathBuf>,
}

const fn enabled() -> bool {
    true
}

/// The format of a webhook's body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WebhookFormat {
    /// The payload structure of Standard Webhooks.
    #[default]
    Json,
    /// A message for a Slack incoming webhook.
    Slack,
}

/// An event that a webhook can report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookEvent {
    /// An operation or a run waits for approval.
    #[serde(rename = "approval.pending")]
    ApprovalPending,
    /// The outcome of an operation became unknown.
    #[serde(rename = "operation.unknown")]
    OperationUnknown,
    /// An admin broke glass.
    #[serde(rename = "lease.break_glass")]
    BreakGlass,
    /// Gateway calls were frozen.
    #[serde(rename = "gateway.freeze")]
    Freeze,
    /// The freeze was lifted.
    #[serde(rename = "gateway.unfreeze")]
    Unfreeze,
    /// A job has expired half done, or cannot continue without a person.
    #[serde(rename = "job.stuck")]
    JobStuck,
    /// A job has finished without applying some of its calls.
    #[serde(rename = "job.unapplied")]
    JobUnapplied,
}

pub(super) fn validate(webhooks: &[WebhookConfig]) -> Result<(), ConfigError> {
    for (at, webhook) in webhooks.iter().enumerate() {
        let problem = if webhooks[..at].iter().any(|other| other.name == webhook.name) {
            "the name is used twice; give each webhook its own".to_owned()
        } else if webhook.url.is_some() == webhook.url_file.is_some() {
            "set exactly one of url and url_file".to_owned()
        } else if let Some(Err(problem)) = webhook.url.as_deref().map(secure_url) {
            format!("url {problem}")
        } else if webhook.secret_file.is_none() && webhook.format == WebhookFormat::Json {
            "secret_file is missing; create one with `echo \"whsec_$(openssl rand -base64 32)\" >FILE`"
                .to_owned()
        } else if webhook.events.as_ref().is_some_and(Vec::is_empty) {
            "events is empty; list at least one, or remove the key for the default".to_owned()
        } else if webhook.tenants.as_ref().is_some_and(Vec::is_empty) {
            "tenants is empty; list at least one, or remove the key to include all".to_owned()
        } else {
            continue;
        };
        return Err(ConfigError::Invalid(format!("webhooks entry `{}`: {problem}", webhook.name)));
    }
    Ok(())
}
