//! Polls the status of all members every second and acts on the responses.
use super::{
    PeerStatus,
    verdict::{self, Verdict},
};
use crate::{
    raft::{
        adapter::types::Member,
        background::blocking,
        shared::Shared,
        transport::{
            connection::{Connection, PeerError},
            handshake::{HelloRefusal, Purpose},
            links::CONNECT_ROUND_TRIPS,
            message::{Envelope, ForwardRequest, ForwardResponse},
        },
    },
    storage::diverged::DivergenceMarker,
};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the timeout for connecting to a peer, or for one query.
pub(super) fn query_timeout(shared: &Shared, node: u64) -> Duration {
    RESPONSE_TIMEOUT + CONNECT_ROUND_TRIPS * shared.local_identity.links.round_trip(node)
}

/// Runs the polling loop. Returns only if this node must stop because of state divergence.
pub(crate) async fn run(shared: Arc<Shared>, data_dir: PathBuf) {
    let mut connections = BTreeMap::new();
    let mut rounds = interval(POLL_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        poll_all(&shared, &mut connections).await;
        choose_key(&shared);
        if let Some(found) = detect_divergence(&shared) {
            record_divergence(&found, data_dir).await;
            return;
        }
    }
}

async fn poll_all(shared: &Shared, connections: &mut BTreeMap<u64, Connection>) {
    let others = others(shared);
    shared.peer_status.retain_members(|node| others.contains_key(&node));
    let asked = others.into_iter().map(|(node, member)| {
        let kept = connections.remove(&node);
        async move { (node, poll_peer(shared, node, &member, kept).await) }
    });
    let responses = join_all(asked).await;
    connections.clear();
    for (node, response) in responses {
        match response {
            Ok((connection, said)) => {
                connections.insert(node, connection);
                shared.peer_status.record_status(node, said);
            }
            Err(PeerError::Refused { refusal, .. })
                if refusal == (HelloRefusal::Removed { node: shared.local_identity.node() }) =>
            {
                shared.local_identity.set_removed();
            }
            Err(error) => tracing::debug!(node, %error, "failed to poll a member's status"),
        }
    }
}

/// Returns the feature level that all members of a new cluster support, if it can be determined.
pub(crate) async fn founding_level(shared: &Shared) -> Option<u32> {
    if let Some(level) = shared.peer_status.founding_level.get() {
        return Some(*level);
    }
    poll_all(shared, &mut BTreeMap::new()).await;
    let members: Vec<u64> = others(shared).into_keys().collect();
    verdict::level(shared.peer_status.max_level, &members, &shared.peer_status.latest_reports())
}

/// Queries whether a node's journals are complete.
pub(crate) async fn has_journals(shared: &Shared, node: u64, member: &Member) -> bool {
    poll_peer(shared, node, member, None).await.is_ok_and(|(_, said)| said.has_journals)
}

pub(super) async fn poll_peer(
    shared: &Shared,
    node: u64,
    member: &Member,
    kept: Option<Connection>,
) -> Result<(Connection, PeerStatus), PeerError> {
    let mut connection = match kept.filter(|kept| kept.address == member.peer) {
        Some(kept) => kept,
        None => {
            let hello = shared.local_identity.hello(node, member, Purpose::Forward);
            Connection::open(
                &shared.local_identity.transport,
                &member.peer,
                &hello,
                query_timeout(shared, node),
            )
            .await?
            .0
        }
    };
    let question = Envelope { id: 0, body: ForwardRequest::Describe };
    let response: Envelope<ForwardResponse> =
        connection.send_request(&question, query_timeout(shared, node)).await?;
    match response.body {
        ForwardResponse::Described(said) => Ok((connection, said)),
        ForwardResponse::Proposed(_)
        | ForwardResponse::ReadPoint(_)
        | ForwardResponse::Members(_)
        | ForwardResponse::Health(_)
        | ForwardResponse::Gateways(_)
        | ForwardResponse::Granted(_)
        | ForwardResponse::Journal(_) => Err(PeerError::Broken {
            address: connection.address,
            source: std::io::ErrorKind::InvalidData.into(),
        }),
    }
}

/// Returns all members except this node.
pub(crate) fn others(shared: &Shared) -> BTreeMap<u64, Member> {
    let me = shared.local_identity.node();
    let server = shared.server.borrow_watched();
    let members = server.membership_config.nodes().filter(|(id, _)| **id != me);
    members.map(|(id, member)| (*id, member.clone())).collect()
}

fn voters(shared: &Shared) -> Vec<u64> {
    shared.server.borrow_watched().membership_config.voter_ids().collect()
}

fn choose_key(shared: &Shared) {
    let peer_status = &shared.peer_status;
    let me = shared.local_identity.node();
    let others: Vec<u64> = voters(shared).into_iter().filter(|voter| *voter != me).collect();
    let common = verdict::signing_key(&peer_status.kids, &others, &peer_status.latest_reports());
    metrics::gauge!("ringfence_signing_key_common").set(if common.is_some() { 1.0 } else { 0.0 });
    let chosen = common.unwrap_or(0);
    if peer_status.signing.swap(chosen, Ordering::Relaxed) != chosen {
        tracing::info!(kid = peer_status.kids.get(chosen), "switched the signing key");
    }
    if common.is_none() {
        tracing::error!(
            "no key in signing.key_files is published by all nodes, so this node's grants may be \
             rejected; configure a common key on all nodes"
        );
    }
}

/// Returns the state divergence that requires this node to stop, if any.
fn detect_divergence(shared: &Shared) -> Option<DivergenceMarker> {
    let peer_status = &shared.peer_status;
    let (me, voters) = (shared.local_identity.node(), voters(shared));
    let mine = peer_status.describe().digests;
    match verdict::compare_states(me, &mine, &voters, &peer_status.fresh_reports()) {
        Verdict::Fine => None,
        Verdict::Outvoted { index, digest, majority } => {
            Some(DivergenceMarker { index, digest: digest.to_string(), majority: Some(majority.to_string()) })
        }
        Verdict::Split { index, digest } => {
            Some(DivergenceMarker { index, digest: digest.to_string(), majority: None })
        }
    }
}

async fn record_divergence(found: &DivergenceMarker, data_dir: PathBuf) {
    metrics::counter!("ringfence_state_diverged_total").increment(1);
    tracing::error!(
        index = found.index,
        digest = found.digest,
        majority = found.majority,
        "this node's state has diverged from the cluster; stopping; {}",
        crate::storage::RECOVERY_ADVICE
    );
    let marker = found.clone();
    let flagged = blocking(move || marker.flag(&data_dir)).await;
    if let Err(error) = flagged.and_then(|flagged| flagged) {
        tracing::error!(%error, "failed to flag the data directory as diverged; do not restart this node");
    }
}
