//! Secrets that pass through a cluster must not leak.
use crate::harness::{
    cluster::{Cluster, code, exclusive},
    until,
};
use ringfence_client::{AuditFilter, Call, RunFilter, fresh_key};
use ringfence_protocol::{
    ErrorCode,
    api::{CompleteOperation, CreateOperation, Ending, Lease},
    idempotency::IdempotencyKey,
};
use std::fs;

const PASSWORD: &str = "canary-in-a-command";
const KEY: &str = "canary-in-a-key-0123456789abcdef";
const STRANGER: &str = "canary-of-a-stranger";

fn deploy(password: &str) -> CreateOperation {
    serde_json::from_value(serde_json::json!({
        "resource": "svc/orders", "action": "deploy", "command": {"password": password},
    }))
    .unwrap()
}

#[tokio::test]
async fn secrets_never_appear_in_logs_metrics_journals_or_errors() {
    let mut cluster = Cluster::start().await;
    for id in 1..=3 {
        cluster.terminate(id);
        cluster.spawn_talkative(id);
    }
    let (run, client) = cluster.run().await;
    let key = IdempotencyKey::from_text(KEY).unwrap();
    let request = exclusive("svc/orders", 60_000);
    let lease = until(async || client.api().acquire(&request, Some(key.clone())).await.ok()).await.body;
    let operation =
        until(async || client.api().create_operation(&deploy(PASSWORD), fresh_key()).await.ok()).await;
    client.api().start_operation(operation.body.id, Some(lease.id), None).await.unwrap();
    let done = CompleteOperation { state: Ending::Succeeded, result: None };
    client.api().complete_operation(operation.body.id, &done).await.unwrap();

    let other = client.api().acquire(&exclusive("svc/other", 60_000), Some(key)).await;
    let stranger = cluster.client(STRANGER).api().runs(&RunFilter::default()).await;
    let unknown = Call::post("/v1/leases", &serde_json::json!({"write_set": [], "password": PASSWORD}));
    let unknown = client.ask::<Lease>(unknown).await;
    let of_another_type = Call::post("/v1/leases", &serde_json::json!({"write_set": [], "ttl_ms": PASSWORD}));
    let of_another_type = client.ask::<Lease>(of_another_type).await;
    let no_such_mode = serde_json::json!({"write_set": [{"scope": "svc/a", "mode": PASSWORD}]});
    let no_such_mode = client.ask::<Lease>(Call::post("/v1/leases", &no_such_mode)).await;
    let words = [
        other.as_ref().err(),
        stranger.as_ref().err(),
        unknown.as_ref().err(),
        of_another_type.as_ref().err(),
        no_such_mode.as_ref().err(),
    ];
    let mut said: String = words.into_iter().flatten().map(ToString::to_string).collect();
    assert_eq!(code(other), Some(ErrorCode::FingerprintConflict));
    assert_eq!(code(stranger), Some(ErrorCode::Unauthenticated));
    assert_eq!(code(unknown), Some(ErrorCode::UnknownField));
    assert_eq!(code(of_another_type), Some(ErrorCode::InvalidField));
    assert_eq!(code(no_such_mode), Some(ErrorCode::InvalidField));

    let auditor = cluster.client(&cluster.token(&cluster.operator, "auditor").await);
    let journal = until(async || {
        let page = auditor.audit(&AuditFilter::default()).await.ok()?.body;
        let reported = page.items.iter().filter(|record| record.operation == Some(operation.body.id)).count();
        (reported >= 3).then(|| serde_json::to_string(&page.items).unwrap())
    });
    said += &journal.await;
    for id in 1..=3 {
        said += &cluster.metrics(id).await.unwrap();
        said += &cluster.log(id);
    }
    for there in ["operation.create", "ringfence_raft_term", "DEBUG"] {
        assert!(said.contains(there), "journal, metrics and logs have to be looked at: {there}");
    }
    let signing = fs::read_to_string(cluster.root().join("signing.pem")).unwrap();
    let audit_key = fs::read_to_string(cluster.root().join("audit.key")).unwrap();
    let secrets = [
        PASSWORD,
        KEY,
        STRANGER,
        &cluster.operator,
        &cluster.orchestrator,
        run.token.as_deref().unwrap(),
        lease.grant.as_deref().unwrap(),
        signing.lines().nth(1).unwrap(),
        audit_key.trim(),
    ];
    for secret in secrets {
        let found = said.find(secret).map(|at| said[at.saturating_sub(200)..at].to_owned());
        assert_eq!(found, None, "{secret} was found");
    }
}
