//! Effect routes, with a provider that can refuse, lose its response or be slow.
use super::shop::{Headers, PERSON, POSITION, PRODUCT, Reply, Shop, edit, products, send};
use axum::{
    BoxError, Json,
    extract::Path,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
};
use ringfence_guard::{
    http::{Effect, EffectClaim, GuardedRouter, Perform, Route, Tx},
    protocol::jws::unverified,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::{PgPool, query, query_scalar, raw_sql};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::Notify;

const REFUND: &str = "POST /products/1/refund";
/// The handler of this route changes no row.
const BARE: &str = "POST /products/1/bare";
/// Only the test's own clock reaches it.
const DEADLINE: Duration = Duration::from_secs(3600);

/// The ticket also selects the provider's behaviour.
#[derive(Serialize, Deserialize)]
struct Refund {
    ticket: Option<String>,
}

#[derive(Default)]
struct Ledger {
    /// The stable keys of the payments. This provider does not deduplicate them.
    paid: Mutex<Vec<String>>,
    has_paid: Notify,
    may_respond: Notify,
}

#[derive(Clone, Default)]
struct Provider(Arc<Ledger>);

impl Provider {
    fn payments(&self) -> usize {
        self.0.paid.lock().unwrap().len()
    }
}

impl Effect for Provider {
    type Plan = String;
    type Outcome = bool;

    fn deadline(&self) -> Duration {
        DEADLINE
    }

    async fn look_up(&self, claim: &mut EffectClaim, _: &String) -> Result<Option<bool>, BoxError> {
        Ok(self.0.paid.lock().unwrap().iter().any(|key| key == claim.stable_key()).then_some(true))
    }

    async fn perform(&self, claim: &mut EffectClaim, ticket: &String) -> Result<bool, BoxError> {
        assert!(ticket != "crash" || claim.is_in_doubt(), "the service crashes before its call");
        if ticket == "declined" {
            return Ok(false);
        }

        self.0.paid.lock().unwrap().push(claim.stable_key().to_owned());
        claim.refer_to("re_1");
        if ticket.starts_with("slow") {
            self.0.has_paid.notify_one();
            self.0.may_respond.notified().await;
        }
        if ticket == "lost" { Err("the response was lost".into()) } else { Ok(true) }
    }

    async fn record(&self, mut tx: Tx, ticket: String, is_paid: bool) -> Result<Response, BoxError> {
        if !is_paid {
            raw_sql("UPDATE products SET cents = cents + 10 WHERE id = 1").execute(&mut *tx).await?;
            return Ok(StatusCode::PAYMENT_REQUIRED.into_response());
        }
        if ticket == "stray" {
            raw_sql("UPDATE products SET cents = 0 WHERE id = 2").execute(&mut *tx).await?;
        }
        let update = query("UPDATE refunds SET payments = payments + 1 WHERE ticket = $1").bind(&ticket);
        update.execute(&mut *tx).await?;
        tx.post("refunds", ticket);
        Ok(Json("paid").into_response())
    }
}

/// A provider that cannot be asked.
struct WithoutLookup(Provider);

impl Effect for WithoutLookup {
    type Plan = String;
    type Outcome = bool;

    fn deadline(&self) -> Duration {
        DEADLINE
    }

    async fn perform(&self, claim: &mut EffectClaim, ticket: &String) -> Result<bool, BoxError> {
        self.0.perform(claim, ticket).await
    }

    async fn record(&self, _: Tx, _: String, _: bool) -> Result<Response, BoxError> {
        Ok(Response::default())
    }
}

async fn refund(
    mut tx: Tx,
    Path(id): Path<i32>,
    Json(refund): Json<Refund>,
) -> Result<Perform<String>, StatusCode> {
    query("UPDATE products SET cents = cents - 10 WHERE id = $1").bind(id).execute(&mut *tx).await.unwrap();
    let ticket =
        refund.ticket.filter(|ticket| ticket != "invalid").ok_or(StatusCode::UNPROCESSABLE_ENTITY)?;
    let insert = query("INSERT INTO refunds (product, ticket) VALUES ($1, $2)").bind(id).bind(&ticket);
    insert.execute(&mut *tx).await.unwrap();
    Ok(Perform(ticket))
}

async fn bare(_: Tx, Json(refund): Json<Refund>) -> Result<Perform<String>, StatusCode> {
    Ok(Perform(refund.ticket.unwrap()))
}

fn routes(provider: &Provider) -> GuardedRouter<PgPool> {
    products()
        .put(PRODUCT, edit)
        .post("/products/{id}/misplaced", refund)
        .effect(Method::POST, "/payouts", bare, provider.clone())
        .effect(Method::POST, "/products/{id}/bare", bare, WithoutLookup(provider.clone()))
        .effect(Method::POST, "/products/{id}/refund", refund, provider.clone())
        .with(|route| route.action("refund").business_key(&["ticket"]))
}

async fn start(routes: GuardedRouter<PgPool>) -> Shop {
    let shop = Shop::with_receipts(routes).await;
    let table = "CREATE TABLE refunds (id serial PRIMARY KEY, product integer, ticket text, payments integer DEFAULT 0)";
    raw_sql(table).execute(&shop.pool).await.unwrap();
    shop.protect().await;
    shop
}

async fn post(shop: &Shop, line: &str, headers: &Headers, ticket: &str) -> Reply {
    shop.send(line, headers, &json!({"ticket": ticket}).to_string()).await
}

/// Returns the error of a response, or else its outcome.
#[track_caller]
fn outcome(reply: &Reply) -> &str {
    let header = reply.headers.get("ringfence-outcome").map(|it| it.to_str().unwrap());
    reply.body["error"].as_str().or(header).unwrap_or_else(|| panic!("{reply:?}"))
}

async fn reader(shop: &Shop) -> Headers {
    shop.after_reading("/products/1").await
}

/// Returns how often the outcome of each of a ticket's refunds was recorded.
async fn recorded(shop: &Shop, ticket: &str) -> Vec<i32> {
    let select = query_scalar("SELECT payments FROM refunds WHERE ticket = $1").bind(ticket);
    select.fetch_all(&shop.pool).await.unwrap()
}

fn pass_deadline(shop: &Shop) {
    shop.clock.advance_ms(2 * u64::try_from(DEADLINE.as_millis()).unwrap());
}

#[tokio::test]
async fn an_effect_is_checked_before_its_claim_and_happens_once() {
    let provider = Provider::default();
    let shop = start(routes(&provider)).await;

    // A person refunds after the agent's read, whether or not that changes a row.
    for line in [REFUND, BARE] {
        let agent = reader(&shop).await;
        assert_eq!(post(&shop, line, PERSON, "ann").await.status, 200);
        assert_eq!(outcome(&post(&shop, line, &agent, "bot").await), "stale_version", "{line}");
    }
    assert_eq!(post(&shop, REFUND, &shop.agent_of("shop/**"), "bot").await.status, 428);

    // Nor is anything paid for a preview, a rejected request or a route without an effect.
    let agent = reader(&shop).await;
    let preview = [agent.clone(), vec![("ringfence-preview", "true".to_owned())]].concat();
    assert_eq!(outcome(&post(&shop, REFUND, &preview, "bot").await), "invalid_precondition");
    assert_eq!(outcome(&shop.send(REFUND, &agent, "{}").await), "invalid_field");
    for caller in [PERSON, &agent] {
        assert_eq!(post(&shop, REFUND, caller, "invalid").await.status, 422);
        assert_eq!(post(&shop, "POST /products/1/misplaced", caller, "bot").await.status, 500);
    }
    assert_eq!((provider.payments(), shop.price().await), (2, 90));

    let paid = post(&shop, REFUND, &agent, "bot").await;
    assert_eq!((outcome(&paid), &paid.body), ("created", &json!("paid")));
    assert_eq!(outcome(&post(&shop, REFUND, &agent, "bot").await), "replayed");
    assert_eq!(outcome(&post(&shop, REFUND, &reader(&shop).await, "bot").await), "reused");
    assert_eq!((provider.payments(), shop.price().await, recorded(&shop, "bot").await), (3, 80, vec![1]));

    // The effect's own changes do not outdate its response, but they do outdate another agent's read.
    let mut last = paid;
    for (line, ticket) in [(BARE, "first"), (REFUND, "second")] {
        let (other, mut agent) = (reader(&shop).await, shop.agent_of("shop/**"));
        agent.extend([POSITION, "etag"].map(|name| {
            (if name == "etag" { "if-match" } else { name }, last.headers[name].to_str().unwrap().to_owned())
        }));
        last = post(&shop, line, &agent, ticket).await;
        assert_eq!(outcome(&last), "created", "{last:?}");
        assert_eq!(outcome(&post(&shop, line, &other, "other").await), "stale_version");
    }

    // A refusal is final for its idempotency key, and releases its business key.
    let agent = reader(&shop).await;
    for expected in ["created", "replayed"] {
        let declined = post(&shop, REFUND, &agent, "declined").await;
        assert_eq!((declined.status, outcome(&declined)), (402, expected));
    }
    assert_eq!(outcome(&post(&shop, REFUND, &reader(&shop).await, "declined").await), "created");
    assert_eq!((provider.payments(), shop.price().await), (5, 70));

    // `record` cannot change a resource that the handler's checks have not seen.
    assert_eq!(outcome(&post(&shop, REFUND, &reader(&shop).await, "stray").await), "outcome_unknown");
    let other = query_scalar::<_, i32>("SELECT cents FROM products WHERE id = 2");
    assert_eq!(other.fetch_one(&shop.pool).await.unwrap(), 100);
}

#[tokio::test]
async fn a_persons_effect_with_a_key_happens_once() {
    let provider = Provider::default();
    let shop = start(routes(&provider)).await;
    let keyed = |key: &str, session: &str| -> Headers {
        vec![("idempotency-key", key.to_owned()), ("cookie", session.to_owned())]
    };

    // The business key holds for people and agents, and only its first caller gets the response.
    assert_eq!(post(&shop, REFUND, PERSON, "ann").await.status, 200);
    let repeated = post(&shop, REFUND, PERSON, "ann").await;
    assert_eq!((outcome(&repeated), &repeated.body), ("reused", &json!("paid")));
    for other in [keyed("1", "bob"), reader(&shop).await] {
        assert_eq!(outcome(&post(&shop, REFUND, &other, "ann").await), "fingerprint_conflict");
    }

    assert_eq!(post(&shop, BARE, &keyed("1", "ann"), "a").await.status, 200);
    assert_eq!(outcome(&post(&shop, BARE, &keyed("1", "ann"), "a").await), "replayed");
    assert_eq!(outcome(&post(&shop, BARE, &keyed("1", "bob"), "a").await), "fingerprint_conflict");
    assert_eq!(provider.payments(), 2);

    // A refusal frees its keys. A lost response keeps them, but holds back no other effect of a person.
    for _ in 0..2 {
        assert_eq!(post(&shop, REFUND, PERSON, "declined").await.status, 402);
        assert_eq!(outcome(&post(&shop, REFUND, PERSON, "lost").await), "outcome_unknown");
        assert_eq!(post(&shop, BARE, PERSON, "a").await.status, 200);
    }
    assert_eq!(provider.payments(), 5);
}

#[tokio::test]
async fn overlapping_callers_pay_once() {
    let provider = Provider::default();
    let shop = start(routes(&provider)).await;

    // A resend, and a second agent with the same read and another ticket.
    for (line, payments) in [(REFUND, 1), (BARE, 2)] {
        let (agent, other) = (reader(&shop).await, reader(&shop).await);
        let replies = tokio::join!(
            post(&shop, line, &agent, "a"),
            post(&shop, line, &agent, "a"),
            post(&shop, line, &other, "b")
        );
        assert_eq!(provider.payments(), payments, "{replies:?}");
    }

    // A person's refund is still open when the agent's arrives.
    let agent = reader(&shop).await;
    let mut person = shop.pool.begin().await.unwrap();
    raw_sql("UPDATE products SET cents = 0 WHERE id = 1").execute(&mut *person).await.unwrap();
    let (reply, ()) = tokio::join!(post(&shop, BARE, &agent, "c"), async {
        let waits = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))";
        while provider.payments() == 2
            && !query_scalar::<_, bool>(waits).fetch_one(&mut *person).await.unwrap()
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        person.commit().await.unwrap();
    });
    assert_eq!((outcome(&reply), provider.payments()), ("stale_version", 2));
}

#[tokio::test]
async fn an_effect_that_changes_no_row_counts_as_an_edit() {
    let provider = Provider::default();
    let rules = json!([{"s": "shop/products/1", "a": ["edit"], "apr": true}]);
    let routes = routes(&provider).effect(Method::POST, "/products/{id}/shown", bare, provider.clone());
    let shop = start(routes.with(Route::summary)).await.with_rules(rules);

    for (line, payments) in [(BARE, 0), ("POST /products/1/shown", 1)] {
        let agent = reader(&shop).await;
        let held = post(&shop, line, &agent, "bot").await;
        assert_eq!((outcome(&held), provider.payments()), ("approval_required", payments), "{held:?}");
        let paid = post(&shop, line, &shop.approve(agent, &held.body), "bot").await;
        assert_eq!(outcome(&paid), "created", "{paid:?}");
    }

    // The resource is deleted after the read.
    let agent = reader(&shop).await;
    raw_sql("DELETE FROM products WHERE id = 2").execute(&shop.pool).await.unwrap();
    assert_eq!(outcome(&post(&shop, "POST /products/2/bare", &agent, "bot").await), "stale_version");

    // No table has the resource, so the effect needs no read.
    for caller in [PERSON, &shop.agent_of("shop/**")] {
        assert_eq!(post(&shop, "POST /payouts", caller, "bot").await.status, 200);
    }
    assert_eq!(provider.payments(), 4);
}

#[tokio::test]
async fn a_retry_finishes_an_effect_without_an_outcome() {
    let provider = Provider::default();
    let shop = start(routes(&provider)).await;

    for (ticket, first_error, payments) in [("lost", "outcome_unknown", 1), ("crash", "internal", 2)] {
        let agent = reader(&shop).await;
        assert_eq!(outcome(&post(&shop, REFUND, &agent, ticket).await), first_error);
        assert_eq!(recorded(&shop, ticket).await, [0]);
        for (caller, ticket) in [(PERSON, "ann"), (&agent, ticket)] {
            assert_eq!(outcome(&post(&shop, REFUND, caller, ticket).await), "operation_in_progress");
        }
        assert_eq!(post(&shop, REFUND, &reader(&shop).await, "other").await.status, 409);

        // A person can still edit, and that does not keep the outcome from being recorded.
        assert_eq!(shop.send("PUT /products/1", PERSON, r#"{"cents": 50}"#).await.status, 200);
        pass_deadline(&shop);
        assert_eq!(outcome(&post(&shop, REFUND, &agent, "another").await), "fingerprint_conflict");
        let finished = post(&shop, REFUND, &agent, ticket).await;
        assert_eq!(outcome(&finished), "created", "{finished:?}");
        assert_eq!((provider.payments(), shop.price().await), (payments, 50));
        assert_eq!(recorded(&shop, ticket).await, [1]);
    }

    // A slow attempt overlaps the retry that takes its claim over.
    let agent = reader(&shop).await;
    let (slow, retry) = tokio::join!(post(&shop, REFUND, &agent, "slow"), async {
        provider.0.has_paid.notified().await;
        assert_eq!(outcome(&post(&shop, REFUND, &agent, "slow").await), "operation_in_progress");
        pass_deadline(&shop);
        let retry = post(&shop, REFUND, &agent, "slow").await;
        provider.0.may_respond.notify_one();
        retry
    });
    assert_eq!((outcome(&slow), outcome(&retry)), ("outcome_unknown", "created"));
    assert_eq!(outcome(&post(&shop, REFUND, &agent, "slow").await), "replayed");
    assert_eq!((provider.payments(), recorded(&shop, "slow").await), (3, vec![1]));

    // A person disconnects while the provider works.
    tokio::select! {
        reply = send(shop.app.clone(), REFUND, PERSON, r#"{"ticket": "slow person"}"#) => panic!("{reply:?}"),
        () = provider.0.has_paid.notified() => provider.0.may_respond.notify_one(),
    }
    let finished = async {
        while recorded(&shop, "slow person").await != [1] {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), finished).await.unwrap();
    assert_eq!(outcome(&post(&shop, BARE, PERSON, "lost").await), "outcome_unknown");

    // Without a lookup, the call is never repeated.
    let agent = reader(&shop).await;
    for _ in 0..2 {
        assert_eq!(outcome(&post(&shop, BARE, &agent, "lost").await), "outcome_unknown");
        pass_deadline(&shop);
    }
    assert_eq!(provider.payments(), 6);
}

#[tokio::test]
async fn an_approved_effect_has_a_summary_a_lookup_and_a_receipt() {
    let provider = Provider::default();
    let shop = start(routes(&provider).with(Route::summary)).await.with_approval_of("refund");

    // A person refunds while the approver decides.
    let agent = reader(&shop).await;
    let held = post(&shop, REFUND, &agent, "lost").await;
    assert_eq!((outcome(&held), provider.payments(), shop.price().await), ("approval_required", 0, 100));
    assert!(held.body["summary"]["title"].is_string(), "{held:?}");
    assert_eq!(post(&shop, REFUND, PERSON, "ann").await.status, 200);
    assert_eq!(
        outcome(&post(&shop, REFUND, &shop.approve(agent, &held.body), "lost").await),
        "stale_version"
    );

    let agent = reader(&shop).await;
    let held = post(&shop, REFUND, &agent, "lost").await;
    let approved = shop.approve(agent.clone(), &held.body);
    let lookup = json!({"method": "POST", "keys": [agent[2].1]}).to_string();
    let lookup = [agent.clone(), vec![("ringfence-lookup", lookup)]].concat();
    for (expected, state) in [("outcome_unknown", "unknown"), ("created", "succeeded")] {
        assert_eq!(outcome(&post(&shop, REFUND, &approved, "lost").await), expected);
        let found = shop.send("GET /products/1/refund", &lookup, "").await.body;
        assert_eq!(found["records"][&agent[2].1]["state"], state, "{found}");
        // The approval expires meanwhile.
        pass_deadline(&shop);
    }
    assert_eq!((provider.payments(), shop.price().await, recorded(&shop, "lost").await), (2, 80, vec![1]));

    let messages = |topic: &'static str| {
        let select =
            query_scalar::<_, String>("SELECT body FROM ringfence.outbox WHERE topic = $1 ORDER BY number");
        select.bind(topic).fetch_all(&shop.pool)
    };
    let stored = "SELECT continuation IS NULL FROM ringfence.operations WHERE approval IS NOT NULL";
    assert_eq!(query_scalar::<_, bool>(stored).fetch_all(&shop.pool).await.unwrap(), [true]);
    assert_eq!(messages("refunds").await.unwrap(), ["ann", "lost"]);
    let receipt: Value = unverified(&messages("ringfence/receipts").await.unwrap().pop().unwrap()).unwrap();
    assert_eq!(
        (&receipt["stage"], &receipt["changes"][0]["resource"]),
        (&json!("completed"), &json!("shop/products/1"))
    );
}
