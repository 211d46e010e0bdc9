//! Who may do what in the cluster under test, and the way to its nodes.
//!
//! A restore makes all credentials void. Then there are new ones here, and whoever is refused gets a new client.
use crate::{
    bed::OPERATOR,
    wire::{Mishaps, Wire},
};
use anyhow::{Context, Result};
use bytes::Bytes;
use ringfence_client::{Client, Error, SendError, Transport, fresh_key};
use ringfence_protocol::{
    RunId,
    body::{ClusterStatus, CreateRun, CreateToken},
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// How long a call may take with all its tries.
pub(crate) const DEADLINE: Duration = Duration::from_secs(8);
/// How long the cluster may take to come up, here, where much else is going on.
const PATIENCE: Duration = Duration::from_secs(30);

/// The orchestrator's credential, of one life of the cluster.
#[derive(Debug, Clone, Default)]
struct Pass {
    token: String,
    life: u32,
    /// The revision that the credential was made at.
    since: String,
}

/// The way to the nodes with every kind of credential.
#[derive(Debug)]
pub(crate) struct Access {
    urls: Vec<(u64, String)>,
    /// Those that are part of the cluster: clients that are made know no others.
    members: watch::Sender<Vec<u64>>,
    /// That of the agents, which has mishaps.
    wire: Arc<Wire>,
    /// That of the judge itself, which has none.
    safe_wire: Arc<Wire>,
    pub(crate) mishaps: Arc<Mishaps>,
    pass: Mutex<Pass>,
}

impl Access {
    /// For nodes that are just starting. Has no credential but the operator's yet.
    pub(crate) fn new(urls: Vec<(u64, String)>, members: Vec<u64>) -> Self {
        let mishaps = Arc::new(Mishaps::default());
        let wire = Arc::new(Wire::new(Arc::clone(&mishaps)));
        let safe_wire = Arc::new(Wire::new(Arc::default()));
        Self { urls, members: watch::Sender::new(members), wire, safe_wire, mishaps, pass: Mutex::default() }
    }

    fn pass(&self) -> Pass {
        self.pass.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Which life of the cluster the credentials are of, from 1.
    pub(crate) fn life(&self) -> u32 {
        self.pass().life
    }

    /// A revision from before anything was done with the orchestrator's credential.
    pub(crate) fn since(&self) -> String {
        self.pass().since
    }

    /// Whoever keeps a client makes another one when this changes.
    pub(crate) fn members(&self) -> watch::Receiver<Vec<u64>> {
        self.members.subscribe()
    }

    pub(crate) fn set_members(&self, members: &[u64]) {
        self.members.send_replace(members.to_vec());
    }

    fn client(&self, wire: &Arc<Wire>, token: &str) -> Result<Client> {
        let members = self.members.borrow();
        let urls = self.urls.iter().filter(|(id, _)| members.contains(id)).map(|(_, url)| url.clone());
        let wire: Arc<dyn Transport> = Arc::clone(wire) as _;
        Ok(Client::builder().nodes(urls).token(token).deadline(DEADLINE).transport(wire).build()?)
    }

    /// An agent's client, which meets mishaps.
    pub(crate) fn agent(&self, token: &str) -> Result<Client> {
        self.client(&self.wire, token)
    }

    /// The orchestrator, which meets none.
    pub(crate) fn orchestrator(&self) -> Result<Client> {
        self.client(&self.safe_wire, &self.pass().token)
    }

    /// The operator, which meets none.
    pub(crate) fn operator(&self) -> Result<Client> {
        self.client(&self.safe_wire, OPERATOR)
    }

    /// Makes new credentials, for the first life of the cluster or the next one.
    pub(crate) async fn renew(&self) -> Result<()> {
        let operator = self.operator()?;
        let body = serde_json::json!({"name": "chaos", "role": "orchestrator", "tenant": "default"});
        let body: CreateToken = serde_json::from_value(body)?;
        let started = Instant::now();
        let made = loop {
            match operator.create_token(&body, Some(fresh_key())).await {
                Ok(made) => break made,
                Err(error) if started.elapsed() > PATIENCE => {
                    return Err(error).context("the cluster did not come up");
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let token = made.body.secret.context("a new token has no secret")?;
        let since = made.revision.context("an answer has no revision")?;
        let mut pass = self.pass.lock().unwrap_or_else(PoisonError::into_inner);
        *pass = Pass { token, since, life: pass.life + 1 };
        Ok(())
    }

    /// A new run, and its credential.
    pub(crate) async fn run(&self) -> Result<(RunId, String), Error> {
        let invalid = |error: anyhow::Error| Error::Invalid(error.to_string());
        let body: CreateRun = serde_json::from_value(serde_json::json!({"name": "chaos"}))
            .map_err(|error| invalid(error.into()))?;
        let run = self.orchestrator().map_err(invalid)?.create_run(&body, None).await?.body;
        Ok((run.id, run.token.unwrap_or_default()))
    }

    /// Asks one node one thing once, as the orchestrator, and takes whatever it says.
    pub(crate) async fn ask(&self, node: u64, path: &str, body: Option<Bytes>) -> Asked {
        let url = self.urls.iter().find(|(id, _)| *id == node).map_or("", |(_, url)| url.as_str());
        let request = http::Request::builder()
            .method(if body.is_some() { "POST" } else { "GET" })
            .uri(format!("{url}{path}"))
            .header("authorization", format!("Bearer {}", self.pass().token))
            .header("content-type", "application/json");
        let request =
            request.body(body.unwrap_or_default()).map_err(|error| SendError::NotSent(error.to_string()))?;
        self.safe_wire.exchange(request).await
    }

    /// Reads an unlabelled metric of one node.
    pub(crate) async fn metric(&self, node: u64, name: &str) -> Option<u64> {
        let response = tokio::time::timeout(DEADLINE, self.ask(node, "/metrics", None)).await.ok()?.ok()?;
        str::from_utf8(response.body())
            .ok()?
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// How a node sees the cluster, without asking others.
    pub(crate) async fn seen_by(&self, node: u64) -> Option<ClusterStatus> {
        let asked = self.ask(node, "/v1/cluster", None);
        let answer = tokio::time::timeout(Duration::from_secs(1), asked).await.ok()?.ok()?;
        serde_json::from_slice(answer.body()).ok()
    }

    /// Waits until these nodes agree on a leader among them, and gives back how they see the cluster.
    pub(crate) async fn settled(&self, nodes: &[u64]) -> Result<ClusterStatus> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.agreed(nodes).await {
                return Ok(status);
            }
            anyhow::ensure!(started.elapsed() < PATIENCE, "nodes {nodes:?} do not agree on a leader");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn agreed(&self, nodes: &[u64]) -> Option<ClusterStatus> {
        let mut seen: Option<ClusterStatus> = None;
        for node in nodes {
            let status = self.seen_by(*node).await?;
            let leader = status.leader.filter(|leader| nodes.contains(leader))?;
            if seen.as_ref().is_some_and(|seen| seen.leader != Some(leader) || seen.term != status.term) {
                return None;
            }
            seen = Some(status);
        }
        seen
    }
}

/// What one exchange came to.
type Asked = Result<http::Response<Bytes>, SendError>;
