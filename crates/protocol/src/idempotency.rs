//! The `Idempotency-Key` header, an opaque key that identifies one intended action.
//!
//! The IETF draft (draft-ietf-httpapi-idempotency-key-header) specifies a structured-field string (RFC 9651),
//! but many clients omit the quotes. Both forms identify the same key.
use alloc::{borrow::ToOwned, collections::BTreeSet, string::String};
use core::fmt;
use serde::Serialize;
#[cfg(feature = "headers")]
use sfv::{BareItem, Parser};
use sha2::{Digest, Sha256};

/// The name of the header.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";
/// Maximum length of an idempotency key, in bytes.
pub const MAX_KEY_BYTES: usize = 255;

/// A caller-chosen idempotency key, compared byte for byte and never interpreted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdempotencyKey(String);

/// Reason an accepted key is a poor identifier for an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KeyWarning {
    /// A timestamp, which two actions can share and which changes on retry.
    Time,
    /// A sentence, which a retry may word differently.
    Prose,
    /// A tool call ID, which changes when the model retries the action.
    CallId,
    /// A task name, which makes the task's next execution look like a retry.
    Name,
    /// A short key, which may collide with that of another action.
    Short,
}

impl KeyWarning {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Time => "time",
            Self::Prose => "prose",
            Self::CallId => "call_id",
            Self::Name => "name",
            Self::Short => "short",
        }
    }
}

/// Minimum number of distinct characters. A key with fewer is probably a counter or an ad hoc value.
const MIN_DISTINCT_CHARACTERS: usize = 8;

/// Error parsing an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyError {
    /// Empty, or longer than [`MAX_KEY_BYTES`].
    Length(usize),
    /// Neither a structured-field string nor a valid unquoted key.
    Syntax,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length(bytes) => {
                write!(f, "an idempotency key must be 1 to {MAX_KEY_BYTES} bytes, found {bytes}")
            }
            Self::Syntax => f.write_str(
                "an idempotency key must be a quoted string of printable ASCII, or contain only `A-Z \
                 a-z 0-9 . _ : -`",
            ),
        }
    }
}

impl core::error::Error for KeyError {}

impl IdempotencyKey {
    /// Derives a key that is unique to `parts`, and the same in every process.
    #[must_use]
    pub fn derived(parts: &[&str]) -> Self {
        let mut hash = Sha256::new_with_prefix(b"ringfence/derived-key/1\n");
        for part in parts {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let bits = hash.finalize()[..16].iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte));
        Self::from_text(&alloc::format!("{bits:032x}")).expect("a hex string is a valid idempotency key")
    }

    /// Parses a quoted or unquoted header value.
    ///
    /// # Errors
    /// [`KeyError`] if the key is malformed, empty or too long.
    #[cfg(feature = "headers")]
    pub fn from_header(value: &[u8]) -> Result<Self, KeyError> {
        let text = core::str::from_utf8(value).map_err(|_| KeyError::Syntax)?.trim_matches([' ', '\t']);
        if text.starts_with('"') { Self::from_text(&quoted(text)?) } else { Self::from_text(bare(text)?) }
    }

    /// Creates a key from unquoted text, as returned by [`Self::as_str`].
    ///
    /// # Errors
    /// [`KeyError`] if the text is empty, too long or not printable ASCII.
    pub fn from_text(text: &str) -> Result<Self, KeyError> {
        // RFC 9651 §3.3.3: a string has visible ASCII characters and spaces.
        if !text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            Err(KeyError::Syntax)
        } else if (1..=MAX_KEY_BYTES).contains(&text.len()) {
            Ok(Self(text.to_owned()))
        } else {
            Err(KeyError::Length(text.len()))
        }
    }

    /// Returns the key without quotes.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a warning if the key looks poorly chosen. Such a key is still accepted.
    #[must_use]
    pub fn warning(&self) -> Option<KeyWarning> {
        let text = self.as_str();
        let digits = text.bytes().filter(u8::is_ascii_digit).count();
        let is_date = text.get(..10).is_some_and(|date| {
            date.bytes()
                .enumerate()
                .all(|(at, byte)| if matches!(at, 4 | 7) { byte == b'-' } else { byte.is_ascii_digit() })
        });
        let is_epoch = digits == text.len() && matches!(digits, 10 | 13);
        if is_date || is_epoch {
            Some(KeyWarning::Time)
        } else if text.contains(' ') {
            Some(KeyWarning::Prose)
        } else if ["call_", "toolu_", "tooluse_", "chatcmpl-"].iter().any(|prefix| text.starts_with(prefix)) {
            Some(KeyWarning::CallId)
        } else if digits == 0 {
            Some(KeyWarning::Name)
        } else if text.bytes().collect::<BTreeSet<_>>().len() < MIN_DISTINCT_CHARACTERS {
            Some(KeyWarning::Short)
        } else {
            None
        }
    }

    /// Returns the header value as a structured-field string.
    #[must_use]
    pub fn to_header(&self) -> String {
        let mut value = String::with_capacity(self.0.len() + 2);
        value.push('"');
        for character in self.0.chars() {
            if matches!(character, '"' | '\\') {
                value.push('\\');
            }
            value.push(character);
        }
        value.push('"');
        value
    }
}

#[cfg(feature = "headers")]
fn quoted(text: &str) -> Result<String, KeyError> {
    let item = Parser::new(text).parse::<sfv::Item>().map_err(|_| KeyError::Syntax)?;
    // No parameters are defined, and accepting them would make the key's identity ambiguous.
    if let BareItem::String(key) = item.bare_item
        && item.params.is_empty()
    {
        return Ok(key.as_str().to_owned());
    }
    Err(KeyError::Syntax)
}

#[cfg(feature = "headers")]
fn bare(text: &str) -> Result<&str, KeyError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b':' | b'-');
    if text.bytes().all(allowed) { Ok(text) } else { Err(KeyError::Syntax) }
}

impl fmt::Debug for IdempotencyKey {
    // Caller-chosen keys can contain sensitive data and must not be logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IdempotencyKey({} bytes)", self.0.len())
    }
}

#[cfg(test)]
#[cfg(feature = "headers")]
mod tests {
    use super::*;

    fn key(text: &str) -> Result<String, KeyError> {
        IdempotencyKey::from_header(text.as_bytes()).map(|key| key.0)
    }

    #[test]
    fn quoted_and_bare_are_one_identity() {
        for text in ["8e03978e-40d5-43dd-bc93-6894a57f9324", "run-7f3c-add-backup", "a:b.c_d", "7"] {
            assert_eq!(key(text), key(&alloc::format!("\"{text}\"")));
            assert_eq!(key(text).unwrap(), text);
        }
    }

    #[test]
    fn what_does_not_identify_an_intention_is_warned_of_and_nothing_else() {
        for (text, expected) in [
            ("2026-12-17T08:00:00Z", Some(KeyWarning::Time)),
            ("2026-12-17", Some(KeyWarning::Time)),
            ("1797494400", Some(KeyWarning::Time)),
            ("roll out the new release", Some(KeyWarning::Prose)),
            ("call_a1", Some(KeyWarning::CallId)),
            ("rotate-staging-cert", Some(KeyWarning::Name)),
            ("8e03978e-40d5-43dd-bc93-6894a57f9324", None),
            ("run-7f3c-add-backup", None),
            ("20261217", Some(KeyWarning::Short)),
            ("dep-118", Some(KeyWarning::Short)),
        ] {
            assert_eq!(IdempotencyKey::from_text(text).unwrap().warning(), expected, "{text}");
        }
    }

    #[test]
    fn what_is_neither_is_refused() {
        for bad in
            ["", "\"\"", "a b", "\"a", "a\"", "\"a\";p=1", "\"a\", \"b\"", "ä", "\"ä\"", "\"a\\b\"", "?1"]
        {
            assert!(key(bad).is_err(), "{bad}");
        }
        assert_eq!(key(&"x".repeat(256)), Err(KeyError::Length(256)));
        assert!(key(&"x".repeat(255)).is_ok());
    }

    #[test]
    fn a_key_from_its_characters_is_one_that_a_header_can_carry() {
        for text in ["a", "a b", "\"\\", &"x".repeat(255)] {
            let made = IdempotencyKey::from_text(text).unwrap();
            assert_eq!(IdempotencyKey::from_header(made.to_header().as_bytes()), Ok(made));
        }
        for text in ["", "a\tb", "ä", "\u{7f}", &"x".repeat(256)] {
            assert!(IdempotencyKey::from_text(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_header_of_a_key_is_read_back_as_that_key() {
        for text in ["plain", "with \\\" both", "a b"] {
            let parsed = IdempotencyKey(text.to_owned());
            assert_eq!(IdempotencyKey::from_header(parsed.to_header().as_bytes()).unwrap(), parsed);
        }
    }
}
