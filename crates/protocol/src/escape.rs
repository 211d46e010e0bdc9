//! The mapping from arbitrary names to resource IDs.
use crate::scope::{
    MAX_RESOURCE_BYTES, MAX_SEGMENT_BYTES, ResourceError, ResourceId, Scope, is_segment_byte,
};
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use sha2::{Digest, Sha256};
use unicode_normalization::UnicodeNormalization;

const HASH_BYTES: usize = 16;

impl ResourceId {
    /// Converts a name, such as a file path or a URL, to its resource ID.
    ///
    /// The name is normalized to NFC, stripped of a leading `./` and of outer slashes, and split at `/`.
    /// In each segment, `~` and every byte that an ID does not allow
    /// become `~` and two lowercase hex digits, as do the dots of `.` and `..`. An empty segment becomes `~`. A result
    /// longer than 128 bytes is cut to 94, followed by `~~` and the first 32 hex digits of its SHA-256.
    ///
    /// ```
    /// # use ringfence_protocol::ResourceId;
    /// assert_eq!(ResourceId::from_name("docs/Release Notes.md").unwrap().as_str(), "docs/Release~20Notes.md");
    /// ```
    ///
    /// # Errors
    /// [`ResourceError`] if the name is empty, or the ID would exceed 16 segments or 512 bytes.
    pub fn from_name(name: &str) -> Result<Self, ResourceError> {
        let name = name.trim_start_matches("./").trim_matches('/');
        if name.is_empty() {
            return Err(ResourceError::Empty);
        }
        name.nfc().collect::<String>().split('/').map(escape).collect::<Vec<_>>().join("/").parse()
    }
}

impl Scope {
    /// [`ResourceId::from_name`], except that a final `/**` keeps its meaning.
    ///
    /// # Errors
    /// As [`ResourceId::from_name`].
    pub fn from_name(name: &str) -> Result<Self, ResourceError> {
        match name.strip_suffix("/**") {
            Some(parent) => format!("{}/**", ResourceId::from_name(parent)?).parse(),
            None => Ok(ResourceId::from_name(name)?.scope()),
        }
    }
}

fn escape(segment: &str) -> String {
    if segment.is_empty() {
        return "~".into();
    }
    let is_kept = |byte| is_segment_byte(byte) && byte != b'~' && !matches!(segment, "." | "..");
    let mut escaped: String = segment
        .bytes()
        .map(|byte| if is_kept(byte) { char::from(byte).into() } else { format!("~{byte:02x}") })
        .collect();
    if escaped.len() > MAX_SEGMENT_BYTES {
        let hash = Sha256::digest(&escaped);
        escaped.truncate(MAX_SEGMENT_BYTES - 2 - 2 * HASH_BYTES);
        escaped.push_str("~~");
        escaped.push_str(&hex::encode(&hash[..HASH_BYTES]));
    }
    escaped
}

impl ResourceError {
    /// Describes the error, and what to send instead of the rejected `text`.
    #[must_use]
    pub fn explain(&self, text: &str) -> String {
        match (text.len() <= MAX_RESOURCE_BYTES).then(|| suggestion(text)).flatten() {
            Some(suggestion) => format!("{self}; {suggestion}"),
            None => self.to_string(),
        }
    }
}

fn suggestion(text: &str) -> Option<String> {
    if text.parse::<Scope>().is_ok() {
        return Some("use a single resource ID, not a scope".into());
    }
    if let Some((literal, _)) = text.split_once('*') {
        let parent = literal.rsplit_once('/').map_or("", |(parent, _)| parent);
        if parent.is_empty() {
            return Some("start a scope with the prefix of your resources, as in `shop/**`".into());
        }
        let parent = ResourceId::from_name(parent).ok()?;
        return Some(format!("the scope that covers this pattern is `{parent}/**`"));
    }
    let doubts = [
        (
            text.contains(['$', '{']) || text.replace("://", "").contains("//"),
            "check for an empty or unexpanded variable; otherwise ",
        ),
        (text.contains(','), "give several scopes separately; otherwise "),
        (text.contains('\\'), "separate segments with `/`; otherwise "),
        (text.trim() != text, "remove the surrounding whitespace; otherwise "),
    ];
    let doubt = doubts.iter().find(|(applies, _)| *applies).map_or("", |(_, advice)| advice);
    Some(format!("{doubt}the ID for this name is `{}`", ResourceId::from_name(text).ok()?))
}

pub(crate) fn parse_explained<T: core::str::FromStr<Err = ResourceError>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: ResourceError| error.explain(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> String {
        ResourceId::from_name(name).unwrap().to_string()
    }

    #[test]
    fn names_are_escaped() {
        assert_eq!(id("s3://a b/../~20"), "s3:/~/a~20b/~2e~2e/~7e20");
        assert_eq!(id("caf\u{e9}"), id("cafe\u{301}"));
        assert_eq!([id("./a/b"), id("/a/b/")], ["a/b", "a/b"]);
        assert_eq!(Scope::from_name("a/b c/**").unwrap().as_str(), "a/b~20c/**");
        let long = "\u{6587}".repeat(40);
        assert_eq!(id(&long).len(), MAX_SEGMENT_BYTES);
        assert_ne!(id(&long), id(&format!("{long}x")));
    }

    #[test]
    fn a_rejection_shows_the_id_or_scope_to_send() {
        for (text, expected) in [
            ("env/eu staging", "`env/eu~20staging`"),
            ("repo/src/**/*.py", "`repo/src/**`"),
            ("./a/b/", "`a/b`"),
            ("**", "as in `shop/**`"),
            ("/**", "as in `shop/**`"),
        ] {
            assert!(parse_explained::<Scope>(text).unwrap_err().ends_with(expected));
        }
    }
}
