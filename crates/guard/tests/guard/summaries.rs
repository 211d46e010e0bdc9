//! A route with a summary, from its dry run to the approved write. The SQL's own tests cover the summary's content.
use crate::{
    cluster::{Cluster, NOW_S},
    postgres::prepared,
    server::connect,
};
use axum::{
    Router,
    body::Body,
    extract::State,
    http::{Method, Request, StatusCode},
    response::Response,
    routing::post,
};
use ringfence_guard::{
    http::{ProtectLayer, Route, Writer},
    protocol::{
        Fingerprint, Mode, OperationId,
        api::ChangeSummary,
        claims::{APPROVAL_TYPE, GRANT_TYPE},
    },
};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio_postgres::Client;
use tower_service::Service as _;

type Db = Arc<Mutex<Client>>;

const KEY: &str = "remove-the-device-0123456789";
const DEVICES: &str = "
    CREATE TABLE device (id integer PRIMARY KEY, name text);
    CREATE TABLE port (id integer PRIMARY KEY, device integer REFERENCES device ON DELETE CASCADE);
    CREATE TABLE log (line text);
    INSERT INTO device VALUES (1, 'core-1');
    INSERT INTO port VALUES (1, 1), (2, 1);
    SELECT ringfence.protect('port', 'port/{id}'), ringfence.protect('device', 'device/{id}', show => '{name}')";

async fn remove(State(db): State<Db>, writer: Writer) -> Result<Response, StatusCode> {
    let mut db = db.lock().await;
    writer
        .write_with_client(&mut db, json!({}), async |db| {
            db.batch_execute("DELETE FROM device WHERE id = 1; INSERT INTO log VALUES ('removed')")
                .await
                .unwrap();
            Ok::<_, StatusCode>(StatusCode::NO_CONTENT)
        })
        .await
}

struct Devices {
    app: Router,
    cluster: Cluster,
    db: Db,
}

impl Devices {
    async fn start() -> Self {
        let (config, db) = prepared().await;
        db.batch_execute(DEVICES).await.unwrap();
        let [db, own] = [db, connect(&config).await.unwrap()].map(|it| Arc::new(Mutex::new(it)));

        let route =
            |path| Route::write(Method::POST, path, "device/1", "remove").unversioned().without_positions();
        let routes = [route("/summarized").summary(), route("/plain")];
        let cluster = Cluster::new();
        let agent = |_| async { Ok::<_, StatusCode>(Some("bot".to_owned())) };
        let layer = ProtectLayer::new(cluster.guard().0, routes, agent);
        let app = Router::new().route("/summarized", post(remove)).route("/plain", post(remove));
        Self { app: app.layer(layer).with_state(own), cluster, db }
    }

    /// Returns the claims of a grant in which `held` needs approval.
    fn grant(&self, scopes: &[&str], held: &str) -> Value {
        let scopes: Vec<_> = scopes.iter().map(|scope| (*scope, Mode::Exclusive)).collect();
        let mut grant = json!(self.cluster.claims(5, &scopes));
        grant["denials"] = true.into();
        for entry in grant["scopes"].as_array_mut().unwrap().iter_mut().filter(|entry| entry["s"] == held) {
            entry["apr"] = json!(["*"]);
        }
        grant
    }

    /// Sends the write under such a grant. Returns the status and the problem.
    async fn send(
        &self,
        path: &str,
        (scopes, held): (&[&str], &str),
        statement: Option<&str>,
    ) -> (u16, Value) {
        let header = statement.map(|token| ("ringfence-approval", token));
        self.send_with(path, &self.grant(scopes, held), header).await
    }

    async fn send_with(&self, path: &str, grant: &Value, header: Option<(&str, &str)>) -> (u16, Value) {
        let grant = self.cluster.signer.sign(GRANT_TYPE, grant).unwrap();
        let request = Request::post(path).header("ringfence-grant", grant).header("idempotency-key", KEY);
        let request = header.into_iter().fold(request, |it, (name, value)| it.header(name, value));
        let response = self.app.clone().call(request.body(Body::empty()).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    /// Returns the fingerprint of the command that a rejection shows.
    fn fingerprint(&self, problem: &Value) -> Fingerprint {
        let tenant = &self.cluster.claims(5, &[]).tenant;
        let (resource, action) = ("device/1".parse().unwrap(), "remove".parse().unwrap());
        Fingerprint::of(tenant, &resource, &action, &problem["command"]).unwrap()
    }

    /// Signs the statement that the cluster would sign for a rejection.
    fn approve(&self, problem: &Value) -> String {
        let claims = self.cluster.claims(5, &[]);
        let summary: ChangeSummary = serde_json::from_value(problem["summary"].clone()).unwrap();
        let (summary, fingerprint) = summary.bind(self.fingerprint(problem));

        let statement = json!({
            "iss": claims.iss, "tenant": "default", "operation": OperationId::from_bits(7), "key": KEY,
            "fingerprint": fingerprint, "resource": "device/1", "action": "remove", "summary": summary,
            "covers": problem["covers"].as_array().cloned().unwrap_or_default(),
            "further_actions": problem["further_actions"].as_array().cloned().unwrap_or_default(),
            "requested_by": claims.principal, "approved_by": "approver:ana", "exp": NOW_S + 600,
        });
        self.cluster.signer.sign(APPROVAL_TYPE, &statement).unwrap()
    }

    /// Returns the numbers of ports and of lines in the unprotected table.
    async fn rows(&self) -> (i64, i64) {
        let query = "SELECT (SELECT count(*) FROM port), (SELECT count(*) FROM log)";
        let row = self.db.lock().await.query_one(query, &[]).await.unwrap();
        (row.get(0), row.get(1))
    }
}

const BOTH: &[&str] = &["device/1", "port/**"];

#[tokio::test]
async fn a_cascade_names_its_scopes_and_lands_once_with_its_own_summary() {
    let devices = Devices::start().await;
    let (status, problem) = devices.send("/summarized", (&["device/1"], ""), None).await;
    assert_eq!((status, &problem["scopes"]), (403, &json!(["port/1", "port/2"])));

    let grant = (BOTH, "port/**");
    let (status, problem) = devices.send("/summarized", grant, None).await;
    assert_eq!((status, &problem["action"]), (409, &json!("remove")), "{problem}");
    assert_eq!(problem["covers"], json!(["port/1", "port/2"]));
    assert!(problem["summary"]["title"].as_str().unwrap().starts_with("Delete device core-1 and 2 ports"));

    let mut forged = problem.clone();
    forged["summary"]["title"] = "Rename a device".into();
    let statement = devices.approve(&problem);
    for (path, statement) in [("/summarized", &devices.approve(&forged)), ("/plain", &statement)] {
        let (status, problem) = devices.send(path, (BOTH, "device/1"), Some(statement)).await;
        assert_eq!((status, &problem["error"]), (409, &json!("approval_mismatch")), "{path}");
    }
    assert_eq!(devices.rows().await, (2, 0));

    for _ in 0..2 {
        assert_eq!(devices.send("/summarized", grant, Some(&statement)).await.0, 204);
    }
    assert_eq!(devices.rows().await, (0, 1));
}

#[tokio::test]
async fn an_approved_write_that_has_grown_is_rejected() {
    let (devices, grant) = (Devices::start().await, (BOTH, "device/1"));
    let (status, problem) = devices.send("/summarized", grant, None).await;
    assert_eq!(status, 409, "{problem}");
    devices.db.lock().await.batch_execute("INSERT INTO port VALUES (3, 1)").await.unwrap();

    let (status, problem) = devices.send("/summarized", grant, Some(&devices.approve(&problem))).await;
    assert_eq!(status, 412, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("new approval"));
    assert_eq!(devices.rows().await, (3, 0));

    // Without a rule, the same route writes at once.
    assert_eq!(devices.send("/summarized", (BOTH, ""), None).await.0, 204);
}

#[tokio::test]
async fn a_rule_on_deletions_holds_a_route_with_another_action() {
    let devices = Devices::start().await;
    let mut grant = devices.grant(BOTH, "");
    grant["deletions"] = json!([{"s": "port/**", "apr": true}]);

    let (status, problem) = devices.send_with("/summarized", &grant, None).await;
    assert_eq!((status, &problem["further_actions"]), (409, &json!(["delete"])), "{problem}");
    assert_eq!(problem["covers"], json!(["port/1", "port/2"]));
    assert_eq!(devices.rows().await, (2, 0));

    let statement = devices.approve(&problem);
    let approval = Some(("ringfence-approval", statement.as_str()));
    let (status, problem) = devices.send_with("/summarized", &grant, approval).await;
    assert_eq!((status, devices.rows().await), (204, (0, 1)), "{problem}");
}

#[tokio::test]
async fn a_route_without_a_summary_asks_for_the_resources_that_a_rule_holds() {
    let devices = Devices::start().await;
    let mut grant = devices.grant(BOTH, "");
    grant["rules"] = json!([{"s": "port/**", "a": ["delete"], "apr": true}]);
    grant["judges_rows"] = true.into();

    let (status, problem) = devices.send_with("/plain", &grant, None).await;
    assert_eq!((status, &problem["action"]), (409, &json!("remove")), "{problem}");
    assert_eq!(problem["summary"]["title"], "Delete device/1 and port/1, port/2");
    assert_eq!(devices.rows().await, (2, 0));

    let statement = devices.approve(&problem);
    let approval = Some(("ringfence-approval", statement.as_str()));
    let (status, problem) = devices.send_with("/plain", &grant, approval).await;
    assert_eq!((status, devices.rows().await), (204, (0, 1)), "{problem}");
}

#[tokio::test]
async fn only_the_denied_command_gets_no_dry_run() {
    let devices = Devices::start().await;
    let grant = devices.grant(BOTH, "device/1");
    let (_, problem) = devices.send_with("/summarized", &grant, None).await;
    let fingerprint = devices.fingerprint(&problem).to_string();

    for (denied, has_summary) in [(fingerprint.as_str(), false), ("sha256:other", true)] {
        let header = Some(("ringfence-denied", denied));
        let (status, problem) = devices.send_with("/summarized", &grant, header).await;
        assert_eq!((status, &problem["error"]), (409, &json!("approval_required")), "{problem}");
        assert_eq!(problem["action"], "remove");
        assert_eq!(problem["summary"].is_object(), has_summary);
    }
    assert_eq!(devices.rows().await, (2, 0));
}
