//! Scope overlap and mode compatibility, implemented independently of the server.
use ringfence_protocol::{Mode, api::WriteSetEntry};

/// Returns whether two scopes have a resource in common.
pub(super) fn overlaps(one: &str, other: &str) -> bool {
    let within = |inner: &str, outer: &str| match outer.strip_suffix("/**") {
        Some(root) => {
            let inner = inner.strip_suffix("/**").unwrap_or(inner);
            inner == root || inner.strip_prefix(root).is_some_and(|rest| rest.starts_with('/'))
        }
        None => inner == outer,
    };
    within(one, other) || within(other, one)
}

/// Returns whether two modes can be held concurrently on overlapping scopes.
const fn compatible(one: Mode, other: Mode) -> bool {
    matches!((one, other), (Mode::Shared, Mode::Shared) | (Mode::Optimistic, Mode::Optimistic))
}

/// Returns the first pair of conflicting entries in two write sets.
pub(super) fn find_conflict<'a>(
    one: &'a [WriteSetEntry],
    other: &'a [WriteSetEntry],
) -> Option<(&'a WriteSetEntry, &'a WriteSetEntry)> {
    one.iter().find_map(|a| {
        let clashes =
            |b: &&WriteSetEntry| !compatible(a.mode, b.mode) && overlaps(a.scope.as_str(), b.scope.as_str());
        other.iter().find(clashes).map(|b| (a, b))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_overlap_when_one_contains_the_other() {
        for (one, other) in [("a/b", "a/b"), ("a/b/**", "a/b"), ("a/b/**", "a/b/c/d"), ("a/b/**", "a/b/c/**")]
        {
            assert!(overlaps(one, other) && overlaps(other, one), "{one} {other}");
        }
        for (one, other) in [("a/b", "a/c"), ("a/b", "a/b/c"), ("a/b/**", "a/bc"), ("a/b/**", "a/c/**")] {
            assert!(!overlaps(one, other) && !overlaps(other, one), "{one} {other}");
        }
    }
}
