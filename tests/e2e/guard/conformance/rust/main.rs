//! The conformance suite's service, on axum and tokio-postgres. `../README.md` describes its routes.
mod router;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use ringfence_guard::{
    Admitted, Attempt, Claimed, Command, Done, EffectOutcome, Expected, ExternalEffect, Guard, GuardError,
    Verifier, Version, WriteResponse, cluster,
    http::{
        GuardLayer, GuardedAction, GuardedWrite, Rejection, Route, Routes, StrictJson, Versioned,
        run_detached,
    },
    postgres,
    protocol::Problem,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{env, fs, sync::Arc, time::Duration};
use tokio::sync::Mutex;
use tokio_postgres::{
    Client, Config, Error, NoTls, Row,
    types::{ToSql, Type},
};

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS notes (id text PRIMARY KEY, version bigint NOT NULL, text text NOT NULL);
    CREATE TABLE IF NOT EXISTS edits (note text NOT NULL);
    CREATE TABLE IF NOT EXISTS links (note text REFERENCES notes DEFERRABLE INITIALLY DEFERRED)";
const CHARGES: &str =
    "CREATE TABLE IF NOT EXISTS charges (number serial, key text, note text, reference text)";
const READ: &str = "SELECT version, text, count FROM (SELECT count(*) FROM edits WHERE note = $1) AS edits
    LEFT JOIN notes ON id = $1";
const VERSION: &str = "SELECT version FROM notes WHERE id = $1";
const CREATE: &str = "INSERT INTO notes SELECT $1, ringfence.next_version(NULL), $2 WHERE $3 = '{}'::bigint[]
    ON CONFLICT DO NOTHING RETURNING version";
const UPDATE: &str = "UPDATE notes SET version = ringfence.next_version(version), text = $2
    WHERE id = $1 AND version = ANY ($3) RETURNING version";

type Failure = GuardError<Error>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Note {
    text: String,
    remark: Option<String>,
    fault: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Charge {
    reference: String,
}

#[derive(Clone)]
struct Service {
    guard: Guard,
    database: Arc<Pool>,
    provider: Arc<Pool>,
}

async fn connect(database: &Config) -> Result<Client, Failure> {
    let (client, connection) = database.connect(NoTls).await?;
    #[expect(clippy::disallowed_methods, reason = "the task ends when the client is dropped")]
    tokio::spawn(connection);
    Ok(client)
}

/// Opens a connection for each concurrent user, so that requests really race. That of a canceled user is closed.
struct Pool {
    database: Config,
    idle: Mutex<Vec<Client>>,
}

impl Pool {
    fn new(database: Config) -> Self {
        Self { database, idle: Mutex::default() }
    }

    async fn take(&self) -> Result<Client, Failure> {
        let idle = self.idle.lock().await.pop();
        match idle {
            Some(db) if !db.is_closed() => Ok(db),
            Some(_) | None => connect(&self.database).await,
        }
    }

    async fn release(&self, db: Client) {
        self.idle.lock().await.push(db);
    }

    async fn query(&self, sql: &str, values: &[&str]) -> Result<Vec<Row>, Failure> {
        let db = self.take().await?;
        let values: Vec<_> = values.iter().map(|value| (value as &(dyn ToSql + Sync), Type::TEXT)).collect();
        // Outside a transaction, `Client::query` could reach two server connections of a pooler.
        let rows = db.query_typed(sql, &values).await?;
        self.release(db).await;
        Ok(rows)
    }
}

impl cluster::SharedStore for Pool {
    async fn run(&self, task: cluster::StoreTask) -> cluster::TaskResult {
        let mut db = self.take().await?;
        let result = task.run(postgres::begin(&mut db)).await?;
        self.release(db).await;
        Ok(result)
    }
}

async fn connect_guard(database: Config) -> Result<Guard, Box<dyn std::error::Error>> {
    let nodes = env::var("RINGFENCE_URL")?;
    let Ok(token_file) = env::var("TOKEN_FILE") else {
        let keys = cluster::fixed_keys(&cluster::Client::builder().nodes(nodes.split(',')).build()?).await?;
        return Ok(
            Guard::new(Verifier::new(Arc::new(keys), "default".parse()?)).with_lookups(Pool::new(database))
        );
    };
    let client = move || -> Result<cluster::Client, Box<dyn std::error::Error + Send + Sync>> {
        let token = fs::read_to_string(&token_file)?;
        Ok(cluster::Client::builder().nodes(nodes.split(',')).token(token.trim()).build()?)
    };
    Ok(Guard::connect_with(client, "default".parse()?, Pool::new(database)).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    if env::args().any(|argument| argument == "router") {
        return router::serve().await;
    }

    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let dsn = env::var("DATABASE_DSN")?;
    let database: Config = dsn.parse()?;
    let provider: Config = env::var("PROVIDER_DSN").unwrap_or(dsn).parse()?;
    connect(&provider).await?.batch_execute(CHARGES).await?;
    let mut db = connect(&database).await?;
    postgres::migrate(&mut db).await?;
    db.batch_execute(TABLES).await?;
    let guard = connect_guard(database.clone()).await?;
    if let Ok(grant) = env::var("RESEED_GRANT") {
        let grant = guard.authenticate(&grant).await?;
        guard.reseed_all_in(postgres::begin(&mut db), &grant).await?;
    }
    let [database, provider] = [database, provider].map(Pool::new).map(Arc::new);
    let service = Service { guard: guard.clone(), database, provider };
    let route = |method, path| Route::write(method, path, "note/{id}", "edit").command_headers(&["X-Mode"]);
    let routes = [
        route(Method::PUT, "/v1/notes/{id}"),
        route(Method::POST, "/v1/notes/{id}/form"),
        Route::write(Method::POST, "/v1/notes/{id}/charges", "note/{id}", "charge").unversioned(),
        Route::read("/v1/notes/{id}", "note/{id}"),
    ];
    let routes = Routes::new(&guard, routes)?;
    let router = Router::new()
        .route("/v1/notes/{id}", get(read).put(put))
        .route("/v1/notes/{id}/form", post(submit))
        .route("/v1/notes/{id}/charges", get(list_charges).post(charge))
        .route_layer(GuardLayer::new(guard.clone()).with_routes(routes.clone()).with_previews())
        .route("/.well-known/ringfence-guard", get(routes))
        .route("/v1/unknown", get(list_unknown));
    example_common::serve(([127, 0, 0, 1], env::var("PORT")?.parse()?).into(), router.with_state(service))
        .await
}

async fn read(service: State<Service>, Path(id): Path<String>) -> Result<Response, Rejection> {
    let row = service.database.query(READ, &[&id]).await?.remove(0);
    let (version, text, edits): (Option<Version>, Option<String>, i64) = (row.get(0), row.get(1), row.get(2));
    let body = Json(json!({"text": text, "edits": edits}));
    Ok(match version {
        Some(version) => Versioned(version, body).into_response(),
        None if edits > 0 => body.into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    })
}

async fn put(
    service: State<Service>,
    Path(id): Path<String>,
    write: GuardedWrite,
    StrictJson(note): StrictJson<Note>,
) -> Result<Done, Rejection> {
    edit(&service, &id, write, note).await
}

async fn submit(
    service: State<Service>,
    Path(id): Path<String>,
    write: GuardedWrite,
    form: String,
) -> Result<Done, Rejection> {
    let fields: Value = form_urlencoded::parse(form.as_bytes()).collect();
    let note =
        serde_json::from_value(fields).map_err(|error| Problem::invalid_field("text", error.to_string()))?;
    edit(&service, &id, write, note).await
}

async fn edit(service: &Service, id: &str, write: GuardedWrite, note: Note) -> Result<Done, Rejection> {
    let mut db = service.database.take().await?;
    let result = edit_in(&mut db, &service.guard, id, write, note).await;
    service.database.release(db).await;
    result
}

async fn edit_in(
    db: &mut Client,
    guard: &Guard,
    id: &str,
    write: GuardedWrite,
    note: Note,
) -> Result<Done, Rejection> {
    let attempt = write.attempt(Command::new(&format!("note/{id}"), "edit", &note)?);
    let expected = write.expected;
    let mut write = match guard.admit(postgres::begin(db), &attempt).await? {
        Admitted::Write(write) => write,
        Admitted::Done(done) => return Ok(done),
    };
    let (sql, status) = if expected == Expected::Absent { (CREATE, 201) } else { (UPDATE, 200) };
    let outcome = async {
        let row = write.fenced_update(&expected, sql, &[&id, &note.text, &expected], VERSION, &[&id]).await?;
        write.execute("INSERT INTO edits VALUES ($1)", &[&id]).await?;
        let status = inject_fault(&write, note.fault.as_deref()).await?.unwrap_or(status);
        let response = WriteResponse::json(status, &json!({"text": note.text}))?;
        Ok(response.with_header("location", format!("/v1/notes/{id}")).at(row.get(0)))
    };
    let outcome = outcome.await;
    Ok(write.finish(outcome).await?)
}

/// Returns the status that replaces the success, if any.
async fn inject_fault(db: &Client, fault: Option<&str>) -> Result<Option<u16>, Failure> {
    match fault {
        None => {}
        Some("reject") => Failure::unless(false, "the note is rejected")?,
        Some("status") => return Ok(Some(409)),
        Some("swallow") => drop(db.batch_execute("SELECT 1 / 0").await),
        Some("deferred") => db.batch_execute("INSERT INTO links VALUES ('missing')").await?,
        // The handle has no method that commits, rolls back, nests or responds, so these faults only fail.
        Some(_) => db.batch_execute("SELECT 1 / 0").await?,
    }
    Ok(None)
}

async fn list_charges(service: State<Service>, Path(id): Path<String>) -> Result<Json<Value>, Rejection> {
    let sql = "SELECT reference FROM charges WHERE note = $1 ORDER BY number";
    let rows = service.provider.query(sql, &[&id]).await?;
    Ok(Json(json!({"charges": rows.iter().map(|row| row.get(0)).collect::<Vec<String>>()})))
}

async fn list_unknown(service: State<Service>) -> Result<Json<Vec<String>>, Rejection> {
    let mut db = service.database.take().await?;
    let records = service.guard.unknown(postgres::begin(&mut db), 100).await?;
    service.database.release(db).await;
    Ok(Json(records.into_iter().map(|record| record.id.key.into_string()).collect()))
}

async fn charge(
    State(service): State<Service>,
    Path(id): Path<String>,
    action: GuardedAction,
    StrictJson(charge): StrictJson<Charge>,
) -> Result<Done, Rejection> {
    let attempt = action.attempt(Command::new(&format!("note/{id}"), "charge", &charge)?)?;
    run_detached(async move {
        let mut db = service.database.take().await?;
        let result = charge_once(&mut db, &service, &attempt, &id, &charge).await;
        service.database.release(db).await;
        result
    })
    .await
}

async fn charge_once(
    db: &mut Client,
    service: &Service,
    attempt: &Attempt,
    id: &str,
    charge: &Charge,
) -> Result<Done, Failure> {
    let effect = ExternalEffect::within_ms(2000).with_lookup();
    let claim = match service.guard.claim(postgres::begin(db), attempt, effect).await? {
        Claimed::Done(done) => return Ok(done),
        Claimed::Begun(claim) | Claimed::InDoubt(claim) => claim,
    };
    let key = claim.stable_key();
    if service.provider.query("SELECT FROM charges WHERE key = $1", &[&key]).await?.is_empty() {
        let sql = "INSERT INTO charges (key, note, reference) VALUES ($1, $2, $3)";
        service.provider.query(sql, &[&key, id, &charge.reference]).await?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let outcome = EffectOutcome::Done(WriteResponse::json(201, charge)?);
    service.guard.settle(postgres::begin(db), claim, outcome).await
}
