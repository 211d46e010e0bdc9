//! A store for services that keep their data in sled. High-water marks, records and the service's write commit in one
//! sled transaction.
//!
//! A commit syncs sled's files, which sled itself does not do on Linux. But sled also moves data between commits, without
//! a sync, so a power loss could still drop high-water marks and idempotency keys. Therefore:
//!
//! - After it is opened, the store accepts no write until its high-water marks are reseeded from the fences stream.
//!   This applies to every start, because a power loss can also drop any sign of the unclean stop.
//! - Claims for external effects are rejected, because a lost claim would let the effect run twice.
mod fences;
mod files;
mod records;
mod rows;
mod trees;

pub use trees::Trees;

use crate::{
    admission::{Admission, Effect, Verdict, check_admission, records::Records},
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage, Sender},
    error::GuardError,
    fence::{
        events::learn,
        high_water_marks::{HighWaterMarks, ModeFences, observe_grant},
    },
    guard::Guard,
    history::{ClusterDecision, Reseeded, UndecidedCluster},
    idempotency::{Record, RecordId},
    precondition::{Expected, etag::Version},
    realm::Realm,
    store::history,
    transaction::InProcess,
    write::Write,
};
use ringfence_protocol::{
    ErrorCode, Principal, Problem, ResourceId, Scope,
    api::{FenceEvent, Withdrawal},
    claims::GrantClaims,
    id::ClusterId,
};
use rows::{Rows, key, ordered, realm_key};
use std::collections::BTreeMap;

const TREE: &str = "ringfence";
const FORMAT: &str = "1";
/// Read by every transaction and incremented by every commit, which serializes them even across two stores.
const COMMITS: &str = "commits";
/// Created at its first use, outside the transaction, so that a rollback keeps it.
const COMMAND_KEY: &str = "command_key";
/// Maximum age of a grant at the time of a reseed, in seconds. The cluster eventually evicts ended leases, so the
/// stream may lack the lease that superseded an older grant.
const MAX_GRANT_AGE_S: u64 = 60;

type Result<T> = std::result::Result<T, GuardError<sled::Error>>;

impl From<sled::Error> for GuardError<sled::Error> {
    fn from(error: sled::Error) -> Self {
        Self::Store(error)
    }
}

/// The guard's state in the tree `ringfence` of a sled database. Share it behind a mutex.
#[derive(Debug)]
pub struct SledStore {
    tree: sled::Tree,
    files: files::Files,
    /// The Unix time, in seconds, at which each tenant's high-water marks were reseeded.
    reseeded: BTreeMap<Realm, u64>,
    is_intact: bool,
}

impl SledStore {
    /// Opens the store. Writes return `busy` until it is reseeded, which `Guard::connect` does.
    ///
    /// # Errors
    /// Fails if sled fails or a later release has changed the format.
    pub fn open(db: &sled::Db) -> sled::Result<Self> {
        let tree = db.open_tree(TREE)?;
        let format =
            tree.update_and_fetch("format", |found| Some(found.unwrap_or(FORMAT.as_bytes()).to_vec()))?;
        if format.as_deref() != Some(FORMAT.as_bytes()) {
            return Err(sled::Error::Unsupported(format!(
                "the tree `{TREE}` does not have format {FORMAT}; upgrade ringfence-guard"
            )));
        }
        Ok(Self { tree, files: files::Files::of(db)?, reseeded: BTreeMap::new(), is_intact: false })
    }

    /// Accepts writes without reseeding, for tests. After a power loss this can let a stale write pass.
    #[must_use]
    pub const fn assume_intact(mut self) -> Self {
        self.is_intact = true;
        self
    }

    /// Accepts the writes of `guard` from now on. First start the fences stream without a revision, and apply its
    /// messages up to and including the first that has one.
    pub fn note_reseeded(&mut self, guard: &Guard) {
        self.reseeded.entry(guard.realm().clone()).or_insert(guard.now_unix_ms() / 1000);
    }

    /// Begins a transaction.
    ///
    /// # Errors
    /// Fails if sled fails.
    pub fn begin(&mut self) -> Result<Transaction<'_>> {
        let mut rows = Rows { tree: self.tree.clone(), pending: Trees::default() };
        rows.get::<u64>(COMMITS)?;
        Ok(Transaction { store: self, rows, data: Trees::default() })
    }

    fn check_reseeded(&self, grant: &GrantClaims) -> Result<()> {
        let (code, detail) = match self
            .reseeded
            .get(&Realm { cluster: grant.iss, tenant: grant.tenant.clone() })
        {
            _ if self.is_intact => return Ok(()),
            Some(at) if grant.iat >= at.saturating_sub(MAX_GRANT_AGE_S) => return Ok(()),
            Some(_) => (
                ErrorCode::GrantExpired,
                "the grant predates a restart of the service; renew the lease and retry with the new grant",
            ),
            None => (
                ErrorCode::Busy,
                "the service has not yet reseeded its high-water marks from the cluster; retry shortly",
            ),
        };
        Err(Problem::new(code, detail).into())
    }
}

/// A transaction of a [`SledStore`]. Dropping it discards its writes.
#[derive(Debug)]
pub struct Transaction<'s> {
    store: &'s SledStore,
    rows: Rows,
    data: Trees,
}

impl Write<Transaction<'_>> {
    /// Checks the precondition against the version read in this transaction, and returns the version to write.
    ///
    /// # Errors
    /// `stale_version` if the precondition does not hold.
    pub fn next_version(&mut self, expected: &Expected, current: Option<Version>) -> Result<Version> {
        self.set_current_version(current);
        let next = self.version_after(current).filter(|_| expected.admits(current));
        next.ok_or_else(|| expected.stale(current).into())
    }
}

impl InProcess for Transaction<'_> {}

impl crate::transaction::Transaction for Transaction<'_> {
    type Error = sled::Error;
    type Target = Trees;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict> {
        if admission.effect != Effect::Inside {
            let detail = "the sled store cannot claim an external effect durably; use the SQLite or PostgreSQL store for this route";
            return Err(Problem::new(ErrorCode::Internal, detail).into());
        }
        let verdict = check_admission(&mut self.rows, admission)?;
        if matches!(verdict, Verdict::Permitted { .. }) {
            self.store.check_reseeded(admission.attempt.grant.claims())?;
        }
        Ok(verdict)
    }

    async fn command_key(&mut self) -> Result<Vec<u8>> {
        let key = self.store.tree.update_and_fetch(COMMAND_KEY, |found| {
            Some(found.map_or_else(|| rand::random::<[u8; 32]>().to_vec(), <[u8]>::to_vec))
        })?;
        Ok(key.expect("the update leaves a value").to_vec())
    }

    async fn undo(&mut self) -> Result<()> {
        self.data = Trees::default();
        Ok(())
    }

    async fn settle(&mut self, record: &Record) -> Result<bool> {
        Ok(self.rows.settle(record)?)
    }

    async fn free(&mut self, record: &Record) -> Result<bool> {
        Ok(self.rows.release_key(record)?)
    }

    async fn commit(mut self) -> Result<()> {
        if self.rows.pending.has_writes() || self.data.has_writes() {
            self.rows.increment(COMMITS)?;
            self.rows.pending.commit_with(&self.data)?;
        }
        // Until the flush, the commit is only in this process's memory. A replay flushes too, in case it failed before.
        self.store.tree.flush().and_then(|_| Ok(self.store.files.sync()?)).map_err(GuardError::Uncertain)
    }

    fn target(&self) -> &Trees {
        &self.data
    }

    fn target_mut(&mut self) -> &mut Trees {
        &mut self.data
    }

    async fn observe(&mut self, grant: &GrantClaims) -> Result<()> {
        self.rows.bind_fence(grant)?;
        Ok(observe_grant(&mut self.rows, grant).map(drop)?)
    }

    async fn learn(&mut self, realm: &Realm, events: &[FenceEvent], now_unix_ms: u64) -> Result<()> {
        Ok(learn(&mut self.rows, realm, events, now_unix_ms)?)
    }

    async fn withdraw(&mut self, realm: &Realm, withdrawals: &[Withdrawal], now_unix_ms: u64) -> Result<()> {
        self.rows.evict_expired(now_unix_ms)?;
        for item in withdrawals {
            self.rows.put_until(
                &fences::withdrawal_key(realm.cluster, item.withdrawn),
                &true,
                item.until_unix_ms,
            )?;
        }
        Ok(())
    }

    async fn reseed(&mut self, grant: &GrantClaims, scopes: &[Scope]) -> Result<Reseeded> {
        Ok(history::reseed(&mut self.rows, grant, scopes)?)
    }

    async fn undecided_clusters(&mut self, realm: &Realm) -> Result<Vec<UndecidedCluster>> {
        Ok(history::undecided_clusters(&mut self.rows, realm)?)
    }

    async fn decide_cluster(
        &mut self,
        realm: &Realm,
        other: ClusterId,
        decision: ClusterDecision,
    ) -> Result<()> {
        history::decide_cluster(&mut self.rows, realm, other, decision)
    }

    async fn fences_at(&mut self, realm: &Realm, scope: &str) -> Result<ModeFences> {
        Ok(self.rows.at(realm, scope)?)
    }

    async fn record(&mut self, id: &RecordId) -> Result<Option<Record>> {
        Ok(self.rows.find(id)?)
    }

    async fn refer(&mut self, id: &RecordId, reference: &str) -> Result<()> {
        Ok(self.rows.refer(id, reference)?)
    }

    async fn unknown_at(&mut self, realm: &Realm, now_unix_ms: u64, limit: u32) -> Result<Vec<Record>> {
        Ok(history::unknown_at(&mut self.rows, realm, now_unix_ms, limit)?)
    }

    async fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>> {
        Ok(self.rows.changed_since(realm, resource, version)?)
    }

    async fn post(&mut self, realm: &Realm, message: &OutboxMessage) -> Result<()> {
        let number = self.rows.increment("messages")?;
        let row = realm_key("outbox", realm, &[&message.topic, &ordered(number)]);
        let sender = message.sender.as_ref().map(|sender| (&sender.principal, &sender.key));
        self.rows.put(&key("outbox-numbers", &[&number]), &row)?;
        Ok(self.rows.put(&row, &(number, &message.key, &message.body, sender))?)
    }

    async fn waiting(&mut self, realm: &Realm, topic: &str, limit: u32) -> Result<Vec<PendingMessage>> {
        let pending = |row: sled::Result<_>| {
            let (number, key, body, sender): (_, _, _, Option<(Principal, _)>) = row?;
            let sender = sender.map(|(principal, key)| Sender { principal, key });
            Ok(PendingMessage {
                number,
                letter: OutboxMessage { key, topic: topic.to_owned(), body, sender },
            })
        };
        self.rows.scan(&realm_key("outbox", realm, &[&topic])).take(limit as usize).map(pending).collect()
    }

    /// Only one process can open this store.
    async fn claim_message(&mut self, _: u64, _: &MessageClaim) -> Result<bool> {
        Ok(true)
    }

    async fn forget_letter(&mut self, number: u64) -> Result<()> {
        let index = key("outbox-numbers", &[&number]);
        if let Some(row) = self.rows.get::<String>(&index)? {
            self.rows.remove(&row);
            self.rows.remove(&index);
        }
        Ok(())
    }

    async fn retire_before(&mut self, realm: &Realm, ended_unix_ms: u64) -> Result<u64> {
        Ok(history::retire_before(&mut self.rows, realm, ended_unix_ms)?)
    }
}
