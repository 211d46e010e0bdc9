//! Archived operations remain available through every lookup, on every node, after restarts and replacements.
use crate::{
    cluster::members::take_in,
    harness::{
        cluster::{Cluster, acquire, code},
        until,
    },
};
use ringfence_client::{Client, OperationFilter, fresh_key};
use ringfence_core::limits::MAX_RECENT_OPERATIONS;
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, RunId,
    api::{ClaimOutcome, CompleteOperation, CreateOperation, Ending, Operation},
    idempotency::IdempotencyKey,
};
use serde_json::json;
use tokio::task::JoinSet;

/// Number of workers that end operations concurrently.
const WORKERS: usize = 16;

fn operation_spec(resource: &str, business_key: Option<&str>, command: &str) -> CreateOperation {
    let body =
        json!({"resource": resource, "action": "create", "command": command, "business_key": business_key});
    serde_json::from_value(body).unwrap()
}

/// Ends enough operations to archive all earlier ones.
async fn end_many(client: &Client) {
    let mut workers = JoinSet::new();
    for worker in 0..WORKERS {
        let client = client.clone();
        workers.spawn(async move {
            for number in 0..=MAX_RECENT_OPERATIONS / WORKERS {
                let spec = operation_spec(&format!("other/{worker}-{number}"), None, "nothing");
                let claimed = client.api().create_operation(&spec, fresh_key()).await.unwrap().body;
                client.api().cancel_operation(claimed.id).await.unwrap();
            }
        });
    }
    workers.join_all().await;
}

async fn archived(cluster: &Cluster, node: u64) -> Option<u64> {
    let metrics = cluster.metrics(node).await?;
    let line = metrics.lines().find_map(|line| line.strip_prefix("ringfence_archived_operations "))?;
    line.trim().parse().ok()
}

/// A successful operation and the values by which it can be looked up.
struct Known {
    key: IdempotencyKey,
    run: RunId,
    operation: Operation,
}

impl Known {
    async fn new(cluster: &Cluster) -> Self {
        let (run, client) = cluster.run().await;
        let lease = acquire(&client, "ticket/1", 600_000).await;
        let (spec, key) = (operation_spec("ticket/1", Some("event-1"), "first"), fresh_key());
        let claim = async || client.api().create_operation(&spec, key.clone()).await.ok();
        let id = until(claim).await.body.id;
        client.api().start_operation(id, Some(lease.id), None).await.unwrap();
        let result = serde_json::from_value(json!({"status": 201, "reference": "T-1"})).unwrap();
        let ending = CompleteOperation { state: Ending::Succeeded, result: Some(result) };
        let operation = client.api().complete_operation(id, &ending).await.unwrap().body;
        Self { key, run: run.id, operation }
    }

    fn filters(&self) -> Vec<OperationFilter> {
        let any = OperationFilter::default;
        vec![
            OperationFilter { key: Some(self.key.clone()), ..any() },
            OperationFilter { business_key: "event-1".parse().ok(), ..any() },
            OperationFilter { run: Some(self.run), ..any() },
            OperationFilter { resource: "ticket/1".parse().ok(), ..any() },
            OperationFilter { state: Some(OperationState::Succeeded), ..any() },
        ]
    }

    /// Asserts that the node has archived the operation and can find it.
    async fn is_found_on(&self, cluster: &Cluster, node: u64) {
        until(async || archived(cluster, node).await.filter(|archived| *archived > 0)).await;
        let client = cluster.client_of(node, &cluster.orchestrator);
        let ready = async || client.api().operation(self.operation.id).await.ok();
        assert_eq!(until(ready).await.body, self.operation, "node {node}");
        for filter in self.filters() {
            let found = client.api().operations(&filter).await.unwrap().body;
            assert_eq!(found.items, std::slice::from_ref(&self.operation), "node {node}, by {filter:?}");
        }
        self.key_is_recognized(&client).await;
    }

    async fn key_is_recognized(&self, client: &Client) {
        let claim = async |business_key, command, key| {
            client.api().create_operation(&operation_spec("ticket/1", business_key, command), key).await
        };
        let again = claim(Some("event-1"), "first", self.key.clone()).await.unwrap().body;
        assert_eq!(again, self.with_outcome(ClaimOutcome::Replayed));
        let other = claim(Some("event-1"), "second", self.key.clone()).await;
        assert_eq!(code(other), Some(ErrorCode::FingerprintConflict));
        let reused = claim(Some("event-1"), "second", fresh_key()).await.unwrap().body;
        assert_eq!(reused, self.with_outcome(ClaimOutcome::Reused));
    }

    fn with_outcome(&self, outcome: ClaimOutcome) -> Operation {
        let mut operation = self.operation.clone();
        operation.outcome = Some(outcome);
        operation
    }
}

/// All ids, page by page.
async fn all(client: &Client) -> Vec<OperationId> {
    let (mut filter, mut ids) = (OperationFilter::default(), Vec::new());
    loop {
        let page = client.api().operations(&filter).await.unwrap().body;
        ids.extend(page.items.iter().map(|operation| operation.id));
        filter.page.cursor = page.next_cursor;
        if filter.page.cursor.is_none() {
            return ids;
        }
    }
}

#[tokio::test]
async fn archived_operation_is_found_after_restarts_and_node_replacement() {
    let mut cluster = Cluster::start_with_short_logs().await;
    let known = Known::new(&cluster).await;
    end_many(&cluster.client(&cluster.orchestrator)).await;
    for node in 1..=3 {
        known.is_found_on(&cluster, node).await;
    }
    let listed = all(&cluster.client(&cluster.orchestrator)).await;
    assert!(listed.len() > MAX_RECENT_OPERATIONS && listed.is_sorted(), "{}", listed.len());

    for node in 1..=3 {
        cluster.terminate(node);
    }
    for node in 1..=3 {
        cluster.spawn(node, false);
    }
    for node in 1..=3 {
        known.is_found_on(&cluster, node).await;
    }

    let newcomer = cluster.spawn_newcomer();
    take_in(&cluster, newcomer).await;
    let leaves = cluster.leader().await % 3 + 1;
    until(async || {
        let removed = cluster.ringfence(&["cluster", "remove", &leaves.to_string()]).await;
        removed.status.success().then_some(())
    })
    .await;
    known.is_found_on(&cluster, newcomer).await;
    assert_eq!(all(&cluster.client_of(newcomer, &cluster.orchestrator)).await, listed);
}
