//! Resource IDs and scopes.
use crate::text::checked_text;
use alloc::string::String;
use arcstr::ArcStr;
use core::{borrow::Borrow, fmt, str::FromStr};

/// Maximum length of a resource ID, in bytes.
pub const MAX_RESOURCE_BYTES: usize = 512;
/// Maximum number of segments in a resource ID.
pub const MAX_SEGMENTS: usize = 16;
/// Maximum length of a resource ID segment, in bytes.
pub const MAX_SEGMENT_BYTES: usize = 128;
/// Suffix of a subtree scope, which covers a resource and all its descendants.
pub const SUBTREE_SUFFIX: &str = "/**";

/// Error parsing a resource ID or scope. It omits the input, which is untrusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceError {
    /// The input is empty.
    Empty,
    /// More than [`MAX_RESOURCE_BYTES`].
    TooLong(usize),
    /// More than [`MAX_SEGMENTS`].
    TooManySegments(usize),
    /// A segment (counted from 1) is empty, `.`, `..` or longer than [`MAX_SEGMENT_BYTES`].
    BadSegment(usize),
    /// A segment (counted from 1) has a character that is not allowed.
    BadCharacter(usize),
    /// A segment (counted from 1) of the name for [`Scope::from_name`] has a `*` that is not in a final `/**`.
    Pattern(usize),
}

impl fmt::Display for ResourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The JSON parser uses this marker to distinguish an invalid resource from other invalid fields.
        f.write_str(INVALID_RESOURCE_MARKER)?;
        match self {
            Self::Empty => f.write_str("the resource ID is empty; use 1 to 16 segments joined by `/`"),
            Self::TooLong(bytes) => {
                write!(f, "a resource ID must be at most {MAX_RESOURCE_BYTES} bytes, found {bytes}")
            }
            Self::TooManySegments(count) => {
                write!(f, "a resource ID must have at most {MAX_SEGMENTS} segments, found {count}")
            }
            Self::BadSegment(at) => write!(
                f,
                "segment {at} is empty, `.`, `..` or longer than {MAX_SEGMENT_BYTES} bytes; check \
                 for a doubled, leading or trailing `/`"
            ),
            Self::BadCharacter(at) => write!(
                f,
                "segment {at} has a character outside `A-Z a-z 0-9 . _ ~ : @ + -` (only a scope may end in `/**`)"
            ),
            Self::Pattern(at) => write!(
                f,
                "segment {at} has a `*`, but only a final `/**` is a wildcard; use the scope that ends in `**` at that \
                 segment"
            ),
        }
    }
}

impl core::error::Error for ResourceError {}

/// Prefix of every [`ResourceError`] message.
pub const INVALID_RESOURCE_MARKER: &str = "invalid resource: ";

fn check_resource(text: &str) -> Result<(), ResourceError> {
    if text.is_empty() {
        return Err(ResourceError::Empty);
    }
    if text.len() > MAX_RESOURCE_BYTES {
        return Err(ResourceError::TooLong(text.len()));
    }
    let mut count = 0;
    for segment in text.split('/') {
        count += 1;
        if segment.is_empty() || segment == "." || segment == ".." || segment.len() > MAX_SEGMENT_BYTES {
            return Err(ResourceError::BadSegment(count));
        }
        if !segment.bytes().all(is_segment_byte) {
            return Err(ResourceError::BadCharacter(count));
        }
    }
    if count > MAX_SEGMENTS { Err(ResourceError::TooManySegments(count)) } else { Ok(()) }
}

pub(crate) const fn is_segment_byte(byte: u8) -> bool {
    matches!(byte, b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'~' | b':' | b'@' | b'+' | b'-')
}

/// A resource ID: 1–16 segments of `A-Z a-z 0-9 . _ ~ : @ + -` joined by `/`, at most 512 bytes.
///
/// IDs are case-sensitive and have exactly one representation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceId(ArcStr);

checked_text!(
    ResourceId,
    "A resource ID of at most 512 bytes: 1-16 segments joined by `/`, each 1-128 characters from \
     `A-Z a-z 0-9 . _ ~ : @ + -`.",
    "release/prod-eu",
    crate::escape::parse_explained
);

impl FromStr for ResourceId {
    type Err = ResourceError;

    fn from_str(text: &str) -> Result<Self, ResourceError> {
        check_resource(text)?;
        Ok(Self(text.into()))
    }
}

impl ResourceId {
    /// Returns the scope that covers only this resource.
    #[must_use]
    pub fn scope(&self) -> Scope {
        Scope(self.0.clone())
    }
}

/// A single resource, or a resource and all its descendants (`…/**`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scope(pub(crate) ArcStr);

checked_text!(
    Scope,
    "A resource ID, optionally followed by `/**` to include all its descendants.",
    "config/eu/**",
    crate::escape::parse_explained
);

impl FromStr for Scope {
    type Err = ResourceError;

    fn from_str(text: &str) -> Result<Self, ResourceError> {
        check_resource(text.strip_suffix(SUBTREE_SUFFIX).unwrap_or(text))?;
        Ok(Self(text.into()))
    }
}

/// Scopes are ordered as strings, so maps keyed by scope support lookup by string.
impl Borrow<str> for Scope {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Scope {
    /// Returns whether the scope includes its resource's descendants.
    #[must_use]
    pub fn is_subtree(&self) -> bool {
        self.0.ends_with(SUBTREE_SUFFIX)
    }

    /// Returns the resource ID, without `/**`.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.0.strip_suffix(SUBTREE_SUFFIX).unwrap_or(&self.0)
    }

    /// Returns the scope of this resource with all its descendants.
    #[must_use]
    pub fn to_subtree(&self) -> Self {
        Self([self.resource(), SUBTREE_SUFFIX].concat().into())
    }

    /// Returns the number of segments in the resource ID.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.resource().split('/').count()
    }

    /// Whether all of `other` lies within this scope.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        if self.is_subtree() { is_at_or_below(other.resource(), self.resource()) } else { self.0 == other.0 }
    }

    /// Whether the resource lies within this scope.
    #[must_use]
    pub fn covers(&self, resource: &ResourceId) -> bool {
        if self.is_subtree() { is_at_or_below(&resource.0, self.resource()) } else { *self.0 == *resource.0 }
    }

    /// Returns whether the scopes share a resource, which means that one contains the other.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }

    /// Returns all `/**` scopes that contain this scope's resource, from the root down to its own subtree.
    pub fn covering_subtrees(&self) -> impl Iterator<Item = String> + '_ {
        self.covering_ends().map(|end| [&self.resource()[..end], SUBTREE_SUFFIX].concat())
    }

    /// Calls `look` with each covering subtree, reusing one buffer.
    pub fn each_covering_subtree(&self, mut look: impl FnMut(&str)) {
        let resource = self.resource();
        // The intersection of two patterns can be longer than a valid resource.
        if resource.len() > MAX_RESOURCE_BYTES {
            return self.covering_subtrees().for_each(|text| look(&text));
        }

        let mut buffer = [0; MAX_RESOURCE_BYTES + SUBTREE_SUFFIX.len()];
        for end in self.covering_ends() {
            let text = &mut buffer[..end + SUBTREE_SUFFIX.len()];
            text[..end].copy_from_slice(&resource.as_bytes()[..end]);
            text[end..].copy_from_slice(SUBTREE_SUFFIX.as_bytes());
            look(core::str::from_utf8(text).expect("a scope is split only at slashes"));
        }
    }

    fn covering_ends(&self) -> impl Iterator<Item = usize> + '_ {
        let resource = self.resource();
        let slashes = resource.bytes().enumerate().filter(|(_, byte)| *byte == b'/').map(|(at, _)| at);
        slashes.chain(core::iter::once(resource.len()))
    }
}

fn is_at_or_below(resource: &str, ancestor: &str) -> bool {
    resource.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec::Vec};
    use proptest::prelude::*;

    fn scope(text: &str) -> Scope {
        text.parse().unwrap()
    }

    #[test]
    fn odd_spellings_are_refused() {
        let long = "a".repeat(129);
        for bad in [
            "", "/", "a/", "/a", "a//b", ".", "..", "a/../b", "a/./b", "a b", "a/*", "**", "/**", "a/**/b",
            "a/**/**", "ä", "a%2Fb", "a\\b", "a\u{0}b", "a/**/", &long,
        ] {
            assert!(bad.parse::<Scope>().is_err(), "{bad:?}");
        }
        assert!("a/**".parse::<ResourceId>().is_err());
        assert!(["a"; 17].join("/").parse::<ResourceId>().is_err());
        assert!(format!("{}/b", ["c".repeat(127).as_str(); 4].join("/")).parse::<ResourceId>().is_err());
    }

    #[test]
    fn all_valid_characters_are_accepted_and_ids_are_case_sensitive() {
        let id: ResourceId = "release/AZaz09._~:@+-".parse().unwrap();
        assert_eq!(serde_json::from_str::<ResourceId>(&serde_json::to_string(&id).unwrap()).unwrap(), id);
        assert!(!scope("a/B").overlaps(&scope("a/b")));
    }

    #[test]
    fn subtree_covers_its_root_and_descendants_but_not_siblings() {
        let tree = scope("config/eu/**");
        for inside in ["config/eu", "config/eu/x", "config/eu/x/y", "config/eu/**", "config/eu/x/**"] {
            assert!(tree.contains(&scope(inside)), "{inside}");
        }
        for outside in ["config", "config/**", "config/eu2", "config/eu-x/**"] {
            assert!(!tree.contains(&scope(outside)), "{outside}");
        }
        assert!(tree.overlaps(&scope("config/**")));
        assert!(!tree.overlaps(&scope("config")));
        assert!(!scope("config/eu").overlaps(&scope("config/eu/x")));
    }

    #[test]
    fn covering_subtrees_are_visited_at_and_past_the_length_limit() {
        for length in [MAX_RESOURCE_BYTES, MAX_RESOURCE_BYTES + 1] {
            let (long, mut seen) = (Scope(["a/", &"b".repeat(length - 2)].concat().into()), Vec::new());
            long.each_covering_subtree(|text| seen.push(text.to_owned()));
            assert_eq!(seen, long.covering_subtrees().collect::<Vec<_>>());
        }
    }

    #[test]
    fn covering_subtrees_are_listed_from_the_root_down() {
        let texts: Vec<_> = scope("a/b/c").covering_subtrees().collect();
        assert_eq!(texts, ["a/**", "a/b/**", "a/b/c/**"]);
        assert_eq!(scope("a/b/**").covering_subtrees().collect::<Vec<_>>(), ["a/**", "a/b/**"]);
        let mut seen = Vec::new();
        scope("a/b/c").each_covering_subtree(|text| seen.push(text.to_owned()));
        assert_eq!(seen, texts);
    }

    proptest! {
        #[test]
        fn overlap_is_symmetric_and_agrees_with_covering_subtrees(
            a in "[ab](/[ab]){0,3}(/\\*\\*)?", b in "[ab](/[ab]){0,3}(/\\*\\*)?"
        ) {
            let (a, b) = (scope(&a), scope(&b));
            prop_assert_eq!(a.overlaps(&b), b.overlaps(&a));
            let listed = a == b
                || a.covering_subtrees().any(|text| text == b.as_str())
                || b.covering_subtrees().any(|text| text == a.as_str());
            prop_assert_eq!(a.overlaps(&b), listed);
        }
    }
}
