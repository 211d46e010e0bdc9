//! Revision parsing and formatting. A revision is opaque to clients and encodes an incarnation and a log
//! index.
use ringfence_protocol::id::Incarnation;
use std::{fmt, str::FromStr};

/// Error message for a malformed revision.
pub(super) const INVALID_REVISION: &str =
    "invalid revision; pass a value from `Ringfence-Revision` or an event's `id:` unchanged";

/// A position in the log of one cluster incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Revision {
    pub(super) incarnation: Incarnation,
    pub(super) index: u64,
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.incarnation, self.index)
    }
}

impl FromStr for Revision {
    type Err = &'static str;

    /// Accepts only the canonical form that the API returns.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (incarnation, index) = text.split_once('-').ok_or(INVALID_REVISION)?;
        let incarnation = incarnation.parse().map_err(|_| INVALID_REVISION)?;
        let revision = Self { incarnation, index: index.parse().map_err(|_| INVALID_REVISION)? };
        if revision.to_string() == text { Ok(revision) } else { Err(INVALID_REVISION) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_revision_form_is_accepted() {
        let revision = Revision { incarnation: Incarnation::from_bits(7), index: 42 };
        let text = revision.to_string();
        assert_eq!(text.parse(), Ok(revision));
        for bad in
            ["", "42", "-42", &format!("{text}x"), &text.replace("-42", "-042"), &text.replace("-42", "-+42")]
        {
            assert_eq!(bad.parse::<Revision>(), Err(INVALID_REVISION), "{bad}");
        }
        assert!(text.replace("42", "18446744073709551616").parse::<Revision>().is_err());
    }
}
