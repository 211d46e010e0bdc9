//! SQLite queries for high-water marks.
use super::rows::{Rows, corrupt_column, fence, number, time};
use crate::{
    fence::{
        bindings,
        high_water_marks::{HighWaterMarks, KnownIncarnation, LeaseTombstone, ModeFences},
    },
    realm::Realm,
};
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, Mode, Scope,
    claims::GrantClaims,
    id::{ClusterId, Incarnation},
};
use rusqlite::{OptionalExtension, Row};

/// Updates the row only if a high-water mark increases, so repeated writes by one holder do not touch it.
const RAISE: &str = "
    INSERT INTO ringfence_marks (cluster, tenant, scope, exclusive, shared, optimistic)
    VALUES (?1, ?2, ?3, ?4, ?5, ?6)
    ON CONFLICT (cluster, tenant, scope) DO UPDATE SET
        exclusive = max(exclusive, excluded.exclusive),
        shared = max(shared, excluded.shared),
        optimistic = max(optimistic, excluded.optimistic)
    WHERE excluded.exclusive > exclusive OR excluded.shared > shared OR excluded.optimistic > optimistic";

const AT: &str = "
    SELECT exclusive, shared, optimistic FROM ringfence_marks
    WHERE cluster = ?1 AND tenant = ?2 AND scope = ?3";

const UNDER: &str = "
    SELECT coalesce(max(exclusive), 0), coalesce(max(shared), 0), coalesce(max(optimistic), 0)
    FROM ringfence_marks
    WHERE cluster = ?1 AND tenant = ?2 AND scope >= ?3 AND scope < ?4";

const SELECT_INCARNATION: &str = "SELECT incarnation, witness FROM ringfence_lives WHERE cluster = ?1";

const SET_INCARNATION: &str = "
    INSERT INTO ringfence_lives (cluster, incarnation, witness) VALUES (?1, ?2, ?3)
    ON CONFLICT (cluster) DO UPDATE SET incarnation = excluded.incarnation, witness = excluded.witness";

const RECORD_LEASE_END: &str = "
    INSERT INTO ringfence_ends (cluster, lease, fence, until_unix_ms) VALUES (?1, ?2, ?3, ?4)
    ON CONFLICT (cluster, lease) DO UPDATE SET
        fence = excluded.fence, until_unix_ms = max(until_unix_ms, excluded.until_unix_ms)";

const HOLDER: &str =
    "SELECT lease = ?4 FROM ringfence_fence_holders WHERE cluster = ?1 AND tenant = ?2 AND fence = ?3";
const BIND: &str =
    "INSERT INTO ringfence_fence_holders (cluster, tenant, fence, lease) VALUES (?1, ?2, ?3, ?4)";
const PRUNE_BINDINGS: &str = "
    DELETE FROM ringfence_fence_holders WHERE cluster = ?1 AND tenant = ?2 AND fence <= (
        SELECT fence FROM ringfence_fence_holders WHERE cluster = ?1 AND tenant = ?2
        ORDER BY fence DESC LIMIT 1 OFFSET ?3)";
const WITHDRAWN: &str = "SELECT 1 FROM ringfence_withdrawals WHERE cluster = ?1 AND approval = ?2";
pub(super) const WITHDRAW: &str = "INSERT OR REPLACE INTO ringfence_withdrawals VALUES (?1, ?2, ?3)";
pub(super) const EVICT_WITHDRAWALS: &str = "DELETE FROM ringfence_withdrawals WHERE until_unix_ms <= ?1";
const END_OF: &str = "SELECT fence FROM ringfence_ends WHERE cluster = ?1 AND lease = ?2";

const EVICT_LEASE_ENDS: &str = "DELETE FROM ringfence_ends WHERE until_unix_ms <= ?1";

impl HighWaterMarks for Rows<'_> {
    type Error = rusqlite::Error;

    fn raise(&mut self, realm: &Realm, scope: &Scope, fences: &ModeFences) -> rusqlite::Result<()> {
        let [exclusive, shared, optimistic] = Mode::ALL.map(|mode| fences.get(mode).map_or(0, number));
        self.0.prepare_cached(RAISE)?.execute((
            realm.cluster.to_string(),
            realm.tenant.as_str(),
            scope.as_str(),
            exclusive,
            shared,
            optimistic,
        ))?;
        Ok(())
    }

    fn at(&mut self, realm: &Realm, scope: &str) -> rusqlite::Result<ModeFences> {
        let key = (realm.cluster.to_string(), realm.tenant.as_str(), scope);
        let found = self.0.prepare_cached(AT)?.query_row(key, read_fences).optional()?;
        Ok(found.unwrap_or_default())
    }

    fn under(&mut self, realm: &Realm, prefix: &str) -> rusqlite::Result<ModeFences> {
        let Some(end) = end_of_prefix(prefix) else {
            return Ok(ModeFences::default());
        };
        let range = (realm.cluster.to_string(), realm.tenant.as_str(), prefix, end);
        self.0.prepare_cached(UNDER)?.query_row(range, read_fences)
    }

    fn latest_incarnation(&mut self, cluster: ClusterId) -> rusqlite::Result<Option<KnownIncarnation>> {
        let mut statement = self.0.prepare_cached(SELECT_INCARNATION)?;
        statement.query_row([cluster.to_string()], read_incarnation).optional()
    }

    fn set_incarnation(&mut self, cluster: ClusterId, known: &KnownIncarnation) -> rusqlite::Result<()> {
        let row = (cluster.to_string(), known.incarnation.to_string(), number(known.witness));
        self.0.prepare_cached(SET_INCARNATION)?.execute(row)?;
        Ok(())
    }

    fn is_withdrawn(&mut self, cluster: ClusterId, approval: ApprovalId) -> rusqlite::Result<bool> {
        self.0.prepare_cached(WITHDRAWN)?.exists((cluster.to_string(), approval.to_string()))
    }

    fn bind_fence(&mut self, grant: &GrantClaims) -> rusqlite::Result<bool> {
        let row =
            (&grant.iss.to_string(), grant.tenant.as_str(), number(grant.fence), &grant.lease.to_string());
        match self.0.prepare_cached(HOLDER)?.query_row(row, |found| found.get(0)).optional()? {
            Some(is_holder) => Ok(is_holder),
            None => {
                if bindings::is_pruning_due(grant.lease) {
                    self.0.prepare_cached(PRUNE_BINDINGS)?.execute((
                        row.0,
                        row.1,
                        bindings::RETAINED as i64 - 1,
                    ))?;
                }
                self.0.prepare_cached(BIND)?.execute(row).map(|_| true)
            }
        }
    }

    fn record_lease_end(
        &mut self,
        cluster: ClusterId,
        lease: LeaseId,
        end: &LeaseTombstone,
    ) -> rusqlite::Result<()> {
        let row = (cluster.to_string(), lease.to_string(), number(end.fence), time(end.until_unix_ms));
        self.0.prepare_cached(RECORD_LEASE_END)?.execute(row)?;
        Ok(())
    }

    fn end_of(&mut self, cluster: ClusterId, lease: LeaseId) -> rusqlite::Result<Option<Fence>> {
        let mut statement = self.0.prepare_cached(END_OF)?;
        let found = statement.query_row((cluster.to_string(), lease.to_string()), |row| row.get(0));
        found.optional()?.map(|end| fence(end, 0)).transpose()
    }

    fn evict_lease_ends(&mut self, now_unix_ms: u64) -> rusqlite::Result<()> {
        self.0.prepare_cached(EVICT_LEASE_ENDS)?.execute([time(now_unix_ms)])?;
        Ok(())
    }
}

/// Returns the exclusive upper bound of a prefix range in SQLite's `BINARY` collation, or `None` if the
/// prefix does not end in `/`.
fn end_of_prefix(prefix: &str) -> Option<String> {
    let head = prefix.strip_suffix('/')?;
    Some(format!("{head}0"))
}

fn read_fences(row: &Row<'_>) -> rusqlite::Result<ModeFences> {
    Ok(ModeFences {
        exclusive: read_fence(row, 0)?,
        shared: read_fence(row, 1)?,
        optimistic: read_fence(row, 2)?,
    })
}

/// Reads a high-water mark. Only 0 means "never seen"; any other invalid fence is corruption and must fail.
fn read_fence(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<Fence>> {
    match row.get(column)? {
        0 => Ok(None),
        number => fence(number, column).map(Some),
    }
}

fn read_incarnation(row: &Row<'_>) -> rusqlite::Result<KnownIncarnation> {
    let incarnation: Incarnation =
        row.get::<_, String>(0)?.parse().map_err(|error| corrupt_column(0, error))?;
    Ok(KnownIncarnation { incarnation, witness: fence(row.get(1)?, 1)? })
}

#[cfg(test)]
mod tests {
    #[test]
    fn bindings_are_limited() {
        let connection = crate::store::sqlite::open(":memory:").unwrap();
        crate::fence::bindings::tests::only_the_highest_tokens_stay_bound(&mut super::Rows(&connection));
    }
}
