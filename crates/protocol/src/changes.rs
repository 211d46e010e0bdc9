//! The changes that a rejected write had not seen. They have names and versions, and never values.
use alloc::{string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The changes to one resource since the read on which a write was based.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct ResourceChanges {
    /// The resource.
    pub resource: String,
    /// The version that was read, if the request has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_version: Option<String>,
    /// The current version. Omitted if the resource does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_version: Option<String>,
    /// The edits, newest first. A column appears only in its newest edit.
    #[serde(default)]
    pub edits: Vec<Edit>,
    /// Whether some columns or edits are unknown or were left out.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_incomplete: bool,
}

/// One transaction's changes to a resource. Its names are the application's text, so quote them in any output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct Edit {
    /// The time by the database's clock, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// For a person, the name in `ringfence.actor`, or else the database role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// For an agent, the ID of its run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// The updated columns, each as `TABLE.COLUMN`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
    /// The tables in which rows were inserted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inserted: Vec<String>,
    /// The tables from which rows were deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<String>,
}

crate::record_layout!(with_json ResourceChanges {
    released { resource, read_version, [current_version], edits, is_incomplete }
    tagged {}
});

crate::record_layout!(with_json Edit {
    released { at, actor, [run], columns, inserted, deleted }
    tagged {}
});

/// Writes the sentence of `ringfence.changes_text`, for a caller that has only the list.
impl fmt::Display for ResourceChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "In {} (", self.resource.escape_debug())?;
        if let Some(version) = &self.read_version {
            write!(f, "read at version {}, ", version.escape_debug())?;
        }
        match &self.current_version {
            Some(version) => write!(f, "now at version {}), ", version.escape_debug())?,
            None => f.write_str("now absent), ")?,
        }

        let Some((newest, others)) = self.edits.split_first() else {
            return f.write_str("the changes are unknown");
        };
        write!(f, "{newest}")?;
        for edit in others {
            write!(f, "; {edit}")?;
        }
        if self.is_incomplete { f.write_str("; this list may be incomplete") } else { Ok(()) }
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.run, &self.actor) {
            (Some(run), _) => write!(f, "{}", run.escape_debug())?,
            (None, Some(actor)) => write!(f, "{actor:?}")?,
            (None, None) => f.write_str("an unknown writer")?,
        }

        let lists =
            [("changed", &self.columns), ("inserted into", &self.inserted), ("deleted from", &self.deleted)];
        let mut conjunction = "";
        for (verb, names) in lists {
            let Some((first, others)) = names.split_first() else { continue };
            write!(f, "{conjunction} {verb} {first:?}")?;
            for name in others {
                write!(f, ", {name:?}")?;
            }
            conjunction = " and";
        }
        if conjunction.is_empty() {
            f.write_str(" changed unknown columns")?;
        }
        self.at.as_ref().map_or(Ok(()), |at| write!(f, " at {}", at.escape_debug()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{string::ToString, vec};

    #[test]
    fn names_are_quoted_and_unknown_columns_are_reported() {
        let by_person = Edit {
            at: Some("2027-01-05T12:00:00.000Z".into()),
            actor: Some("ann\n\u{1b}\"".into()),
            columns: vec!["notes.a".into(), "notes.b".into()],
            deleted: vec!["tags".into()],
            ..Edit::default()
        };
        let changes = ResourceChanges {
            resource: "note/7".into(),
            read_version: Some("3".into()),
            current_version: Some("5".into()),
            edits: vec![by_person, Edit { run: Some("run_1".into()), ..Edit::default() }],
            is_incomplete: true,
        };
        assert_eq!(
            changes.to_string(),
            r#"In note/7 (read at version 3, now at version 5), "ann\n\u{1b}\"" changed "notes.a", "notes.b" and deleted from "tags" at 2027-01-05T12:00:00.000Z; run_1 changed unknown columns; this list may be incomplete"#
        );
    }
}
