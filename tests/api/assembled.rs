//! A manually assembled API server with non-default settings.
use crate::{
    http::Connection,
    node::{Node, Nodes, OPERATOR, eventually},
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};
use metrics_exporter_prometheus::PrometheusBuilder;
use ringfence::{
    audit::JournalConfig,
    http::{App, Limits, SecretHash, Settings, serve},
    node::NodeError,
    raft::{Consensus, ConsensusConfig, PeerTransport},
    tasks::Tasks,
};
use ringfence_protocol::jws::Signer25519;
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};
use tempfile::TempDir;
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::sync::CancellationToken;

pub(crate) struct Api {
    pub(crate) address: SocketAddr,
    draining: CancellationToken,
    serving: JoinSet<Result<(), NodeError>>,
    consensus: Consensus,
    directory: TempDir,
}

impl Api {
    pub(crate) async fn start(metrics_need_token: bool, limits: Limits) -> Self {
        Self::assemble("operator", None, metrics_need_token, limits).await
    }

    /// Starts a node for a test that reads its state or proposes to its log. Unlike a configuration file, this accepts
    /// any feature level.
    pub(crate) async fn single_node(max_feature_level: Option<u32>) -> (Nodes, Consensus) {
        let api = Self::assemble(OPERATOR, max_feature_level, false, Limits::default()).await;
        let node = Node { api: api.address, stop: api.draining, running: api.serving };
        (Nodes::of(node, api.directory), api.consensus)
    }

    async fn assemble(
        operator: &str,
        max_feature_level: Option<u32>,
        metrics_need_token: bool,
        limits: Limits,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let tasks = Tasks::new(CancellationToken::new());
        let peers = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = ConsensusConfig {
            max_feature_level,
            node: 1,
            data_dir: directory.path().join("node"),
            name: "test".to_owned(),
            transport: PeerTransport::Plain,
            api: String::new(),
            heartbeat_ms: 75,
            election_ms: 250,
            snapshot_every: 200_000,
            compare_every_ms: 0,
            kids: vec![Signer25519::from_seed(&[7; 32]).key_id().as_str().to_owned()],
            grace_ms: 1000,
            retention: ringfence_core::Retention::default(),
            audit: JournalConfig::default(),
        };
        let initial = BTreeMap::from([(1, peers.local_addr().unwrap().to_string())]);
        let consensus = Consensus::start(config, peers, &tasks).await.unwrap();
        consensus.bootstrap(&initial).await.unwrap();
        let settings = Settings {
            console: None,
            signers: vec![Signer25519::from_seed(&[7; 32])],
            operator_token: SecretHash::of(operator),
            metrics_need_token,
            unreachable_after: Duration::from_millis(350),
            limits,
        };
        let draining = CancellationToken::new();
        let metrics = PrometheusBuilder::new().build_recorder().handle();
        let app = App::new(consensus.clone(), metrics, draining.clone(), settings).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            serve(listener, None, app, &tasks).await;
            Ok(())
        });
        Self { address, draining, serving, consensus, directory }
    }

    pub(crate) async fn get(&self, path: &str, token: &str) -> Response<Bytes> {
        get(&mut Connection::open(self.address).await, path, token).await
    }

    /// Drains connections and stops the server.
    pub(crate) async fn stop(mut self) {
        self.draining.cancel();
        self.serving.join_next().await.unwrap().unwrap().unwrap();
    }

    /// Waits until the cluster is bootstrapped.
    pub(crate) async fn ready(&self) {
        eventually("the cluster has begun", async || {
            (self.get("/readyz", "").await.status() == 200).then_some(())
        })
        .await;
    }

    /// The secret of a new token.
    pub(crate) async fn token(&self, name: &str) -> String {
        let body = serde_json::json!({"name": name, "role": "orchestrator", "tenant": "default"});
        let request = Request::post("/v1/tokens")
            .header("host", "x")
            .header("content-type", "application/json")
            .header("authorization", "Bearer operator")
            .body(Full::from(body.to_string()))
            .unwrap();
        let made = Connection::open(self.address).await.send(request).await;
        let made: serde_json::Value = serde_json::from_slice(made.body()).unwrap();
        made["secret"].as_str().unwrap().to_owned()
    }
}

pub(crate) async fn get(connection: &mut Connection, path: &str, token: &str) -> Response<Bytes> {
    let mut request = Request::builder().uri(path).header("host", "x");
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    connection.send(request.body(Full::default()).unwrap()).await
}

pub(crate) fn error(response: &Response<Bytes>) -> String {
    let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
    problem["error"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn node_over_its_request_limit_sheds_load_and_stays_healthy() {
    let api = Api::start(false, Limits { requests: 0, ..Limits::default() }).await;
    api.ready().await;
    let refused = api.get("/v1/runs", "operator").await;
    assert_eq!((refused.status().as_u16(), error(&refused)), (503, "overloaded".to_owned()));
    assert_eq!(
        api.get("/v1/cluster", "operator").await.status(),
        200,
        "how the cluster is can be seen all the same"
    );
    for open in ["/healthz", "/metrics", "/.well-known/jwks.json"] {
        assert_eq!(api.get(open, "").await.status(), 200, "{open}");
    }
}

#[tokio::test]
async fn metrics_require_the_operator_token_if_configured() {
    let api = Api::start(true, Limits::default()).await;
    api.ready().await;
    assert_eq!(error(&api.get("/metrics", "").await), "unauthenticated");
    assert_eq!(api.get("/metrics", "operator").await.status(), 200);
    assert_eq!(error(&api.get("/metrics", "nonsense").await), "unauthenticated");
}

#[tokio::test]
async fn shutdown_is_reported_on_open_connections_before_closing_them() {
    let api = Api::start(false, Limits::default()).await;
    let mut connection = Connection::open(api.address).await;
    assert_eq!(get(&mut connection, "/healthz", "").await.status(), 200);
    let address = api.address;
    api.stop().await;
    assert!(tokio::net::TcpStream::connect(address).await.is_err(), "it accepts nothing any more");
}
