//! Cluster status and membership.
use crate::id::{ClusterId, Incarnation};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Raft state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The leader.
    Leader,
    /// A follower.
    Follower,
    /// A non-voting member that replicates the log.
    Learner,
    /// Unknown to the responding node, which is not the leader or has had no contact with the member.
    Unknown,
    /// No contact with the leader for longer than the election timeout.
    Unreachable,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeStatus {
    /// Node ID.
    pub id: u64,
    /// API address.
    pub api: String,
    /// Peer address.
    pub peer: String,
    /// Raft state.
    pub state: NodeState,
    /// Whether the node is a voter.
    pub voter: bool,
    /// Replication lag in log entries, if known to the responding node.
    pub lag: Option<u64>,
}

/// Request body of `POST /v1/cluster/members`, which adds an empty node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddMember {
    /// Node ID. Must never have been used in this cluster.
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub id: u64,
    /// Peer address, as `host:port`.
    pub peer: String,
    /// Whether the node remains a non-voting learner. Default: `false`.
    #[serde(default)]
    pub learner: bool,
}

/// Request body of `POST /v1/cluster/leader`, which transfers leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MoveLeader {
    /// ID of the new leader.
    pub node: u64,
}

/// Response to `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// Cluster ID, the `iss` claim of its grants.
    pub cluster: ClusterId,
    /// Current incarnation, the `inc` claim of its grants.
    pub incarnation: Incarnation,
    /// Maximum time by which one leader change extends a lease, in milliseconds.
    pub grace_ms: u64,
    /// The cluster's members.
    pub nodes: Vec<NodeStatus>,
    /// ID of the leader, or `null` if the responding node knows of none.
    pub leader: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// Revision at the time of the response.
    pub revision: String,
}
