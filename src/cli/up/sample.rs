//! `up --sample`: a store of notes in memory, to try the gateway on. Like most stores, it lets the last writer win.
use axum::{
    Router,
    extract::{Path as Name, State},
    response::{IntoResponse, Response},
    routing::any,
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use ringfence_cli::shared::{failure::Failure, local::write_private, output};
use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};
use subtle::ConstantTimeEq;
use tokio::{net::TcpListener, task::JoinSet};

const MAX_NOTES: usize = 100;
const CONFIG: &str = r#"listen = "127.0.0.1:0"

[upstreams.notes]
mode = "transparent"
record_earlier_states = true
url = "http://ADDRESS"
hosts = ["notes.test"]
auth = { type = "bearer", secret_file = "sample.secret" }
settle_ms = 1000
routes = [
  { method = "GET", path = "/{name}", resource = "notes/{name}" },
  { method = "PUT", path = "/{name}", resource = "notes/{name}", action = "put", repeatable = true },
  { method = "DELETE", path = "/{name}", resource = "notes/{name}", action = "delete", repeatable = true },
]
"#;

struct Store {
    authorization: String,
    notes: Mutex<BTreeMap<String, Bytes>>,
}

async fn handle(
    State(store): State<Arc<Store>>,
    Name(name): Name<String>,
    method: Method,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let sent = headers.get("authorization").map_or(&[][..], |value| value.as_bytes());
    let mut notes = store.notes.lock().unwrap_or_else(PoisonError::into_inner);
    match method {
        _ if bool::from(sent.ct_ne(store.authorization.as_bytes())) => {
            StatusCode::UNAUTHORIZED.into_response()
        }
        Method::PUT if notes.len() >= MAX_NOTES && !notes.contains_key(&name) => {
            (StatusCode::CONFLICT, "the store is full; delete a note\n").into_response()
        }
        Method::PUT => {
            notes.insert(name, body);
            "saved\n".into_response()
        }
        Method::DELETE => {
            notes.remove(&name).map(|_| "deleted\n").ok_or(StatusCode::NOT_FOUND).into_response()
        }
        _ => notes.get(&name).cloned().ok_or(StatusCode::NOT_FOUND).into_response(),
    }
}

/// Serves the store for as long as the returned set exists. Also returns the configuration of its gateway.
pub(super) async fn start(dir: &Path) -> Result<(JoinSet<()>, PathBuf), Failure> {
    let failed = |error| Failure::local("failed to start the sample store", error);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
    let (secret, config) = (format!("{:032x}", rand::random::<u128>()), dir.join("sample.toml"));
    let text = CONFIG.replace("ADDRESS", &listener.local_addr().map_err(failed)?.to_string());
    write_private(&dir.join("sample.secret"), secret.as_bytes()).map_err(failed)?;
    write_private(&config, text.as_bytes()).map_err(failed)?;
    let notes = BTreeMap::from([("plan".to_owned(), Bytes::from("Release on Monday.\n"))]);
    let store = Store { authorization: format!("Bearer {secret}"), notes: Mutex::new(notes) };
    let service =
        TowerToHyperService::new(Router::new().route("/{name}", any(handle)).with_state(Arc::new(store)));
    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let builder = hyper::server::conn::http1::Builder::new();
            connections.spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
            while connections.try_join_next().is_some() {}
        }
    });
    output::note(
        "Under `ringfence exec`, the sample store is at https://notes.test/NAME. It has the note `plan`.",
    );
    Ok((server, config))
}
