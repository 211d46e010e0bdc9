//! Operations on a real cluster: one key creates one operation despite node failures.
use crate::harness::{
    cluster::{Cluster, acquire, code},
    until,
};
use ringfence_client::{Client, OperationFilter, fresh_key};
use ringfence_protocol::{
    ErrorCode, OperationState,
    api::{ClaimOutcome, CompleteOperation, CreateOperation, Ending},
};
use rustix::process::Signal;
use std::time::Duration;
use tokio::{sync::mpsc, task::JoinSet};

const CLAIMS: usize = 100;

fn deploy(artifact: &str) -> CreateOperation {
    serde_json::from_value(serde_json::json!({
        "resource": "release/prod-eu", "action": "deploy", "command": {"artifact": artifact},
    }))
    .unwrap()
}

/// Returns one client per node, each preferring that node.
fn clients(cluster: &Cluster, token: &str) -> Vec<Client> {
    let order = |first: u64| (0..3).map(move |at| (first + at) % 3 + 1);
    let client = |first| {
        let nodes = order(first).map(|id| cluster.api(id).to_owned());
        Client::builder().nodes(nodes).token(token).deadline(Duration::from_secs(30)).build().unwrap()
    };
    (0..3).map(client).collect()
}

#[tokio::test]
async fn hundred_claims_of_one_key_create_one_operation_across_a_leader_kill() {
    let mut cluster = Cluster::start().await;
    let (run, client) = cluster.run().await;
    until(async || client.api().create_operation(&deploy("first"), fresh_key()).await.ok()).await;
    let clients = clients(&cluster, run.token.as_deref().unwrap());
    let leader = cluster.leader().await;
    let key = fresh_key();
    let (responded, mut first) = mpsc::channel(CLAIMS);
    let mut claims = JoinSet::new();
    let mut claim = |at: usize| {
        let (client, key, responded) = (clients[at % clients.len()].clone(), key.clone(), responded.clone());
        claims.spawn(async move {
            let operation = client.api().create_operation(&deploy("a"), key).await.unwrap().body;
            responded.send(()).await.unwrap();
            operation
        });
    };
    (0..CLAIMS / 2).for_each(&mut claim);
    // One claim has completed and others are in flight. Later claims get no response from this leader.
    first.recv().await.unwrap();
    cluster.signal(leader, Signal::STOP);
    (CLAIMS / 2..CLAIMS).for_each(&mut claim);
    cluster.kill(leader);
    let operations = claims.join_all().await;
    let created = operations.iter().filter(|operation| operation.outcome == Some(ClaimOutcome::Created));
    let replayed = operations.iter().filter(|operation| operation.outcome == Some(ClaimOutcome::Replayed));
    let (created, replayed) = (created.count(), replayed.count());
    println!("{created} created, {replayed} replayed");
    // The winner may have lost its response with the leader and then received a replay.
    assert!(created <= 1 && created + replayed == CLAIMS);
    assert!(operations.iter().all(|operation| operation.id == operations[0].id));
    let filter = OperationFilter { run: Some(run.id), ..OperationFilter::default() };
    let all = until(async || client.api().operations(&filter).await.ok()).await.body;
    assert_eq!(all.items.len(), 2, "the first one, and one for a hundred claims");
}

#[tokio::test]
async fn operation_has_one_executor_across_a_leader_kill() {
    let mut cluster = Cluster::start().await;
    let (run, client) = cluster.run().await;
    let lease = acquire(&client, "release/prod-eu", 60_000).await;
    let claimed =
        until(async || client.api().create_operation(&deploy("a"), fresh_key()).await.ok()).await.body;
    let mut starts = JoinSet::new();
    for client in clients(&cluster, run.token.as_deref().unwrap()).into_iter().cycle().take(12) {
        starts.spawn(async move { client.api().start_operation(claimed.id, Some(lease.id), None).await });
    }
    let started = starts.join_all().await;
    let refused = started.iter().filter(|response| response.is_err()).count();
    assert_eq!(refused, 11, "copies of one worker, with one run and one lease, are still copies");
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let again = until(async || {
        let refused = code(client.api().start_operation(claimed.id, Some(lease.id), None).await);
        refused.filter(|code| *code != ErrorCode::NoLeader)
    });
    assert_eq!(again.await, ErrorCode::OperationInProgress);
    client.api().release(lease.id).await.unwrap();
    assert_eq!(client.api().operation(claimed.id).await.unwrap().body.state, OperationState::Unknown);
    let ending = CompleteOperation { state: Ending::Succeeded, result: None };
    client.api().complete_operation(claimed.id, &ending).await.unwrap();
}
