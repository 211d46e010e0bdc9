//! The agents that `demo --keep` leaves running, so that every page of the console has something to show.
use super::{
    context::{Actor, DemoContext, GrantedLease, POLICY, expect, fresh_key},
    wire::{Request, Response, print_line},
};
use crate::shared::{connection::ConnectionArgs, failure::Failure, local::ClusterFile};
use clap::Args;
use futures_util::future::try_join_all;
use ringfence_client::{Call, Client};
use ringfence_protocol::Role;
use serde_json::{Value, json};
use std::{process::ExitCode, time::Duration};

const TTL_MS: u64 = 60_000;
const WAIT_MS: u64 = 300_000;
const DAY_MS: u64 = 86_400_000;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The task and scope of each agent that waits behind a holder.
const WAITERS: [(&str, &str); 3] = [
    ("roll back 9f8e7d", "release/prod-eu"),
    ("rotate the certificates", "release/prod-eu/**"),
    ("export customer 42", "tenant/42/billing"),
];

/// Run the agents that `demo --keep` leaves behind.
#[derive(Debug, Args)]
pub(crate) struct FleetArgs {
    /// URL of the target.
    #[arg(long)]
    target: String,
}

struct Fleet {
    context: DemoContext,
    file: ClusterFile,
    /// An order number that an earlier demo in the same directory is unlikely to have used.
    order: u128,
}

/// Creates the data, prints `ready`, and keeps the leases and waiters alive until the cluster stops.
pub(crate) async fn run(args: FleetArgs, cluster: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let dir = cluster
        .dir
        .as_ref()
        .ok_or_else(|| Failure::Usage("run `ringfence demo --keep` instead".to_owned()))?;
    crate::shared::token_access::check(dir)?;
    let mut file = ClusterFile::read(dir)?;
    file.nodes.retain(|node| cluster.url.contains(&node.api));
    let fleet = Fleet {
        context: DemoContext::new(&file, dir, args.target)?,
        file,
        order: 10_000 + rand::random::<u128>() % 80_000,
    };
    fleet.set_policies().await?;
    fleet.retry_a_write().await?;
    let mut runs = fleet.request_approvals().await?;
    runs.extend([fleet.charge().await?, fleet.hold_leases().await?]);
    let client = cluster.client(Role::Orchestrator)?;
    let mut waiters = Vec::new();
    for (task, scope) in WAITERS {
        let agent = fleet.agent(task).await?;
        waiters.push(keep_waiting(
            &client,
            json!({"run": agent.run, "write_set": write_set(scope), "wait_ms": WAIT_MS, "purpose": task}),
        ));
    }
    print_line("ready ")?;
    tokio::try_join!(try_join_all(waiters), keep_holding(&client, &runs)).map(|_| ExitCode::SUCCESS)
}

async fn keep_holding(client: &Client, runs: &[Actor]) -> Result<(), Failure> {
    loop {
        for Actor { run, .. } in runs {
            let heartbeat = Call::idempotent_post(format!("/v1/runs/{run}/heartbeat"), &json!({}));
            // A person may have revoked the run in the console.
            client.send(heartbeat).await.ok();
        }
        client.healthz().await?;
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Joins the queue again after a timeout. Once granted, the lease is left to expire.
async fn keep_waiting(client: &Client, request: Value) -> Result<(), Failure> {
    while client
        .send(Call::post("/v1/leases", &request).waiting(Duration::from_millis(WAIT_MS)))
        .await
        .is_err()
    {
        client.healthz().await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

fn write_set(scope: &str) -> Value {
    json!([{"scope": scope, "mode": "exclusive"}])
}

async fn succeed(request: Request, what: &str) -> Result<Response, Failure> {
    let response = request.send().await?;
    let status = if (200..300).contains(&response.status) { response.status } else { 200 };
    expect(response, status, what)
}

impl Fleet {
    fn token(&self, role: Role) -> String {
        self.file.token(role).unwrap_or_default()
    }

    fn post(&self, token: &str, path: &str, body: Value) -> Request {
        Request::new("POST", self.context.api(path)).bearer(token).json(body)
    }

    async fn agent(&self, task: &'static str) -> Result<Actor, Failure> {
        let body = json!({"name": task, "lifetime_ms": DAY_MS});
        let run =
            succeed(self.post(&self.token(Role::Orchestrator), "/v1/runs", body), "creating a run").await?;
        Ok(Actor { name: task, run: run.text("id").to_owned(), token: run.text("token").to_owned() })
    }

    async fn hold(&self, agent: &Actor, scope: &str) -> Result<GrantedLease, Failure> {
        let body = json!({"write_set": write_set(scope), "ttl_ms": TTL_MS, "purpose": agent.name});
        GrantedLease::from(&succeed(self.post(&agent.token, "/v1/leases", body), "acquiring").await?)
    }

    /// Claims an operation and returns its ID.
    async fn claim(&self, agent: &Actor, key: &str, operation: Value) -> Result<String, Failure> {
        let claim = self.post(&agent.token, "/v1/operations", operation).with("Idempotency-Key", key);
        Ok(succeed(claim, "claiming an operation").await?.text("id").to_owned())
    }

    async fn advance(&self, agent: &Actor, operation: &str, step: &str, body: Value) -> Result<(), Failure> {
        succeed(self.post(&agent.token, &format!("/v1/operations/{operation}/{step}"), body), step)
            .await
            .map(drop)
    }

    async fn set_policies(&self) -> Result<(), Failure> {
        let rule = |scope, action, reversible, show: &[&str]| {
            json!({"scope": scope, "actions": [action], "approval": "per_operation", "approve_within_ms": DAY_MS / 6,
                   "reversible": reversible, "show": show})
        };
        let rules = [
            rule("release/**", "deploy", true, &["/artifact"]),
            rule("payment/**", "refund", false, &["/amount_minor", "/currency"]),
            rule("ringfence/runs/contractor", "admit", true, &[]),
        ];
        let request =
            |method| Request::new(method, self.context.api("/v1/policies")).bearer(&self.token(Role::Admin));
        let version = succeed(request("GET"), "reading the policies").await?.etag()?;
        let put = request("PUT").with("If-Match", version).json(json!({"rules": rules}));
        succeed(put, "setting the policies").await.map(drop)
    }

    /// Sends one write twice, so that the target replays it.
    async fn retry_a_write(&self) -> Result<(), Failure> {
        let agent = self.agent("lower the severity of the prod alerts").await?;
        let held = self.hold(&agent, &format!("notification-policy/{POLICY}")).await?;
        let read = succeed(Request::new("GET", self.context.policy()), "reading the policy").await?;
        let write = self.context.patch(&held, &read.etag()?, json!({"severity": "medium"}));
        succeed(write.clone(), "the write").await?;
        succeed(write, "the retry").await?;
        self.context.release(&agent, &held).await
    }

    /// Leaves a deployment, a refund and the admission of a run waiting for approval.
    async fn request_approvals(&self) -> Result<Vec<Actor>, Failure> {
        let deployer = self.agent("roll out 4c5d6e").await?;
        let held = self.hold(&deployer, "release/prod-eu").await?;
        let command = json!({"artifact": "checkout@4c5d6e", "replicas": 12, "strategy": "canary"});
        let deploy = json!({"resource": "release/prod-eu", "action": "deploy", "command": command,
                            "expected_version": "118", "lease": held.lease});
        self.claim(&deployer, &fresh_key(), deploy).await?;

        let (support, order) =
            (self.agent("answer a support ticket").await?, format!("order-{}", self.order));
        let command = json!({"amount_minor": 12_900, "currency": "EUR", "reason": "damaged in transit"});
        let refund = json!({"resource": format!("payment/{order}"), "action": "refund", "command": command,
                            "business_key": format!("refund-{order}")});
        self.claim(&support, &fresh_key(), refund).await?;

        let token = json!({"name": "contractor", "role": "orchestrator"});
        let contractor =
            succeed(self.post(&self.token(Role::Admin), "/v1/tokens", token), "creating a token").await?;
        let run = json!({"name": "clean up unused dashboards", "allow": ["dashboard/staging/**"], "lifetime_ms": DAY_MS});
        succeed(self.post(contractor.text("secret"), "/v1/runs", run), "creating a run").await?;
        Ok(vec![deployer])
    }

    /// Charges one order with a retry, and loses the response for another. It also plays the payment service.
    async fn charge(&self) -> Result<Actor, Failure> {
        let agent = self.agent("charge the open orders").await?;
        for (order, is_lost) in [(self.order + 1, false), (self.order + 2, true)] {
            let (resource, key) = (format!("payment/order-{order}"), format!("charge-order-{order}"));
            let held = self.hold(&agent, &resource).await?;
            let command = json!({"amount_minor": 4_990, "currency": "EUR"});
            let charge =
                json!({"resource": resource, "action": "charge", "command": command, "lease": held.lease});
            let id = self.claim(&agent, &key, charge.clone()).await?;
            self.advance(&agent, &id, "start", json!({})).await?;
            if is_lost {
                self.advance(
                    &agent,
                    &id,
                    "unknown",
                    json!({"detail": "the payment service timed out after 30 s"}),
                )
                .await?;
                continue;
            }
            for stage in ["completed", "replayed"] {
                let receipt = json!({"stage": stage, "resource": resource, "action": "charge", "operation": id, "run": agent.run,
                    "lease": held.lease, "fence": held.fence, "idempotency_key": key, "status": 201});
                succeed(self.post(&self.token(Role::Target), "/v1/audit", receipt), "sending a receipt")
                    .await?;
            }
            self.advance(&agent, &id, "complete", json!({"state": "succeeded", "result": {"status": 201}}))
                .await?;
            self.claim(&agent, &key, charge).await?;
            self.context.release(&agent, &held).await?;
        }
        Ok(agent)
    }

    async fn hold_leases(&self) -> Result<Actor, Failure> {
        let agent = self.agent("migrate the billing schema").await?;
        for scope in ["tenant/41/billing", "tenant/42/**", "tenant/43/billing", "config/feature-flags"] {
            self.hold(&agent, scope).await?;
        }
        Ok(agent)
    }
}
