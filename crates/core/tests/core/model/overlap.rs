//! Model of scope overlap and mode compatibility.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Optimistic,
}

/// A scope and its mode.
pub(crate) type Entry = (String, Mode);

/// Returns whether two modes are compatible.
pub(crate) fn together(a: Mode, b: Mode) -> bool {
    a == b && a != Mode::Exclusive
}

/// Returns whether two scopes overlap, comparing by segment. A trailing `**` matches the prefix and all its
/// descendants.
pub(crate) fn common(a: &str, b: &str) -> bool {
    let cut = |text: &str| {
        let mut segments: Vec<String> = text.split('/').map(str::to_owned).collect();
        let open = segments.last().is_some_and(|last| last == "**");
        if open {
            segments.pop();
        }
        (segments, open)
    };
    let ((x, x_open), (y, y_open)) = (cut(a), cut(b));
    let shorter = x.len().min(y.len());
    x[..shorter] == y[..shorter]
        && match x.len().cmp(&y.len()) {
            std::cmp::Ordering::Equal => true,
            std::cmp::Ordering::Less => x_open,
            std::cmp::Ordering::Greater => y_open,
        }
}

/// Returns whether `outer` contains `inner`.
pub(crate) fn inside(outer: &str, inner: &str) -> bool {
    match outer.strip_suffix("/**") {
        None => outer == inner,
        Some(root) => {
            let inner = inner.strip_suffix("/**").unwrap_or(inner);
            inner == root || inner.starts_with(&format!("{root}/"))
        }
    }
}

/// Returns whether two write sets overlap, ignoring modes.
pub(super) fn meet(a: &[Entry], b: &[Entry]) -> bool {
    a.iter().any(|(scope, _)| b.iter().any(|(other, _)| common(scope, other)))
}

/// Returns whether two entries conflict.
pub(super) fn clash(a: &Entry, b: &Entry) -> bool {
    common(&a.0, &b.0) && !together(a.1, b.1)
}

/// Returns whether two write sets conflict.
pub(super) fn clashing(a: &[Entry], b: &[Entry]) -> bool {
    a.iter().any(|entry| b.iter().any(|other| clash(entry, other)))
}
