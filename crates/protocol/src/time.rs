//! Wall-clock timestamps, for display and logging only.
use chrono::{DateTime, Datelike, Timelike};
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A wall-clock time in milliseconds since the Unix epoch, serialized as RFC 3339 UTC with millisecond
/// precision.
///
/// Informational only: lease expiry uses the cluster's log time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(u64);

/// 9999-12-31T23:59:59.999Z, the latest instant that RFC 3339 can represent.
const MAX_UNIX_MS: u64 = 253_402_300_799_999;

impl Timestamp {
    /// Creates a timestamp from Unix milliseconds, clamped to the end of the year 9999.
    #[must_use]
    pub const fn from_unix_ms(ms: u64) -> Self {
        Self(if ms > MAX_UNIX_MS { MAX_UNIX_MS } else { ms })
    }

    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub const fn unix_ms(self) -> u64 {
        self.0
    }

    /// Adds `ms` milliseconds, saturating at the maximum.
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self::from_unix_ms(self.0.saturating_add(ms))
    }

    /// Calls `write` with the RFC 3339 form. chrono's own formatting allocates, and most responses have timestamps.
    fn with_text<T>(self, write: impl FnOnce(&str) -> T) -> T {
        let at = DateTime::from_timestamp_millis(self.0.cast_signed()).unwrap_or_default().naive_utc();
        let fields = [
            at.year().cast_unsigned(),
            at.month(),
            at.day(),
            at.hour(),
            at.minute(),
            at.second(),
            at.nanosecond() / 1_000_000,
        ];
        let mut text = *b"0000-00-00T00:00:00.000Z";
        for (digits, mut value) in text.split_mut(|byte| *byte != b'0').zip(fields) {
            for digit in digits.iter_mut().rev() {
                *digit += (value % 10) as u8;
                value /= 10;
            }
        }
        write(core::str::from_utf8(&text).expect("the text is ASCII"))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with_text(|text| f.pad(text))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            self.with_text(|text| serializer.serialize_str(text))
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return u64::deserialize(deserializer).map(Self::from_unix_ms);
        }
        let at = crate::text::parsed(deserializer, DateTime::parse_from_rfc3339)?;
        u64::try_from(at.timestamp_millis()).map(Self::from_unix_ms).map_err(de::Error::custom)
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Timestamp {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
        ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)))
            .description(Some("An RFC 3339 UTC timestamp with millisecond precision. Informational only."))
            .into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Timestamp {}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn instants_are_utc_with_milliseconds() {
        let at = Timestamp::from_unix_ms(1_764_547_200_005);
        assert_eq!(at.to_string(), "2025-12-01T00:00:00.005Z");
        let json = serde_json::to_string(&at).unwrap();
        assert_eq!(serde_json::from_str::<Timestamp>(&json).unwrap(), at);
        assert_eq!(postcard::from_bytes::<Timestamp>(&postcard::to_allocvec(&at).unwrap()).unwrap(), at);
    }

    #[test]
    fn text_equals_that_of_chrono() {
        for ms in (0..MAX_UNIX_MS).step_by(99_999_999_977) {
            let expected = DateTime::from_timestamp_millis(ms.cast_signed()).unwrap();
            assert_eq!(
                Timestamp(ms).to_string(),
                expected.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
            );
        }
    }

    #[test]
    fn timestamp_is_clamped_to_the_rfc_3339_range() {
        assert_eq!(Timestamp::from_unix_ms(u64::MAX).to_string(), "9999-12-31T23:59:59.999Z");
        assert!(serde_json::from_str::<Timestamp>("\"yesterday\"").is_err());
    }
}
