//! SQLite queries for the outbox.
use super::rows::corrupt_column;
use crate::{
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage, Sender},
    realm::Realm,
};
use ringfence_protocol::Principal;
use rusqlite::{Connection, Row};

const POST: &str = "INSERT INTO ringfence_outbox (cluster, tenant, topic, key, body, principal, operation)
    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
pub(super) const WAITING: &str = "SELECT number, topic, key, body, principal, operation FROM ringfence_outbox
    WHERE cluster = ?1 AND tenant = ?2 AND topic = ?3 ORDER BY number LIMIT ?4";
const CLAIM: &str = "UPDATE ringfence_outbox SET claimant = ?2, claimed_until_unix_ms = ?4
    WHERE number = ?1 AND (claimant IS NULL OR claimant = ?2 OR claimed_until_unix_ms <= ?3)";
pub(super) const DELETE_MESSAGE: &str = "DELETE FROM ringfence_outbox WHERE number = ?1";

pub(super) fn post(connection: &Connection, realm: &Realm, message: &OutboxMessage) -> rusqlite::Result<()> {
    let OutboxMessage { key, topic, body, sender } = message;
    let (principal, operation) = sender.as_ref().map(|of| (of.principal.as_str(), &*of.key)).unzip();
    let row = (realm.cluster.to_string(), realm.tenant.as_str(), topic, key, body, principal, operation);
    connection.prepare_cached(POST)?.execute(row).map(drop)
}

pub(super) fn claim(connection: &Connection, number: u64, claim: &MessageClaim) -> rusqlite::Result<bool> {
    let [number, now, until] = [number, claim.now_unix_ms, claim.until_unix_ms].map(u64::cast_signed);
    Ok(connection.prepare_cached(CLAIM)?.execute((number, &claim.claimant, now, until))? == 1)
}

pub(super) fn read(row: &Row<'_>) -> rusqlite::Result<PendingMessage> {
    let sender = match (row.get::<_, Option<String>>(4)?, row.get::<_, Option<Box<str>>>(5)?) {
        (Some(principal), Some(key)) => {
            let principal: Principal = principal.parse().map_err(|error| corrupt_column(4, error))?;
            Some(Sender { principal, key })
        }
        _ => None,
    };
    let message = OutboxMessage { topic: row.get(1)?, key: row.get(2)?, body: row.get(3)?, sender };
    Ok(PendingMessage { number: row.get::<_, i64>(0)?.cast_unsigned(), letter: message })
}
