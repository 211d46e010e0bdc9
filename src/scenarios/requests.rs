//! The clients of a scenario: their credentials, and their requests to a gateway replica or the cluster.
use super::{
    arguments::{Arguments, text},
    cluster::OPERATOR_TOKEN,
    message::{Connection, Message},
    testbed::Testbed,
};
use crate::ids;
use futures_util::FutureExt;
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// A request whose response has not been reported. Dropping it closes its connection.
pub(super) struct PendingRequest {
    pub(super) actor: String,
    pub(super) is_for_cluster: bool,
    pub(super) response: AbortOnDropHandle<Option<Message>>,
}

pub(super) async fn exchange(address: String, mut request: Message) -> Option<Message> {
    let mut connection = Connection::new(TcpStream::connect(&address).await.ok()?);
    connection.get_ref().set_nodelay(true).unwrap();
    request.default_header("Host", &address);
    // The gateway may reject a request without reading all of it.
    connection.write_all(&request.encode(&format!("{} HTTP/1.1", request.start))).await.ok();
    loop {
        let response = Message::read(&mut connection, !request.start.starts_with("HEAD ")).await?;
        if response.start != "100" {
            return Some(response);
        }
    }
}

fn unique_key() -> String {
    format!("{:032x}", ids::ulid_bits())
}

impl Testbed {
    async fn create(&self, credential: &str, path: &str, body: Value) -> Value {
        let mut body = Arguments(vec![body.to_string().into()]);
        let mut request = Message::from_arguments(format!("POST {path}"), &mut body);
        request.default_header("Authorization", &format!("Bearer {credential}"));
        request.default_header("Idempotency-Key", &unique_key());
        let response = self.node.clone().send(request).await;
        assert!(response.start.starts_with('2'), "POST {path}: {}", text(&response.body));
        serde_json::from_slice(&response.body).unwrap()
    }

    /// Returns the secret of the token `ROLE`, `ROLE:NAME` or `ROLE@TENANT`, which is created on first use.
    pub(super) async fn token(&mut self, actor: &str) -> String {
        if !self.credentials.contains_key(actor) {
            let (principal, tenant) = actor.split_once('@').unwrap_or((actor, ""));
            let (role, name) = principal.split_once(':').unwrap_or((principal, principal));
            let body = json!({"tenant": format!("{}{tenant}", self.tenant), "role": role, "name": name});
            let token = self.create(OPERATOR_TOKEN, "/v1/tokens", body).await;
            self.credentials.insert(actor.to_owned(), token["secret"].as_str().unwrap().to_owned());
        }
        self.credentials[actor].clone()
    }

    pub(super) async fn create_run(&mut self, name: &str, arguments: &mut Arguments) {
        let creator = self.token(arguments.option("--by").as_deref().unwrap_or("orchestrator")).await;
        let job_id = arguments.option("--takes");
        let path = if arguments.flag("--joins") { "/v1/shared-runs" } else { "/v1/runs" };
        let mut body = arguments.optional().map_or(json!({}), |it| serde_json::from_slice(&it).unwrap());
        if job_id.is_none() {
            body.as_object_mut().unwrap().entry("name").or_insert(name.into());
        }
        let run = match job_id {
            Some(id) => self.create(&creator, &format!("/v1/assignments/{id}/take"), body).await,
            None => self.create(&creator, path, body).await,
        };
        let credential = run["token"].as_str().unwrap();
        self.variables.alias(name, run["id"].as_str().unwrap());
        self.variables.set(&format!("{name}_credential"), credential);
        self.credentials.insert(name.to_owned(), credential.to_owned());
    }

    /// Starts the request `ACTOR METHOD TARGET …`.
    pub(super) async fn request(&mut self, actor: &str, arguments: &mut Arguments) {
        if actor.starts_with(char::is_uppercase) && !self.credentials.contains_key(actor) {
            self.create_run(actor, &mut Arguments(Vec::new())).await;
        }
        let (replica, key) = (arguments.option("--at"), arguments.option("--key"));
        let (method, target) = (arguments.required(), arguments.required());
        let is_for_cluster = target.starts_with("/v1/") && replica.is_none();
        let mut request = Message::from_arguments(format!("{method} {target}"), arguments);
        if actor != "anonymous" {
            request.default_header("Authorization", &format!("Bearer {}", self.token(actor).await));
        }
        if let Some(key) = key.or_else(|| (is_for_cluster && method == "POST").then(unique_key)) {
            request.default_header("Idempotency-Key", &key);
        }
        let response = if is_for_cluster {
            self.node.clone().send(request).map(Some).boxed()
        } else {
            exchange(self.replica(replica).await.address.clone(), request).boxed()
        };
        let response = AbortOnDropHandle::new(TaskTracker::new().spawn(response));
        self.pending.push(PendingRequest { actor: actor.to_owned(), is_for_cluster, response });
    }
}
