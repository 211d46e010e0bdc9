//! Command fingerprints: a canonical hash that clients, targets and the cluster compute identically.
//!
//! The hash covers the RFC 8785 form of the validated command, not the bytes sent. Only whitespace, key order
//! and number formatting are ignored. Unicode is not normalized, so composed and decomposed `é` differ. A
//! `null` field differs from an omitted one.
use alloc::borrow::Cow;
use core::{fmt, str::FromStr};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// SHA-256 over the version of this scheme, a line feed, and the canonical form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint([u8; 32]);

/// Algorithm prefix of a fingerprint's text form.
const PREFIX: &str = "sha256:";

#[cfg(feature = "json")]
impl Fingerprint {
    pub(crate) const fn of_hash(hash: [u8; 32]) -> Self {
        Self(hash)
    }
}

/// Error parsing a fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FingerprintError;

impl fmt::Display for FingerprintError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a fingerprint must be `sha256:` followed by 64 lowercase hex digits")
    }
}

impl core::error::Error for FingerprintError {}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every node formats several fingerprints for each operation, so they are written in one piece.
        let mut digits = [0; 64];
        hex::encode_to_slice(self.0, &mut digits).map_err(|_| fmt::Error)?;
        f.write_str(PREFIX)?;
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = FingerprintError;

    fn from_str(text: &str) -> Result<Self, FingerprintError> {
        let digits = text.strip_prefix(PREFIX).ok_or(FingerprintError)?;
        if digits.bytes().any(|digit| digit.is_ascii_uppercase()) {
            return Err(FingerprintError);
        }
        let mut bytes = [0; 32];
        hex::decode_to_slice(digits, &mut bytes).map_err(|_| FingerprintError)?;
        Ok(Self(bytes))
    }
}

impl Serialize for Fingerprint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Fingerprint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<str>::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(feature = "fingerprint")]
pub use command::{MAX_EXACT, canonical, inexact_number};

#[cfg(feature = "fingerprint")]
mod command {
    use super::Fingerprint;
    use crate::{Action, ResourceId, Tenant};
    use alloc::{format, string::String, vec::Vec};
    use serde::Serialize;
    use serde_json::Value;
    use sha2::{Digest, Sha256};

    /// The largest integer that every JSON parser represents exactly.
    pub const MAX_EXACT: u64 = (1 << 53) - 1;

    /// Domain separator. A new scheme gets a new version number, so hashes differ across schemes.
    const SCHEME: &[u8] = b"ringfence/fingerprint/1\n";

    #[derive(Serialize)]
    struct FingerprintInput<'a> {
        tenant: &'a Tenant,
        resource: &'a ResourceId,
        action: &'a Action,
        command: &'a Value,
    }

    impl Fingerprint {
        /// Computes the fingerprint of a validated command with defaults applied.
        ///
        /// Returns `None` if a number is outside ±(2^53−1), where values such as 9007199254740993 and
        /// 9007199254740992 would collide.
        #[must_use]
        pub fn of(tenant: &Tenant, resource: &ResourceId, action: &Action, command: &Value) -> Option<Self> {
            if inexact_number(command).is_some() {
                return None;
            }
            let meaning = FingerprintInput { tenant, resource, action, command };
            let canonical = canonical(&meaning)?;
            let mut hash = Sha256::new_with_prefix(SCHEME);
            hash.update(&canonical);
            Some(Self(hash.finalize().into()))
        }
    }

    /// Returns the RFC 8785 form, or `None` if the value cannot be serialized as JSON.
    #[must_use]
    pub fn canonical(value: &impl Serialize) -> Option<Vec<u8>> {
        serde_json_canonicalizer::to_vec(value).ok()
    }

    /// Returns the path of the first number that cannot be represented exactly, if any.
    #[must_use]
    pub fn inexact_number(value: &Value) -> Option<String> {
        match value {
            Value::Number(number) => {
                let integer = number.as_i64().map(i64::unsigned_abs).or_else(|| number.as_u64());
                let exact = match integer {
                    Some(integer) => integer <= MAX_EXACT,
                    // Every float beyond the limit represents more than one integer.
                    None => number.as_f64().is_some_and(|float| float.abs() < (MAX_EXACT + 1) as f64),
                };
                (!exact).then(String::new)
            }
            Value::Array(items) => items
                .iter()
                .enumerate()
                .find_map(|(at, item)| inexact_number(item).map(|rest| join(&format!("[{at}]"), &rest))),
            Value::Object(members) => {
                members.iter().find_map(|(name, value)| inexact_number(value).map(|rest| join(name, &rest)))
            }
            Value::Null | Value::Bool(_) | Value::String(_) => None,
        }
    }

    fn join(step: &str, rest: &str) -> String {
        let dot = if rest.is_empty() || rest.starts_with('[') { "" } else { "." };
        format!("{step}{dot}{rest}")
    }
}

#[cfg(test)]
#[cfg(feature = "fingerprint")]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use serde_json::Value;

    fn of(command: &str) -> Option<Fingerprint> {
        let command: Value = serde_json::from_str(command).unwrap();
        let tenant = "default".parse().unwrap();
        Fingerprint::of(&tenant, &"release/prod-eu".parse().unwrap(), &"deploy".parse().unwrap(), &command)
    }

    /// `printf 'ringfence/fingerprint/1\n{"action":"deploy","command":{"artifact":"sha256:aa"},"resource":"release/prod-eu","tenant":"default"}' | sha256sum`
    #[test]
    fn the_scheme_is_fixed() {
        assert_eq!(
            of(r#"{"artifact":"sha256:aa"}"#).unwrap().to_string(),
            "sha256:1a82aba5ae5c2125c98a7f079f139ad5616a5a366e91aab4cc631a16bd9bfe29"
        );
    }

    #[test]
    fn spelling_does_not_count_and_meaning_does() {
        let same = [r#"{"a":1,"b":[1,2]}"#, r#" {"b":[1.0,2e0],"a":1} "#, r#"{"\u0061":1,"b":[1,2]}"#];
        for spelling in same {
            assert_eq!(of(spelling), of(same[0]), "{spelling}");
        }
        for other in [r#"{"a":"1","b":[1,2]}"#, r#"{"a":1,"b":[2,1]}"#, r#"{"a":1,"b":[1,2],"c":null}"#] {
            assert_ne!(of(other), of(same[0]), "{other}");
        }
        assert_eq!(of(r#"{"x":-0}"#), of(r#"{"x":0}"#));
        assert_ne!(of(r#"{"n":"caf\u00e9"}"#), of(r#"{"n":"cafe\u0301"}"#), "no Unicode normalisation");
    }

    #[test]
    fn numbers_that_more_than_one_text_stands_for_have_no_fingerprint() {
        for exact in ["9007199254740991", "-9007199254740991", "0.1", "1e-27"] {
            assert!(of(exact).is_some(), "{exact}");
        }
        for inexact in
            ["9007199254740992", "-9007199254740993", "1e16", "18446744073709551615", "9007199254740993.0"]
        {
            assert_eq!(of(inexact), None, "{inexact}");
        }
        let deep = serde_json::from_str(r#"{"a":[0,{"b":9007199254740993}]}"#).unwrap();
        assert_eq!(inexact_number(&deep).as_deref(), Some("a[1].b"));
    }

    #[test]
    fn a_fingerprint_is_read_back_and_has_one_spelling() {
        let text = of("{}").unwrap().to_string();
        assert_eq!(text.parse(), Ok(of("{}").unwrap()));
        for bad in [&text[1..], &text[..70], &text.to_uppercase(), &text.replace(':', "-"), "sha256:é"] {
            assert!(bad.parse::<Fingerprint>().is_err(), "{bad}");
        }
    }
}
