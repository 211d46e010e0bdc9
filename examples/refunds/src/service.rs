use axum::{
    BoxError, Json,
    extract::{Path, State},
    http::{HeaderMap, Method, StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use ringfence_guard::{
    Guard,
    http::{Effect, EffectClaim, GuardedRouter, Perform, Tx},
    postgres,
};
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, query, query_as, raw_sql};
use std::{env, time::Duration};
use tokio::{fs, net::TcpListener};

#[derive(Serialize, Deserialize)]
pub struct Order {
    pub cents: i32,
    pub refunded: i32,
}

#[derive(Serialize, Deserialize)]
pub struct Refund {
    pub cents: i32,
}

pub async fn serve(address: &str) -> anyhow::Result<()> {
    let pool = postgres::sqlx::pool_options().connect(&env::var("DATABASE_URL")?).await?;
    postgres::sqlx::migrate(pool.begin().await?).await?;
    raw_sql("SELECT ringfence.protect('orders', 'shop/orders/{id}', show => '{refunded}')")
        .execute(&pool)
        .await?;

    let app = GuardedRouter::new()
        .direct("/orders/{id}", "shop/orders/{id}", read)
        .effect(Method::POST, "/orders/{id}/refund", refund, Provider)
        .with(|route| route.action("refund").business_key(&["id"]).summary())
        .with_state(pool.clone())
        .protect(Guard::from_env(pool.clone())?, pool, "shop", agent);
    Ok(axum::serve(TcpListener::bind(address).await?, app.into_make_service()).await?)
}

async fn read(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<Json<Order>, StatusCode> {
    let select = query_as("SELECT cents, refunded FROM orders WHERE id = $1").bind(id);
    let row = select.fetch_optional(&pool).await.map_err(failed)?;
    row.map(|(cents, refunded)| Json(Order { cents, refunded })).ok_or(StatusCode::NOT_FOUND)
}

async fn refund(
    mut tx: Tx,
    Path(id): Path<i32>,
    headers: HeaderMap,
    Json(refund): Json<Refund>,
) -> Result<Perform<Refund>, StatusCode> {
    user(&headers).ok_or(StatusCode::UNAUTHORIZED)?;
    let update =
        query("UPDATE orders SET refunded = $2 WHERE id = $1 AND refunded = 0 AND $2 BETWEEN 1 AND cents");
    let updated = update.bind(id).bind(refund.cents).execute(&mut *tx).await.map_err(failed)?;
    if updated.rows_affected() == 1 { Ok(Perform(refund)) } else { Err(StatusCode::CONFLICT) }
}

/// Stands for a payment provider. It pays by writing a file, which no rollback removes.
struct Provider;

impl Effect for Provider {
    type Plan = Refund;
    type Outcome = ();

    fn deadline(&self) -> Duration {
        Duration::from_secs(4) // A real provider needs longer. The default is 30 seconds.
    }

    async fn look_up(&self, claim: &mut EffectClaim, _: &Refund) -> Result<Option<()>, BoxError> {
        Ok(fs::try_exists(format!("{}.paid", claim.stable_key())).await?.then_some(()))
    }

    async fn perform(&self, claim: &mut EffectClaim, refund: &Refund) -> Result<(), BoxError> {
        fs::write(format!("{}.paid", claim.stable_key()), format!("paid {} cents\n", refund.cents)).await?;
        if env::var_os("LOSE_RESPONSES").is_some() {
            Err("the provider has timed out".into())
        } else {
            Ok(())
        }
    }

    async fn record(&self, _: Tx, refund: Refund, (): ()) -> Result<Response, BoxError> {
        Ok(Json(refund).into_response())
    }
}

/// Returns the account of an agent, and `None` for a person.
async fn agent(request: Parts) -> Result<Option<String>, StatusCode> {
    Ok(user(&request.headers).filter(|name| name.starts_with("bot-")).map(str::to_owned))
}

/// Stands for the application's own login.
fn user(headers: &HeaderMap) -> Option<&'static str> {
    match headers.get("Authorization")?.as_bytes() {
        b"Bearer ann-token" => Some("ann"),
        b"Bearer bot-token" => Some("bot-refunds"),
        _ => None,
    }
}

fn failed(error: sqlx::Error) -> StatusCode {
    eprintln!("a statement failed: {error}");
    StatusCode::INTERNAL_SERVER_ERROR
}
