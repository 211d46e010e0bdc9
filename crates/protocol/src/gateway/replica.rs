//! The description that a gateway replica gives of itself, for the console. Nodes keep it in memory only.
use crate::{Name, Reason, RunId, Timestamp};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of rejections of one replica.
pub const MAX_REJECTIONS: usize = 50;
/// Maximum number of upstreams that one replica reports.
pub const MAX_REPORTED_UPSTREAMS: usize = 200;

/// A running gateway process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GatewayReplica {
    /// A random ID, which changes when the process restarts.
    pub id: Name,
    /// The software version.
    pub version: Name,
    /// The time of the report. The node that receives it sets its own.
    pub reported_at: Timestamp,
    /// At most 200 upstreams.
    pub upstreams: Vec<GatewayUpstream>,
    /// The latest errors that the replica returned to runs, newest first. At most 50.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejections: Vec<GatewayRejection>,
}

/// An upstream in a replica's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GatewayUpstream {
    /// The name of the upstream.
    pub name: Reason,
    /// `http`, `ssh` or `mcp`.
    pub protocol: Name,
    /// `explicit` or `transparent`.
    pub mode: Name,
    /// The preset, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preset: Option<Name>,
    /// `policy`, `writes` or `every_call`.
    pub approval: Name,
    /// Number of enabled routes, commands or tools.
    pub routes: u64,
}

/// An error that a replica returned once or several times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GatewayRejection {
    /// The latest time.
    pub at: Timestamp,
    /// The name of the upstream. Empty if the request names none.
    pub upstream: Reason,
    /// The method and the path without its query, or the name of a tool. It is an agent's text.
    pub request: Reason,
    /// The run.
    pub run: RunId,
    /// The error code.
    pub error: Name,
    /// The explanation. It can quote the request.
    pub detail: Reason,
    /// Number of times.
    pub count: u64,
}

/// Response to `GET /v1/gateways`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GatewayReplicas {
    /// The replicas that reported in the last minute.
    pub items: Vec<GatewayReplica>,
}

/// The body of `POST /v1/gateways`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(from = "FlatAnnouncement")]
pub struct Announcement {
    /// The part that the console shows.
    #[serde(flatten)]
    pub replica: GatewayReplica,
    /// Its settings and faults, if it reports them.
    pub condition: Option<Condition>,
}

/// Decoding with `flatten` would lose the name of an invalid field.
#[derive(Deserialize)]
struct FlatAnnouncement {
    id: Name,
    version: Name,
    reported_at: Timestamp,
    upstreams: Vec<GatewayUpstream>,
    #[serde(default)]
    rejections: Vec<GatewayRejection>,
    condition: Option<Condition>,
}

impl From<FlatAnnouncement> for Announcement {
    fn from(flat: FlatAnnouncement) -> Self {
        let FlatAnnouncement { id, version, reported_at, upstreams, rejections, condition } = flat;
        Self { replica: GatewayReplica { id, version, reported_at, upstreams, rejections }, condition }
    }
}

/// The facts on which a replica must agree with the cluster, and its own faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The host and the listener, which survive a restart.
    pub place: Reason,
    /// The URLs of the nodes that it uses.
    pub nodes: Vec<Reason>,
    /// The key IDs of the CAs that it trusts for the nodes. Empty if they are not known.
    pub authorities: Vec<Reason>,
    /// The expiry time of its own certificate.
    pub certificate_expires_at: Option<Timestamp>,
    /// Its faults. The causes are only in its log.
    pub faults: Vec<Reason>,
    /// Whether this is its last report.
    pub is_stopping: bool,
}

impl Condition {
    /// The maximum length of each list.
    pub const MAX_ITEMS: usize = 16;
}
