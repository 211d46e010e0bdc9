//! Lock modes and their compatibility.
use serde::{Deserialize, Serialize};

/// Lock mode of a write set entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The holder can write, and no other lease can overlap the scope.
    Exclusive,
    /// The holder reads the scope and relies on it not changing.
    Shared,
    /// The holder writes only with version checks.
    Optimistic,
}

impl Mode {
    /// All modes, in the order of the three high-water marks stored per scope.
    pub const ALL: [Self; 3] = [Self::Exclusive, Self::Shared, Self::Optimistic];

    /// Returns whether different leases can hold overlapping entries in these modes. Both must be shared, or
    /// both optimistic.
    #[must_use]
    pub const fn is_compatible(self, other: Self) -> bool {
        matches!((self, other), (Self::Shared, Self::Shared) | (Self::Optimistic, Self::Optimistic))
    }

    /// Returns whether this mode permits writes.
    #[must_use]
    pub const fn may_write(self) -> bool {
        matches!(self, Self::Exclusive | Self::Optimistic)
    }

    /// Returns the letter used in a grant: `x`, `s` or `o`.
    #[must_use]
    pub const fn letter(self) -> char {
        match self {
            Self::Exclusive => 'x',
            Self::Shared => 's',
            Self::Optimistic => 'o',
        }
    }

    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Optimistic => "optimistic",
        }
    }
}

impl core::fmt::Display for Mode {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(self.as_str())
    }
}

impl core::str::FromStr for Mode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|mode| mode.as_str() == text)
            .ok_or("expected exclusive, shared or optimistic")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compatibility_is_symmetric_and_exclusive_always_conflicts() {
        for a in Mode::ALL {
            assert!(!Mode::Exclusive.is_compatible(a));
            for b in Mode::ALL {
                assert_eq!(a.is_compatible(b), b.is_compatible(a));
            }
        }
        assert!(Mode::Shared.is_compatible(Mode::Shared));
        assert!(Mode::Optimistic.is_compatible(Mode::Optimistic));
        assert!(!Mode::Shared.is_compatible(Mode::Optimistic));
    }
}
