//! Decides whether a grant permits a write, given the store's high-water marks.
//!
//! The decision is pure: it does no I/O, reads no clock and verifies no signature. Its inputs must be read in
//! the transaction that performs the write.
pub(crate) mod bindings;
pub(crate) mod events;
pub(crate) mod high_water_marks;

use crate::{
    idempotency::command::Request,
    refusal::{Reason, Refusal, StaleCause},
};
use high_water_marks::{FenceState, ScopeFences};
use ringfence_protocol::{
    Fence, LeaseId, Mode, RunId, Scope,
    claims::{CoverageError, GrantClaims, GrantScope},
    planted::{self, Bug},
};

/// The grant expiry policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// Rejects a grant once it has been expired for `ms` by this host's wall clock.
    Leeway {
        /// Tolerance for this host's clock running ahead of the cluster's, in milliseconds. Default: 5000.
        ms: u64,
    },
    /// Accepts a grant until a newer conflicting one has been seen. Does not depend on any clock.
    OrderOnly,
}

impl Default for Expiry {
    fn default() -> Self {
        Self::Leeway { ms: 5000 }
    }
}

impl Expiry {
    /// Returns whether a grant with expiry `exp` (Unix seconds) is treated as expired at `now_unix_ms`.
    #[must_use]
    pub const fn has_expired(self, exp: u64, now_unix_ms: u64) -> bool {
        match self {
            Self::OrderOnly => false,
            Self::Leeway { ms } => now_unix_ms >= exp.saturating_mul(1000).saturating_add(ms),
        }
    }
}

/// Permission to write, valid only in the transaction in which it was issued.
#[derive(Debug, PartialEq, Eq)]
pub struct Permit {
    run: RunId,
    lease: LeaseId,
    fence: Fence,
    scope: Scope,
    mode: Mode,
    pub(crate) needs_approval: bool,
    /// The highest version that a restore may have lost.
    pub(crate) version_floor: u64,
    pub(crate) protection: crate::protection::Protection,
}

impl Permit {
    pub(crate) fn under(grant: &GrantClaims, scope: Scope, mode: Mode, needs_approval: bool) -> Self {
        Self {
            run: grant.sub,
            lease: grant.lease,
            fence: grant.fence,
            scope,
            mode,
            needs_approval,
            version_floor: 0,
            protection: Default::default(),
        }
    }

    /// Returns the run performing the write.
    #[must_use]
    pub const fn run(&self) -> RunId {
        self.run
    }

    /// Returns the lease that authorizes the write.
    #[must_use]
    pub const fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Returns the lease's fencing token.
    #[must_use]
    pub const fn fence(&self) -> Fence {
        self.fence
    }

    /// Returns the scope in the write set that covers the resource.
    #[must_use]
    pub const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the mode of the covering scope.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns whether policy requires approval for this action on the resource.
    #[must_use]
    pub const fn needs_approval(&self) -> bool {
        self.needs_approval
    }
}

/// Checks scope and action, then the fence, then expiry. The write statement checks the version afterwards.
///
/// `seen` must have been read for this grant, after raising its high-water marks.
///
/// # Errors
/// Returns the [`Refusal`] of the first check that fails.
pub fn decide(
    grant: &GrantClaims,
    seen: &FenceState,
    request: &Request,
    expiry: Expiry,
    now_unix_ms: u64,
) -> Result<Permit, Refusal> {
    let refuse = |reason| Refusal::from(reason).about(&request.resource);
    let entry = covering_entry(grant, request).map_err(refuse)?;
    check_fence(grant, seen, entry).map_err(refuse)?;
    if expiry.has_expired(grant.exp, now_unix_ms) {
        return Err(refuse(Reason::GrantExpired { lease: grant.lease }));
    }
    let needs_approval = entry.needs_approval(&request.action);
    Ok(Permit::under(grant, entry.s.clone(), entry.m, needs_approval))
}

fn covering_entry<'a>(grant: &'a GrantClaims, request: &Request) -> Result<&'a GrantScope, Reason> {
    grant.coverage(&request.resource, &request.action).map_err(|error| match error {
        CoverageError::OutOfScope => Reason::OutOfScope,
        CoverageError::ActionNotPermitted => Reason::ActionNotPermitted { action: request.action.clone() },
    })
}

/// Checks the fence on every scope of the grant. A write set is all or nothing: a holder that has lost any
/// part of it may be acting on stale state.
fn check_fence(grant: &GrantClaims, seen: &FenceState, written: &GrantScope) -> Result<(), Reason> {
    let counts =
        |entry: &&ScopeFences| !planted::has(Bug::GuardChecksWrittenScopeOnly) || entry.scope == written.s;
    let newer = newer_incarnation(grant, seen).or_else(|| {
        let newest = seen.entries.iter().filter(counts).filter_map(|entry| newer_grant(grant, entry));
        newest.chain(ended_lease(grant, seen)).max_by_key(StaleCause::fence)
    });
    match newer {
        None => Ok(()),
        Some(newer) => Err(Reason::StaleFence { fence: grant.fence, newer }),
    }
}

fn newer_incarnation(grant: &GrantClaims, seen: &FenceState) -> Option<StaleCause> {
    (seen.known.incarnation != grant.inc).then_some(StaleCause::Incarnation { fence: seen.known.witness })
}

fn ended_lease(grant: &GrantClaims, seen: &FenceState) -> Option<StaleCause> {
    seen.end.filter(|end| *end > grant.fence).map(|fence| StaleCause::End { fence })
}

fn newer_grant(grant: &GrantClaims, entry: &ScopeFences) -> Option<StaleCause> {
    let (fence, mode) = entry.fences.greatest_against(entry.mode)?;
    (fence > grant.fence).then(|| StaleCause::Grant { scope: entry.scope.clone(), mode, fence })
}

#[cfg(test)]
mod tests {
    use super::high_water_marks::{KnownIncarnation, ModeFences};
    use super::*;
    use ringfence_protocol::{
        api::{Actions, Authority},
        id::{ClusterId, Incarnation},
    };

    fn fence(number: u64) -> Fence {
        Fence::new(number).unwrap()
    }

    fn grant() -> GrantClaims {
        let entry = |scope: &str, m| GrantScope {
            s: scope.parse().unwrap(),
            m,
            a: Actions::new(vec!["update".parse().unwrap()]).unwrap(),
            apr: Vec::new(),
        };
        GrantClaims {
            iss: ClusterId::from_bits(1),
            inc: Incarnation::from_bits(2),
            tenant: "default".parse().unwrap(),
            sub: RunId::from_bits(3),
            principal: "orchestrator:planner".parse().unwrap(),
            lease: LeaseId::from_bits(4),
            fence: fence(10),
            scopes: vec![entry("a/1", Mode::Exclusive), entry("b/1", Mode::Shared)],
            authority: Authority::Write,
            iat: 0,
            exp: 100,
            jti: "1".to_owned(),
        }
    }

    fn seen(a: ModeFences, b: ModeFences) -> FenceState {
        let fences = [a, b];
        let entries = grant().scopes.into_iter().zip(fences);
        FenceState {
            known: KnownIncarnation { incarnation: Incarnation::from_bits(2), witness: fence(1) },
            entries: entries
                .map(|(entry, fences)| ScopeFences { scope: entry.s, mode: entry.m, fences })
                .collect(),
            end: None,
        }
    }

    fn outcome(seen: &FenceState, resource: &str, action: &str, now_unix_ms: u64) -> Result<Permit, Reason> {
        let request = Request { resource: resource.parse().unwrap(), action: action.parse().unwrap() };
        decide(&grant(), seen, &request, Expiry::default(), now_unix_ms).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn accepts_an_equal_high_water_mark_and_rejects_a_greater_one() {
        let own = ModeFences::of(Mode::Exclusive, fence(10));
        let shared = ModeFences::of(Mode::Shared, fence(99));
        assert!(outcome(&seen(own, shared), "a/1", "update", 0).is_ok());
        let newer = ModeFences::of(Mode::Exclusive, fence(11));
        assert!(matches!(outcome(&seen(newer, shared), "a/1", "update", 0), Err(Reason::StaleFence { .. })));
    }

    #[test]
    fn newer_grant_on_any_scope_invalidates_the_whole_write_set() {
        let own = ModeFences::of(Mode::Exclusive, fence(10));
        for mode in [Mode::Exclusive, Mode::Optimistic] {
            let relied_on = ModeFences::of(mode, fence(11));
            let Err(Reason::StaleFence { newer, .. }) = outcome(&seen(own, relied_on), "a/1", "update", 0)
            else {
                panic!("{mode}");
            };
            assert_eq!(newer, StaleCause::Grant { scope: "b/1".parse().unwrap(), mode, fence: fence(11) });
        }
    }

    #[test]
    fn checks_run_in_the_documented_order() {
        let stale = seen(ModeFences::of(Mode::Exclusive, fence(11)), ModeFences::default());
        let fresh = seen(ModeFences::default(), ModeFences::default());
        let late = 1_000_000;
        assert_eq!(outcome(&stale, "c/1", "update", late), Err(Reason::OutOfScope));
        assert!(matches!(outcome(&stale, "a/1", "delete", late), Err(Reason::ActionNotPermitted { .. })));
        assert!(matches!(outcome(&stale, "a/1", "update", late), Err(Reason::StaleFence { .. })));
        assert!(matches!(outcome(&fresh, "a/1", "update", late), Err(Reason::GrantExpired { .. })));
    }

    #[test]
    fn shared_mode_does_not_permit_writes() {
        let fresh = seen(ModeFences::default(), ModeFences::default());
        assert!(matches!(outcome(&fresh, "b/1", "update", 0), Err(Reason::ActionNotPermitted { .. })));
    }

    #[test]
    fn grant_from_an_earlier_incarnation_is_stale_without_a_conflict() {
        let mut seen = seen(ModeFences::default(), ModeFences::default());
        seen.known = KnownIncarnation { incarnation: Incarnation::from_bits(9), witness: fence(1 << 40) };
        assert!(matches!(
            outcome(&seen, "a/1", "update", 0),
            Err(Reason::StaleFence { newer: StaleCause::Incarnation { .. }, .. })
        ));
    }

    #[test]
    fn grant_expires_after_the_leeway() {
        let leeway = Expiry::default();
        assert!(!leeway.has_expired(100, 104_999));
        assert!(leeway.has_expired(100, 105_000));
        assert!(!leeway.has_expired(u64::MAX, u64::MAX - 1));
        assert!(!Expiry::OrderOnly.has_expired(100, u64::MAX));
    }
}
