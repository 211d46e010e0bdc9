//! The suite's notes on `GuardedRouter`, sqlx and protected tables.
use super::Note;
use axum::{
    Json,
    extract::{FromRequest, Path, Request, State},
    http::{HeaderValue, StatusCode, request::Parts},
    middleware::map_request,
    response::{IntoResponse, Response},
};
use ringfence_guard::{
    GuardError,
    http::{GuardedRouter, Input, Rejection, StrictJson, Tx},
    postgres,
    protocol::{Problem, WANT_READ_POSITION_HEADER},
};
use serde::Serialize;
use serde_json::{Value, json};
use sqlx::{Connection, PgConnection, PgPool, query, query_as, query_scalar, raw_sql};
use std::{env, error::Error};
use tokio::net::TcpListener;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS notes (id text PRIMARY KEY, text text NOT NULL);
    CREATE TABLE IF NOT EXISTS edits (note text NOT NULL REFERENCES notes);
    CREATE TABLE IF NOT EXISTS links (note text REFERENCES notes DEFERRABLE INITIALLY DEFERRED);
    CREATE INDEX IF NOT EXISTS edits_of_note ON edits (note);
    SELECT ringfence.protect('edits', 'note/{note}'), ringfence.protect('notes', 'note/{id}')";
const READ: &str = "SELECT text, (SELECT count(*) FROM edits WHERE note = id) FROM notes WHERE id = $1";
const SAVE: &str =
    "INSERT INTO notes VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET text = $2 RETURNING xmax::text = '0'";

type Failure = GuardError<sqlx::Error>;

pub(crate) async fn serve() -> Result<(), Box<dyn Error>> {
    // sqlx accepts a URL without a host only if the user is in the query too.
    let pool = postgres::sqlx::pool_options()
        .connect(&format!("postgres://?{}", env::var("DATABASE_DSN")?.replace(' ', "&")))
        .await?;
    postgres::sqlx::migrate(pool.begin().await?).await?;
    raw_sql(TABLES).execute(&pool).await?;

    let nodes: Vec<_> = env::var("RINGFENCE_URL")?.split(',').map(str::to_owned).collect();
    let guard = example_common::guard(&nodes, None, "default".parse()?, pool.clone()).await?;
    let app = GuardedRouter::new()
        .direct("/v1/notes/{id}", "note/{id}", read)
        .put("/v1/notes/{id}", put)
        .post("/v1/notes/{id}/form", submit)
        .with_each(|route| route.action("edit").command_headers(&["X-Mode"]))
        .with_state(pool.clone())
        .protect(guard, pool, "note", agent)
        .layer(map_request(read_as_agent));

    let listener = TcpListener::bind(("127.0.0.1", env::var("PORT")?.parse::<u16>()?)).await?;
    Ok(axum::serve(listener, app.into_make_service()).await?)
}

/// The suite's clients have no login, and all of them are agents.
async fn agent(_: Parts) -> Result<Option<String>, StatusCode> {
    Ok(Some("bot".to_owned()))
}

/// The router sends a version only to a reader who asks, as agents' clients do.
async fn read_as_agent(mut request: Request) -> Request {
    request.headers_mut().insert(WANT_READ_POSITION_HEADER, HeaderValue::from_static("true"));
    request
}

async fn read(State(pool): State<PgPool>, Path(id): Path<String>) -> Result<Response, Rejection> {
    let note: Option<(String, i64)> =
        query_as(READ).bind(id).fetch_optional(&pool).await.map_err(Failure::from)?;
    Ok(match note {
        Some((text, edits)) => Json(json!({"text": text, "edits": edits})).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    })
}

async fn put(
    mut tx: Tx,
    Path(id): Path<String>,
    StrictJson(note): StrictJson<Note>,
) -> Result<Response, Rejection> {
    Ok(edit(&mut tx, &id, &note).await?)
}

/// Stands for an application's own extractor.
struct NoteForm(Note);

impl<S: Send + Sync> FromRequest<S> for NoteForm {
    type Rejection = Rejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, Rejection> {
        let form = String::from_request(request, state).await.map_err(invalid_form)?;
        let fields: Value = form_urlencoded::parse(form.as_bytes()).collect();
        Ok(Self(serde_json::from_value(fields).map_err(invalid_form)?))
    }
}

fn invalid_form(error: impl Error) -> Problem {
    Problem::invalid_field("text", error.to_string())
}

impl Input for NoteForm {
    fn command(&self) -> impl Serialize {
        &self.0
    }
}

async fn submit(mut tx: Tx, Path(id): Path<String>, NoteForm(note): NoteForm) -> Result<Response, Rejection> {
    Ok(edit(&mut tx, &id, &note).await?)
}

async fn edit(db: &mut PgConnection, id: &str, note: &Note) -> Result<Response, Failure> {
    let is_new: bool = query_scalar(SAVE).bind(id).bind(&note.text).fetch_one(&mut *db).await?;
    query("INSERT INTO edits VALUES ($1)").bind(id).execute(&mut *db).await?;

    let success = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    let status = inject_fault(db, id, note.fault.as_deref()).await?.unwrap_or(success);
    Ok((status, [("location", format!("/v1/notes/{id}"))], Json(json!({"text": note.text}))).into_response())
}

/// Returns the status that replaces the success, if any.
async fn inject_fault(
    db: &mut PgConnection,
    id: &str,
    fault: Option<&str>,
) -> Result<Option<StatusCode>, Failure> {
    match fault {
        None => {}
        Some("reject") => Failure::unless(false, "the note is rejected")?,
        Some("status") => return Ok(Some(StatusCode::CONFLICT)),
        Some("swallow") => drop(query("SELECT 1 / 0").execute(db).await),
        Some("deferred") => query("INSERT INTO links VALUES ('missing')").execute(db).await.map(drop)?,
        Some("nested") => {
            let mut nested = db.begin().await?;
            drop(query("SELECT 1 / 0").execute(&mut *nested).await);
            nested.rollback().await?;
            query("INSERT INTO edits VALUES ($1)").bind(id).execute(db).await?;
        }
        // `Tx` has no method that commits, rolls back or responds, so these faults only fail.
        Some(_) => query("SELECT 1 / 0").execute(db).await.map(drop)?,
    }
    Ok(None)
}
