//! The HTTP API, which translates requests into log proposals and state reads. All lease decisions are made
//! by the state machine.
//!
//! The connection layer enforces connection limits and timeouts. Middleware assigns a request ID, authorizes
//! the caller against the route table, and applies rate limits, concurrency limits and a deadline. A handler
//! for each resource then parses the request strictly and reads or proposes.
//!
//! Guarantees:
//!
//! - Authentication and authorization happen before the body is read.
//! - The tenant, principal and run are derived only from the credential.
//! - Every response has a request ID and, after bootstrap, a revision.
//! - Every request gets a response within five seconds, unless it waits for a lease.
//! - Errors are problem documents as defined by the API.
//!
//! *Invariant:* this module exposes no axum or hyper types.
//!
//! # Cancel safety
//!
//! A client disconnect drops its handler at any await point. This is safe because handlers hold no locks or
//! partial work. A proposal is queued atomically and proceeds even if its handler is dropped. A retry with
//! the same idempotency key returns the original outcome.
mod app;
mod connection;
mod console;
mod extract;
mod grant_input;
mod handlers;
mod middleware;
mod response;
mod router;
mod routes;
mod signing;
mod statements;
mod upgrade;

pub use crate::config::limits::Limits;
pub use app::{App, Settings, SettingsError};
#[cfg(test)]
pub(crate) use connection::in_process::InProcess;
pub use connection::serve;
pub(crate) use handlers::cluster_health::HealthResponse;
pub use handlers::metrics::describe as describe_metrics;
pub use middleware::auth::{SecretHash, TOKEN_PREFIX};

use handlers::{
    approvals, audit, cluster, cluster_health, gateway, health, jobs, jwks, leases, metrics, openapi,
    operations, overview, plan, policies, polls, problems, renewals, resources, runs, sessions, stream,
    tokens, undo, verify, why,
};
use std::sync::Arc;
use utoipa_axum::{router::UtoipaMethodRouter, routes};

/// The paths are built one at a time, because all their schemas together take several MiB.
const PATHS: &[fn() -> UtoipaMethodRouter<Arc<App>>] = &[
    || routes!(runs::create, runs::list),
    || routes!(runs::show),
    || routes!(runs::end),
    || routes!(runs::revoke),
    || routes!(runs::extend),
    || routes!(runs::accept),
    || routes!(runs::join),
    || routes!(leases::acquire, leases::list),
    || routes!(leases::show, leases::release),
    || routes!(leases::revoke),
    || routes!(leases::cancel),
    || routes!(polls::poll),
    || routes!(jobs::create, jobs::list),
    || routes!(jobs::show),
    || routes!(jobs::update_history),
    || routes!(jobs::take),
    || routes!(jobs::finish),
    || routes!(jobs::pause),
    || routes!(jobs::continue_job),
    || routes!(jobs::resolve),
    || routes!(renewals::renew),
    || routes!(renewals::renew_many),
    || routes!(renewals::heartbeat),
    || routes!(resources::show),
    || routes!(overview::summary),
    || routes!(overview::scopes),
    || routes!(overview::queue),
    || routes!(why::explain),
    || routes!(why::history),
    || routes!(plan::plan),
    || routes!(operations::create, operations::list),
    || routes!(operations::show),
    || routes!(operations::start),
    || routes!(operations::complete),
    || routes!(operations::cancel),
    || routes!(operations::doubt),
    || routes!(operations::requeue),
    || routes!(operations::resume),
    || routes!(operations::preempt),
    || routes!(operations::resolve),
    || routes!(approvals::create, approvals::list),
    || routes!(approvals::show),
    || routes!(approvals::approve),
    || routes!(approvals::deny),
    || routes!(policies::show, policies::replace),
    || routes!(tokens::create, tokens::list),
    || routes!(tokens::revoke),
    || routes!(sessions::create),
    || routes!(sessions::show, sessions::end),
    || routes!(verify::verify),
    || routes!(gateway::claim),
    || routes!(gateway::transparent::write),
    || routes!(gateway::transparent::wait),
    || routes!(gateway::transparent::deliveries),
    || routes!(gateway::transparent::observations),
    || routes!(gateway::transparent::lock),
    || routes!(gateway::transparent::session),
    || routes!(gateway::transparent::commits),
    || routes!(undo::plan),
    || routes!(undo::histories),
    || routes!(undo::rules),
    || routes!(gateway::start),
    || routes!(gateway::begin),
    || routes!(gateway::replicas::announce, gateway::replicas::list),
    || routes!(gateway::replicas::verify),
    || routes!(gateway::report),
    || routes!(gateway::read),
    || routes!(gateway::statement),
    || routes!(gateway::freeze, gateway::show_freeze),
    || routes!(handlers::freeze::set, handlers::freeze::show),
    || routes!(stream::fences),
    || routes!(stream::watch),
    || routes!(stream::revocations::follow),
    || routes!(audit::list, audit::receive),
    || routes!(audit::receive_batch),
    || routes!(audit::head),
    || routes!(audit::export),
    || routes!(audit::export_all),
    || routes!(audit::of_run),
    || routes!(cluster::show),
    || routes!(cluster_health::show),
    || routes!(cluster::add),
    || routes!(cluster::remove),
    || routes!(cluster::lead),
    || routes!(cluster::backup),
    || routes!(jwks::show),
    || routes!(health::live),
    || routes!(health::ready),
    || routes!(metrics::show),
    || routes!(openapi::show),
    || routes!(problems::show),
];

/// Returns the handlers and descriptions of each path. Routing and the OpenAPI document both use this list,
/// so they cannot diverge.
fn api_handlers() -> impl Iterator<Item = UtoipaMethodRouter<Arc<App>>> {
    PATHS.iter().map(|build| build())
}
