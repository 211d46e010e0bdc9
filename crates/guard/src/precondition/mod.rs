//! Evaluation of `If-Match` and `If-None-Match` (RFC 9110 §13) for reads and writes.
//!
//! For a write, both headers reduce to one [`Expected`] value. Using it in the statement's predicate makes
//! the check atomic with the write.
pub(crate) mod etag;

use crate::{
    error::GuardError,
    refusal::{MissingVersion, Reason, Refusal},
};
use etag::{EntityTag, Version};
use ringfence_protocol::{ErrorCode, Problem};
use std::fmt;

/// The parsed preconditions of a request.
#[derive(Debug, Clone, Default)]
pub struct Preconditions {
    if_match: Option<Field>,
    if_none_match: Option<Field>,
}

#[derive(Debug, Clone)]
struct Field {
    tags: Tags,
    /// The original header value, for error responses.
    sent: String,
}

#[derive(Debug, Clone)]
enum Tags {
    Any,
    List(Vec<EntityTag>),
}

/// The state that a write expects, usable as a statement parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expected {
    /// The resource must not exist (`If-None-Match: *`).
    Absent,
    /// The resource must have one of these versions.
    OneOf(Versions),
}

/// The versions that a write may replace, with the original header value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versions {
    versions: Vec<Version>,
    sent: String,
}

/// The result of evaluating a conditional read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Send the representation.
    Send,
    /// The client's copy is current. Respond with 304.
    NotModified,
}

const RULE: &str = "must be `*` or a list of quoted entity tags such as \"41\"";

impl Field {
    fn parse(header: &'static str, value: &[u8]) -> Result<Self, Refusal> {
        let tags = if value.trim_ascii() == b"*" {
            Some(Tags::Any)
        } else {
            etag::parse_list(value).map(Tags::List)
        };
        let tags = tags.ok_or(Reason::InvalidPrecondition { header, rule: RULE })?;
        let sent = String::from_utf8_lossy(value.trim_ascii()).into_owned();
        Ok(Self { tags, sent })
    }
}

impl Preconditions {
    /// Parses the header values. Join repeated header lines with commas first.
    ///
    /// # Errors
    /// Returns [`Reason::InvalidPrecondition`] if a value is neither `*` nor a list of entity tags.
    pub fn parse(if_match: Option<&[u8]>, if_none_match: Option<&[u8]>) -> Result<Self, Refusal> {
        Self::parse_as("If-Match", if_match, if_none_match)
    }

    /// Parses the header values, naming `header` instead of `If-Match` in errors.
    pub(crate) fn parse_as(
        header: &'static str,
        if_match: Option<&[u8]>,
        if_none_match: Option<&[u8]>,
    ) -> Result<Self, Refusal> {
        let read = |header, value: Option<&[u8]>| value.map(|value| Field::parse(header, value)).transpose();
        Ok(Self { if_match: read(header, if_match)?, if_none_match: read("If-None-Match", if_none_match)? })
    }

    /// Returns the state that a write expects. Weak tags never match (RFC 9110 §13.1.1).
    ///
    /// # Errors
    /// Returns [`MissingVersion`] unless the headers specify a version or require the resource to be absent.
    pub fn for_write(&self) -> Result<Expected, MissingVersion> {
        match (&self.if_match, &self.if_none_match) {
            (None, None) => Err(MissingVersion::Missing),
            (Some(Field { tags: Tags::Any, .. }), _) => Err(MissingVersion::AnyVersion),
            (None, Some(Field { tags: Tags::Any, .. })) => Ok(Expected::Absent),
            (None, Some(Field { tags: Tags::List(_), .. })) => Err(MissingVersion::OnlyExcluded),
            (Some(Field { tags: Tags::List(wanted), sent }), excluded) => {
                let versions = wanted
                    .iter()
                    .filter_map(EntityTag::strong_version)
                    .filter(|version| !excluded.as_ref().is_some_and(|field| field.excludes(*version)))
                    .collect();
                let sent = sent.clone();
                Ok(Expected::OneOf(Versions { versions, sent }))
            }
        }
    }

    /// Evaluates a conditional read against the current version (RFC 9110 §13.2.2).
    ///
    /// # Errors
    /// Returns [`Reason::StaleVersion`] if `If-Match` fails.
    pub fn for_read(&self, current: Version) -> Result<Freshness, Refusal> {
        if let Some(Field { tags: Tags::List(wanted), sent }) = &self.if_match
            && !wanted.iter().any(|tag| tag.strong_version() == Some(current))
        {
            return Err(stale(Some(sent.clone()), Some(current)));
        }
        let known = self.if_none_match.as_ref().is_some_and(|field| field.excludes(current));
        Ok(if known { Freshness::NotModified } else { Freshness::Send })
    }
}

impl Field {
    /// Returns whether this `If-None-Match` value excludes `version`, by weak comparison (RFC 9110 §13.1.2).
    fn excludes(&self, version: Version) -> bool {
        match &self.tags {
            Tags::Any => true,
            Tags::List(tags) => tags.iter().any(|tag| tag.weak_version() == Some(version)),
        }
    }
}

impl Expected {
    /// Returns the placeholder for a preview without a version. It matches nothing.
    #[cfg(feature = "axum")]
    pub(crate) const fn unstated() -> Self {
        Self::OneOf(Versions { versions: Vec::new(), sent: String::new() })
    }

    /// Returns whether this is the placeholder for a preview without a version.
    pub(crate) fn is_unstated(&self) -> bool {
        matches!(self, Self::OneOf(versions) if versions.sent.is_empty())
    }

    /// Returns the versions that may be replaced. Empty if the write creates the resource.
    #[must_use]
    pub fn versions(&self) -> &[Version] {
        match self {
            Self::Absent => &[],
            Self::OneOf(versions) => &versions.versions,
        }
    }

    /// Returns whether `current` satisfies the precondition.
    ///
    /// Intended for stores without conditional writes. Call it only within the write's transaction.
    #[must_use]
    pub fn admits(&self, current: Option<Version>) -> bool {
        match current {
            None => matches!(self, Self::Absent),
            Some(current) => self.versions().contains(&current),
        }
    }

    /// Builds the rejection for a version mismatch.
    #[must_use]
    pub fn stale(&self, current: Option<Version>) -> Refusal {
        stale(self.sent(), current)
    }

    /// Builds the error for a conditional statement that changed no rows, given the current version.
    #[must_use]
    pub fn unmet<E>(&self, current: Option<Version>) -> GuardError<E> {
        match (self, current) {
            // The precondition holds, but there is no resource to update.
            (Self::Absent, None) => Problem::new(ErrorCode::NotFound, "the resource does not exist").into(),
            (Self::Absent | Self::OneOf(_), _) => self.stale(current).into(),
        }
    }

    pub(crate) fn sent(&self) -> Option<String> {
        match self {
            Self::Absent => None,
            Self::OneOf(versions) => Some(versions.sent.clone()),
        }
    }
}

/// Formats the precondition as the client sent it.
impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Absent => "If-None-Match: *",
            Self::OneOf(versions) => &versions.sent,
        })
    }
}

fn stale(expected: Option<String>, current: Option<Version>) -> Refusal {
    let current = current.map(Version::etag);
    Reason::StaleVersion { expected, current, changed_fields: Vec::new(), changes: Vec::new() }.into()
}

/// Returns the greatest version among the strong tags in a header value.
pub(crate) fn newest_of(expected: &str) -> Option<Version> {
    etag::parse_list(expected.as_bytes())?.iter().filter_map(EntityTag::strong_version).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(if_match: &str, if_none_match: &str) -> Preconditions {
        Preconditions::parse(bytes(if_match), bytes(if_none_match)).unwrap()
    }

    fn bytes(text: &str) -> Option<&[u8]> {
        (!text.is_empty()).then_some(text.as_bytes())
    }

    fn version(number: u64) -> Version {
        Version::new(number).unwrap()
    }

    #[test]
    fn write_preconditions_follow_rfc_9110() {
        // (If-Match, If-None-Match, passes at version 41, passes if absent)
        for (if_match, if_none_match, at_41, at_none) in [
            (r#""41""#, "", true, false),
            (r#""40""#, "", false, false),
            (r#""40", "41""#, "", true, false),
            (r#"W/"41""#, "", false, false),
            (r#"W/"41", "41""#, "", true, false),
            (r#""abc""#, "", false, false),
            ("", "*", false, true),
            (r#""41""#, "*", false, false),
            (r#""41""#, r#"W/"41""#, false, false),
            (r#""41""#, r#""40""#, true, false),
        ] {
            let expected = read(if_match, if_none_match).for_write().unwrap();
            let found = (expected.admits(Some(version(41))), expected.admits(None));
            assert_eq!(found, (at_41, at_none), "If-Match: {if_match} If-None-Match: {if_none_match}");
        }
    }

    #[test]
    fn write_without_a_version_reports_the_reason() {
        for (if_match, if_none_match, lack) in [
            ("", "", MissingVersion::Missing),
            ("*", "", MissingVersion::AnyVersion),
            (" * ", "*", MissingVersion::AnyVersion),
            ("", r#""41""#, MissingVersion::OnlyExcluded),
        ] {
            assert_eq!(read(if_match, if_none_match).for_write(), Err(lack));
        }
    }

    #[test]
    fn read_preconditions_follow_rfc_9110() {
        for (if_match, if_none_match, response) in [
            ("", "", Some(Freshness::Send)),
            ("*", "", Some(Freshness::Send)),
            (r#""41""#, "", Some(Freshness::Send)),
            (r#"W/"41""#, "", None),
            ("", r#"W/"41""#, Some(Freshness::NotModified)),
            ("", r#""40", "41""#, Some(Freshness::NotModified)),
            ("", "*", Some(Freshness::NotModified)),
            ("", r#""40""#, Some(Freshness::Send)),
            (r#""40""#, r#""41""#, None),
        ] {
            let found = read(if_match, if_none_match).for_read(version(41)).ok();
            assert_eq!(found, response, "If-Match: {if_match} If-None-Match: {if_none_match}");
        }
    }

    #[test]
    fn rejects_empty_and_malformed_headers() {
        for bad in ["", " ", "41", "\"41", "*, \"41\""] {
            for (a, b) in [(Some(bad.as_bytes()), None), (None, Some(bad.as_bytes()))] {
                let refusal = Preconditions::parse(a, b).unwrap_err();
                assert!(matches!(refusal.reason, Reason::InvalidPrecondition { .. }), "{bad:?}");
            }
        }
    }

    #[test]
    fn rejection_includes_expected_and_current_versions() {
        let expected = read(r#""40", W/"41""#, "").for_write().unwrap();
        assert_eq!(
            expected.stale(Some(version(42))).reason,
            Reason::StaleVersion {
                expected: Some(r#""40", W/"41""#.to_owned()),
                current: Some(r#""42""#.to_owned()),
                changed_fields: Vec::new(),
                changes: Vec::new(),
            }
        );
    }
}
