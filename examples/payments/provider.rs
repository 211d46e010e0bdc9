//! A slow mock payment provider that executes every transfer but loses the response.
//!
//! Its separate ledger shows how many transfers were executed.
use rusqlite::{Connection, OptionalExtension};
use std::time::Duration;

/// Delay between executing a transfer and returning.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);

/// The provider did not respond, so the outcome is unknown.
#[derive(Debug)]
pub(super) struct NoResponse;

pub(super) struct Provider(Connection);

/// The key and amount of one transfer.
pub(super) type Entry = (String, i64);

impl Provider {
    /// Opens the provider's ledger, stored next to the caller's database `db`.
    pub(super) fn open_next_to(db: &str) -> rusqlite::Result<Self> {
        let ledger = Connection::open(format!("{db}.provider"))?;
        // Keys are deliberately not unique: this provider does not deduplicate requests.
        let table = "CREATE TABLE IF NOT EXISTS ledger (reference INTEGER PRIMARY KEY, key TEXT, amount_minor INTEGER)";
        ledger.execute_batch(table)?;
        Ok(Self(ledger))
    }

    /// Executes a transfer and loses the response.
    pub(super) async fn send(&self, key: &str, amount_minor: i64) -> Result<String, NoResponse> {
        let sql = "INSERT INTO ledger (key, amount_minor) VALUES (?1, ?2)";
        self.0.execute(sql, (key, amount_minor)).map_err(|_| NoResponse)?;
        tokio::time::sleep(RESPONSE_DELAY).await;
        Err(NoResponse)
    }

    /// Returns the reference of the transfer with this key, if any.
    pub(super) fn find(&self, key: &str) -> Result<Option<String>, NoResponse> {
        let sql = "SELECT 'ref-' || reference FROM ledger WHERE key = ?1";
        self.0.query_row(sql, [key], |row| row.get(0)).optional().map_err(|_| NoResponse)
    }

    pub(super) fn ledger(&self) -> rusqlite::Result<Vec<Entry>> {
        let mut all = self.0.prepare("SELECT key, amount_minor FROM ledger ORDER BY reference")?;
        all.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
    }
}
