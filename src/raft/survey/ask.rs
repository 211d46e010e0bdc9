//! Asks all members every second, and acts on what they tell.
use super::{
    Description,
    judge::{self, Verdict},
};
use crate::{
    raft::{
        background::blocking,
        peer::{
            connection::{Connection, PeerError},
            hello::{HelloRefusal, Purpose},
            message::{ForwardAnswer, ForwardCall, Numbered},
        },
        shared::Shared,
        types::Member,
    },
    storage::diverged::Diverged,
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

const EVERY: Duration = Duration::from_secs(1);
const ANSWER_LIMIT: Duration = Duration::from_millis(500);

/// Asks until this node has to stop: then it returns.
pub(in crate::raft) async fn run(shared: Arc<Shared>, data_dir: PathBuf) {
    let mut connections = BTreeMap::new();
    let mut rounds = interval(EVERY);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        shared.myself.set_level(shared.replica.read(|state, _| state.level()));
        ask_all(&shared, &mut connections).await;
        choose_key(&shared);
        if let Some(found) = differs(&shared) {
            stop(&found, data_dir).await;
            return;
        }
    }
}

async fn ask_all(shared: &Shared, connections: &mut BTreeMap<u64, Connection>) {
    let others = others(shared);
    shared.survey.keep_only(|node| others.contains_key(&node));
    let asked = others.into_iter().map(|(node, member)| {
        let kept = connections.remove(&node);
        async move { (node, ask(shared, node, &member, kept).await) }
    });
    let answers = join_all(asked).await;
    connections.clear();
    for (node, answer) in answers {
        match answer {
            Ok((connection, said)) => {
                connections.insert(node, connection);
                shared.survey.note(node, said);
            }
            Err(PeerError::Refused { refusal, .. })
                if refusal == (HelloRefusal::Removed { node: shared.myself.get().node }) =>
            {
                shared.myself.set_removed();
            }
            Err(error) => tracing::debug!(node, %error, "a member does not tell of itself"),
        }
    }
}

/// Returns the feature level that all members of a new cluster support, if it can be determined.
pub(in crate::raft) async fn founding_level(shared: &Shared) -> Option<u32> {
    if let Some(level) = shared.survey.founding_level.get() {
        return Some(*level);
    }
    ask_all(shared, &mut BTreeMap::new()).await;
    let members: Vec<u64> = others(shared).into_keys().collect();
    judge::level(shared.survey.max_level, &members, &shared.survey.known())
}

/// Whether a node says at this moment that its journals are whole.
pub(in crate::raft) async fn has_journals(shared: &Shared, node: u64, member: &Member) -> bool {
    ask(shared, node, member, None).await.is_ok_and(|(_, said)| said.has_journals)
}

async fn ask(
    shared: &Shared,
    node: u64,
    member: &Member,
    kept: Option<Connection>,
) -> Result<(Connection, Description), PeerError> {
    let mut connection = match kept.filter(|kept| kept.address == member.peer) {
        Some(kept) => kept,
        None => {
            let hello = shared.myself.hello(node, member, Purpose::Forward);
            Connection::open(&shared.myself.transport, &member.peer, &hello, ANSWER_LIMIT).await?.0
        }
    };
    let question = Numbered { id: 0, body: ForwardCall::Describe };
    let answer: Numbered<ForwardAnswer> = connection.ask(&question, ANSWER_LIMIT).await?;
    match answer.body {
        ForwardAnswer::Described(said) => Ok((connection, said)),
        ForwardAnswer::Proposed(_)
        | ForwardAnswer::ReadPoint(_)
        | ForwardAnswer::Members(_)
        | ForwardAnswer::Journal(_) => Err(PeerError::Broken {
            address: connection.address,
            source: std::io::ErrorKind::InvalidData.into(),
        }),
    }
}

/// All members but this node.
pub(in crate::raft) fn others(shared: &Shared) -> BTreeMap<u64, Member> {
    let me = shared.myself.get().node;
    let server = shared.server.borrow_watched();
    let members = server.membership_config.nodes().filter(|(id, _)| **id != me);
    members.map(|(id, member)| (*id, member.clone())).collect()
}

fn voters(shared: &Shared) -> Vec<u64> {
    shared.server.borrow_watched().membership_config.voter_ids().collect()
}

fn choose_key(shared: &Shared) {
    let survey = &shared.survey;
    let me = shared.myself.get().node;
    let others: Vec<u64> = voters(shared).into_iter().filter(|voter| *voter != me).collect();
    let common = judge::signing_key(&survey.kids, &others, &survey.known());
    metrics::gauge!("ringfence_signing_key_common").set(if common.is_some() { 1.0 } else { 0.0 });
    let chosen = common.unwrap_or(0);
    if survey.signing.swap(chosen, Ordering::Relaxed) != chosen {
        tracing::info!(kid = survey.kids.get(chosen), "signing with another key");
    }
    if common.is_none() {
        tracing::error!(
            "no key in signing.key_files is published by all nodes: grants of this one may be refused"
        );
    }
}

/// What this node has to stop for.
fn differs(shared: &Shared) -> Option<Diverged> {
    let survey = &shared.survey;
    let (me, voters) = (shared.myself.get().node, voters(shared));
    let mine = survey.describe().digests;
    match judge::states(me, &mine, &voters, &survey.present()) {
        Verdict::Fine => None,
        Verdict::Outvoted { index, digest, majority } => {
            Some(Diverged { index, digest: digest.to_string(), majority: Some(majority.to_string()) })
        }
        Verdict::Split { index, digest } => {
            Some(Diverged { index, digest: digest.to_string(), majority: None })
        }
    }
}

async fn stop(found: &Diverged, data_dir: PathBuf) {
    metrics::counter!("ringfence_state_diverged_total").increment(1);
    tracing::error!(
        index = found.index,
        digest = found.digest,
        majority = found.majority,
        "this node's state is not the cluster's: stopping; {}",
        crate::storage::RECOVERY_ADVICE
    );
    let marker = found.clone();
    let marked = blocking(move || marker.mark(&data_dir)).await;
    if let Err(error) = marked.and_then(|marked| marked) {
        tracing::error!(%error, "the data folder could not be marked: do not start this node again");
    }
}
