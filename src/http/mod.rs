//! The HTTP edge: it carries requests to the log and to the state, and never decides what a lease may do.
//!
//! In reading order: `app` (what all requests share), `routes` (the one table: method, path, right), `router` (which of them a request is for),
//! `edge` (what happens to
//! every request), `auth` and `credentials` (who asks), `call` (one request on its way to the log or the state), `body`, `query`
//! and `path` (strict reading), `answer` (the one mapping of answers and errors), `apart` (long ones), `places` (what tenants
//! share), `grant` (what is signed); then one file a resource: `runs`, `leases`, `resources`, `plan`, `operations`, `approvals`,
//! `policies`, `tokens`, `cluster`, `verify`, `keys`, `stream` (fences and watch), `health`, `metrics`, `problems`, `openapi`;
//! and `serve`, the listener, with `lines` (who is waited for, and for how long) and `wire`. `rate` counts how often one
//! credential asks.
//!
//! It guarantees: the credential and its right are judged before a body is read; tenant, principal and run come
//! from the credential alone; every answer carries a request id and, once the cluster has begun, a revision; every
//! request is answered within five seconds; a refusal is a problem of the contract.
//!
//! *Invariant:* no type of axum or hyper leaves this module.
//!
//! A client that hangs up drops its handler wherever it waits. That harms nothing: a handler holds no lock and owns no
//! half-done work. A proposal goes into the consensus' queue whole, in one step, and is decided there with or
//! without somebody who waits; the client repeats it with its key and gets the first outcome.
mod answer;
mod apart;
mod app;
mod approvals;
mod archive;
mod audit;
mod auth;
mod body;
mod call;
mod cluster;
mod credentials;
mod edge;
mod frames;
mod grant;
mod health;
mod keys;
mod leases;
mod lines;
mod metrics;
mod openapi;
mod operations;
mod path;
mod places;
mod plan;
mod policies;
mod problems;
mod query;
mod rate;
mod renewals;
mod resources;
mod router;
mod routes;
mod runs;
mod serve;
mod stream;
mod tokens;
mod verify;
mod waiting;
mod wire;

pub use app::{App, Limits, Settings, SettingsError};
pub use auth::{SecretHash, TOKEN_PREFIX};
pub use metrics::describe as describe_metrics;
pub use serve::serve;

use std::sync::Arc;
use utoipa_axum::{router::UtoipaMethodRouter, routes};

/// The handlers of each path with their descriptions: the routes and the OpenAPI document can't part.
fn resources_of_the_api() -> Vec<UtoipaMethodRouter<Arc<App>>> {
    vec![
        routes!(runs::create, runs::list),
        routes!(runs::show),
        routes!(runs::end),
        routes!(runs::revoke),
        routes!(leases::acquire, leases::list),
        routes!(leases::show, leases::release),
        routes!(leases::revoke),
        routes!(leases::cancel),
        routes!(renewals::renew),
        routes!(renewals::renew_many),
        routes!(renewals::heartbeat),
        routes!(resources::show),
        routes!(plan::plan),
        routes!(operations::create, operations::list),
        routes!(operations::show),
        routes!(operations::start),
        routes!(operations::complete),
        routes!(operations::cancel),
        routes!(operations::doubt),
        routes!(operations::resolve),
        routes!(approvals::create, approvals::list),
        routes!(approvals::show),
        routes!(approvals::approve),
        routes!(approvals::deny),
        routes!(policies::show, policies::replace),
        routes!(tokens::create, tokens::list),
        routes!(tokens::revoke),
        routes!(verify::verify),
        routes!(stream::fences),
        routes!(stream::watch),
        routes!(stream::revocations::follow),
        routes!(audit::list, audit::receive),
        routes!(audit::head),
        routes!(audit::export),
        routes!(audit::export_all),
        routes!(audit::of_run),
        routes!(cluster::show),
        routes!(cluster::add),
        routes!(cluster::remove),
        routes!(cluster::lead),
        routes!(cluster::backup),
        routes!(keys::show),
        routes!(health::live),
        routes!(health::ready),
        routes!(metrics::show),
        routes!(openapi::show),
        routes!(problems::show),
    ]
}
