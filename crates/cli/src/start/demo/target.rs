//! The demo's target: a notification policy service on the guard's sled store.
use super::wire::print_line;
use crate::shared::{connection::ConnectionArgs, failure::Failure};
use axum::{
    Json, Router,
    extract::{Path, State},
    http::Method,
    response::{IntoResponse, Response},
    routing::get,
};
use clap::Args;
use ringfence_guard::{
    Command, Done, Expected, Freshness, Guard, GuardError, SledStore, Version, WriteResponse,
    http::{
        Conflicts, GuardLayer, GuardedRead, GuardedWrite, NotModified, Rejection, Route, Routes, StrictJson,
        Versioned, run_to_end,
    },
};
use ringfence_protocol::{ErrorCode, Problem, Role, Tenant, json, jws::Signer25519};
use serde::{Deserialize, Serialize};
use std::{
    error::Error,
    io,
    net::SocketAddr,
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, Mutex, PoisonError},
};

const PATH: &str = "/v1/notification-policies/{id}";
const RETRY_WINDOW_MS: u64 = 24 * 3_600_000;

/// Run a small guarded service to try leases on.
///
/// The service stores alerts at /v1/notification-policies/ID, and accepts GET, PUT and PATCH. An alert has
/// `destinations` and a `severity`. A write needs a lease on notification-policy/ID. Prints `listening` and the URL
/// once it is ready, and runs until interrupted.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  ringfence demo-target --listen 127.0.0.1:8088 --db alerts")]
pub(crate) struct TargetArgs {
    /// Address to listen on. Port 0 picks a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Directory for the data, which is created if it is missing.
    #[arg(long)]
    db: PathBuf,
    /// Tenant whose grants the service accepts.
    #[arg(long, default_value = "default")]
    tenant: Tenant,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Policy {
    destinations: Vec<String>,
    severity: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Patch {
    destinations: Option<Vec<String>>,
    severity: Option<String>,
}

#[derive(Deserialize)]
struct Row {
    version: u64,
    policy: Policy,
}

#[derive(Clone)]
struct Service {
    guard: Guard,
    store: Arc<Mutex<SledStore>>,
    /// The version and content of each policy, as JSON.
    policies: sled::Tree,
}

type StoreError = GuardError<sled::Error>;

/// Serves until the process is stopped.
pub(crate) async fn run(args: TargetArgs, cluster: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let failed = |error: io::Error| Failure::local("the demo's target failed", error);
    let router =
        router(&args, cluster.client(Role::Target)?).await.map_err(io::Error::other).map_err(failed)?;
    let listener = tokio::net::TcpListener::bind(args.listen).await.map_err(failed)?;
    print_line(&format!("listening http://{}", listener.local_addr().map_err(failed)?))?;
    axum::serve(listener, router).await.map(|()| ExitCode::SUCCESS).map_err(failed)
}

async fn router(
    args: &TargetArgs,
    client: ringfence_client::Client,
) -> Result<Router, Box<dyn Error + Send + Sync>> {
    let db = sled::open(&args.db)?;
    let store = Arc::new(Mutex::new(SledStore::open(&db)?));
    let guard = Guard::connect(client, args.tenant.clone(), Arc::clone(&store))
        .await?
        .with_receipts(Signer25519::from_seed(&rand::random()));
    let route = |method| {
        Route::new(method, PATH, "notification-policy/{id}")
            .conflicts(Conflicts::Reread)
            .retry_for_ms(RETRY_WINDOW_MS)
    };
    let routes = Routes::new(&guard, [Method::PUT, Method::PATCH].map(route))?;
    let layer = GuardLayer::new(guard.clone()).with_routes(routes.clone()).with_previews();
    Ok(Router::new()
        .route("/.well-known/ringfence-guard", get(async || routes))
        .route(PATH, get(read).put(put).patch(patch).layer(layer))
        .with_state(Service { guard, store, policies: db.open_tree("policies")? }))
}

fn decode(stored: Option<sled::IVec>) -> Result<Option<(Version, Policy)>, Problem> {
    let row = stored.map(|bytes| json::from_slice::<Row>(&bytes)).transpose()?;
    Ok(row.and_then(|Row { version, policy }| Some((Version::new(version)?, policy))))
}

fn not_found() -> Problem {
    Problem::new(ErrorCode::NotFound, "the policy does not exist; create it with PUT")
}

async fn read(
    service: State<Service>,
    Path(id): Path<String>,
    read: GuardedRead,
) -> Result<Response, Rejection> {
    let found = run_to_end(move || {
        let mut store = service.store.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(grant) = read.grant {
            service.guard.observe(store.begin()?, &grant)?;
        }
        Ok::<_, StoreError>(decode(service.policies.get(id)?)?)
    });
    let (version, policy) = found.await?.ok_or_else(not_found)?;
    Ok(match read.preconditions.for_read(version)? {
        Freshness::NotModified => Versioned(version, NotModified).into_response(),
        Freshness::Send => Versioned(version, Json(policy)).into_response(),
    })
}

async fn put(
    service: State<Service>,
    id: Path<String>,
    write: GuardedWrite,
    StrictJson(policy): StrictJson<Policy>,
) -> Result<Done, Rejection> {
    patch(
        service,
        id,
        write,
        StrictJson(Patch { destinations: Some(policy.destinations), severity: Some(policy.severity) }),
    )
    .await
}

async fn patch(
    service: State<Service>,
    Path(id): Path<String>,
    write: GuardedWrite,
    StrictJson(patch): StrictJson<Patch>,
) -> Result<Done, Rejection> {
    let (action, status) = if write.expected == Expected::Absent { ("create", 201) } else { ("update", 200) };
    let attempt = write.attempt(Command::new(&format!("notification-policy/{id}"), action, &patch)?);
    run_to_end(move || {
        let mut store = service.store.lock().unwrap_or_else(PoisonError::into_inner);
        service.guard.write(store.begin()?, &attempt, |tx| {
            let (current, before) = decode(tx.get(&service.policies, &id)?)?.unzip();
            let version = tx.next_version(&write.expected, current)?;
            tx.changed(
                patch
                    .destinations
                    .iter()
                    .map(|_| "destinations")
                    .chain(patch.severity.iter().map(|_| "severity")),
            );
            let (destinations, severity) =
                before.map(|policy| (policy.destinations, policy.severity)).unzip();
            let (destinations, severity) =
                patch.destinations.or(destinations).zip(patch.severity.or(severity)).ok_or_else(not_found)?;
            let policy = Policy { destinations, severity };
            tx.insert(
                &service.policies,
                &id,
                serde_json::json!({"version": version.get(), "policy": policy}).to_string().into_bytes(),
            );
            Ok(WriteResponse::json(status, &policy)?.at(version))
        })
    })
    .await
}
