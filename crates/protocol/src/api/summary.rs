//! The summary of the rows that a write changes, which a guard makes for an approver.
//! `crates/guard/schema/approval/summaries.sql` computes and checks it.
use super::Json;
use crate::{Fingerprint, claims::SummaryClaim};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec,
    vec::Vec,
};
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use serde_json::Value;
use sha2::{Digest, Sha256};

const MAX_CONTENT_BYTES: usize = 16 << 10;
const MAX_SEAL_BYTES: usize = 4096;
const SEAL: &str = "seal";
/// The position, the counts, the unprotected tables and the MAC.
const SEAL_FIELDS_WITHOUT_VALUES: usize = 4;

/// A guard's summary of a write, exactly as its `409 approval_required` has it.
///
/// The cluster cannot tell whether a guard has made it. It binds the summary to the statement, and the guard rejects the
/// write unless the summary is its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(value_type = SummaryContent))]
#[serde(transparent)]
pub struct ChangeSummary(Json);

/// The members of a [`ChangeSummary`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SummaryContent {
    /// One sentence, such as "Delete device core-1 and 48 ports".
    pub title: String,
    /// The application's account that sent the write.
    pub account: Option<String>,
    /// The number of changed rows in each protected table.
    pub tables: Vec<TableChanges>,
    /// Each changed row. Omitted beyond 50 rows or 16 KiB.
    pub rows: Option<Vec<RowChange>>,
    /// The tables that the write may also change, and whose rows the guard cannot see.
    #[serde(default)]
    pub unprotected_tables: Vec<String>,
    /// The guard's proof that it has made this summary for this command.
    pub seal: String,
}

/// The number of rows that a write changes in one table.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TableChanges {
    /// The table's name.
    pub table: String,
    /// The rows inserted.
    pub inserted: u64,
    /// The rows updated.
    pub updated: u64,
    /// The rows deleted.
    pub deleted: u64,
}

/// The change of one row.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RowChange {
    /// The table's name.
    pub table: String,
    /// The row's resource, if it has one.
    pub resource: Option<String>,
    /// `inserted`, `updated` or `deleted`.
    pub change: String,
    /// The value of the first shown column.
    pub name: Option<String>,
    /// The changed columns of an update, and otherwise the shown ones.
    #[serde(default)]
    pub columns: Vec<ColumnChange>,
    /// Whether the approved write can give the row another resource. [`ChangeSummary::content`] reads this from the seal.
    #[serde(skip)]
    pub has_unbound_resource: bool,
}

/// The change of one column. Only a shown column has values.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ColumnChange {
    /// The column's name.
    pub name: String,
    /// The value before the write: text, or `null` for SQL's NULL.
    #[serde(default, deserialize_with = "present")]
    pub old: Option<Json>,
    /// The value after the write.
    #[serde(default, deserialize_with = "present")]
    pub new: Option<Json>,
    /// Whether a value was too long to include in full.
    #[serde(default)]
    pub truncated: bool,
    /// Whether the approved write can have another new value, as for a time. [`ChangeSummary::content`] reads this from
    /// the seal.
    #[serde(skip)]
    pub is_unbound: bool,
}

impl SummaryContent {
    /// Returns whether an earlier guard made the summary, which holds the approved write only to its numbers of rows.
    #[must_use]
    pub fn binds_only_counts(&self) -> bool {
        self.seal.split(';').count() == SEAL_FIELDS_WITHOUT_VALUES
    }

    /// Returns whether each row stands for a whole resource, and no value is bound, as on a route without `summary`.
    #[must_use]
    pub fn binds_only_resources(&self) -> bool {
        self.seal.contains(";resources=")
    }

    /// Returns the items of a named field of the seal, each as the parts before and after its colon.
    fn seal_items(&self, name: &str) -> Vec<(String, String)> {
        let field = self.seal.split(';').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        let items = field.unwrap_or_default().split(',').filter_map(|item| item.split_once(':'));
        items.map(|(key, value)| (key.into(), value.into())).collect()
    }

    /// The seal has the flags, because stored summaries have them there.
    fn flag_unbound(&mut self) {
        for (index, items) in self.seal_items("unbound") {
            let row = index.parse::<usize>().ok().and_then(|index| self.rows.as_mut()?.get_mut(index));
            let Some(row) = row else { continue };

            for item in items.split('.') {
                row.has_unbound_resource |= item == "r";
                if let Some(column) = item.parse::<usize>().ok().and_then(|index| row.columns.get_mut(index))
                {
                    column.is_unbound = true;
                }
            }
        }
    }

    /// Returns the digest of the existing rows that change in each table. Only a summary without rows has these.
    fn table_digests(&self) -> BTreeMap<&str, String> {
        let tables = self.tables.iter().filter(|it| it.updated > 0 || it.deleted > 0);
        tables.zip(self.seal_items("tables")).map(|(it, (_, digest))| (it.table.as_str(), digest)).collect()
    }
}

impl TableChanges {
    fn is_within(&self, earlier: &[Self]) -> bool {
        earlier.iter().any(|it| {
            it.table == self.table
                && it.inserted >= self.inserted
                && it.updated >= self.updated
                && it.deleted >= self.deleted
        })
    }
}

impl ColumnChange {
    fn matches(&self, earlier: &Self) -> bool {
        self.name == earlier.name && self.old == earlier.old && (self.is_unbound || self.new == earlier.new)
    }
}

impl RowChange {
    /// Names the bound columns in which this differs from its closest earlier row, or its table if there is none.
    fn differences(&self, earlier: &[Self]) -> Vec<String> {
        let is_same_row = |it: &&Self| {
            (&it.table, &it.change) == (&self.table, &self.change)
                && (self.has_unbound_resource || it.resource == self.resource)
        };
        let other_columns = |it: &Self| -> Vec<String> {
            let others = self.columns.iter().filter(|column| !it.columns.iter().any(|it| column.matches(it)));
            others.map(|column| format!("{}.{}", self.table, column.name)).collect()
        };
        let closest = earlier.iter().filter(is_same_row).map(other_columns).min_by_key(Vec::len);
        closest.unwrap_or_else(|| vec![self.table.clone()])
    }
}

/// Keeps `null` distinct from a missing member.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Json>, D::Error> {
    Json::deserialize(deserializer).map(Some)
}

fn hex_digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

impl ChangeSummary {
    fn check(json: Json) -> Result<Self, String> {
        let advice = "copy the `summary` of the guard's response unchanged";
        let content: SummaryContent =
            serde_json::from_str(json.as_str()).map_err(|error| format!("{error}; {advice}"))?;

        let is_printable = content.seal.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if !is_printable || !(1..=MAX_SEAL_BYTES).contains(&content.seal.len()) {
            return Err(format!("`seal` must have 1 to 4,096 printable ASCII characters; {advice}"));
        }

        let summary = Self(json);
        if summary.without_seal().as_str().len() > MAX_CONTENT_BYTES {
            return Err(format!("a summary has at most 16 KiB; {advice}"));
        }
        Ok(summary)
    }

    /// A guard's summary has only ASCII member names and small integers, so this is its RFC 8785 form.
    fn without_seal(&self) -> Json {
        let mut value = self.0.value();
        if let Value::Object(members) = &mut value {
            members.remove(SEAL);
        }
        (&value).into()
    }

    /// Returns the members.
    #[must_use]
    pub fn content(&self) -> SummaryContent {
        let mut content: SummaryContent = serde_json::from_str(self.0.as_str()).unwrap_or_default();
        content.flag_unbound();
        content
    }

    /// Returns the size of the JSON text.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.as_str().len()
    }

    /// Returns the number of this request among those of its write. From 2 on, the write was approved, and its guard has
    /// then found further changes that need approval. Such a request includes the earlier ones.
    ///
    /// `apply` uses the result, so a change of this rule needs a new level.
    #[must_use]
    pub fn round(&self) -> u32 {
        self.content()
            .seal
            .split(';')
            .find_map(|field| field.strip_prefix("round=")?.parse().ok())
            .unwrap_or(1)
    }

    /// Whether this counts a row or names an unprotected table that `earlier` does not.
    ///
    /// `apply` uses the result, so a change of this rule needs a new level.
    #[must_use]
    pub fn exceeds(&self, earlier: &Self) -> bool {
        let (now, earlier) = (self.content(), earlier.content());
        !(now.tables.iter().all(|table| table.is_within(&earlier.tables))
            && now.unprotected_tables.iter().all(|table| earlier.unprotected_tables.contains(table)))
    }

    /// Names the columns with other values than in `earlier`, and the tables with other or more rows, in sorted order.
    ///
    /// `apply` stores the result, so a change of this rule needs a new level.
    #[must_use]
    pub fn differences(&self, earlier: &Self) -> Vec<String> {
        let (now, earlier) = (self.content(), earlier.content());
        let grown = now.tables.iter().filter(|table| !table.is_within(&earlier.tables));
        let mut names: BTreeSet<String> = grown.map(|table| table.table.clone()).collect();
        names.extend(
            now.unprotected_tables.iter().filter(|it| !earlier.unprotected_tables.contains(it)).cloned(),
        );

        let earlier_digests = earlier.table_digests();
        for (table, digest) in now.table_digests() {
            if earlier_digests.get(table).is_some_and(|it| *it != digest) {
                names.insert(table.into());
            }
        }
        if let Some((rows, earlier_rows)) = now.rows.as_ref().zip(earlier.rows.as_ref()) {
            names.extend(rows.iter().flat_map(|row| row.differences(earlier_rows)));
        }
        names.into_iter().collect()
    }

    /// Returns the claims `summary` and `fingerprint` of a statement for the command with this fingerprint.
    ///
    /// The fingerprint matches no command, so a guard that cannot check the summary rejects the statement.
    #[must_use]
    pub fn bind(&self, command: Fingerprint) -> (SummaryClaim, Fingerprint) {
        let sha256 = hex_digest(self.without_seal().as_str());
        let bound = Fingerprint::of_hash(Sha256::digest(format!("{command} {sha256}")).into());
        (SummaryClaim { sha256, seal: self.content().seal }, bound)
    }
}

impl<'de> Deserialize<'de> for ChangeSummary {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let is_stored = !deserializer.is_human_readable();
        let json = Json::deserialize(deserializer)?;
        if is_stored { Ok(Self(json)) } else { Self::check(json).map_err(D::Error::custom) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn summary(changes: &Value) -> Result<ChangeSummary, serde_json::Error> {
        let tables = json!([{"table": "port", "inserted": 0, "updated": 1, "deleted": 2}]);
        let mut value = json!({"title": "Delete é", "tables": tables, "seal": "s"});
        for (name, member) in changes.as_object().unwrap() {
            value[name] = member.clone();
        }
        serde_json::from_value(value)
    }

    #[test]
    fn the_statement_binds_every_member_but_the_seal() {
        let command: Fingerprint = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
        let bind = |changes| summary(&changes).unwrap().bind(command);
        let (claim, bound) = bind(json!({}));

        let canonical =
            r#"{"tables":[{"deleted":2,"inserted":0,"table":"port","updated":1}],"title":"Delete é"}"#;
        assert_eq!(claim.sha256, hex_digest(canonical));
        assert_ne!(bound, command);
        assert_eq!(bind(json!({"seal": "other"})).1, bound);
        assert_ne!(bind(json!({"title": "Delete e"})).1, bound);
        assert_ne!(bind(json!({"of_a_later_guard": 1})).1, bound);
    }

    #[test]
    fn only_more_rows_or_another_table_exceed_a_summary() {
        let earlier = summary(&json!({"unprotected_tables": ["log"]})).unwrap();
        let counts = |table, inserted, deleted| json!({"tables": [{"table": table, "inserted": inserted, "updated": 0, "deleted": deleted}]});
        for (changes, exceeds) in [
            (json!({"title": "other", "seal": "new", "unprotected_tables": ["log"]}), false),
            (counts("port", 0, 1), false),
            (counts("port", 0, 3), true),
            (counts("port", 1, 0), true),
            (counts("cable", 0, 1), true),
            (json!({"unprotected_tables": ["log", "cable"]}), true),
        ] {
            assert_eq!(summary(&changes).unwrap().exceeds(&earlier), exceeds, "{changes}");
        }
    }

    #[test]
    fn a_difference_is_a_bound_column_or_a_table_with_other_rows() {
        let payout = |account: &str, at: &str| {
            let columns = json!([{"name": "account", "new": account}, {"name": "at", "new": at}]);
            json!({"table": "payout", "resource": format!("payout/{at}"), "change": "inserted", "columns": columns})
        };
        let port = |resource: &str| json!({"table": "port", "resource": resource, "change": "deleted"});
        let listing = |rows: Value| json!({"rows": rows, "seal": "p;c;;unbound=1:r.1,2:r.1;mac"});
        let earlier = listing(json!([port("port/1"), payout("DE11", "1"), payout("FR22", "2")]));

        let more = json!([{"table": "port", "inserted": 0, "updated": 0, "deleted": 60}]);
        for (changes, names) in [
            (listing(json!([port("port/1"), payout("FR22", "3")])), ""),
            (listing(json!([port("port/1"), payout("GB99", "3"), payout("GB98", "4")])), "payout.account"),
            (listing(json!([port("port/2")])), "port"),
            (json!({"tables": more, "unprotected_tables": ["log"]}), "log port"),
        ] {
            let differences = summary(&changes).unwrap().differences(&summary(&earlier).unwrap());
            assert_eq!(differences.join(" "), names, "{changes}");
        }
    }

    #[test]
    fn without_rows_the_digest_of_a_table_shows_a_difference() {
        let sealed = |digest: &str| summary(&json!({"seal": format!("p;c;;tables=7:{digest};mac")})).unwrap();
        assert!(sealed("a").differences(&sealed("a")).is_empty());
        assert_eq!(sealed("b").differences(&sealed("a")), ["port"]);
    }

    #[test]
    fn a_malformed_or_oversized_summary_is_rejected() {
        assert!(summary(&json!({"title": "x".repeat(16_000)})).is_ok());
        for changes in [
            json!({"title": "x".repeat(17_000)}),
            json!({"seal": ""}),
            json!({"seal": "a\nb"}),
            json!({"tables": null}),
            json!({"rows": [{"table": 1}]}),
        ] {
            assert!(summary(&changes).is_err(), "{changes}");
        }
    }
}
