//! The messages between the proxy of `ringfence exec` and the gateway.
use serde::{Deserialize, Serialize};

/// The path that lists the upstreams, as [`Entrances`].
pub const UPSTREAMS_PATH: &str = "/_ringfence/upstreams";
/// The query that also asks for their origins.
pub const WITH_ORIGINS: &str = "origins";
/// The request header with the scheme and the host that the command used.
pub const ORIGIN: &str = "ringfence-origin";
/// The request header with the TTL of a Terraform lock, which the proxy will renew.
pub const LOCK_TTL: &str = "ringfence-lock-ttl-ms";
/// The response header with the lease of that lock.
pub const LOCK_LEASE: &str = "ringfence-lease";
/// The response header that identifies a write whose retry only its own run can send.
pub const RUN_ONLY: &str = "ringfence-run-only";
/// The response header that identifies a request which belongs to no upstream, although its host does.
pub const NOT_SERVED: &str = "ringfence-not-served";
/// The response header that identifies a request which was not sent, because the gateway is stopping.
pub const STOPPING: &str = "ringfence-stopping";
/// The response header with the percent-encoded text of an error, because the body is in the client's format or absent.
pub const DETAIL: &str = "ringfence-detail";
/// The response header with percent-encoded advice on a write that is held, that a guard has rejected, or whose outcome
/// is unknown.
pub const ADVICE: &str = "ringfence-advice";
/// The response header with the percent-encoded description of an unseen change that a write has replaced.
pub const WARNING: &str = "ringfence-warning";

#[derive(Serialize, Deserialize)]
pub struct Entrances {
    pub upstreams: Vec<Entrance>,
    /// The scheme, host and port at which the gateway reaches each upstream.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
}

/// An upstream as its clients see it.
#[derive(Debug, Clone, Serialize, Deserialize)]

pub struct Entrance {
    /// The name of the upstream.
    pub name: String,
    /// The name of its preset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preset: Option<String>,
    /// The hosts that select it.
    pub hosts: Vec<String>,
    /// The base URL to give to a client that has none.
    pub url: String,
    /// The AWS region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Entrance {
    /// Returns the names and addresses in `hosts`, without ports and brackets.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().map(|entry| super::hosts::split(entry).0.trim_matches(['[', ']']))
    }
}
