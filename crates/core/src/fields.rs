//! Checks of single fields, which the requests of all features share.
use crate::{limits, outcome::Refusal};
use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::ops::RangeInclusive;
use ringfence_protocol::{
    Mode, Scope,
    api::{MAX_POOL, MAX_WRITE_SET, WriteSetEntry},
    refusal::{Detail, Violation},
};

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

pub(crate) fn check_allow(scopes: &[Scope]) -> Result<(), Refusal> {
    check_count("allow", scopes.len(), 0..=limits::MAX_ALLOW)?;
    // An `allow` list only restricts a run, so it may name a whole upstream.
    scopes.iter().filter(|scope| !scope.is_subtree()).try_for_each(check_min_segments)
}

/// Checks a write set together with its pool, which is empty if the request has none.
pub(crate) fn check_entries(
    write_set: &[WriteSetEntry],
    pool: &[WriteSetEntry],
    pool_count: Option<u32>,
) -> Result<(), Refusal> {
    if let Some(count) = pool_count {
        check_count("pool", pool.len(), 1..=MAX_POOL)?;
        check_range("pool_count", count.into(), &(1..=pool.len() as u64))?;
    }
    if pool.is_empty() {
        return check_write_set(write_set);
    }
    // The chosen members join the write set.
    check_count("write_set", write_set.len(), 0..=MAX_WRITE_SET - pool_count.unwrap_or(1) as usize)?;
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
