//! A cluster fixture with tokens and runs, and a request builder that checks responses against the contract.
use crate::{
    contract::{self, Document},
    http::Connection,
    node::{Nodes, OPERATOR, eventually},
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Method, Request, Response};
use ringfence_protocol::ErrorCode;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// A cluster and its credentials.
pub(crate) struct World {
    pub(crate) nodes: Nodes,
    pub(crate) document: Document,
    pub(crate) admin: String,
    pub(crate) orchestrator: String,
    pub(crate) target: String,
}

/// A run with its credential.
#[derive(Debug, Clone)]
pub(crate) struct TestRun {
    pub(crate) id: String,
    pub(crate) token: String,
}

/// Returns the URL path of a lease from a response.
pub(crate) fn path_of(lease: &Value) -> String {
    format!("/v1/leases/{}", lease["id"].as_str().unwrap())
}

impl World {
    /// Starts a single node with an admin, an orchestrator and a target in tenant `default`.
    pub(crate) async fn start() -> Self {
        Self::start_with(1).await
    }

    /// Starts a cluster of `nodes` nodes.
    pub(crate) async fn start_with(nodes: u64) -> Self {
        Self::of(Nodes::start(nodes, true).await).await.with_tokens().await
    }

    /// Wraps nodes that need not be ready. The tokens are empty.
    pub(crate) async fn of(nodes: Nodes) -> Self {
        Self {
            document: Document::of(nodes.nodes[0].api).await,
            nodes,
            admin: String::new(),
            orchestrator: String::new(),
            target: String::new(),
        }
    }

    /// Waits until all nodes are ready, and creates the tokens.
    pub(crate) async fn with_tokens(mut self) -> Self {
        for node in 0..self.nodes.nodes.len() {
            eventually("a node is ready", async || {
                let ready = self.get("/readyz").at(node).send().await;
                (ready.status == 200).then_some(())
            })
            .await;
        }
        self.admin = self.token(OPERATOR, "default", "admin", "root").await;
        self.orchestrator = self.token(&self.admin, "default", "orchestrator", "planner").await;
        self.target = self.token(&self.admin, "default", "target", "releases").await;
        self
    }

    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        self.nodes.nodes[node].api
    }

    /// The secret of a new token.
    pub(crate) async fn token(&self, by: &str, tenant: &str, role: &str, name: &str) -> String {
        let body = json!({"name": name, "role": role, "tenant": tenant});
        let made = self.post("/v1/tokens", &body).by(by).send_until_available().await.done(201);
        made["secret"].as_str().unwrap().to_owned()
    }

    /// A new run of the orchestrator.
    pub(crate) async fn run(&self) -> TestRun {
        self.run_with(json!({"name": "test"})).await
    }

    pub(crate) async fn run_with(&self, body: Value) -> TestRun {
        let run = self.post("/v1/runs", &body).by(&self.orchestrator).send_until_available().await.done(201);
        let text = |field: &str| run[field].as_str().unwrap().to_owned();
        TestRun { id: text("id"), token: text("token") }
    }

    /// A lease of the run on one exclusive scope.
    pub(crate) async fn lease(&self, run: &TestRun, scope: &str) -> Value {
        let request = self.acquire(scope).by(&run.token);
        if self.nodes.nodes.len() == 1 {
            return request.send().await.done(201);
        }
        // Unlike a second token or run, a second lease would conflict with the first.
        request.key(ringfence_client::fresh_key().as_str()).send_until_available().await.done(201)
    }

    /// The request for a lease on one exclusive scope.
    pub(crate) fn acquire(&self, scope: &str) -> Ask<'_> {
        self.post("/v1/leases", &lease_spec(scope))
    }

    /// Parses a response and checks it against the contract.
    pub(crate) fn read(&self, path: &str, response: &Response<Bytes>) -> Reply {
        let reply = Reply::read(response);
        contract::check(&self.document, &Method::GET, path, &reply);
        reply
    }

    pub(crate) fn get(&self, path: &str) -> Ask<'_> {
        self.ask(Method::GET, path)
    }

    pub(crate) fn delete(&self, path: &str) -> Ask<'_> {
        self.ask(Method::DELETE, path)
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Ask<'_> {
        self.ask(Method::POST, path).body("application/json", body.to_string())
    }

    pub(crate) fn ask(&self, method: Method, path: &str) -> Ask<'_> {
        Ask { world: self, node: 0, method, path: path.to_owned(), headers: Vec::new(), body: Bytes::new() }
    }
}

/// Builds an acquire body for one exclusive scope.
pub(crate) fn lease_spec(scope: &str) -> Value {
    json!({"write_set": [{"scope": scope, "mode": "exclusive"}]})
}

/// A request builder.
#[derive(Clone)]
pub(crate) struct Ask<'a> {
    world: &'a World,
    node: usize,
    method: Method,
    path: String,
    headers: Vec<(String, Vec<u8>)>,
    body: Bytes,
}

impl Ask<'_> {
    /// Sets the credential.
    pub(crate) fn by(self, token: &str) -> Self {
        self.header("authorization", &format!("Bearer {token}"))
    }

    pub(crate) fn key(self, key: &str) -> Self {
        self.header("idempotency-key", key)
    }

    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.as_bytes().to_vec()));
        self
    }

    pub(crate) fn body(mut self, content_type: &str, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.header("content-type", content_type)
    }

    /// Selects the node. Default: the first.
    pub(crate) fn at(mut self, node: usize) -> Self {
        self.node = node;
        self
    }

    /// Sends the request on a new connection.
    pub(crate) async fn send(self) -> Reply {
        let mut connection = Connection::open(self.world.address(self.node)).await;
        self.send_over(&mut connection).await
    }

    pub(crate) async fn send_until_available(self) -> Reply {
        let mut connection = Connection::open(self.world.address(self.node)).await;
        self.send_until_available_over(&mut connection).await
    }

    /// Sends the request again during an election, which a busy machine causes by stalling the test's process.
    pub(crate) async fn send_until_available_over(self, connection: &mut Connection) -> Reply {
        let send =
            async || Some(self.clone().send_over(connection).await).filter(|reply| reply.status != 503);
        eventually("the cluster has a leader", send).await
    }

    pub(crate) async fn send_over(self, connection: &mut Connection) -> Reply {
        let mut request =
            Request::builder().method(self.method.clone()).uri(&self.path).header("host", "ringfence");
        for (name, value) in &self.headers {
            request = request.header(name, value.as_slice());
        }
        let response = connection.send(request.body(Full::new(self.body)).unwrap()).await;
        let reply = Reply::read(&response);
        contract::check(&self.world.document, &self.method, &self.path, &reply);
        reply
    }
}

/// A response.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
    /// The parsed body, or `null` if it is not JSON.
    pub(crate) json: Value,
}

impl Reply {
    fn read(response: &Response<Bytes>) -> Self {
        // Backups are binary.
        let text = String::from_utf8_lossy(response.body()).into_owned();
        Self {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            json: serde_json::from_str(&text).unwrap_or_default(),
            text,
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Asserts the success status and returns the body.
    #[track_caller]
    pub(crate) fn done(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text);
        self.json
    }

    /// Asserts the error code and returns the problem details.
    #[track_caller]
    pub(crate) fn refused(self, code: ErrorCode) -> Value {
        assert_eq!(self.json["error"], code.as_str(), "{} {}", self.status, self.text);
        self.json
    }
}
