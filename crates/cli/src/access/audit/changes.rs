//! The wording of the changes and conflicts in a guard's receipt.
use crate::shared::show::wire_name;
use ringfence_protocol::{
    ResourceChanges, Scope,
    api::{AuditRecord, WrittenResource},
};

/// The number of resources that one row of a list describes.
const MAX_SHOWN: usize = 3;

/// Returns a phrase such as `edited invoices.status (version 7)`.
pub(crate) fn of_change(change: &WrittenResource) -> String {
    let mut parts = change.columns.clone();
    parts.extend(change.inserted.iter().map(|table| format!("new rows of {table}")));
    parts.extend(change.deleted.iter().map(|table| format!("removed rows of {table}")));
    if change.is_incomplete {
        parts.push(if parts.is_empty() { "unknown columns" } else { "possibly more columns" }.to_owned());
    }

    let words = [wire_name(&change.kind), parts.join(", ")].join(" ");
    let version = change.version.as_ref().map(|version| format!(" (version {version})"));
    words.trim_end().to_owned() + &version.unwrap_or_default()
}

/// States who changed which columns, and when.
pub(crate) fn of_conflict(conflict: &ResourceChanges) -> String {
    let mut parts = Vec::from_iter(conflict.edits.iter().map(ToString::to_string));
    if conflict.is_incomplete || parts.is_empty() {
        parts.push(if parts.is_empty() { "the changes are unknown" } else { "possibly more" }.to_owned());
    }
    parts.join("; ")
}

/// Returns the number of changed resources that a receipt does not list.
pub(crate) fn unlisted(record: &AuditRecord) -> u64 {
    record.change_count.map_or(0, |count| count.saturating_sub(record.changes.len() as u64))
}

/// Describes a record's first resources, and counts the others.
pub(super) fn of_record(record: &AuditRecord) -> Option<String> {
    let changes = record.changes.iter().map(|it| format!("{}: {}", it.resource, of_change(it)));
    let conflicts = record.conflicts.iter().map(|it| format!("{}: {}", it.resource, of_conflict(it)));
    let mut parts = Vec::from_iter(changes.chain(conflicts).take(MAX_SHOWN));

    let hidden = record.changes.len() + record.conflicts.len() - parts.len();
    if hidden > 0 {
        parts.push(format!("{hidden} more in --output json"));
    }
    if unlisted(record) > 0 {
        let scopes = Vec::from_iter(record.change_scopes.iter().map(Scope::as_str)).join(", ");
        parts.push(format!("{} not listed, within {scopes}", unlisted(record)));
    }
    (!parts.is_empty()).then(|| parts.join(" | "))
}

/// Moves the entries of a resource to the front, so that a row describes the one that was searched for.
pub(super) fn show_first(records: &mut [AuditRecord], scope: &Scope) {
    for record in records {
        record.changes.sort_by_key(|change| !scope.contains(&change.resource.scope()));
        record.conflicts.sort_by_key(|conflict| conflict.resource != scope.as_str());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_row_starts_with_the_searched_resource_and_says_what_it_omits() {
        let edited = |id: u8| json!({"resource": format!("invoice/{id}"), "kind": "edited", "columns": ["a.b"], "version": "7"});
        let deleted = json!({"resource": "line/9", "kind": "deleted"});
        let record = json!({"seq": 1, "prev": "", "hash": "", "at": "2026-01-01T00:00:00Z", "stage": "completed",
            "event": "target.receipt", "resources": [], "changed_fields": [],
            "changes": [edited(1), edited(2), edited(3), deleted], "change_count": 10, "change_scopes": ["line/**"]});
        let mut records = [serde_json::from_value(record).unwrap()];

        show_first(&mut records, &"line/9".parse().unwrap());
        assert_eq!(
            of_record(&records[0]).unwrap(),
            "line/9: deleted | invoice/1: edited a.b (version 7) | invoice/2: edited a.b (version 7) | \
             1 more in --output json | 6 not listed, within line/**"
        );
    }
}
