//! Compares the statements of a direct read with the tables of its resource. A read that omits a join table would hide a
//! row that a person has added, and the next write would erase it.
use crate::{Guard, transaction::calls::ReadRequest};
use ringfence_protocol::ResourceId;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The tables of a resource that has several.
#[derive(Default, Deserialize)]
pub(super) struct ResourceTables {
    /// The names by which a statement can read each table.
    tables: BTreeMap<String, Vec<String>>,
}

impl ResourceTables {
    /// Returns the tables of the first of the `families` of `ringfence.begin_read`.
    pub(super) fn first_of(families: serde_json::Value) -> Option<Self> {
        let families: Option<Vec<Self>> = serde_json::from_value(families).ok()?;
        Some(families.into_iter().flatten().next().unwrap_or_default())
    }

    /// Returns `None` if the store has failed, or if no protected table has the resource.
    pub(super) async fn of(guard: &Guard, resource: ResourceId) -> Option<Self> {
        let read = ReadRequest { resource: Some(resource), is_direct: true, ..ReadRequest::default() };
        Self::first_of(guard.begin_read(read).await?.families)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Returns whether `statements` name every table, and logs those that are missing.
    pub(super) fn are_read_by(&self, statements: &str) -> bool {
        let statements = statements.to_lowercase();
        let unread: Vec<_> = self
            .tables
            .iter()
            .filter(|(_, names)| !names.iter().any(|name| has_word(&statements, &name.to_lowercase())))
            .map(|(table, _)| table.as_str())
            .collect();

        // With another driver or an SQL function, the guard sees no table, and only the declaration counts.
        if unread.is_empty() || unread.len() == self.tables.len() {
            return true;
        }
        tracing::warn!(
            "a read is not direct, and resolves no conflict, because it does not query {}; \
             show those rows too, or give them their own resources",
            unread.join(", ")
        );
        false
    }
}

fn has_word(text: &str, word: &str) -> bool {
    let continues_word = |next: char| next.is_alphanumeric() || matches!(next, '_' | '$');
    text.match_indices(word).any(|(start, _)| {
        !text[..start].ends_with(continues_word) && !text[start + word.len()..].starts_with(continues_word)
    })
}
