//! Credentials and clients for the cluster under test.
//!
//! A restore invalidates all credentials. The harness then issues new ones, and rejected agents create new
//! clients.
use crate::{
    testbed::OPERATOR,
    wire::{ChaosTransport, ClientFaults},
};
use anyhow::{Context, Result};
use bytes::Bytes;
use ringfence_client::{Client, Error, SendError, Transport};
use ringfence_protocol::{
    RunId,
    api::{ClusterStatus, CreateRun, CreateToken},
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Deadline of a call, including retries.
pub(crate) const DEADLINE: Duration = Duration::from_secs(8);
/// Maximum time for the cluster to become ready on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The orchestrator's credential for one incarnation.
#[derive(Debug, Clone, Default)]
struct Credential {
    token: String,
    incarnation: u32,
    /// Revision at which the credential was created.
    since: String,
}

/// A factory for agent, orchestrator and operator clients.
#[derive(Debug)]
pub(crate) struct Access {
    urls: Vec<(u64, String)>,
    /// Current members. New clients connect only to these nodes.
    members: watch::Sender<Vec<u64>>,
    /// Transport for agents, with fault injection.
    wire: Arc<ChaosTransport>,
    /// Transport for the harness, without fault injection.
    safe_wire: Arc<ChaosTransport>,
    pub(crate) client_faults: Arc<ClientFaults>,
    pass: Mutex<Credential>,
}

impl Access {
    /// Creates an instance for a starting cluster. Only the operator credential is available at first.
    pub(crate) fn new(urls: Vec<(u64, String)>, members: Vec<u64>) -> Self {
        let client_faults = Arc::new(ClientFaults::default());
        let wire = Arc::new(ChaosTransport::new(Arc::clone(&client_faults)));
        let safe_wire = Arc::new(ChaosTransport::new(Arc::default()));
        Self {
            urls,
            members: watch::Sender::new(members),
            wire,
            safe_wire,
            client_faults,
            pass: Mutex::default(),
        }
    }

    fn credential(&self) -> Credential {
        self.pass.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the incarnation number of the current credentials, starting at 1.
    pub(crate) fn incarnation(&self) -> u32 {
        self.credential().incarnation
    }

    /// Returns a revision that precedes every use of the orchestrator's credential.
    pub(crate) fn since(&self) -> String {
        self.credential().since
    }

    /// Subscribes to membership changes. Callers must recreate their clients after a change.
    pub(crate) fn members(&self) -> watch::Receiver<Vec<u64>> {
        self.members.subscribe()
    }

    pub(crate) fn set_members(&self, members: &[u64]) {
        self.members.send_replace(members.to_vec());
    }

    fn client(&self, wire: &Arc<ChaosTransport>, token: &str) -> Result<Client> {
        let members = self.members.borrow();
        let urls = self.urls.iter().filter(|(id, _)| members.contains(id)).map(|(_, url)| url.clone());
        let wire: Arc<dyn Transport> = Arc::clone(wire) as _;
        Ok(Client::builder().nodes(urls).token(token).deadline(DEADLINE).transport(wire).build()?)
    }

    /// Creates an agent client, with fault injection.
    pub(crate) fn agent(&self, token: &str) -> Result<Client> {
        self.client(&self.wire, token)
    }

    /// Creates an orchestrator client, without fault injection.
    pub(crate) fn orchestrator(&self) -> Result<Client> {
        self.client(&self.safe_wire, &self.credential().token)
    }

    /// Creates a token with a new name, and returns its secret.
    async fn create_token(&self, role: &str) -> Result<String> {
        let name = format!("{role}-{}", rand::random::<u32>());
        let body =
            serde_json::from_value(serde_json::json!({"name": name, "role": role, "tenant": "default"}))?;
        self.operator()?.api().create_token(&body, None).await?.body.secret.context("the token has no secret")
    }

    /// Creates an admin client, without fault injection.
    pub(crate) async fn admin(&self) -> Result<Client> {
        self.client(&self.safe_wire, &self.create_token("admin").await?)
    }

    /// Creates the client of a guard, which tries the node `first` before the others.
    pub(crate) async fn target(&self, first: u64) -> Result<Client> {
        let token = self.create_token("target").await?;

        let mut urls = self.urls.clone();
        urls.retain(|(id, _)| self.members.borrow().contains(id));
        urls.sort_by_key(|(id, _)| *id != first);
        Ok(Client::builder().nodes(urls.into_iter().map(|(_, url)| url)).token(&token).build()?)
    }

    /// Creates an operator client, without fault injection.
    pub(crate) fn operator(&self) -> Result<Client> {
        self.client(&self.safe_wire, OPERATOR)
    }

    /// Issues the orchestrator credential for the first or next incarnation.
    pub(crate) async fn issue_credential(&self) -> Result<()> {
        let operator = self.operator()?;
        let body = serde_json::json!({"name": "chaos", "role": "orchestrator", "tenant": "default"});
        let body: CreateToken = serde_json::from_value(body)?;
        let started = Instant::now();
        let made = loop {
            match operator.api().create_token(&body, None).await {
                Ok(made) => break made,
                Err(error) if started.elapsed() > READY_TIMEOUT => {
                    return Err(error).context("timed out waiting for the cluster to start");
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let token = made.body.secret.context("the token creation response has no secret")?;
        let since = made.revision.context("the token creation response has no revision")?;
        let mut pass = self.pass.lock().unwrap_or_else(PoisonError::into_inner);
        *pass = Credential { token, since, incarnation: pass.incarnation + 1 };
        Ok(())
    }

    /// Creates a run and returns its ID and credential.
    pub(crate) async fn create_run(&self) -> Result<(RunId, String), Error> {
        let invalid = |error: anyhow::Error| Error::Invalid(error.to_string());
        let body: CreateRun = serde_json::from_value(serde_json::json!({"name": "chaos"}))
            .map_err(|error| invalid(error.into()))?;
        let run = self.orchestrator().map_err(invalid)?.api().create_run(&body, None).await?.body;
        Ok((run.id, run.token.unwrap_or_default()))
    }

    /// Sends a request to one node as the orchestrator, without retries, and returns the raw response.
    pub(crate) async fn send_to_node(&self, node: u64, path: &str, body: Option<Bytes>) -> HttpResult {
        let url = self.urls.iter().find(|(id, _)| *id == node).map_or("", |(_, url)| url.as_str());
        let request = http::Request::builder()
            .method(if body.is_some() { "POST" } else { "GET" })
            .uri(format!("{url}{path}"))
            .header("authorization", format!("Bearer {}", self.credential().token))
            .header("content-type", "application/json");
        let request =
            request.body(body.unwrap_or_default()).map_err(|error| SendError::NotSent(error.to_string()))?;
        self.safe_wire.exchange(request).await
    }

    /// Reads an unlabelled metric of one node.
    pub(crate) async fn metric(&self, node: u64, name: &str) -> Option<u64> {
        let response =
            tokio::time::timeout(DEADLINE, self.send_to_node(node, "/metrics", None)).await.ok()?.ok()?;
        str::from_utf8(response.body())
            .ok()?
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Returns a node's local view of the cluster.
    pub(crate) async fn node_status(&self, node: u64) -> Option<ClusterStatus> {
        let asked = self.send_to_node(node, "/v1/cluster", None);
        let response = tokio::time::timeout(Duration::from_secs(1), asked).await.ok()?.ok()?;
        serde_json::from_slice(response.body()).ok()
    }

    /// Waits until `nodes` agree on a leader among them, and returns their view of the cluster.
    pub(crate) async fn wait_for_leader(&self, nodes: &[u64]) -> Result<ClusterStatus> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.agreed(nodes).await {
                return Ok(status);
            }
            anyhow::ensure!(started.elapsed() < READY_TIMEOUT, "nodes {nodes:?} do not agree on a leader");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn agreed(&self, nodes: &[u64]) -> Option<ClusterStatus> {
        let mut seen: Option<ClusterStatus> = None;
        for node in nodes {
            let status = self.node_status(*node).await?;
            let leader = status.leader.filter(|leader| nodes.contains(leader))?;
            if seen.as_ref().is_some_and(|seen| seen.leader != Some(leader) || seen.term != status.term) {
                return None;
            }
            seen = Some(status);
        }
        seen
    }
}

/// Result of one HTTP request.
type HttpResult = Result<http::Response<Bytes>, SendError>;
