//! The outbox of [`Tx`](super::Tx).
//!
//! Its messages have an empty cluster and tenant, because people also post them while the guard has never reached its
//! cluster. So their delivery needs only the database.
use crate::effects::outbox::OutboxMessage;
use axum::BoxError;
use sqlx::{PgConnection, PgPool, query, query_as};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POST: &str = "SELECT ringfence.post_messages('', '', $1, $2, $3)";
/// Claims the oldest message for a minute. A later one must not overtake one that another process is delivering.
const CLAIM: &str =
    "SELECT number, key, body FROM ringfence.claim_messages('', '', $1, $2, 1, claim_ms => 60000),
    jsonb_to_recordset(messages) AS message (number bigint, key text, body text)";
const END: &str = "SELECT ringfence.end_messages($1, ARRAY[$2::bigint])";

/// Half of the claim, so that a slow call has ended before another process takes over.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A message that a handler has posted.
pub(super) struct Posted {
    pub(super) topic: String,
    pub(super) body: String,
}

/// Stores messages, with keys that start with `key_prefix`.
pub(super) async fn insert(
    connection: &mut PgConnection,
    key_prefix: &str,
    messages: Vec<Posted>,
) -> sqlx::Result<()> {
    if messages.is_empty() {
        return Ok(());
    }
    let (topics, bodies): (Vec<_>, Vec<_>) = messages.into_iter().map(|it| (it.topic, it.body)).unzip();
    let keys: Vec<_> = (0..topics.len()).map(|index| format!("{key_prefix}-{index}")).collect();
    query(POST).bind(topics).bind(keys).bind(bodies).execute(connection).await.map(drop)
}

/// Passes each message that [`Tx::post`](super::Tx::post) has committed for `topic` to `send`, until the pool is closed.
///
/// Every process of a service can run this. They deliver one message at a time, oldest first. If `send` fails or takes
/// 30 s, it gets the same message again after a delay, and later messages wait. So return `Ok` for a message that can
/// never be delivered.
///
/// A crash just after `send` delivers a message twice. Pass [`OutboxMessage::key`] to the receiver, so that it can
/// recognize the resend.
///
/// It asks four times a second, because another process may have posted a message. So a serverless database cannot sleep
/// while this runs.
///
/// ```no_run
/// # async fn send_email(key: &str, body: &str) -> std::io::Result<()> { Ok(()) }
/// # fn start(pool: sqlx::PgPool) {
/// tokio::spawn(ringfence_guard::http::deliver(pool, "emails", |message| async move {
///     Ok(send_email(&message.key, &message.body).await?)
/// }));
/// # }
/// ```
///
/// # Cancel safety
///
/// If it is dropped during a delivery, another call takes that message over after a minute.
pub async fn deliver<F>(pool: PgPool, topic: impl Into<String>, mut send: impl FnMut(OutboxMessage) -> F)
where
    F: Future<Output = Result<(), BoxError>>,
{
    let (topic, claimant) = (topic.into(), ringfence_client::fresh_key());
    let mut delay = POLL_INTERVAL;
    while !pool.is_closed() {
        match deliver_next(&pool, &topic, claimant.as_str(), &mut send).await {
            Ok(true) => {
                delay = POLL_INTERVAL;
                continue;
            }
            Ok(false) => delay = POLL_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, topic, "failed to deliver an outbox message; retrying");
                delay = MAX_RETRY_DELAY.min(delay * 2);
            }
        }
        sleep(delay).await;
    }
}

/// Returns whether there was a message.
async fn deliver_next<F>(
    pool: &PgPool,
    topic: &str,
    claimant: &str,
    send: &mut impl FnMut(OutboxMessage) -> F,
) -> Result<bool, BoxError>
where
    F: Future<Output = Result<(), BoxError>>,
{
    let claim = query_as::<_, (i64, String, String)>(CLAIM).bind(topic).bind(claimant);
    let Some((number, key, body)) = claim.fetch_optional(pool).await? else { return Ok(false) };

    timeout(SEND_TIMEOUT, send(OutboxMessage { key, topic: topic.to_owned(), body, sender: None })).await??;
    query(END).bind(claimant).bind(number).execute(pool).await?;
    Ok(true)
}
