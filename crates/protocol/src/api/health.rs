//! The health of a cluster and its nodes.
use crate::Timestamp;
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Response to `GET /v1/cluster/health`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterHealth {
    /// ID of the responding node.
    pub node: u64,
    /// ID of the leader, or `null` if the responding node knows of none.
    pub leader: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// The active feature level.
    pub feature_level: u32,
    /// Whether a linearizable read succeeded.
    pub quorum: bool,
    /// The members.
    pub nodes: Vec<NodeHealth>,
    /// Usage of the tables that all tenants share.
    pub capacity: Vec<TableUsage>,
}

/// [`ClusterHealth`], with the problems that would keep notifications or sign-ins from working.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterDiagnosis {
    /// The members and their resources.
    #[serde(flatten)]
    pub health: ClusterHealth,
    /// The sections of the configuration on which the reachable nodes disagree.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing_settings: Vec<DifferingSettings>,
    /// The webhooks of the leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookHealth>,
}

/// A section of the configuration that should be the same on all nodes, but is not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DifferingSettings {
    /// The section, such as `webhooks`.
    pub section: String,
    /// The groups of nodes that agree with each other, largest first.
    pub nodes: Vec<Vec<u64>>,
}

/// The deliveries of one webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WebhookHealth {
    /// The name of the webhook.
    pub name: String,
    /// Number of undelivered messages, up to 1,000.
    pub pending: u64,
    /// Number of those whose last request failed.
    pub failing: u64,
    /// The cause of the latest failure. Only the operator gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The health of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeHealth {
    /// Node ID.
    pub id: u64,
    /// API address.
    pub api: String,
    /// Whether the node is a voter.
    pub voter: bool,
    /// Whether the responding node reached the member.
    pub reachable: bool,
    /// The software version.
    pub version: Option<String>,
    /// The highest feature level that the node supports and its configuration allows.
    pub max_feature_level: Option<u32>,
    /// Number of log entries by which the node is behind the most advanced one.
    pub lag: Option<u64>,
    /// The disk of the data directory.
    pub disk: Option<DiskStatus>,
    /// The earliest expiry time of the node's TLS certificates.
    pub certificate_expires_at: Option<Timestamp>,
}

/// The state of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DiskStatus {
    /// Free space, in bytes.
    pub free_bytes: u64,
    /// Space used by the log, snapshots, audit journal and archive, in bytes.
    pub data_bytes: u64,
    /// Whether free space is too low to accept new work.
    pub low: bool,
    /// Whether the disk is too slow for the node to be the leader.
    pub slow: bool,
    /// Moving average of the log's fsync latency, in milliseconds.
    pub fsync_ms: Option<f64>,
}

/// The usage of one table of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TableUsage {
    /// The table's name.
    pub table: String,
    /// Number of entries or bytes in use.
    pub used: u64,
    /// The maximum.
    pub limit: u64,
}

/// Adds members to the schema of [`ClusterHealth`], which keeps its name in generated clients.
#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for ClusterDiagnosis {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::{ArrayBuilder, Ref, RefOr, Schema};
        let mut schema = ClusterHealth::schema();
        if let RefOr::T(Schema::Object(object)) = &mut schema {
            for (name, item, description) in [
                (
                    "differing_settings",
                    "DifferingSettings",
                    "The sections of the configuration on which the reachable nodes disagree.",
                ),
                ("webhooks", "WebhookHealth", "The webhooks of the leader."),
            ] {
                let list =
                    ArrayBuilder::new().items(Ref::from_schema_name(item)).description(Some(description));
                object.properties.insert(name.into(), list.into());
            }
        }
        schema
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for ClusterDiagnosis {
    fn name() -> alloc::borrow::Cow<'static, str> {
        ClusterHealth::name()
    }

    fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
        use utoipa::PartialSchema;
        ClusterHealth::schemas(schemas);
        schemas.push((DifferingSettings::name().into(), DifferingSettings::schema()));
        schemas.push((WebhookHealth::name().into(), WebhookHealth::schema()));
    }
}
