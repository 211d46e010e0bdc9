//! State shared by the scenarios: runs, their leases, and the notification policy that they update.
use super::wire::{Request, Response, print_detail};
use crate::shared::{
    failure::Failure,
    local::{ClusterFile, LocalNode},
};
use ringfence_client::Client;
use ringfence_protocol::Role;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::process::Command;

/// ID of the notification policy that the scenarios update.
pub(super) const POLICY: &str = "prod-alerts";
/// A TTL longer than any scenario, so that no lease expires by accident.
pub(super) const LONG_TTL_MS: u64 = 60_000;

/// The cluster and the target.
#[derive(Debug)]
pub(super) struct DemoContext {
    /// The running nodes.
    pub(super) nodes: Vec<LocalNode>,
    orchestrator: String,
    dir: PathBuf,
    /// The target's address.
    pub(super) target: String,
}

/// One run.
#[derive(Debug)]
pub(super) struct Actor {
    pub(super) name: &'static str,
    pub(super) run: String,
    pub(super) token: String,
}

/// A lease that a run was granted.
#[derive(Debug)]
pub(super) struct GrantedLease {
    pub(super) lease: String,
    pub(super) fence: u64,
    pub(super) grant: String,
}

impl DemoContext {
    pub(super) fn new(file: &ClusterFile, dir: &Path, target: String) -> Result<Self, Failure> {
        let missing = || Failure::Local("cluster.json has no orchestrator token; use a new --dir".to_owned());
        let orchestrator = file.token(Role::Orchestrator).ok_or_else(missing)?;
        Ok(Self { nodes: file.nodes.clone(), orchestrator, dir: dir.to_owned(), target })
    }

    /// Returns the URL of `path` on the first running node.
    pub(super) fn api(&self, path: &str) -> String {
        let node = self.nodes.first().map(|node| node.api.as_str()).unwrap_or_default();
        format!("{node}{path}")
    }

    /// Returns the URL of the policy on the target.
    pub(super) fn policy(&self) -> String {
        format!("{}/v1/notification-policies/{POLICY}", self.target)
    }

    /// Returns a client with the orchestrator token.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        Client::new(self.nodes.iter().map(|node| node.api.clone()), &self.orchestrator)
            .map_err(|error| Failure::local("failed to create the API client", error))
    }

    /// Prepares a `ringfence` command that uses the demo's cluster.
    pub(super) fn command(&self) -> Result<Command, Failure> {
        let mut command = Command::new(executable()?);
        // The user's environment may name another cluster, gateway or run.
        for name in ["RINGFENCE_URL", "RINGFENCE_TOKEN", "RINGFENCE_GATEWAY_URL", "RINGFENCE_JOIN"] {
            command.env_remove(name);
        }
        command.env("RINGFENCE_DIR", &self.dir).current_dir(&self.dir);
        command.process_group(0).kill_on_drop(true).stdin(Stdio::null());
        Ok(command)
    }

    /// Builds a request with the orchestrator token.
    pub(super) fn orchestrator_request(&self, method: &'static str, path: &str) -> Request {
        Request::new(method, self.api(path)).bearer(&self.orchestrator)
    }

    /// Creates a run.
    ///
    /// # Errors
    /// Fails if the request does not succeed.
    pub(super) async fn actor(&self, name: &'static str, task: &str) -> Result<Actor, Failure> {
        let create = self.orchestrator_request("POST", "/v1/runs").json(json!({"name": task}));
        let run = expect(create.send().await?, 201, "creating a run")?;
        print_detail(&format!("   {name} is {}, \"{task}\"", run.text("id")))?;
        Ok(Actor { name, run: run.text("id").to_owned(), token: run.text("token").to_owned() })
    }

    /// Builds an acquire request with a new idempotency key.
    pub(super) fn acquire_request(&self, actor: &Actor, scope: &str) -> Request {
        let body = json!({"write_set": [{"scope": scope, "mode": "exclusive"}], "ttl_ms": LONG_TTL_MS});
        Request::new("POST", self.api("/v1/leases"))
            .bearer(&actor.token)
            .with("Idempotency-Key", fresh_key())
            .json(body)
    }

    /// Acquires a lease that is expected to have no conflicts.
    ///
    /// # Errors
    /// Fails if the lease is not granted.
    pub(super) async fn hold(&self, actor: &Actor, scope: &str) -> Result<GrantedLease, Failure> {
        let step = format!("{} requests an exclusive lease on {scope}", actor.name);
        let response = self.acquire_request(actor, scope).show_with_retry(&step).await?;
        GrantedLease::from(&expect(response, 201, "acquiring")?)
    }

    /// Releases a lease, so that it does not affect the next scenario.
    ///
    /// # Errors
    /// Fails if the release is rejected.
    pub(super) async fn release(&self, actor: &Actor, held: &GrantedLease) -> Result<(), Failure> {
        let url = self.api(&format!("/v1/leases/{}", held.lease));
        let response = Request::new("DELETE", url).bearer(&actor.token).send().await?;
        expect(response, 200, "releasing").map(drop)
    }

    /// Builds a policy update that is conditional on the version `read`.
    pub(super) fn patch(&self, held: &GrantedLease, read: &str, body: serde_json::Value) -> Request {
        write("PATCH", self.policy(), &held.grant).with("If-Match", read).json(body)
    }
}

/// Builds a write request with a grant and a new idempotency key.
pub(super) fn write(method: &'static str, url: String, grant: &str) -> Request {
    Request::new(method, url).with("Ringfence-Grant", grant).with("Idempotency-Key", fresh_key())
}

/// Generates an `Idempotency-Key` header value.
pub(super) fn fresh_key() -> String {
    format!("\"demo-{:032x}\"", rand::random::<u128>())
}

impl GrantedLease {
    /// Parses a successful acquire response.
    ///
    /// # Errors
    /// Fails if the response has no fence.
    pub(super) fn from(response: &Response) -> Result<Self, Failure> {
        let fence = response.body["fence"].as_u64();
        let fence = fence.ok_or_else(|| Failure::Local("the acquire response has no fence".to_owned()))?;
        Ok(Self { lease: response.text("id").to_owned(), fence, grant: response.text("grant").to_owned() })
    }
}

/// Checks that a response has the expected status.
///
/// # Errors
/// Fails on any other status.
pub(super) fn expect(response: Response, status: u16, what: &str) -> Result<Response, Failure> {
    if response.status == status {
        Ok(response)
    } else {
        Err(Failure::Local(format!(
            "{what} failed with {} ({})",
            response.verdict(),
            response.text("detail")
        )))
    }
}

pub(super) fn executable() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|error| Failure::local("failed to locate the ringfence executable", error))
}
