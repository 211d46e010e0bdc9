//! The changes that a receipt lists. They have names and versions, and never values.
use crate::{ResourceId, name::Version};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Maximum number of `changes`, of `change_scopes` and of `conflicts` in a receipt.
pub const MAX_LISTED_CHANGES: usize = 64;

/// The net effect of a write on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChangeKind {
    /// The resource did not exist before.
    Created,
    /// A row of the resource was updated, or one of its parts was added or removed.
    Edited,
    /// The resource no longer exists.
    Deleted,
}

/// A resource that a guarded write has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct WrittenResource {
    /// The resource.
    pub resource: ResourceId,
    /// The net effect of the write.
    pub kind: ChangeKind,
    /// The columns that an edit has updated, each as `TABLE.COLUMN`.
    #[serde(default)]
    pub columns: Vec<String>,
    /// The tables in which an edit has inserted rows.
    #[serde(default)]
    pub inserted: Vec<String>,
    /// The tables from which an edit has deleted rows.
    #[serde(default)]
    pub deleted: Vec<String>,
    /// Whether some columns are unknown or were left out.
    #[serde(default)]
    pub is_incomplete: bool,
    /// The version before the write, or `null` for a created resource.
    #[serde(default)]
    pub replaced_version: Option<Version>,
    /// The version after the write, or `null` for a deleted resource.
    #[serde(default)]
    pub version: Option<Version>,
    /// Whether only independent columns have changed.
    #[serde(default)]
    pub is_independent: bool,
}
