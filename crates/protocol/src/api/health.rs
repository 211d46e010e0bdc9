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
