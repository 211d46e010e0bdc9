//! The text form of a guard's summary of a write.
use crate::shared::{output::escape, show::columns};
use ringfence_protocol::api::{ColumnChange, Json, RowChange, SummaryContent, TableChanges};

/// Flags what the guard does not compare when the approved write runs.
const UNBOUND: &str = " (can still differ)";

/// Returns the table of changes, and what it leaves out.
pub(super) fn describe(summary: &SummaryContent) -> String {
    let mut sections = vec![escape(&summary.title)];
    match &summary.rows {
        Some(rows) if rows.is_empty() => {}
        Some(rows) => {
            let header = ["CHANGE", "TABLE", "RESOURCE", "NAME", "COLUMNS"];
            sections.push(columns(&header, rows.iter().map(row).collect()));
        }
        None => {
            let header = ["TABLE", "INSERTED", "UPDATED", "DELETED"];
            sections.push(columns(&header, summary.tables.iter().map(counts).collect()));
            sections.push("The write changes too much to list each row.".to_owned());
        }
    }

    if summary.binds_only_counts() {
        sections.push(
            "warning: all rows and values can still differ, because this summary binds only the numbers of rows"
                .to_owned(),
        );
    }
    if summary.binds_only_resources() {
        sections.push("This lists resources, but not their values. The command decides those.".to_owned());
    }
    if !summary.unprotected_tables.is_empty() {
        let tables = escape(&summary.unprotected_tables.join(", "));
        sections.push(format!(
            "warning: the write may also change these unprotected tables, whose rows are not listed: {tables}"
        ));
    }
    sections.join("\n")
}

fn counts(TableChanges { table, inserted, updated, deleted, .. }: &TableChanges) -> Vec<String> {
    vec![table.clone(), inserted.to_string(), updated.to_string(), deleted.to_string()]
}

fn row(row: &RowChange) -> Vec<String> {
    let or_dash =
        |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned());
    let unbound = if row.has_unbound_resource { UNBOUND } else { "" };
    let changed: Vec<_> = row.columns.iter().map(column).collect();
    vec![
        row.change.clone(),
        row.table.clone(),
        or_dash(row.resource.as_ref().map(|resource| format!("{resource}{unbound}"))),
        or_dash(row.name.as_ref().map(|name| serde_json::json!(name).to_string())),
        or_dash(Some(changed.join(", "))),
    ]
}

/// Values keep their quotes, so that one cannot pose as a further column or as `null`.
fn column(ColumnChange { name, old, new, truncated, is_unbound, .. }: &ColumnChange) -> String {
    let values: Vec<_> = [old, new].into_iter().flatten().map(Json::as_str).collect();
    if values.is_empty() {
        return format!("{name} (value not shown)");
    }
    let truncated = if *truncated { " (truncated)" } else { "" };
    let unbound = if *is_unbound { UNBOUND } else { "" };
    format!("{name}: {}{truncated}{unbound}", values.join(" -> "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::api::ChangeSummary;
    use serde_json::json;

    fn text(members: &serde_json::Value) -> String {
        let tables = json!([{"table": "port", "inserted": 0, "updated": 1, "deleted": 60}]);
        let mut summary = json!({"title": "Update\u{1b}[2J", "tables": tables, "seal": "s"});
        for (name, value) in members.as_object().unwrap() {
            summary[name] = value.clone();
        }
        describe(&serde_json::from_value(summary).unwrap())
    }

    #[test]
    fn a_row_has_its_name_and_only_the_shown_values() {
        let columns = json!([
            {"name": "cents", "old": "100", "new": null},
            {"name": "cost"},
            {"name": "note", "old": "a\nb", "new": "c", "truncated": true},
        ]);
        let row = json!({"table": "product", "resource": "product/1", "change": "updated", "name": "Mug", "columns": columns});
        let text = text(&json!({"rows": [row]}));

        assert!(
            text.contains(r#""Mug""#) && text.contains(r#"cents: "100" -> null, cost (value not shown)"#),
            "{text}"
        );
        assert!(text.contains("(truncated)") && !text.contains("warning"), "{text}");
        assert!(!text.contains('\u{1b}') && text.lines().count() == 3, "{text}");
    }

    #[test]
    fn only_a_value_that_is_not_bound_is_flagged() {
        let columns = json!([{"name": "id", "new": "7"}, {"name": "account", "new": "DE11"}]);
        let rows =
            json!([{"table": "payout", "resource": "payout/7", "change": "inserted", "columns": columns}]);
        let text = |seal: &str| {
            let summary = json!({"title": "Pay", "tables": [], "rows": rows, "seal": seal});
            describe(&serde_json::from_value::<ChangeSummary>(summary).unwrap().content())
        };

        let flagged = text("p;c;;rows=a;unbound=0:r.0;mac");
        assert!(flagged.contains("payout/7 (can still differ)"), "{flagged}");
        assert!(flagged.ends_with(r#"id: "7" (can still differ), account: "DE11""#), "{flagged}");
        assert!(!text("p;c;;rows=a;mac").contains("differ"));
        assert!(text("p;c;;mac").contains("all rows and values can still differ"));
    }

    #[test]
    fn an_incomplete_summary_says_what_it_omits() {
        let text = text(&json!({"unprotected_tables": ["cable"]}));
        assert!(
            text.contains("60") && text.contains("too much to list") && text.ends_with("not listed: cable"),
            "{text}"
        );
    }
}
