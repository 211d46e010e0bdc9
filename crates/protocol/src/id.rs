//! Opaque IDs, written as a prefix and a 26-character ULID.
//!
//! An ID is stored as 128 bits to keep large collections small. It uses two halves because a `u128` would
//! force 16-byte alignment on containing types. IDs are generated outside the state machine and passed in
//! with commands.
use core::{fmt, str::FromStr};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Error parsing an ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdError {
    prefix: &'static str,
}

impl fmt::Display for IdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected `{}` followed by a 26-character ULID", self.prefix)
    }
}

impl core::error::Error for IdError {}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64, u64);

        impl $name {
            /// Prefix of the text form.
            pub const PREFIX: &'static str = $prefix;

            /// Creates an ID from the 128 bits of a ULID (timestamp and randomness).
            #[must_use]
            pub const fn from_bits(bits: u128) -> Self {
                #[expect(clippy::cast_possible_truncation, reason = "the value is deliberately split into halves")]
                Self((bits >> 64) as u64, bits as u64)
            }

            /// Returns the ID as 128 bits.
            #[must_use]
            pub const fn bits(self) -> u128 {
                (self.0 as u128) << 64 | self.1 as u128
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut buffer = [0; ulid::ULID_LEN];
                let text: &str = ulid::Ulid(self.bits()).array_to_str(&mut buffer);
                f.write_str($prefix)?;
                f.write_str(text)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                let error = IdError { prefix: $prefix };
                let Some(ulid_text) = text.strip_prefix($prefix) else { return Err(error) };
                let parsed = ulid::Ulid::from_string(ulid_text).map_err(|_| error.clone())?;
                // Reject lowercase and overflowing forms, so that each ID has exactly one representation.
                let mut buffer = [0; ulid::ULID_LEN];
                let canonical: &str = parsed.array_to_str(&mut buffer);
                if canonical == ulid_text { Ok(Self::from_bits(parsed.0)) } else { Err(error) }
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() { serializer.collect_str(self) } else { self.bits().serialize(serializer) }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    crate::text::parsed(deserializer, str::parse)
                } else {
                    u128::deserialize(deserializer).map(Self::from_bits)
                }
            }
        }

        #[cfg(feature = "openapi")]
        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                crate::api::schema::string(concat!("An opaque ID: `", $prefix, "` followed by a ULID."),
                    concat!("^", $prefix, "[0-9A-HJKMNP-TV-Z]{26}$"), concat!($prefix, "01JD5ZJ5H6S9W3V4R0K2M8N7QX"))
            }
        }

        #[cfg(feature = "openapi")]
        impl utoipa::ToSchema for $name {}
    };
}

id!(
    /// ID of a run.
    RunId,
    "run_"
);
id!(
    /// ID of a lease.
    LeaseId,
    "lse_"
);
id!(
    /// ID of an operation.
    OperationId,
    "op_"
);
id!(
    /// ID of an approval or allowance.
    ApprovalId,
    "apr_"
);
id!(
    /// ID of a token.
    TokenId,
    "tok_"
);
id!(
    /// ID of a cluster, preserved across restores.
    ClusterId,
    "cls_"
);
id!(
    /// ID of a cluster incarnation. A restore starts a new incarnation under the same [`ClusterId`].
    Incarnation,
    "inc_"
);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::{String, ToString};

    #[test]
    fn id_round_trips_through_text_and_binary() {
        let id = LeaseId::from_bits(0x0192_0000_0000_0000_0000_0000_0000_0001);
        assert_eq!(id.to_string().len(), 30);
        assert_eq!(id.to_string().parse::<LeaseId>().unwrap(), id);
        let json = serde_json::to_string(&id).unwrap();
        assert_eq!(serde_json::from_str::<LeaseId>(&json).unwrap(), id);
        let bytes = postcard::to_vec(&id).unwrap();
        assert_eq!(postcard::from_bytes::<LeaseId>(&bytes).unwrap(), id);
    }

    #[test]
    fn wrong_prefix_or_noncanonical_id_is_rejected() {
        let good = RunId::from_bits(0xABCD_EF01_2345).to_string();
        for bad in [
            good.replace("run_", "lse_"),
            good.to_lowercase(),
            good[..29].to_string(),
            alloc::format!("{good}0"),
            "run_ZZZZZZZZZZZZZZZZZZZZZZZZZZ".to_string(),
            String::new(),
        ] {
            assert!(bad.parse::<RunId>().is_err(), "{bad}");
        }
    }
}
