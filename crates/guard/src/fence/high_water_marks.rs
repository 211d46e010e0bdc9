//! High-water marks: the greatest fence that a store has seen per cluster, tenant, scope and mode.
//!
//! High-water marks never decrease. They are stored at exactly the scopes named in grants and never propagated, so a
//! fence cannot cover more than was granted. Overlapping scopes are looked up when a grant is checked.
use crate::realm::Realm;
use ringfence_protocol::{
    ApprovalId, Fence, LeaseId, Mode, Scope,
    claims::{GrantClaims, GrantScope},
    id::{ClusterId, Incarnation},
};

/// The high-water mark for each mode, of one scope or combined over several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ModeFences {
    /// The greatest fence seen in `exclusive` mode, if any.
    pub exclusive: Option<Fence>,
    /// The greatest fence seen in `shared` mode, if any.
    pub shared: Option<Fence>,
    /// The greatest fence seen in `optimistic` mode, if any.
    pub optimistic: Option<Fence>,
}

impl ModeFences {
    /// Creates high-water marks with one mode set. IDs are unordered and cannot be used as fences:
    ///
    /// ```compile_fail,E0308
    /// use ringfence_guard::{ModeFences, protocol::{LeaseId, Mode}};
    /// let _ = ModeFences::of(Mode::Exclusive, LeaseId::from_bits(1));
    /// ```
    #[must_use]
    pub fn of(mode: Mode, fence: Fence) -> Self {
        let mut fences = Self::default();
        *fences.slot(mode) = Some(fence);
        fences
    }

    /// Returns the high-water mark for a mode.
    #[must_use]
    pub const fn get(&self, mode: Mode) -> Option<Fence> {
        match mode {
            Mode::Exclusive => self.exclusive,
            Mode::Shared => self.shared,
            Mode::Optimistic => self.optimistic,
        }
    }

    /// Sets each fence to the maximum of itself and the corresponding fence in `other`.
    pub fn raise(&mut self, other: &Self) {
        for mode in Mode::ALL {
            let slot = self.slot(mode);
            *slot = (*slot).max(other.get(mode));
        }
    }

    fn slot(&mut self, mode: Mode) -> &mut Option<Fence> {
        match mode {
            Mode::Exclusive => &mut self.exclusive,
            Mode::Shared => &mut self.shared,
            Mode::Optimistic => &mut self.optimistic,
        }
    }

    /// Returns the greatest fence among the modes that conflict with `mode`.
    #[must_use]
    pub fn greatest_against(&self, mode: Mode) -> Option<(Fence, Mode)> {
        Mode::ALL
            .into_iter()
            .filter(|other| !mode.is_compatible(*other))
            .filter_map(|other| self.get(other).map(|fence| (fence, other)))
            .max()
    }
}

/// The latest cluster incarnation known to a store, with one fence issued in it.
///
/// A restore starts a new incarnation whose fences exceed all earlier ones, so one fence from each is enough
/// to order two incarnations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownIncarnation {
    /// The incarnation ID.
    pub incarnation: Incarnation,
    /// A fence issued in this incarnation.
    pub witness: Fence,
}

impl KnownIncarnation {
    fn of(grant: &GrantClaims) -> Self {
        Self { incarnation: grant.inc, witness: grant.fence }
    }
}

/// Access to high-water marks within a transaction.
///
/// Reads and writes must be isolated from other transactions until this one ends. Otherwise, a newer grant
/// could be admitted between the check and the write.
pub(crate) trait HighWaterMarks {
    /// The store's error type.
    type Error;

    /// Raises the high-water marks at exactly this scope, keeping any that are greater.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn raise(&mut self, realm: &Realm, scope: &Scope, fences: &ModeFences) -> Result<(), Self::Error>;

    /// Returns the high-water marks at exactly this scope.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn at(&mut self, realm: &Realm, scope: &str) -> Result<ModeFences, Self::Error>;

    /// Returns the greatest high-water marks among scopes that start with `prefix`, compared bytewise.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn under(&mut self, realm: &Realm, prefix: &str) -> Result<ModeFences, Self::Error>;

    /// Returns the cluster's latest incarnation, or `None` if none of its grants has been seen.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn latest_incarnation(&mut self, cluster: ClusterId) -> Result<Option<KnownIncarnation>, Self::Error>;

    /// Replaces the cluster's latest incarnation.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn set_incarnation(&mut self, cluster: ClusterId, known: &KnownIncarnation) -> Result<(), Self::Error>;

    fn is_withdrawn(&mut self, cluster: ClusterId, approval: ApprovalId) -> Result<bool, Self::Error>;

    /// Binds the grant's fence to its lease. Returns `false` if the fence is bound to another lease.
    fn bind_fence(&mut self, grant: &GrantClaims) -> Result<bool, Self::Error>;

    /// Records that a lease has ended, retaining the entry until at least `end.until_unix_ms`.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn record_lease_end(
        &mut self,
        cluster: ClusterId,
        lease: LeaseId,
        end: &LeaseTombstone,
    ) -> Result<(), Self::Error>;

    /// Returns the fence issued when the lease ended, if recorded.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn end_of(&mut self, cluster: ClusterId, lease: LeaseId) -> Result<Option<Fence>, Self::Error>;

    /// Evicts ended leases that are past retention at `now_unix_ms`.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn evict_lease_ends(&mut self, now_unix_ms: u64) -> Result<(), Self::Error>;
}

/// A tombstone for an ended lease that the high-water marks cannot reject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseTombstone {
    /// The fence issued when the lease ended, which exceeds the lease's own.
    pub(crate) fence: Fence,
    /// End of retention, in Unix milliseconds. The lease's last grant has expired by then.
    pub(crate) until_unix_ms: u64,
}

/// The stored fencing state against which a grant is checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceState {
    /// The cluster's latest known incarnation.
    pub known: KnownIncarnation,
    /// One entry per scope of the grant.
    pub entries: Vec<ScopeFences>,
    /// The fence issued when the grant's lease ended, if recorded separately from the high-water marks.
    pub end: Option<Fence>,
}

/// The greatest high-water marks that overlap one entry of a grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopeFences {
    /// The entry's scope.
    pub scope: Scope,
    /// The entry's mode.
    pub mode: Mode,
    /// The greatest overlapping high-water mark for each mode.
    pub fences: ModeFences,
}

/// Raises the high-water marks for all scopes of a grant, then reads the overlapping ones.
///
/// Raising first cannot reject the grant itself, since only greater fences do. It ensures that the grant
/// fences off older ones even if this request fails.
pub(crate) fn observe_grant<M: HighWaterMarks + ?Sized>(
    store: &mut M,
    grant: &GrantClaims,
) -> Result<FenceState, M::Error> {
    let realm = Realm { cluster: grant.iss, tenant: grant.tenant.clone() };
    let known = advance_incarnation(store, grant)?;
    for GrantScope { s, m, .. } in grant.scopes.iter().filter(|entry| !is_scope_of_send(entry)) {
        store.raise(&realm, s, &ModeFences::of(*m, grant.fence))?;
    }
    let mut entries = Vec::with_capacity(grant.scopes.len());
    for GrantScope { s, m, .. } in &grant.scopes {
        entries.push(ScopeFences { scope: s.clone(), mode: *m, fences: overlapping(store, &realm, s)? });
    }
    Ok(FenceState { known, entries, end: end_of(store, grant)? })
}

/// Whether an entry stands for one send of a gateway's write. Only a lookup with a higher fence shares its
/// scope, so its high-water mark would reject nothing, and would take space for every write.
fn is_scope_of_send(entry: &GrantScope) -> bool {
    entry.m == Mode::Optimistic && entry.s.as_str().starts_with("ringfence-job/op_")
}

/// Looks up the end of a lease by ID. Unnecessary with an exclusive scope, whose high-water mark records the
/// end.
fn end_of<M: HighWaterMarks + ?Sized>(store: &mut M, grant: &GrantClaims) -> Result<Option<Fence>, M::Error> {
    if grant.scopes.iter().any(|entry| entry.m == Mode::Exclusive) {
        return Ok(None);
    }
    store.end_of(grant.iss, grant.lease)
}

/// Advances to the grant's incarnation if it is newer, and returns the latest incarnation.
fn advance_incarnation<M: HighWaterMarks + ?Sized>(
    store: &mut M,
    grant: &GrantClaims,
) -> Result<KnownIncarnation, M::Error> {
    match store.latest_incarnation(grant.iss)? {
        Some(known) if known.incarnation == grant.inc || known.witness > grant.fence => Ok(known),
        Some(_) | None => {
            let known = KnownIncarnation::of(grant);
            store.set_incarnation(grant.iss, &known)?;
            Ok(known)
        }
    }
}

/// Returns the greatest high-water marks at the scope, at every enclosing `/**` scope and, for a subtree, at its root
/// and descendants.
fn overlapping<M: HighWaterMarks + ?Sized>(
    store: &mut M,
    realm: &Realm,
    scope: &Scope,
) -> Result<ModeFences, M::Error> {
    let mut greatest = store.at(realm, scope.resource())?;
    if scope.is_subtree() {
        greatest.raise(&store.under(realm, &format!("{}/", scope.resource()))?);
    }
    for above in scope.covering_subtrees() {
        greatest.raise(&store.at(realm, &above)?);
    }
    Ok(greatest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(number: u64) -> Option<Fence> {
        Fence::new(number)
    }

    #[test]
    fn fences_rise_independently_and_never_decrease() {
        let mut fences = ModeFences { exclusive: fence(5), shared: fence(7), optimistic: None };
        fences.raise(&ModeFences { exclusive: fence(6), shared: fence(3), optimistic: fence(1) });
        assert_eq!((fences.exclusive, fences.shared, fences.optimistic), (fence(6), fence(7), fence(1)));
    }

    #[test]
    fn only_conflicting_modes_are_compared() {
        let fences = ModeFences { exclusive: fence(1), shared: fence(2), optimistic: fence(3) };
        let against = |mode| fences.greatest_against(mode).unwrap();
        assert_eq!(against(Mode::Exclusive), (Fence::new(3).unwrap(), Mode::Optimistic));
        assert_eq!(against(Mode::Shared), (Fence::new(3).unwrap(), Mode::Optimistic));
        assert_eq!(against(Mode::Optimistic), (Fence::new(2).unwrap(), Mode::Shared));
        let alone = ModeFences::of(Mode::Shared, Fence::new(9).unwrap());
        assert_eq!(alone.greatest_against(Mode::Shared), None);
    }
}
