//! The lowest served feature level, and the work of removed kinds that an upgrade leaves open.
use crate::{
    assembled::Api,
    node::{OPERATOR, eventually},
    world::{TestRun, World},
};
use ringfence::{http::SecretHash, raft::Consensus};
use ringfence_client::{Client, RunFilter};
use ringfence_core::{
    Actor, ClientRequest, JobRequest, NewJob, OperationRequest, RequestKey, RequestKind, level::MIN_SERVED,
};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Fingerprint, LeaseId, OperationId, RunId, TokenId,
    api::{CreateOperation, TokenRole},
};
use serde_json::{Value, from_value, json};
use std::time::Duration;

const SAGA: OperationId = OperationId::from_bits(1);
const SAGA_APPROVAL: ApprovalId = ApprovalId::from_bits(2);
const ASSIGNMENT: RunId = RunId::from_bits(3);

/// Proposes a request as a node of the previous release would, without the checks of today's handlers.
async fn store(consensus: &Consensus, actor: Actor, key: Option<&str>, operation: RequestKind) {
    let key = key
        .map(|key| RequestKey { key: key.to_owned(), fingerprint: operation.fingerprint("POST", "/", None) });
    let request = ClientRequest { actor, key, operation, request_id: None, lookup: None };
    consensus.propose(request).await.unwrap().0.unwrap();
}

fn saga() -> Value {
    let step = json!({"resource": "release/a", "action": "set", "command": 2, "compensation": {"action": "set", "command": 1}});
    json!({"resource": "release/all", "action": "move", "steps": [step]})
}

async fn store_saga(consensus: &Consensus, run: &TestRun) {
    let spec: Box<CreateOperation> = from_value(saga()).unwrap();
    let fingerprint =
        Fingerprint::of(&"default".parse().unwrap(), &spec.resource, &spec.action, &saga()).unwrap();
    let claim = OperationRequest::Claim { id: SAGA, approval: SAGA_APPROVAL, fingerprint, spec };
    store(
        consensus,
        Actor::Run(run.id.parse().unwrap()),
        Some("saga"),
        RequestKind::Operation(Box::new(claim)),
    )
    .await;
}

/// Waits until the cluster's health reports this many kinds of open work, and returns their messages.
async fn open_work(world: &World, count: usize) -> Vec<String> {
    eventually("the health is current", async || {
        let health = world.get("/v1/cluster/health").by(OPERATOR).send().await.done(200);
        let problems = health["problems"].as_array().into_iter().flatten();
        let open = problems.filter(|problem| problem["check"] == "upgrade");
        let messages: Vec<_> = open.map(|problem| problem["message"].as_str().unwrap().to_owned()).collect();
        (messages.len() == count).then_some(messages)
    })
    .await
}

#[tokio::test]
async fn a_cluster_below_the_served_level_answers_only_its_operator() {
    let (nodes, consensus) = Api::single_node(Some(MIN_SERVED - 1)).await;
    let world = World::of(nodes).await;
    eventually("the cluster is founded", async || {
        consensus
            .read(|state, _| (state.identity().is_some() && state.level() == MIN_SERVED - 1).then_some(()))
    })
    .await;
    let admin = format!("rft_{}", "a".repeat(43));
    let token = RequestKind::CreateToken {
        id: TokenId::from_bits(1),
        tenant: "default".parse().ok(),
        role: TokenRole::Admin,
        name: "root".parse().unwrap(),
        secret_hash: *SecretHash::of(&admin).bytes(),
    };
    store(&consensus, Actor::Operator, None, token).await;

    for request in [
        world.get("/readyz"),
        world.post("/v1/tokens", &json!({"name": "new", "role": "auditor"})).by(&admin),
        world.get("/v1/leases?consistency=stale").by(&admin),
        world.get("/v1/watch").by(&admin),
    ] {
        let problem = request.send().await.refused(ErrorCode::NoLeader);
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("feature level") && detail.contains("ringfence cluster remove"), "{detail}");
    }

    let builder = Client::builder().node(format!("http://{}", world.address(0))).token(&admin);
    let over_frames = builder.multiplexed().deadline(Duration::from_secs(2)).build().unwrap();
    eventually("a client that has retried gets the remedy", async || {
        let error = over_frames.api().runs(&RunFilter::default()).await.unwrap_err();
        error.to_string().contains("feature level").then_some(())
    })
    .await;

    for path in ["/healthz", "/metrics", "/v1/cluster", "/v1/cluster/health", "/v1/cluster/backup"] {
        world.get(path).by(OPERATOR).send().await.done(200);
    }
    world.post("/v1/cluster/leader", &json!({"node": 1})).by(OPERATOR).send().await.done(200);
}

#[tokio::test]
async fn a_new_saga_is_rejected_but_an_empty_list_of_steps_is_accepted() {
    let world = World::start().await;
    let run = world.run().await;
    let create = |body: &Value| world.post("/v1/operations", body).by(&run.token).key("move").send();

    assert_eq!(create(&saga()).await.refused(ErrorCode::InvalidField)["field"], "steps");
    create(&json!({"resource": "release/all", "action": "move", "command": 1, "steps": []})).await.done(201);
}

#[tokio::test]
async fn a_stored_saga_is_shown_and_canceled_but_gets_no_statement_and_no_start() {
    let (nodes, consensus) = Api::single_node(Some(MIN_SERVED)).await;
    let world = World::of(nodes).await.with_tokens().await;
    world.put_policies(&json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).await;
    let approver = world.token(&world.admin, "default", "approver", "alice").await;
    let run = world.run().await;
    store_saga(&consensus, &run).await;

    let path = format!("/v1/operations/{SAGA}");
    let shown = world.get(&path).by(&run.token).send().await.done(200);
    assert_eq!(shown["steps"][0]["resource"], "release/a");
    assert!(open_work(&world, 1).await[0].contains(&SAGA.to_string()));

    let decision = json!({"fingerprint": shown["fingerprint"]});
    let approve = world.post(&format!("/v1/approvals/{SAGA_APPROVAL}/approve"), &decision);
    let approved = approve.by(&approver).send().await.done(200);
    assert_eq!((&approved["statement"], &approved["step_statements"]), (&json!(null), &json!([])));

    let lease = json!({"lease": world.lease(&run, "release/all").await["id"]});
    for verb in ["start", "resume"] {
        let refused = world.post(&format!("{path}/{verb}"), &lease).by(&run.token).key(verb).send().await;
        let problem = refused.refused(ErrorCode::InvalidTransition);
        assert!(problem["detail"].as_str().unwrap().contains("use a job"), "{problem}");
    }

    world.post(&format!("{path}/cancel"), &json!({})).by(&run.token).send().await.done(200);
    open_work(&world, 0).await;
}

#[tokio::test]
async fn a_non_strict_assignment_is_rejected_but_a_stored_one_can_be_finished() {
    let (nodes, consensus) = Api::single_node(Some(MIN_SERVED)).await;
    let world = World::of(nodes).await.with_tokens().await;
    let mut body = json!({"job": "ship", "write_set": [{"scope": "order/42", "mode": "exclusive"}]});
    let refused = world.post("/v1/assignments", &body).by(&world.orchestrator).send().await;
    assert_eq!(refused.refused(ErrorCode::InvalidField)["field"], "strict");

    let new = NewJob {
        id: ASSIGNMENT,
        reservation: LeaseId::from_bits(4),
        job: "stored".parse().unwrap(),
        write_set: from_value(body["write_set"].clone()).unwrap(),
        pool: Vec::new().into(),
        workers: Vec::new(),
        allow: None,
        expires_in_ms: 600_000,
        wait_ms: 0,
        lifetime_ms: 600_000,
        max_attempts: None,
    };
    let token = consensus.read(|state, _| state.token_by_hash(SecretHash::of(&world.orchestrator).bytes()));
    let request = RequestKind::Job(Box::new(JobRequest::Create(new)));
    store(&consensus, Actor::Token(token.unwrap()), None, request).await;
    assert!(open_work(&world, 1).await[0].contains(&ASSIGNMENT.to_string()));

    let path = format!("/v1/assignments/{ASSIGNMENT}");
    let take = world.post(&format!("{path}/take"), &json!({"strict": true}));
    let worker = take.by(&world.orchestrator).send().await.done(200);
    world
        .post(&format!("{path}/finish"), &json!({}))
        .by(worker["token"].as_str().unwrap())
        .send()
        .await
        .done(200);

    body["strict"] = json!(true);
    world.post("/v1/assignments", &body).by(&world.orchestrator).send().await.done(200);
    open_work(&world, 0).await;
}
