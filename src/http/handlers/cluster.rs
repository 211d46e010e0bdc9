//! Handlers for `/v1/cluster`: status, membership, leadership and backup.
use crate::{
    http::{
        extract::{body::Json, call::Call, path},
        response::{ApiError, ApiResponse, NoContent, ResponseIndex, with_body},
    },
    raft::{MemberChange, MemberStatus, Status},
};
use axum::{
    body::Body,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use ringfence_core::Refusal;
use ringfence_protocol::{
    Problem,
    api::{AddMember, ClusterStatus, MoveLeader, NodeState, NodeStatus},
};
use std::time::Duration;

/// Maximum length of a peer address: a DNS name and a port.
const MAX_ADDRESS_BYTES: usize = 260;

/// Add a member to the cluster.
///
/// The node must be running with an empty data directory. It joins as a learner and becomes a voter once it
/// has caught up. Repeating the request resumes the change, and has no effect once it is complete. The ID of
/// a removed node cannot be reused. With an existing member's ID, this changes its peer address.
#[utoipa::path(post, path = "/v1/cluster/members", operation_id = "add_member", tag = "cluster",
    request_body = AddMember, responses(
    (status = 200, body = NodeStatus, description = "The node is a member with the requested role."),
    (status = 202, body = NodeStatus, description = "The node is catching up. Repeat the request to continue.")))]
pub(crate) async fn add(call: Call, Json(body): Json<AddMember>) -> Result<Response, ApiError> {
    let AddMember { id, peer, learner } = body;
    check_address(id, &peer)?;
    let changed = call.change_members(MemberChange::Add { id, peer: peer.clone(), learner }).await?;
    let members = call.app.consensus.status().members;
    let member = members.into_iter().find(|member| member.id == id);
    let (api, voter) = member.map_or((String::new(), false), |member| (member.api, member.voter));
    let state = if voter { NodeState::Follower } else { NodeState::Learner };
    let response =
        ApiResponse::ok(NodeStatus { id, api, peer, state, voter, lag: changed.lag }, changed.index);
    let status = if changed.complete { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, response).into_response())
}

fn check_address(id: u64, peer: &str) -> Result<(), ApiError> {
    if id == 0 {
        return Err(Problem::invalid_field("id", "the node ID must be at least 1").into());
    }
    if peer.contains("://") {
        return Err(Problem::invalid_field(
            "peer",
            "give the `host:port` of the node's peer listener, not a URL",
        )
        .into());
    }
    let port =
        peer.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    if peer.len() > MAX_ADDRESS_BYTES || !matches!(port, Some(Ok(1..))) {
        return Err(Problem::invalid_field("peer", "the peer address must have the form `host:port`").into());
    }
    Ok(())
}

/// Remove a member from the cluster.
///
/// The node need not be running, and the request is idempotent. A leader transfers leadership before it is
/// removed. The request is rejected if the remaining members could not form a quorum.
#[utoipa::path(delete, path = "/v1/cluster/members/{id}", operation_id = "remove_member", tag = "cluster",
    params(("id" = u64, Path, description = "Node ID.")),
    responses((status = 204, description = "The member was removed. Its ID cannot be reused.")))]
pub(crate) async fn remove(call: Call, path::Id(id): path::Id<u64>) -> Result<NoContent, ApiError> {
    let changed = call.change_members(MemberChange::Remove { id }).await?;
    Ok(NoContent { index: changed.index })
}

/// Transfer leadership to a node.
#[utoipa::path(post, path = "/v1/cluster/leader", operation_id = "move_leader", tag = "cluster",
    request_body = MoveLeader,
    responses((status = 200, body = ClusterStatus, description = "The cluster status as seen by this node after the transfer.")))]
pub(crate) async fn lead(
    call: Call,
    Json(body): Json<MoveLeader>,
) -> Result<ApiResponse<ClusterStatus>, ApiError> {
    call.change_members(MemberChange::Lead { id: body.node }).await?;
    status(&call)
}

/// Download a backup of the cluster state.
///
/// The backup includes all previously acknowledged writes. Store it as a secret: it contains token hashes and
/// the leases, commands and results of all tenants.
#[utoipa::path(get, path = "/v1/cluster/backup", operation_id = "backup_cluster", tag = "cluster",
    responses((status = 200, body = Vec<u8>, content_type = "application/octet-stream",
    description = "A file for `ringfence cluster restore`, which verifies it.")))]
pub(crate) async fn backup(call: Call) -> Result<Response, ApiError> {
    let archive = call.app.consensus.archive();
    // Keeps segments that expire in the meantime on disk.
    let earlier = archive.journal().view();
    let backup = call.app.consensus.backup().await?;
    let index = backup.head.index;
    let mut readers = Vec::new();
    if !backup.archived.is_empty() {
        readers.push(archive.reader(backup.archived, earlier).await?);
    }
    if backup.permanent_keys > 0 {
        readers.push(call.app.consensus.permanent_keys().reader(backup.permanent_keys).await?);
    }
    let records = (!readers.is_empty()).then(|| readers.into_iter().flatten());
    let parts = backup.head.file_with_archive(backup.state, records);
    let parts = parts.map_err(|error| ApiError::internal("failed to encode the backup", error))?;
    let (consensus, taken_unix_ms) = (call.app.consensus.clone(), backup.head.taken_unix_ms);
    let parts = parts.chain(std::iter::from_fn(move || {
        consensus.note_backup(taken_unix_ms);
        None
    }));
    // Read each chunk only when the connection is ready for it.
    let body = Body::from_stream(futures_util::stream::try_unfold(parts, |mut parts| async move {
        let read = move || parts.next().transpose().map(|part| part.map(|part| (part, parts)));
        tokio::task::spawn_blocking(read)
            .await?
            .inspect_err(|error| tracing::error!(%error, "failed to read the archive for a backup"))
    }));
    let mut response = with_body(StatusCode::OK, "application/octet-stream", body);
    response.extensions_mut().insert(ResponseIndex(index));
    Ok(response)
}

/// Get the cluster's members and leader as seen by this node.
///
/// Works without a leader, so it can be used during an outage. Only the leader knows the state and
/// replication lag of other members.
#[utoipa::path(get, path = "/v1/cluster", operation_id = "get_cluster", tag = "cluster",
    responses((status = 200, body = ClusterStatus, description = "The cluster status as seen by this node.")))]
pub(crate) async fn show(call: Call) -> Result<ApiResponse<ClusterStatus>, ApiError> {
    status(&call)
}

fn status(call: &Call) -> Result<ApiResponse<ClusterStatus>, ApiError> {
    let status = call.app.consensus.status();
    let read =
        call.app.consensus.read(|state, index| state.identity().map(|genesis| (genesis.clone(), index)));
    let (genesis, index) = read.ok_or_else(|| ApiError::refused(Refusal::NotReady))?;
    let revision = call.app.revision(index).unwrap_or_default();
    let unreachable_after = call.app.unreachable_after + call.app.consensus.round_trips(2);
    let nodes = status.members.iter().map(|member| node(&status, member, unreachable_after));
    let body = ClusterStatus {
        cluster: genesis.cluster,
        incarnation: genesis.incarnation,
        grace_ms: genesis.grace_ms,
        nodes: nodes.collect(),
        leader: status.leader,
        term: status.term,
        revision,
    };
    Ok(ApiResponse::ok(body, index))
}

fn node(status: &Status, member: &MemberStatus, unreachable_after: Duration) -> NodeStatus {
    let lag = if member.id == status.node {
        Some(status.last_log.saturating_sub(status.applied))
    } else {
        member.matched.map(|matched| status.last_log.saturating_sub(matched))
    };
    NodeStatus {
        id: member.id,
        api: member.api.clone(),
        peer: member.peer.clone(),
        state: state(status, member, unreachable_after),
        voter: member.voter,
        lag,
    }
}

fn state(status: &Status, member: &MemberStatus, unreachable_after: Duration) -> NodeState {
    let this_leads = status.leader == Some(status.node);
    let role = if member.voter { NodeState::Follower } else { NodeState::Learner };
    if status.leader == Some(member.id) {
        NodeState::Leader
    } else if member.id == status.node {
        role
    } else if !this_leads {
        NodeState::Unknown
    } else {
        match member.since_contact {
            Some(ago) if ago <= unreachable_after => role,
            Some(_) => NodeState::Unreachable,
            // A new leader may not have received any heartbeat responses yet.
            None if status.leading_for.is_none_or(|since| since <= unreachable_after) => NodeState::Unknown,
            None => NodeState::Unreachable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::ErrorCode;

    const LIMIT: Duration = Duration::from_millis(350);

    fn member(id: u64, voter: bool, since_contact_ms: Option<u64>) -> MemberStatus {
        let since_contact = since_contact_ms.map(Duration::from_millis);
        MemberStatus {
            id,
            api: String::new(),
            peer: String::new(),
            voter,
            matched: since_contact.map(|_| 90),
            since_contact,
        }
    }

    fn status(node: u64, leader: Option<u64>) -> Status {
        let leading_for = (leader == Some(node)).then_some(Duration::from_millis(10));
        Status { node, leader, term: 1, leading_for, last_log: 100, applied: 99, members: Vec::new() }
    }

    #[test]
    fn leader_reports_the_state_and_lag_of_members() {
        let leader = status(1, Some(1));
        for (member, expected, lag) in [
            (member(1, true, None), NodeState::Leader, Some(1)),
            (member(2, true, Some(10)), NodeState::Follower, Some(10)),
            (member(2, false, Some(10)), NodeState::Learner, Some(10)),
            (member(2, true, Some(351)), NodeState::Unreachable, Some(10)),
            (member(2, true, None), NodeState::Unknown, None),
        ] {
            let node = node(&leader, &member, LIMIT);
            assert_eq!((node.state, node.lag), (expected, lag), "{member:?}");
        }
    }

    #[test]
    fn leader_reports_a_silent_member_as_unreachable_after_the_timeout() {
        let leader = Status { leading_for: Some(LIMIT + Duration::from_millis(1)), ..status(1, Some(1)) };
        assert_eq!(state(&leader, &member(2, true, None), LIMIT), NodeState::Unreachable);
    }

    #[test]
    fn a_peer_address_is_a_host_and_a_port() {
        for good in ["a:1", "10.0.0.1:65535", "[::1]:7201"] {
            assert!(check_address(1, good).is_ok(), "{good}");
        }
        for bad in ["a", "a:", ":1", "a:0", "a:65536", "a:x", &format!("{}:1", "a".repeat(MAX_ADDRESS_BYTES))]
        {
            assert_eq!(check_address(1, bad).unwrap_err().code(), ErrorCode::InvalidField, "{bad}");
        }
        assert!(check_address(0, "a:1").is_err());
    }

    #[test]
    fn a_follower_knows_itself_and_the_leader() {
        let follower = status(2, Some(1));
        assert_eq!(state(&follower, &member(1, true, None), LIMIT), NodeState::Leader);
        assert_eq!(state(&follower, &member(2, true, None), LIMIT), NodeState::Follower);
        assert_eq!(state(&follower, &member(3, true, None), LIMIT), NodeState::Unknown);
        assert_eq!(state(&status(2, None), &member(1, true, None), LIMIT), NodeState::Unknown);
    }
}
