//! `ProtectLayer` and `Writer` on tokio-postgres. The `shop` example's tests cover sqlx and a real cluster.
use crate::{postgres::prepared, server::connect};
use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{Method, Request, StatusCode, request::Parts},
    middleware::map_request,
    response::Response,
    routing::{get, post},
};
use ringfence_guard::{
    Guard,
    cluster::StartingGuard,
    http::{ProtectLayer, Route, Routes, Writer},
    testing::TestGrants,
};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio_postgres::Client;
use tower_service::Service as _;

type Db = Arc<Mutex<Client>>;

const NOTES: &str = "
    CREATE TABLE notes (id serial PRIMARY KEY, value integer NOT NULL, views integer);
    INSERT INTO notes (value) VALUES (0), (0);
    SELECT ringfence.protect('notes', 'note/{id}', independent => '{views}')";
const AGENT: (&str, &str) = ("x-agent", "bot");
const POSITION: &str = "ringfence-read-position";

/// The body `all` changes every note, `fail` rejects the request after its statement, and `ignore` ignores an error.
/// `login` fails with a redirect, and `form` succeeds with one.
async fn edit(
    State(db): State<Db>,
    Path(id): Path<i32>,
    writer: Writer,
    body: String,
) -> Result<Response, StatusCode> {
    let (mut db, is_for_all, fails) = (db.lock().await, body == "all", body == "fail");
    let ignores = body == "ignore";
    let result = match body.as_str() {
        "login" => Err(StatusCode::SEE_OTHER),
        "form" => Ok(StatusCode::SEE_OTHER),
        _ => Ok(StatusCode::NO_CONTENT),
    };
    writer
        .write_with_client(&mut db, body, async |db| {
            db.execute("UPDATE notes SET value = value + 1 WHERE id = $1 OR $2", &[&id, &is_for_all])
                .await
                .unwrap();
            if ignores {
                db.execute("INSERT INTO notes VALUES (1, 0)", &[]).await.unwrap_err();
            }
            if fails { Err(StatusCode::CONFLICT) } else { result }
        })
        .await
}

async fn edit_without_writer(State(db): State<Db>) {
    db.lock().await.execute("UPDATE notes SET value = value + 1 WHERE id = 1", &[]).await.unwrap();
}

/// Whether the caller is an agent, according to a login that runs after the guard's layer.
#[derive(Clone, PartialEq)]
struct Login(bool);

struct Notes {
    app: Router,
    db: Db,
    config: tokio_postgres::Config,
}

impl Notes {
    async fn start(guard: impl FnOnce(Db) -> StartingGuard) -> Self {
        Self::with_options(guard, |routes| routes).await
    }

    async fn with_options(
        guard: impl FnOnce(Db) -> StartingGuard,
        options: fn([Route; 2]) -> [Route; 2],
    ) -> Self {
        let (config, db) = prepared().await;
        db.batch_execute(NOTES).await.unwrap();
        let [db, own] = [db, connect(&config).await.unwrap()].map(|it| Arc::new(Mutex::new(it)));

        let routes = [
            Route::read("/api/notes/{id}", "note/{id}"),
            Route::write(Method::PUT, "/api/notes/{id}", "note/{id}", "edit").without_positions(),
        ];
        let agent = |head: Parts| async move {
            let is_agent = head.headers.contains_key(AGENT.0) || head.extensions.get() == Some(&Login(true));
            Ok::<_, StatusCode>(is_agent.then(|| AGENT.1.to_owned()))
        };
        // A direct read makes the layer use positions, which the tests with plain routes must not get.
        let chosen = options(routes.clone());
        let by_slug = (chosen != routes).then(|| Route::named_by_response("/api/slugs/{slug}"));
        let bare = Route::write(Method::POST, "/api/bare/{id}", "note/{id}", "touch").without_positions();
        let routes = chosen.into_iter().chain(by_slug).chain([bare]);
        let layer =
            ProtectLayer::new(guard(Arc::clone(&db)), routes, agent).unguarded(Method::POST, "/api/login");
        let show = async |head: Parts| {
            if head.headers.contains_key("x-hidden") { StatusCode::NOT_FOUND } else { StatusCode::OK }
        };
        let api =
            Router::new().route("/notes/{id}", get(show).put(edit).delete(())).route("/login", post(()));
        let api = api.route("/bare/{id}", post(edit_without_writer));
        let api = api.route("/slugs/{slug}", get(async || [("ringfence-resource", "note/1")]));
        let api = api.route_layer(map_request(async |mut request: Request<Body>| {
            if let Some(is_agent) = request.headers().get("x-login").map(|name| name == AGENT.1) {
                request.extensions_mut().insert(Login(is_agent));
            }
            request
        }));
        Self { app: Router::new().nest("/api", api).layer(layer).with_state(own), db, config }
    }

    async fn send(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let (method, path) = line.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(format!("/api{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        self.app.clone().call(request.body(Body::from(body.to_owned())).unwrap()).await.unwrap()
    }

    async fn etag(&self) -> String {
        let read = self.send("GET /notes/1", &[AGENT, ("want-ringfence-read-position", "true")], "").await;
        assert_eq!(read.headers()["ringfence-resource"], "note/1");
        read.headers()["etag"].to_str().unwrap().to_owned()
    }

    async fn edit(&self, grant: &str, etag: &str, body: &str) -> StatusCode {
        let key = format!("the-key-of-{body}-0123456789");
        let headers = [AGENT, ("ringfence-grant", grant), ("if-match", etag), ("idempotency-key", &key)];
        self.send("PUT /notes/1", &headers, body).await.status()
    }

    async fn position(&self, line: &str) -> String {
        position_in(&self.send(line, &[AGENT, ("want-ringfence-read-position", "true")], "").await)
    }

    async fn edit_from(&self, grant: &str, positions: &str, body: &str) -> Response {
        let key = format!("the-key-of-{body}-0123456789");
        let headers = [AGENT, ("ringfence-grant", grant), (POSITION, positions), ("idempotency-key", &key)];
        self.send("PUT /notes/1", &headers, body).await
    }

    async fn writes(&self) -> i64 {
        self.db.lock().await.query_one("SELECT sum(value) FROM notes", &[]).await.unwrap().get(0)
    }
}

#[tokio::test]
async fn people_and_agents_share_a_route() {
    let grants = TestGrants::default();
    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    let (old, new, stale) = (grants.grant(&["note/1"]), grants.grant(&["note/1"]), notes.etag().await);
    assert_eq!(notes.send("PUT /notes/1", &[], "fail").await.status(), 409);
    assert_eq!(notes.send("PUT /notes/1", &[], "").await.status(), 204);
    assert_eq!(notes.send("PUT /notes/1", &[AGENT], "").await.status(), 428);
    assert_eq!(notes.edit(&new, &stale, "stale").await, 412);

    let etag = notes.etag().await;
    assert_eq!(notes.edit(&new, &etag, "all").await, 403);
    assert_eq!(notes.edit(&new, &etag, "fail").await, 409);
    assert_eq!(notes.writes().await, 1);

    for _ in 0..2 {
        assert_eq!(notes.edit(&new, &etag, "retried").await, 204);
    }
    assert_eq!(notes.edit(&old, &notes.etag().await, "late").await, 409);
    assert_eq!(notes.writes().await, 2);
}

#[tokio::test]
async fn a_handler_without_a_writer_never_reports_success_to_an_agent() {
    let grants = TestGrants::default();
    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    let (grant, key) = (grants.grant(&["note/1"]), "the-key-of-a-bare-write-0123456789");

    let etag = notes.etag().await;
    let headers = [AGENT, ("ringfence-grant", &grant), ("idempotency-key", key), ("if-match", &etag)];
    let response = notes.send("POST /bare/1", &headers, "").await;
    assert_eq!(response.status(), 500);
    let body = axum::body::to_bytes(response.into_body(), 4096).await.unwrap();
    assert!(String::from_utf8_lossy(&body).contains("`Writer::write`"), "{body:?}");
    assert_eq!(notes.send("POST /bare/1", &[], "").await.status(), 200);
}

#[tokio::test]
async fn without_the_cluster_people_are_served_and_agents_have_no_side_door() {
    let notes =
        Notes::start(|db| Guard::start(|| Err("no token".into()), "default".parse().unwrap(), db)).await;
    for (line, headers, status) in [
        ("GET /notes/1", &[][..], 200),
        ("PUT /notes/1", &[], 204),
        ("PUT /notes/1", &[AGENT], 503),
        ("DELETE /notes/1", &[], 200),
        ("DELETE /notes/1", &[AGENT], 403),
        ("DELETE /notes/1", &[("ringfence-preview", "true")], 403),
        ("POST /login", &[AGENT], 200),
        ("POST /login", &[AGENT, ("ringfence-preview", "true")], 400),
    ] {
        assert_eq!(notes.send(line, headers, "").await.status(), status, "{line} {headers:?}");
    }
    assert_eq!(notes.writes().await, 1);
}

#[tokio::test]
async fn a_lookup_is_conclusive_on_a_refused_route_and_never_on_an_unguarded_one() {
    let grants = TestGrants::default();
    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    let (old, new) = (grants.grant(&["note/1"]), grants.grant(&["note/1"]));
    for (method, path, is_conclusive) in [
        ("DELETE", "/notes/1", true),
        ("PUT", "/login", true),
        ("POST", "/unknown", true),
        ("POST", "/login", false),
        ("post", "/login", false),
        ("GET", "/login", false),
    ] {
        let lookup = serde_json::json!({"method": method, "keys": ["lost"]}).to_string();
        let headers = [AGENT, ("ringfence-grant", &new), ("ringfence-lookup", &lookup)];
        let body = notes.send(&format!("GET {path}"), &headers, "").await.into_body();
        let found: serde_json::Value =
            serde_json::from_slice(&axum::body::to_bytes(body, usize::MAX).await.unwrap()).unwrap();
        assert_eq!(found["fenced"] == true, is_conclusive, "{method} {path}: {found}");
    }

    // A late send can reach a replica that declares the route.
    assert_eq!(notes.edit(&old, &notes.etag().await, "late").await, 409);
}

#[tokio::test]
async fn a_failed_statement_that_the_handler_ignores_is_never_a_success() {
    let grants = TestGrants::default();
    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    assert_eq!(notes.send("PUT /notes/1", &[], "ignore").await.status(), 500);
    assert_eq!(notes.edit(&grants.grant(&["note/1"]), &notes.etag().await, "ignore").await, 500);
    assert_eq!(notes.send("PUT /notes/1", &[], "").await.status(), 204);
    assert_eq!(notes.writes().await, 1);
}

#[tokio::test]
async fn an_error_is_rolled_back_even_if_it_is_a_redirect() {
    let grants = TestGrants::default();
    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    let (grant, etag) = (grants.grant(&["note/1"]), notes.etag().await);
    assert_eq!(notes.send("PUT /notes/1", &[], "login").await.status(), 303);
    assert_eq!(notes.edit(&grant, &etag, "login").await, 500);
    assert_eq!(notes.writes().await, 0);

    assert_eq!(notes.edit(&grant, &etag, "form").await, 303);
    assert_eq!(notes.writes().await, 1);
}

#[tokio::test]
async fn an_agent_whose_login_runs_after_the_layer_is_rejected_with_the_remedy() {
    let grants = TestGrants::default();
    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    let (login, grant) = (("x-login", AGENT.1), grants.grant(&["note/1"]));
    for headers in [&[login][..], &[login, ("ringfence-grant", &grant)]] {
        let response = notes.send("PUT /notes/1", headers, "").await;
        assert_eq!(response.status(), 403);
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(String::from_utf8_lossy(&body).contains("after `ProtectLayer`"), "{body:?}");
    }
    assert_eq!(notes.send("PUT /notes/1", &[("x-login", "ann")], "").await.status(), 204);
    assert_eq!(notes.writes().await, 1);
}

fn position_in(response: &Response) -> String {
    response.headers()[POSITION].to_str().unwrap().to_owned()
}

#[tokio::test]
async fn every_written_row_is_checked_against_its_read_position() {
    let grants = TestGrants::default();
    let options = |[read, write]: [Route; 2]| [read.direct(), write.positions()];
    let notes = Notes::with_options(|db| grants.guard().with_lookups(db).into(), options).await;
    let (grant, listed) = (grants.grant(&["note/1", "note/2"]), notes.position("POST /login").await);
    assert!(!notes.send("GET /notes/1", &[], "").await.headers().contains_key(POSITION));
    assert_eq!(notes.edit_from(&grant, "", "all").await.status(), 428);
    assert_eq!(notes.edit_from(&grant, "7", "all").await.status(), 400);

    notes.send("PUT /notes/2", &[], "").await;
    let partial = format!("{listed},{}", notes.position("GET /notes/2?fields=id").await);
    let (head, body) = notes.edit_from(&grant, &partial, "all").await.into_parts();
    let problem: serde_json::Value =
        serde_json::from_slice(&axum::body::to_bytes(body, usize::MAX).await.unwrap()).unwrap();
    assert_eq!((head.status.as_u16(), &problem["resources"]), (412, &["note/2"].into()));
    assert_eq!(problem["changes"][0]["resource"], "note/2");
    assert!(!head.headers.contains_key(POSITION) && !head.headers.contains_key("ringfence-resource"));

    let direct = format!("{listed},{}", notes.position("GET /notes/2").await);
    let next = position_in(&notes.edit_from(&grant, &direct, "all").await);
    assert_eq!(position_in(&notes.edit_from(&grant, &direct, "all").await), next);
    assert_eq!(notes.edit_from(&grant, &direct, "again").await.status(), 412);
    assert_eq!(notes.edit_from(&grant, &next, "again").await.status(), 204);
    assert_eq!(notes.writes().await, 4);
}

#[tokio::test]
async fn a_route_can_require_a_direct_read_and_disregard_independent_columns() {
    let grants = TestGrants::default();
    let options = |[read, write]: [Route; 2]| {
        [read.direct(), write.positions().direct().disregards_independent(|command| command == "price")]
    };
    let notes = Notes::with_options(|db| grants.guard().with_lookups(db).into(), options).await;
    let (grant, direct) = (grants.grant(&["note/1"]), notes.position("GET /notes/1").await);
    notes.db.lock().await.batch_execute("UPDATE notes SET views = 1").await.unwrap();

    assert_eq!(notes.edit_from(&grant, &notes.position("POST /login").await, "price").await.status(), 428);
    assert_eq!(notes.edit_from(&grant, &direct, "other").await.status(), 412);
    assert_eq!(notes.edit_from(&grant, &direct, "price").await.status(), 204);
}

async fn with_positions(grants: &TestGrants) -> Notes {
    let options = |[read, write]: [Route; 2]| [read.direct(), write.positions()];
    Notes::with_options(|db| grants.guard().with_lookups(db).into(), options).await
}

#[tokio::test]
async fn if_match_counts_as_a_read_of_the_own_resource_only_without_positions() {
    let grants = TestGrants::default();
    let (notes, grant) = (with_positions(&grants).await, grants.grant(&["note/1", "note/2"]));
    let (listed, stale) = (notes.position("POST /login").await, notes.etag().await);
    notes.send("PUT /notes/1", &[], "").await;

    let current = notes.etag().await;
    let headers = [AGENT, ("ringfence-grant", &grant), ("idempotency-key", "fetched-0123456789")];
    let fetched = [&headers[..], &[("if-match", &current), (POSITION, &listed)]].concat();
    assert_eq!(notes.send("PUT /notes/1", &fetched, "").await.status(), 412);
    assert_eq!(notes.edit(&grant, &stale, "stale").await, 412);
    assert_eq!(notes.edit(&grant, &current, "all").await, 428);
    assert_eq!(notes.edit(&grant, &current, "own").await, 204);
}

#[tokio::test]
async fn a_direct_read_counts_beside_more_open_transactions_than_a_position_lists() {
    let grants = TestGrants::default();
    let (notes, grant) = (with_positions(&grants).await, grants.grant(&["note/1"]));
    let mut open = Vec::new();
    for _ in 0..10 {
        let other = connect(&notes.config).await.unwrap();
        other.batch_execute("BEGIN; SELECT txid_current()").await.unwrap();
        open.push(other);
    }

    notes.send("PUT /notes/1", &[], "").await;
    let outdated = notes.position("GET /notes/1").await;
    notes.send("PUT /notes/1", &[], "").await;
    assert_eq!(notes.edit_from(&grant, &outdated, "outdated").await.status(), 412);
    assert_eq!(notes.edit_from(&grant, &notes.position("GET /notes/1").await, "read").await.status(), 204);
}

#[tokio::test]
async fn a_read_by_slug_is_direct_and_has_a_version() {
    let grants = TestGrants::default();
    let (notes, grant) = (with_positions(&grants).await, grants.grant(&["note/1"]));
    let listed = notes.position("POST /login").await;
    notes.send("PUT /notes/1", &[], "").await;

    assert!(!notes.position("GET /slugs/first?fields=id").await.contains('='));
    let direct = notes.position("GET /slugs/first").await;
    assert!(direct.starts_with("note/1=") && direct.contains(",note/1;"), "{direct}");
    assert_eq!(notes.edit_from(&grant, &format!("{listed},{direct}"), "slug").await.status(), 204);
}

#[tokio::test]
async fn a_404_is_a_direct_read_only_if_the_resource_has_no_row() {
    let grants = TestGrants::default();
    let options = |[read, write]: [Route; 2]| [read.direct(), write.positions()];
    let notes = Notes::with_options(|db| grants.guard().with_lookups(db).into(), options).await;
    let headers = [AGENT, ("ringfence-read", "true"), ("x-hidden", "true")];

    assert!(!position_in(&notes.send("GET /notes/1", &headers, "").await).contains('='));
    assert!(position_in(&notes.send("GET /notes/3", &headers, "").await).starts_with("note/3="));
}

#[tokio::test]
async fn the_options_of_a_route_and_its_layer_are_off_by_default() {
    let grants = TestGrants::default();
    let route = Route::write(Method::PUT, "/notes/{id}", "note/{id}", "edit");
    let document = Routes::new(&grants.guard(), [route]).unwrap().discovery();
    let published = &document["routes"][0];
    assert_eq!((&published["versioned"], &published["creates"]), (&true.into(), &false.into()));
    for option in ["summary", "further_actions", "covers"] {
        assert!(published.get(option).is_none(), "{published}");
    }

    let notes = Notes::start(|db| grants.guard().with_lookups(db).into()).await;
    let read = notes.send("GET /notes/1", &[AGENT, ("want-ringfence-read-position", "true")], "").await;
    assert!(!read.headers().contains_key(POSITION));

    // `with_strict_keys` would reject this key.
    let (grant, etag) = (grants.grant(&["note/1"]), notes.etag().await);
    let headers = [AGENT, ("ringfence-grant", &grant), ("if-match", &etag), ("idempotency-key", "edit")];
    let preview = [&headers[..], &[("ringfence-preview", "true")]].concat();
    assert_eq!(notes.send("PUT /notes/1", &preview, "").await.status(), 400);
    assert_eq!(notes.send("PUT /notes/1", &headers, "").await.status(), 204);
}

#[tokio::test]
async fn positions_turn_no_other_option_on() {
    let grants = TestGrants::default();
    let options = |[read, write]: [Route; 2]| [read, write.positions()];
    let notes = Notes::with_options(|db| grants.guard().with_lookups(db).into(), options).await;
    let (grant, old) = (grants.grant(&["note/1"]), notes.position("GET /notes/1").await);
    assert!(!old.contains('='), "{old}");

    notes.db.lock().await.batch_execute("UPDATE notes SET views = 1").await.unwrap();
    assert_eq!(notes.edit_from(&grant, &old, "old").await.status(), 412);
    assert_eq!(notes.edit_from(&grant, &notes.position("GET /notes/1").await, "new").await.status(), 204);
}
