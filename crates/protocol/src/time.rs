//! Wall-clock timestamps, for display and logging only.
use chrono::{DateTime, SecondsFormat};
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
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = DateTime::from_timestamp_millis(self.0.cast_signed()).unwrap_or_default();
        f.pad(&at.to_rfc3339_opts(SecondsFormat::Millis, true))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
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
        assert_eq!(postcard::from_bytes::<Timestamp>(&postcard::to_vec(&at).unwrap()).unwrap(), at);
    }

    #[test]
    fn whole_seconds_keep_their_milliseconds() {
        assert_eq!(Timestamp::default().to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(serde_json::json!(Timestamp(951_782_400_000)), "2000-02-29T00:00:00.000Z");
    }

    #[test]
    fn timestamp_is_clamped_to_the_rfc_3339_range() {
        assert_eq!(Timestamp::from_unix_ms(u64::MAX).to_string(), "9999-12-31T23:59:59.999Z");
        assert!(serde_json::from_str::<Timestamp>("\"yesterday\"").is_err());
    }
}
