//! Money transfers as external effects: claimed, executed and then recorded.
use crate::provider::{NoResponse, Provider};
use crate::store::{Failure, Outcome, Store};
use ringfence_guard::http::run_to_end;
use ringfence_guard::protocol::Problem;
use ringfence_guard::{
    Attempt, Claimed, Done, EffectOutcome, ExternalEffect, Transaction, WriteResponse, sqlite,
};
use rusqlite::Connection;
use serde_json::json;
use tokio::runtime::Handle;

/// The provider's response deadline, after which the outcome is unknown.
const PROVIDER: ExternalEffect = ExternalEffect::within_ms(2000).with_lookup();
const INSERT_TRANSFER: &str = "INSERT INTO movements VALUES (?1, ?2, ?3, ?4)";

/// Transfers money for an order, running to completion even if the client disconnects. `amount` sees the
/// current payment, because other writes to it are excluded during the transfer.
pub(crate) async fn transfer<A>(store: Store, attempt: Attempt, what: (String, String), amount: A) -> Outcome
where
    A: FnOnce(&Connection, &str) -> rusqlite::Result<Result<i64, Problem>> + Send + 'static,
{
    let runtime = Handle::current();
    run_to_end(move || runtime.block_on(execute_transfer(&store, &attempt, what, amount))).await
}

#[expect(
    clippy::await_holding_lock,
    reason = "SQLite calls are synchronous, so the task never yields while holding the lock"
)]
async fn execute_transfer(
    store: &Store,
    attempt: &Attempt,
    (order, what): (String, String),
    amount: impl FnOnce(&Connection, &str) -> rusqlite::Result<Result<i64, Problem>>,
) -> Result<Done, Failure> {
    let claimed = store.guard.claim(sqlite::begin(&mut store.db())?, attempt, PROVIDER).await?;
    let mut claim = match claimed {
        Claimed::Begun(claim) | Claimed::InDoubt(claim) => claim,
        Claimed::Done(done) => return Ok(done),
    };
    let amount = amount(&store.db(), &order)?;
    let (provider, key) =
        (Provider::open_next_to(store.db().path().unwrap_or_default())?, claim.stable_key());
    let ended = match amount {
        Err(problem) => Err(EffectOutcome::NoEffect(problem)),
        Ok(amount) => match send_once(&provider, &key, amount).await {
            Ok(reference) => Ok((amount, reference)),
            Err(NoResponse) => Err(EffectOutcome::Unknown),
        },
    };
    let mut db = store.db();
    let tx = sqlite::begin(&mut db)?;
    let ended = match ended {
        Ok((amount, reference)) => {
            tx.target().execute(INSERT_TRANSFER, (key, order, amount, what))?;
            claim.refer_to(&reference);
            EffectOutcome::Done(WriteResponse::json(
                200,
                &json!({"amount_minor": amount, "reference": reference}),
            )?)
        }
        Err(ended) => ended,
    };
    store.guard.settle(tx, claim, ended).await
}

/// Sends a transfer at most once. Looks up the key before sending and after a lost response, so that a retry
/// after a crash does not pay twice.
async fn send_once(provider: &Provider, key: &str, amount_minor: i64) -> Result<String, NoResponse> {
    if let Some(reference) = provider.find(key)? {
        return Ok(reference);
    }
    match provider.send(key, amount_minor).await {
        Ok(reference) => Ok(reference),
        Err(NoResponse) => provider.find(key)?.ok_or(NoResponse),
    }
}
