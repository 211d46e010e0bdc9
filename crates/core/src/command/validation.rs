//! Stateless request validation.
use super::{RequestKind, Terms, assignment::AssignmentRequest};
use crate::{limits, outcome::Refusal};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::ops::RangeInclusive;
use ringfence_protocol::{
    LeaseId, Mode, Scope,
    api::{MAX_CHANGED_FIELDS, MAX_LABELS, MAX_LISTED_CHANGES, MAX_POOL, MAX_WRITE_SET, WriteSetEntry},
    refusal::{Detail, Violation},
};

impl RequestKind {
    /// Returns the write set that the request asks for, which is empty for most requests.
    pub(crate) fn write_set(&self) -> &[WriteSetEntry] {
        if let Self::Acquire { write_set, .. } = self {
            write_set
        } else if let Self::Assignment(request) = self
            && let AssignmentRequest::Create(new) | AssignmentRequest::CreateStrict { new, .. } = &**request
        {
            &new.write_set
        } else {
            &[]
        }
    }

    /// Returns the members of the request's pool, if it has one.
    pub(crate) fn pool(&self) -> &[WriteSetEntry] {
        if let Self::Acquire { attributes, .. } = self {
            &attributes.pool
        } else if let Self::Assignment(request) = self
            && let AssignmentRequest::Create(new) | AssignmentRequest::CreateStrict { new, .. } = &**request
        {
            &new.pool
        } else {
            &[]
        }
    }

    /// Returns the time for which the request may wait in the queue.
    pub(crate) fn wait_ms(&self) -> u64 {
        if let Self::Acquire { terms, .. } = self {
            terms.wait_ms
        } else if let Self::Assignment(request) = self {
            request.wait_ms()
        } else {
            0
        }
    }

    /// Validates ranges and counts, and checks that write set entries do not overlap.
    ///
    /// # Errors
    /// [`Refusal::InvalidField`] naming the field, or [`Refusal::ScopeTooBroad`].
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::CreateRun { labels, allow, lifetime_ms, .. } => {
                check_range("lifetime_ms", *lifetime_ms, &limits::LIFETIME_MS)?;
                check_count("labels", labels.len(), 0..=MAX_LABELS)?;
                allow.as_ref().map_or(Ok(()), |scopes| check_allow(scopes))
            }
            Self::Freeze(request) => {
                check_count("scopes", request.scopes.len(), 0..=ringfence_protocol::api::MAX_FREEZES)
            }
            Self::ExtendRun { by_ms, .. } => check_range("by_ms", *by_ms, &limits::EXTENSION_MS),
            Self::Acquire { write_set, terms, attributes, break_glass, .. } => {
                check_terms(terms)?;
                if break_glass.is_some() && terms.wait_ms > 0 {
                    return Err(invalid(
                        "wait_ms",
                        "a break-glass request cannot wait; omit `wait_ms`".to_string(),
                    ));
                }
                if break_glass.is_some() && !attributes.pool.is_empty() {
                    return Err(invalid(
                        "pool",
                        "a break-glass request cannot choose; put one member in `write_set`",
                    ));
                }
                check_entries(write_set, &attributes.pool)
            }
            Self::RenewMany { leases } => check_renewals(leases),
            Self::CreateToken { role: ringfence_protocol::api::TokenRole::Operator, .. } => Err(invalid(
                "role",
                "the operator token is a file on the nodes and cannot be created through the API; \
                 choose a tenant role"
                    .to_string(),
            )),
            Self::Intent(intent) => intent.check(),
            Self::Gateway(request) => request.check(),
            Self::Session(request) => request.check(),
            Self::Assignment(request) => request.check(),
            Self::Heartbeat { progress, .. } => {
                check_count("progress", progress.len(), 0..=limits::MAX_BATCH_RENEWALS)
            }
            Self::Receipt(receipt) => {
                check_count("changes", receipt.changes.len(), 0..=MAX_LISTED_CHANGES)?;
                check_count("conflicts", receipt.conflicts.len(), 0..=MAX_LISTED_CHANGES)?;
                check_count("change_scopes", receipt.change_scopes.len(), 0..=MAX_LISTED_CHANGES)?;
                check_count("changed_fields", receipt.changed_fields.len(), 0..=MAX_CHANGED_FIELDS)
            }
            Self::EndRun { .. }
            | Self::Renew { .. }
            | Self::Cancel { .. }
            | Self::RevokeLease { .. }
            | Self::Release { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. } => Ok(()),
        }
    }
}

pub(crate) fn check_terms(terms: &Terms) -> Result<(), Refusal> {
    let Terms { ttl_ms, wait_ms, max_hold_ms, stall_ms, lock_delay_ms } = *terms;
    check_range("ttl_ms", ttl_ms, &limits::TTL_MS)?;
    check_range("wait_ms", wait_ms, &(0..=limits::MAX_WAIT_MS))?;
    max_hold_ms.map_or(Ok(()), |hold_ms| check_range("max_hold_ms", hold_ms, &limits::MAX_HOLD_MS))?;
    stall_ms.map_or(Ok(()), |stall_ms| check_range("stall_ms", stall_ms, &limits::STALL_MS))?;
    check_range("lock_delay_ms", lock_delay_ms, &(0..=limits::MAX_LOCK_DELAY_MS))
}

fn check_renewals(leases: &[(LeaseId, Option<u64>)]) -> Result<(), Refusal> {
    check_count("leases", leases.len(), 1..=limits::MAX_BATCH_RENEWALS)?;
    let mut seen = BTreeSet::new();
    match leases.iter().position(|(lease, _)| !seen.insert(*lease)) {
        Some(at) => Err(invalid(
            &format!("leases[{at}].lease"),
            "the lease is listed twice; remove the duplicate".to_string(),
        )),
        None => Ok(()),
    }
}

pub(crate) fn invalid(field: &str, detail: impl Into<Detail>) -> Refusal {
    Refusal::InvalidField { field: field.to_string(), detail: detail.into() }
}

pub(crate) fn check_range(field: &str, value: u64, range: &RangeInclusive<u64>) -> Result<(), Refusal> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(invalid(field, Violation::OutOfRange(value, *range.start(), *range.end())))
}

pub(crate) fn check_count(field: &str, number: usize, range: RangeInclusive<usize>) -> Result<(), Refusal> {
    if range.contains(&number) {
        return Ok(());
    }
    Err(invalid(field, Violation::WrongCount(number, *range.start(), *range.end())))
}

pub(crate) fn check_min_segments(scope: &Scope) -> Result<(), Refusal> {
    if scope.segments() < limits::MIN_SEGMENTS { Err(Refusal::ScopeTooBroad(scope.clone())) } else { Ok(()) }
}

/// Any number of optimistic holders can share a whole collection, because versions settle their conflicts.
pub(crate) fn check_breadth(scope: &Scope, mode: Mode) -> Result<(), Refusal> {
    if mode == Mode::Optimistic && scope.is_subtree() { Ok(()) } else { check_min_segments(scope) }
}

pub(super) fn check_allow(scopes: &[Scope]) -> Result<(), Refusal> {
    check_count("allow", scopes.len(), 0..=limits::MAX_ALLOW)?;
    // An `allow` list only restricts a run, so it may name a whole upstream.
    scopes.iter().filter(|scope| !scope.is_subtree()).try_for_each(check_min_segments)
}

/// Returns a pool without the members that overlap the request's fixed scopes, because it could never choose those.
///
/// An invalid pool is returned as it is, so that its error names what the client has sent.
#[must_use]
pub fn choosable_members(write_set: &[WriteSetEntry], pool: &[WriteSetEntry]) -> Vec<WriteSetEntry> {
    if write_set.len() > MAX_WRITE_SET || pool.len() > MAX_POOL {
        return pool.to_vec();
    }
    let is_apart =
        |member: &&WriteSetEntry| write_set.iter().all(|fixed| !fixed.scope.overlaps(&member.scope));
    let members: Vec<_> = pool.iter().filter(is_apart).cloned().collect();
    if members.is_empty() { pool.to_vec() } else { members }
}

/// Checks a write set together with its pool, which is empty if the request has none.
pub(super) fn check_entries(write_set: &[WriteSetEntry], pool: &[WriteSetEntry]) -> Result<(), Refusal> {
    if pool.is_empty() {
        return check_write_set(write_set);
    }
    // The chosen member joins the write set.
    check_count("write_set", write_set.len(), 0..=MAX_WRITE_SET - 1)?;
    check_count("pool", pool.len(), 1..=MAX_POOL)?;
    let entries = || write_set.iter().chain(pool);
    entries().try_for_each(|entry| check_breadth(&entry.scope, entry.mode))?;

    let scopes: Vec<_> = entries().map(|entry| &entry.scope).collect();
    let Some((first, second)) = first_overlap(&scopes) else { return Ok(()) };
    let field = |index: usize| match index.checked_sub(write_set.len()) {
        Some(member) => format!("pool[{member}]"),
        None => format!("write_set[{index}]"),
    };
    let detail = overlap_detail(scopes[second], &field(first), scopes[first]);
    Err(invalid(&format!("{}.scope", field(second)), detail))
}

pub(crate) fn check_write_set(entries: &[WriteSetEntry]) -> Result<(), Refusal> {
    check_count("write_set", entries.len(), 1..=MAX_WRITE_SET)?;
    entries.iter().try_for_each(|entry| check_breadth(&entry.scope, entry.mode))?;
    if entries.len() == 1 {
        return Ok(());
    }
    let scopes: Vec<_> = entries.iter().map(|entry| &entry.scope).collect();
    match first_overlap(&scopes) {
        None => Ok(()),
        Some((first, second)) => {
            let detail = overlap_detail(scopes[second], &format!("write_set[{first}]"), scopes[first]);
            Err(invalid(&format!("write_set[{second}].scope"), detail))
        }
    }
}

pub(crate) fn overlap_detail(scope: &Scope, elder: &str, elder_scope: &Scope) -> String {
    format!("{scope} overlaps {elder} ({elder_scope}); remove one of them")
}

/// Returns the indexes of two overlapping scopes, in ascending order.
pub(crate) fn first_overlap(scopes: &[&Scope]) -> Option<(usize, usize)> {
    // Fast path: most write sets have one entry.
    if scopes.len() < 2 {
        return None;
    }
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    for (at, scope) in scopes.iter().enumerate() {
        if let Some(other) = seen.insert(scope.as_str(), at) {
            return Some((other, at));
        }
    }
    // Distinct scopes overlap only if one is within the other's `/**` subtree, so look up each scope's
    // ancestors.
    for (at, scope) in scopes.iter().enumerate() {
        let mut above = scope.covering_subtrees().filter(|text| text != scope.as_str());
        if let Some(other) = above.find_map(|text| seen.get(text.as_str())) {
            return Some((at.min(*other), at.max(*other)));
        }
    }
    None
}
