//! Guarded `POST` routes, headers that are part of the command, and published route metadata.
use super::target::{LOW, Served, Target};
use crate::cluster::Cluster;
use axum::{
    Router,
    extract::{Path, State},
    http::Method,
    routing::post,
};
use ringfence_guard::{
    Command, Done, Guard, GuardError, MemoryStore, RetentionConfig, WriteResponse,
    http::{
        Conflicts, GuardLayer, GuardedAction, GuardedWrite, Rejection, Route, Routes, StrictJson, run_to_end,
    },
    protocol::Mode,
};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ticket {
    title: String,
    source_event_id: String,
}

#[derive(Clone)]
struct Tickets {
    guard: Guard,
    store: Arc<Mutex<MemoryStore<Vec<String>>>>,
}

async fn open(
    State(tickets): State<Tickets>,
    action: GuardedAction,
    ticket: StrictJson<Ticket>,
) -> Result<Done, Rejection> {
    let Ticket { title, source_event_id } = ticket.0;
    let command = Command::new("tickets/ops", "create", &title)?.identified_by(&[&source_event_id])?;
    let attempt = action.attempt(command)?;
    run_to_end(move || {
        let mut store = tickets.store.lock().unwrap_or_else(PoisonError::into_inner);
        tickets.guard.write(store.begin(), &attempt, |tx| {
            tx.push(title);
            Ok::<_, GuardError<!>>(
                WriteResponse::json(201, &tx.len())?
                    .with_header("Location", format!("/tickets/{}", tx.len()))
                    .with_header("Set-Cookie", "session=of-the-first-caller")
                    .with_header("X-RateLimit-Remaining", "7"),
            )
        })
    })
    .await
}

async fn close(State(tickets): State<Tickets>, write: GuardedWrite) -> Result<Done, Rejection> {
    run_to_end(move || {
        let mut store = tickets.store.lock().unwrap_or_else(PoisonError::into_inner);
        let command = Command::new("tickets/ops", "close", &())?;
        tickets.guard.write(store.begin(), &write.attempt(command), |_| {
            Err::<WriteResponse, GuardError<!>>(write.expected.stale(None).into())
        })
    })
    .await
}

async fn served(cluster: &Cluster) -> (Served, Tickets) {
    let (guard, _clock) = cluster.guard();
    let published = Route::new(Method::POST, "/tickets", "tickets/ops").command_headers(&["accept-language"]);
    let routes = Routes::new(&guard, [published.exempt_query(&["trace"])]).unwrap();
    let tickets = Tickets { guard: guard.clone(), store: Arc::new(Mutex::new(MemoryStore::new(Vec::new()))) };
    let router = Router::new()
        .route("/tickets", post(open).delete(close))
        .route_layer(GuardLayer::new(guard).with_routes(routes))
        .with_state(tickets.clone());
    (Served::start(router).await, tickets)
}

const DISK: &str = r#"{"title":"disk full","source_event_id":"7c91"}"#;
const JSON: (&str, &str) = ("content-type", "application/json");

#[tokio::test]
async fn replayed_create_returns_the_location_but_not_the_cookie() {
    let cluster = Cluster::new();
    let (served, tickets) = served(&cluster).await;
    let grant = cluster.token(5, &[("tickets/ops", Mode::Optimistic)]);
    let headers = [JSON, ("ringfence-grant", &*grant), ("idempotency-key", "one")];
    let first = served.send("POST", "/tickets", &headers, DISK).await;
    assert_eq!((first.status, first.header("location")), (201, "/tickets/1"));
    assert_eq!(first.header("set-cookie"), "session=of-the-first-caller");
    let again = served.send("POST", "/tickets", &headers, DISK).await;
    assert_eq!((again.status, again.header("location"), &again.body), (201, "/tickets/1", &first.body));
    assert_eq!((again.header("set-cookie"), again.header("x-ratelimit-remaining")), ("", ""));
    assert_eq!(again.header("idempotency-replayed"), "true");
    assert_eq!(tickets.store.lock().unwrap().data().len(), 1);
    let keyless = served.send("POST", "/tickets", &headers[..2], DISK).await;
    assert_eq!((keyless.status, keyless.error()), (400, "idempotency_key_missing"));
}

#[tokio::test]
async fn an_unusual_spelling_needs_text_keys_but_a_stored_write_is_still_replayed() {
    async fn reopen(
        State(tickets): State<Tickets>,
        Path(id): Path<String>,
        action: GuardedAction,
    ) -> Result<Done, Rejection> {
        let attempt = action.attempt(Command::new(&format!("tickets/{id}"), "reopen", &())?)?;
        let mut store = tickets.store.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(tickets.guard.write(store.begin(), &attempt, |_| Ok(WriteResponse::new(200)))?)
    }

    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let route = |path| Route::new(Method::POST, path, "tickets/{id}");
    let routes = Routes::new(&guard, [route("/v1/{id}"), route("/v2/{id}").text_keys()]).unwrap();
    let tickets = Tickets { guard: guard.clone(), store: Arc::new(Mutex::new(MemoryStore::new(Vec::new()))) };
    let router = Router::new().route("/v1/{id}", post(reopen)).route("/v2/{id}", post(reopen));
    let served =
        Served::start(router.route_layer(GuardLayer::new(guard).with_routes(routes)).with_state(tickets))
            .await;

    let grant = cluster.token(5, &[("tickets/**", Mode::Optimistic)]);
    for (path, key, status) in
        [("/v1/7", "one", 200), ("/v1/07", "two", 400), ("/v2/07", "two", 200), ("/v1/07", "two", 200)]
    {
        let headers = [("ringfence-grant", &*grant), ("idempotency-key", key)];
        assert_eq!(served.send("POST", path, &headers, "").await.status, status, "{path}");
    }
}

#[tokio::test]
async fn published_route_is_guarded_without_handler_extractors() {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let routes = Routes::new(&guard, [Route::new(Method::POST, "/mails", "mails/ops")]).unwrap();
    let router = Router::new()
        .route("/mails", post(async || "sent").get(async || "none"))
        .route_layer(GuardLayer::new(guard).with_routes(routes));
    let served = Served::start(router).await;
    let grant = cluster.token(5, &[("mails/ops", Mode::Optimistic)]);
    let (grant, key) = (("ringfence-grant", &*grant), ("idempotency-key", "one"));
    for (headers, status, error) in [
        (vec![], 428, "precondition_required"),
        (vec![grant], 400, "idempotency_key_missing"),
        (vec![grant, key, ("ringfence-preview", "yes")], 400, "invalid_precondition"),
        // A preview on this route would send the mail.
        (vec![grant, key, ("ringfence-preview", "true")], 400, "invalid_precondition"),
    ] {
        let refused = served.send("POST", "/mails", &headers, "").await;
        assert_eq!((refused.status, refused.error()), (status, error));
    }
    assert_eq!(served.send("POST", "/mails", &[grant, key], "").await.status, 200);
    assert_eq!(served.send("GET", "/mails", &[], "").await.status, 200);
}

#[tokio::test]
async fn service_can_reject_collision_prone_keys() {
    let cluster = Cluster::new();
    let (guard, _clock) = cluster.guard();
    let routes = Routes::new(&guard, [Route::new(Method::POST, "/mails", "mails/ops")]).unwrap();
    let layer = GuardLayer::new(guard).with_routes(routes).with_strict_keys();
    let router = Router::new().route("/mails", post(async || "sent")).route_layer(layer);
    let served = Served::start(router).await;
    let grant = cluster.token(5, &[("mails/ops", Mode::Optimistic)]);
    for (key, status, error) in [
        ("call_a1b2c3d4", 400, "idempotency_key_invalid"),
        ("2026-12-20T10:00:00Z", 400, "idempotency_key_invalid"),
        ("8e03978e-40d5-43e8", 200, ""),
    ] {
        let headers = [("ringfence-grant", &*grant), ("idempotency-key", key)];
        let reply = served.send("POST", "/mails", &headers, "").await;
        assert_eq!((reply.status, reply.error()), (status, error), "{key}");
    }
}

#[tokio::test]
async fn two_agents_and_one_event_make_one_ticket() {
    let cluster = Cluster::new();
    let (served, tickets) = served(&cluster).await;
    let grant = cluster.token(5, &[("tickets/ops", Mode::Optimistic)]);
    let reworded = r#"{"title":"no space left","source_event_id":"7c91"}"#;
    for (key, body, outcome) in [("one", DISK, "created"), ("two", reworded, "reused")] {
        let headers = [JSON, ("ringfence-grant", &*grant), ("idempotency-key", key)];
        let reply = served.send("POST", "/tickets", &headers, body).await;
        assert_eq!((reply.header("ringfence-outcome"), &reply.body), (outcome, &1.into()));
    }
    assert_eq!(*tickets.store.lock().unwrap().data(), ["disk full"]);
}

#[tokio::test]
async fn only_headers_declared_by_the_route_are_part_of_the_command() {
    let cluster = Cluster::new();
    let (served, _) = served(&cluster).await;
    let grant = cluster.token(5, &[("tickets/ops", Mode::Optimistic)]);
    let base = [JSON, ("ringfence-grant", &*grant), ("idempotency-key", "one")];
    for (name, value, status) in [
        ("accept-language", "de", 201),
        ("accept-language", "en", 422),
        ("accept-language", "de", 201),
        ("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", 422),
    ] {
        let headers = [base[0], base[1], base[2], (name, value)];
        assert_eq!(served.send("POST", "/tickets", &headers, DISK).await.status, status, "{name}: {value}");
    }
    let traced = [base[0], base[1], base[2], ("accept-language", "de"), ("traceparent", "00-1-2-01")];
    assert_eq!(served.send("POST", "/tickets", &traced, DISK).await.header("idempotency-replayed"), "true");
}

#[tokio::test]
async fn query_is_part_of_the_command_unless_the_route_exempts_it() {
    let cluster = Cluster::new();
    let (served, _) = served(&cluster).await;
    let grant = cluster.token(5, &[("tickets/ops", Mode::Optimistic)]);
    let headers = [JSON, ("ringfence-grant", &*grant), ("idempotency-key", "one")];
    for (query, status) in
        [("?priority=1", 201), ("?priority=2", 422), ("", 422), ("?trace=7&priority=1", 201)]
    {
        let response = served.send("POST", &format!("/tickets{query}"), &headers, DISK).await;
        assert_eq!(response.status, status, "{query}");
    }
}

#[tokio::test]
async fn unsupported_precondition_is_rejected_instead_of_ignored() {
    let cluster = Cluster::new();
    let (served, tickets) = served(&cluster).await;
    let grant = cluster.token(5, &[("tickets/ops", Mode::Optimistic)]);
    let base = [JSON, ("ringfence-grant", &*grant), ("idempotency-key", "one")];
    for (header, value, error) in [
        ("if-match", "\"1\"", "400 invalid_precondition"),
        ("ringfence-if-version", "1", "400 invalid_precondition"),
        ("if-none-match", "*", "400 invalid_precondition"),
        ("if-match", "*", "428 precondition_required"),
    ] {
        let headers = [&base[..], &[(header, value)]].concat();
        let refused = served.send("POST", "/tickets", &headers, DISK).await;
        assert_eq!(format!("{} {}", refused.status, refused.error()), error, "{header}: {value}");
        let reported = refused.body["detail"].as_str().unwrap().to_lowercase();
        assert!(header == "ringfence-if-version" || reported.contains(header), "{header}: {reported}");
    }
    assert!(tickets.store.lock().unwrap().data().is_empty());
    assert_eq!(served.send("POST", "/tickets", &base, DISK).await.status, 201);
}

#[tokio::test]
async fn conflict_resolver_comes_from_the_route_and_defaults_to_human() {
    let cluster = Cluster::new();
    let (served, _) = served(&cluster).await;
    let grant = cluster.token(5, &[("tickets/ops", Mode::Optimistic)]);
    let headers = [("ringfence-grant", &*grant), ("idempotency-key", "one"), ("if-match", "\"1\"")];
    let unregistered = served.send("DELETE", "/tickets", &headers, "").await;
    assert_eq!((unregistered.status, &unregistered.body["resolver"]), (412, &"human".into()));
    assert_eq!(unregistered.header("ringfence-retry"), "");

    let target = Target::with_policy("p").await;
    let grant = target.grant(5, "p", Mode::Optimistic);
    let headers = [("ringfence-grant", &*grant), ("if-match", "\"7\"")];
    let registered = target.send("PUT", "p", &headers, LOW).await;
    assert_eq!((registered.status, &registered.body["resolver"]), (412, &"reread".into()));
    assert_eq!(registered.header("ringfence-retry"), "same-key; for_ms=86400000");
}

#[tokio::test]
async fn published_routes_are_discoverable_and_consistent_with_retention() {
    let target = Target::with_policy("p").await;
    let published = target.published().await;
    assert_eq!(published["routes"].as_array().unwrap().len(), 3);
    let put = &published["routes"][0];
    assert_eq!((&put["method"], &put["conflicts"]), (&"PUT".into(), &"reread".into()));
    assert_eq!(
        (&put["path"], &put["retry"]["for_ms"]),
        (&"/v1/notification-policies/{id}".into(), &86_400_000.into())
    );

    let (guard, _clock) = Cluster::new().guard();
    let route = Route::new(Method::PUT, "/things/{id}", "thing/{id}").conflicts(Conflicts::Owner);
    let routes = Routes::new(&guard, [route.clone()]).unwrap();
    let openapi = &routes.openapi()["paths"]["/things/{id}"]["put"]["x-ringfence"];
    assert_eq!((&openapi["retry"], &openapi["conflicts"]), (&"never".into(), &"owner".into()));
    let short = guard.with_retention(RetentionConfig { retention_ms: 1000, ..RetentionConfig::default() });
    let error = Routes::new(&short, [route.retry_for_ms(1001)]).unwrap_err().to_string();
    assert!(error.contains("1001 ms") && error.contains("1000 ms"), "{error}");
}

#[tokio::test]
async fn a_key_replays_only_on_its_own_route() {
    let cluster = Cluster::new();
    let (_served, tickets) = served(&cluster).await;
    let toggle = async |State(tickets): State<Tickets>, action: GuardedAction| {
        let attempt = action.attempt(Command::new("flag/7", "toggle", &())?)?;
        let mut store = tickets.store.lock().unwrap();
        Ok::<_, Rejection>(tickets.guard.write(store.begin(), &attempt, |_| Ok(WriteResponse::new(204)))?)
    };
    let router =
        Router::new().route("/{*path}", post(toggle)).route_layer(GuardLayer::new(tickets.guard.clone()));
    let served = Served::start(router.with_state(tickets)).await;
    let grant = cluster.token(5, &[("flag/7", Mode::Exclusive)]);
    for (path, expected) in
        [("/v1/7/enable", (204, "false")), ("/v1/7/disable", (422, "")), ("/v2/7/enable/", (204, "true"))]
    {
        let reply =
            served.send("POST", path, &[("ringfence-grant", &grant), ("idempotency-key", "one")], "").await;
        assert_eq!((reply.status, reply.header("idempotency-replayed")), expected, "{path}");
        assert_eq!(reply.header("ringfence-route"), "");
    }
}
