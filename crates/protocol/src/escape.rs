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
    /// As [`ResourceId::from_name`], and [`ResourceError::Pattern`] for any other `*`. A pattern such as `src/*.rs`
    /// would become one ID, and cover none of the files that it matches.
    pub fn from_name(name: &str) -> Result<Self, ResourceError> {
        let parent = name.strip_suffix("/**");
        if let Some(index) = parent.unwrap_or(name).split('/').position(|segment| segment.contains('*')) {
            return Err(ResourceError::Pattern(index + 1));
        }

        match parent {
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
        match (text.len() <= MAX_RESOURCE_BYTES).then(|| suggestion(*self, text)).flatten() {
            Some(suggestion) => format!("{self}; {suggestion}"),
            None => self.to_string(),
        }
    }
}

/// Resolves `.`, `..` and repeated slashes, as a file system without links does. A URL stays as it is.
fn normalized(path: &str) -> String {
    if path.contains("://") {
        return path.trim_end_matches('/').into();
    }
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." if segments.last().is_some_and(|last| *last != "..") => {
                segments.pop();
            }
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}

/// Returns the ID under which others hold a path. One that is valid needs no escaping, which would change its `~`.
fn id_of_path(path: &str) -> Option<ResourceId> {
    let path = normalized(path);
    path.parse::<ResourceId>().or_else(|_| ResourceId::from_name(&path)).ok()
}

fn suggestion(error: ResourceError, text: &str) -> Option<String> {
    if text.parse::<Scope>().is_ok() {
        return Some("use a single resource ID, not a scope".into());
    }
    if let Some((literal, _)) = text.split_once('*') {
        let parent = normalized(literal.rsplit_once('/').map_or("", |(parent, _)| parent));
        if parent.is_empty() {
            return Some("start a scope with the prefix of your resources, as in `shop/**`".into());
        }
        // Only the conversion of a name returns this error.
        if matches!(error, ResourceError::Pattern(_)) {
            let (parent, id) = (ResourceId::from_name(&parent).ok()?, ResourceId::from_name(text).ok()?);
            return Some(format!(
                "that scope is `{parent}/**`, and the ID for a name with this `*` is `{id}`"
            ));
        }
        return Some(format!("the scope that covers this pattern is `{}/**`", id_of_path(&parent)?));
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

    let (id, literal) = (id_of_path(text)?, ResourceId::from_name(text).ok());
    if matches!(text.rsplit('/').next(), Some("" | "." | "..")) {
        return Some(format!(
            "{doubt}the scope for this directory is `{id}/**`, because `{id}` covers nothing in it"
        ));
    }
    // The escaped spelling is another resource, which would be granted beside the holder of the file.
    Some(match literal.filter(|literal| *literal != id) {
        Some(literal) => {
            format!("{doubt}the ID for this path is `{id}`, and for a name that is not a path `{literal}`")
        }
        None => format!("{doubt}the ID for this name is `{id}`"),
    })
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
            ("repo/./src/*.rs", "`repo/src/**`"),
            ("./src/app.rs", "is `src/app.rs`"),
            (
                "repo/./src/app.rs",
                "is `repo/src/app.rs`, and for a name that is not a path `repo/~2e/src/app.rs`",
            ),
            ("repo/lib/../src//app.rs", "path is `repo/src/app.rs`"),
            ("repo/./a~20b", "path is `repo/a~20b`"),
            ("s3://logs/day.csv", "name is `s3:/~/logs/day.csv`"),
            ("src/", "is `src/**`"),
            ("./repo/my src/.", "is `repo/my~20src/**`"),
            ("**", "as in `shop/**`"),
            ("/**", "as in `shop/**`"),
        ] {
            let advice = parse_explained::<Scope>(text).unwrap_err();
            assert!(advice.contains(expected), "{advice}");
        }
    }

    #[test]
    fn a_pattern_is_not_converted_to_a_scope() {
        for name in ["src/*.rs", "src/**/app.rs", "src/*/**"] {
            let error = Scope::from_name(name).unwrap_err();
            assert_eq!(error, ResourceError::Pattern(2));
            assert!(error.explain(name).contains("is `src/**`"));
        }
        assert_eq!(Scope::from_name("src/[id].rs").unwrap().as_str(), "src/~5bid~5d.rs");
    }
}
