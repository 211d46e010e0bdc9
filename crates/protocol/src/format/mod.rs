//! Version detection for stored records whose first version carries no tag.
//!
//! Version 1 of a binary record is the bare postcard value. A later version starts with [`ESCAPE`] and a version
//! byte. Version 1 of a JSON file may omit the `format` member. See `docs/reference/formats.md`.
mod layouts;
#[doc(hidden)]
pub mod record;

use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Prefix of a tagged binary record. It is invalid as a postcard integer or option, so 0.1.0 rejects it too.
pub const ESCAPE: [u8; 10] = [0xFF; 10];

/// A record was written in a format that this build cannot read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnsupportedFormat {
    /// The record's format version.
    pub found: u32,
}

impl fmt::Display for UnsupportedFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "format version {} is not supported by this build; upgrade ringfence", self.found)
    }
}

impl core::error::Error for UnsupportedFormat {}

/// Checks that a binary record is in format version 1.
///
/// # Errors
/// [`UnsupportedFormat`] if the record is tagged with a later version.
pub fn expect_v1(record: &[u8]) -> Result<(), UnsupportedFormat> {
    match record.strip_prefix(&ESCAPE) {
        Some([version, ..]) => Err(UnsupportedFormat { found: (*version).into() }),
        Some([]) | None => Ok(()),
    }
}

/// The `format` member of a JSON file in version 1. Deserializing any other version fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct V1;

impl Serialize for V1 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(1)
    }
}

impl<'de> Deserialize<'de> for V1 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u32::deserialize(deserializer)? {
            1 => Ok(Self),
            found => Err(de::Error::custom(UnsupportedFormat { found })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tagged_record_is_never_read_as_version_1() {
        let tagged = [&ESCAPE[..], &[2, 0]].concat();
        assert_eq!(expect_v1(&tagged), Err(UnsupportedFormat { found: 2 }));
        assert!(postcard::from_bytes::<u64>(&tagged).is_err());
        assert!(postcard::from_bytes::<Option<u8>>(&tagged).is_err());
        assert_eq!(expect_v1(&postcard::to_vec(&(u64::MAX, u64::MAX)).unwrap()), Ok(()));
    }

    #[test]
    fn a_json_file_of_a_later_version_is_rejected() {
        assert_eq!(serde_json::from_str::<V1>("1").unwrap(), V1);
        assert!(serde_json::from_str::<V1>("2").unwrap_err().to_string().contains("upgrade"));
    }
}
