//! The texts and rules that the stored data of earlier releases needs. Internal to ringfence.
#[cfg(feature = "json")]
pub mod cancel_text;
#[cfg(feature = "json")]
pub mod sentences;

use crate::{ReadPositions, name::NameError, read_positions::KEPT_VERSIONS};

/// Shortens a header as `apply` does at feature level 15, where every position comes before any version.
///
/// # Errors
/// Fails for the same text as [`str::parse`].
pub fn positions_before_versions(header: &str) -> Result<ReadPositions, NameError> {
    ReadPositions::shortened(header, 0, |_| "")
}

/// Shortens a header as `apply` does at feature level 16, where one position stands for those of all databases.
///
/// # Errors
/// Fails for the same text as [`str::parse`].
pub fn positions_before_databases(header: &str) -> Result<ReadPositions, NameError> {
    ReadPositions::shortened(header, KEPT_VERSIONS, |_| "")
}
