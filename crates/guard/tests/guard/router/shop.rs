//! A shop with its own database, and the requests of a person and an agent.
use crate::{
    cluster::{Cluster, NOW_S},
    server::migrated_database,
    with_sqlx::connect_options,
};
use axum::{
    Json,
    body::{Body, to_bytes},
    extract::{Path, Request},
    http::{HeaderMap, StatusCode, request::Parts},
};
use ringfence_guard::{
    Guard,
    clock::ManualClock,
    http::{GuardedRouter, ProtectedRouter, Tx},
    postgres,
    protocol::{
        Fingerprint, Mode, OperationId,
        api::ChangeSummary,
        claims::{APPROVAL_TYPE, GRANT_TYPE},
        jws::Signer25519,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::{PgConnection, PgPool, query, query_scalar, raw_sql};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tower_service::Service as _;

const TABLES: &str = "
    CREATE TABLE products (id integer PRIMARY KEY, cents integer NOT NULL);
    CREATE TABLE brands (name text PRIMARY KEY, country text);
    INSERT INTO products VALUES (1, 100), (2, 100);
    INSERT INTO brands VALUES ('Acme & Co', 'NL')";
pub(super) const PRODUCT: &str = "/products/{id}";
pub(super) const RESOURCE: &str = "shop/products/{id}";
pub(super) const CONNECTIONS: u32 = 4;
pub(super) const POSITION: &str = "ringfence-read-position";

pub(super) type Headers = Vec<(&'static str, String)>;
pub(super) const PERSON: &Headers = &Vec::new();

#[derive(Serialize, Deserialize)]
pub(super) struct Price {
    pub(super) cents: i32,
}

pub(super) async fn set_price(db: &mut PgConnection, id: i32, cents: i32) {
    query("UPDATE products SET cents = $2 WHERE id = $1").bind(id).bind(cents).execute(db).await.unwrap();
}

pub(super) async fn edit(
    mut tx: Tx,
    Path(id): Path<i32>,
    Json(price): Json<Price>,
) -> Result<Json<Price>, StatusCode> {
    set_price(&mut tx, id, price.cents).await;
    Ok(Json(price))
}

/// Returns a router with the direct read of a product.
pub(super) fn products() -> GuardedRouter<PgPool> {
    GuardedRouter::new().direct(PRODUCT, RESOURCE, ())
}

/// The result of a login middleware.
#[derive(Clone)]
pub(super) struct Account(pub(super) String);

async fn agent(head: Parts) -> Result<Option<String>, StatusCode> {
    let logged_in = head.extensions.get::<Account>().map(|account| account.0.clone());
    Ok(logged_in.or_else(|| head.headers.contains_key("x-agent").then(|| "bot".to_owned())))
}

#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Value,
}

pub(super) struct Shop {
    pub(super) app: ProtectedRouter,
    pub(super) pool: PgPool,
    pub(super) clock: Arc<ManualClock>,
    cluster: Cluster,
    /// The actions that need approval.
    held: Vec<&'static str>,
    /// The rules on changed rows.
    rules: Option<Value>,
    next_key: AtomicU32,
}

impl Shop {
    pub(super) async fn start(routes: GuardedRouter<PgPool>) -> Self {
        let shop = Self::without_protection(routes).await;
        shop.protect().await;
        shop
    }

    pub(super) async fn without_protection(routes: GuardedRouter<PgPool>) -> Self {
        Self::on(postgres::sqlx::pool_options(), routes).await
    }

    pub(super) async fn on(options: sqlx::postgres::PgPoolOptions, routes: GuardedRouter<PgPool>) -> Self {
        Self::build(options, connect_options(&migrated_database().await), routes, |guard| guard).await
    }

    /// Like `without_protection`. The receipts stay in the outbox, and an agent outwaits the locks of a slow machine.
    pub(super) async fn with_receipts(routes: GuardedRouter<PgPool>) -> Self {
        let sign = |guard: Guard| guard.with_receipts(Signer25519::from_seed(&[9; 32]));
        let database = connect_options(&migrated_database().await)
            .options([("deadlock_timeout", "5min"), ("lock_timeout", "1min")]);
        Self::build(postgres::sqlx::pool_options(), database, routes, sign).await
    }

    async fn build(
        options: sqlx::postgres::PgPoolOptions,
        database: sqlx::postgres::PgConnectOptions,
        routes: GuardedRouter<PgPool>,
        configure: fn(Guard) -> Guard,
    ) -> Self {
        let pool = options.max_connections(CONNECTIONS).connect_with(database).await.unwrap();
        raw_sql(TABLES).execute(&pool).await.unwrap();

        let cluster = Cluster::new();
        let (guard, clock) = cluster.guard();
        let guard = configure(guard).with_lookups(pool.clone());
        let app = routes.with_state(pool.clone()).protect(guard, pool.clone(), "shop", agent);
        Self { app, pool, clock, cluster, held: Vec::new(), rules: None, next_key: AtomicU32::new(0) }
    }

    pub(super) async fn protect(&self) {
        raw_sql("SELECT ringfence.protect_schema('shop')").execute(&self.pool).await.unwrap();
    }

    pub(super) fn with_approval_of(self, action: &'static str) -> Self {
        Self { held: vec![action], ..self }
    }

    pub(super) fn with_rules(self, rules: Value) -> Self {
        Self { rules: Some(rules), ..self }
    }

    pub(super) async fn send(&self, line: &str, headers: &Headers, body: &str) -> Reply {
        send(self.app.clone(), line, headers, body).await
    }

    /// Returns the headers of an agent's new write, under a lease on `scope` and without any read.
    pub(super) fn agent_of(&self, scope: &str) -> Headers {
        self.holder_of(scope, 5)
    }

    pub(super) fn holder_of(&self, scope: &str, fence: u64) -> Headers {
        let mut grant = json!(self.cluster.claims(fence, &[(scope, Mode::Exclusive)]));
        grant["denials"] = true.into();
        grant["exp"] = (NOW_S + 1_000_000).into();
        grant["scopes"][0]["apr"] = json!(self.held);
        if let Some(rules) = &self.rules {
            (grant["rules"], grant["judges_rows"]) = (rules.clone(), true.into());
        }

        let key = format!("the-key-of-write-number-{}", self.next_key.fetch_add(1, Ordering::Relaxed));
        let grant = self.cluster.signer.sign(GRANT_TYPE, &grant).unwrap();
        vec![("x-agent", String::new()), ("ringfence-grant", grant), ("idempotency-key", key)]
    }

    /// Reads `path` as an agent, and returns the headers of a write that builds on that read.
    pub(super) async fn after_reading(&self, path: &str) -> Headers {
        let mut headers = self.agent_of("shop/**");
        let read = self.send(&format!("GET {path}"), &headers, "").await;
        headers.push((POSITION, read.headers[POSITION].to_str().unwrap().to_owned()));
        headers
    }

    /// Adds the statement that the cluster would sign for the rejection of a write with these headers.
    pub(super) fn approve(&self, mut headers: Headers, problem: &Value) -> Headers {
        let claims = self.cluster.claims(5, &[]);
        let resource = problem["resource"].as_str().unwrap().parse().unwrap();
        let action = problem["action"].as_str().unwrap().parse().unwrap();
        let fingerprint = Fingerprint::of(&claims.tenant, &resource, &action, &problem["command"]).unwrap();
        let (_, key) = headers.iter().find(|(name, _)| *name == "idempotency-key").unwrap();

        let mut statement = json!({
            "iss": claims.iss, "tenant": "default", "operation": OperationId::from_bits(7), "key": key,
            "fingerprint": fingerprint, "resource": resource, "action": action,
            "requested_by": claims.principal, "approved_by": "approver:ana", "exp": NOW_S + 600,
        });
        for member in ["covers", "further_actions", "read_positions"] {
            if let Some(value) = problem.get(member) {
                statement[member] = value.clone();
            }
        }
        if let Some(summary) = problem.get("summary") {
            let summary: ChangeSummary = serde_json::from_value(summary.clone()).unwrap();
            let (summary, fingerprint) = summary.bind(fingerprint);
            (statement["summary"], statement["fingerprint"]) = (json!(summary), json!(fingerprint));
        }
        headers.push(("ringfence-approval", self.cluster.signer.sign(APPROVAL_TYPE, &statement).unwrap()));
        headers
    }

    /// Returns the price of product 1. This waits for the row's lock, so that a late commit would show.
    pub(super) async fn price(&self) -> i32 {
        query_scalar("SELECT cents FROM products WHERE id = 1 FOR UPDATE")
            .fetch_one(&self.pool)
            .await
            .unwrap()
    }
}

pub(super) async fn send(mut app: ProtectedRouter, line: &str, headers: &Headers, body: &str) -> Reply {
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    if !body.is_empty() && headers.iter().all(|(name, _)| *name != "content-type") {
        request = request.header("content-type", "application/json");
    }

    let Ok(response) = app.call(request.body(Body::from(body.to_owned())).unwrap()).await;
    let (head, body) = response.into_parts();
    let body = serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap_or_default();
    Reply { status: head.status.as_u16(), headers: head.headers, body }
}
