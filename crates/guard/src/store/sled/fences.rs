//! High-water marks in sled.
use super::rows::{Rows, key, realm_key};
use crate::{
    fence::{
        bindings,
        high_water_marks::{HighWaterMarks, KnownIncarnation, LeaseTombstone, ModeFences},
    },
    realm::Realm,
};
use ringfence_protocol::{ApprovalId, Fence, LeaseId, Scope, claims::GrantClaims, id::ClusterId};

/// Has no terminator, so that it also serves as a prefix.
fn fences_key(realm: &Realm, scope: &str) -> String {
    realm_key("marks", realm, &[]) + scope
}

const fn fences([exclusive, shared, optimistic]: [Option<Fence>; 3]) -> ModeFences {
    ModeFences { exclusive, shared, optimistic }
}

pub(super) fn withdrawal_key(cluster: ClusterId, approval: ApprovalId) -> String {
    key("withdrawals", &[&cluster, &approval])
}

impl Rows {
    /// Makes room for one more binding of a fencing token.
    fn prune_bindings(&mut self, grant: &GrantClaims) -> sled::Result<()> {
        let prefix = key("holders", &[&grant.iss, &grant.tenant]);
        let rows = self.pending.scan_prefix(&self.tree, prefix.as_bytes());
        let mut keys = rows.map(|row| Ok(row?.0)).collect::<sled::Result<Vec<_>>>()?;
        // The tokens are not padded, so a shorter key has a lower one.
        keys.sort_by_key(|key| key.len());
        keys.truncate(keys.len().saturating_sub(bindings::RETAINED - 1));
        keys.iter().for_each(|key| self.remove(&String::from_utf8_lossy(key)));
        Ok(())
    }
}

impl HighWaterMarks for Rows {
    type Error = sled::Error;

    fn raise(&mut self, realm: &Realm, scope: &Scope, fences: &ModeFences) -> sled::Result<()> {
        let (before, mut after) = (self.at(realm, scope.as_str())?, *fences);
        after.raise(&before);
        if after == before {
            return Ok(());
        }
        self.put(&fences_key(realm, scope.as_str()), &[after.exclusive, after.shared, after.optimistic])
    }

    fn at(&mut self, realm: &Realm, scope: &str) -> sled::Result<ModeFences> {
        Ok(self.get(&fences_key(realm, scope))?.map(fences).unwrap_or_default())
    }

    fn under(&mut self, realm: &Realm, prefix: &str) -> sled::Result<ModeFences> {
        let mut greatest = ModeFences::default();
        for row in self.scan(&fences_key(realm, prefix)) {
            greatest.raise(&fences(row?));
        }
        Ok(greatest)
    }

    fn latest_incarnation(&mut self, cluster: ClusterId) -> sled::Result<Option<KnownIncarnation>> {
        Ok(self
            .get(&key("incarnations", &[&cluster]))?
            .map(|(incarnation, witness)| KnownIncarnation { incarnation, witness }))
    }

    fn set_incarnation(&mut self, cluster: ClusterId, known: &KnownIncarnation) -> sled::Result<()> {
        self.put(&key("incarnations", &[&cluster]), &(known.incarnation, known.witness))
    }

    fn is_withdrawn(&mut self, cluster: ClusterId, approval: ApprovalId) -> sled::Result<bool> {
        Ok(self.get(&withdrawal_key(cluster, approval))?.unwrap_or(false))
    }

    fn bind_fence(&mut self, grant: &GrantClaims) -> sled::Result<bool> {
        let key = key("holders", &[&grant.iss, &grant.tenant, &grant.fence]);
        match self.get::<LeaseId>(&key)? {
            Some(lease) => Ok(lease == grant.lease),
            None => {
                if bindings::is_pruning_due(grant.lease) {
                    self.prune_bindings(grant)?;
                }
                self.put(&key, &grant.lease).map(|()| true)
            }
        }
    }

    fn record_lease_end(
        &mut self,
        cluster: ClusterId,
        lease: LeaseId,
        end: &LeaseTombstone,
    ) -> sled::Result<()> {
        self.put_until(&key("ends", &[&cluster, &lease]), &end.fence, end.until_unix_ms)
    }

    fn end_of(&mut self, cluster: ClusterId, lease: LeaseId) -> sled::Result<Option<Fence>> {
        self.get(&key("ends", &[&cluster, &lease]))
    }

    fn evict_lease_ends(&mut self, now_unix_ms: u64) -> sled::Result<()> {
        self.evict_expired(now_unix_ms)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn bindings_are_limited() {
        let database = sled::Config::new().temporary(true).open().unwrap();
        let mut rows = super::Rows {
            tree: database.open_tree("guard").unwrap(),
            pending: super::super::Trees::default(),
        };
        crate::fence::bindings::tests::only_the_highest_tokens_stay_bound(&mut rows);
    }
}
