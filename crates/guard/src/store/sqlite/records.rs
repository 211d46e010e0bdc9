//! SQLite queries for operation records.
use super::rows::{Rows, corrupt_column, fence, number, time};
use crate::{
    admission::records::{MAX_CHANGES, Records},
    history::History,
    idempotency::{
        Holder, Record, RecordId, StoredResponse,
        command::Request,
        response::{Outcome, WriteResponse},
    },
    precondition::etag::Version,
    realm::Realm,
};
use ringfence_protocol::{OperationId, OperationState, ResourceId, id::ClusterId};
use rusqlite::{OptionalExtension, Row, named_params, params_from_iter};
use serde::Serialize;
use std::{error::Error, str::FromStr};

const COLUMNS: &str = "cluster, tenant, principal, key, fingerprint, resource, action, business_key, state, outcome, \
     run, lease, fence, begun, deadline_unix_ms, approval, reference, status, headers, body, without_answer, ended_unix_ms, \
     changed_to, changed_fields";

/// Upserts a record. `OR REPLACE` would delete another operation that owns the same business key or approval.
const SAVE: &str = "
    INSERT INTO ringfence_operations VALUES (:cluster, :tenant, :principal, :key, :fingerprint, :resource, :action,
        :business_key, :state, :outcome, :run, :lease, :fence, :begun, :deadline, :approval, :reference, :status,
        :headers, :body, :without_answer, :ended, :changed_to, :changed_fields)
    ON CONFLICT (cluster, tenant, principal, key) DO UPDATE SET
        state = :state, outcome = :outcome, run = :run, lease = :lease, fence = :fence, begun = :begun,
        deadline_unix_ms = :deadline, approval = :approval, reference = :reference, status = :status,
        headers = :headers, body = :body, without_answer = :without_answer, ended_unix_ms = :ended,
        changed_to = :changed_to, changed_fields = :changed_fields";

const HISTORY: &str =
    "SELECT json, (SELECT json_group_array(cluster) FROM ringfence_lives) FROM ringfence_history";
const DELETE_RECORD: &str =
    "DELETE FROM ringfence_operations WHERE cluster = ?1 AND tenant = ?2 AND principal = ?3 AND key = ?4";

const CHANGED: &str = "
    SELECT DISTINCT value FROM (
        SELECT changed_fields FROM ringfence_operations
        WHERE cluster = ?1 AND tenant = ?2 AND resource = ?3 AND changed_fields IS NOT NULL
            AND changed_to > ?4 ORDER BY changed_to DESC LIMIT ?5
    ), json_each(changed_fields) ORDER BY value";

const RETIRE: &str = "
    UPDATE ringfence_operations SET status = NULL, headers = NULL, body = NULL, without_answer = 'retired'
    WHERE cluster = ?1 AND tenant = ?2 AND status IS NOT NULL AND ended_unix_ms < ?3";

impl Rows<'_> {
    /// Returns the first record that matches `condition`.
    fn first(&self, condition: &str, values: &[&str]) -> rusqlite::Result<Option<Record>> {
        let sql = format!(
            "SELECT {COLUMNS} FROM ringfence_operations WHERE cluster = ?1 AND tenant = ?2 AND {condition} LIMIT 1"
        );
        self.0.prepare_cached(&sql)?.query_row(params_from_iter(values), read).optional()
    }
}

impl Records for Rows<'_> {
    type Error = rusqlite::Error;

    fn history(&mut self) -> rusqlite::Result<History> {
        self.0.prepare_cached(HISTORY)?.query_row([], |row| {
            let mut history: History =
                serde_json::from_str(&row.get::<_, String>(0)?).map_err(|error| corrupt_column(0, error))?;
            history.clusters =
                serde_json::from_str(&row.get::<_, String>(1)?).map_err(|error| corrupt_column(1, error))?;
            Ok(history)
        })
    }

    fn set_history(&mut self, history: &History) -> rusqlite::Result<()> {
        self.0
            .execute(
                "UPDATE ringfence_history SET version_floor = ?1, json = ?2",
                (history.version_floor.cast_signed(), json(history)?),
            )
            .map(drop)
    }

    fn visit(&mut self, cluster: ClusterId, visitor: &mut dyn FnMut(Record)) -> rusqlite::Result<()> {
        let mut all =
            self.0.prepare(&format!("SELECT {COLUMNS} FROM ringfence_operations WHERE cluster = ?1"))?;
        all.query_map([cluster.to_string()], read)?.try_for_each(|record| record.map(&mut *visitor))
    }

    fn find(&mut self, id: &RecordId) -> rusqlite::Result<Option<Record>> {
        let cluster = id.realm.cluster.to_string();
        let values = [&*cluster, id.realm.tenant.as_str(), id.principal.as_str(), &id.key];
        self.first("principal = ?3 AND key = ?4", &values)
    }

    fn find_by_business_key(
        &mut self,
        realm: &Realm,
        request: &Request,
        business_key: &str,
    ) -> rusqlite::Result<Option<Record>> {
        let cluster = realm.cluster.to_string();
        let (resource, action) = (request.resource.as_str(), request.action.as_str());
        let values = [&*cluster, realm.tenant.as_str(), resource, action, business_key];
        let holds = "resource = ?3 AND action = ?4 AND business_key = ?5 AND outcome = 'created' AND state <> 'failed'";
        self.first(holds, &values)
    }

    fn unresolved_on(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        except: &RecordId,
    ) -> rusqlite::Result<Option<Record>> {
        let cluster = realm.cluster.to_string();
        let values =
            [&*cluster, realm.tenant.as_str(), resource.as_str(), except.principal.as_str(), &except.key];
        let open = "resource = ?3 AND state IN ('running', 'unknown') AND NOT (principal = ?4 AND key = ?5)";
        self.first(open, &values)
    }

    fn unknown_at(&mut self, realm: &Realm, now_unix_ms: u64, limit: u32) -> rusqlite::Result<Vec<Record>> {
        let sql = format!(
            "SELECT {COLUMNS} FROM ringfence_operations WHERE cluster = ?1 AND tenant = ?2 AND state IN ('running', 'unknown')
             AND (state = 'unknown' OR deadline_unix_ms <= ?3) ORDER BY deadline_unix_ms LIMIT ?4"
        );
        let (cluster, tenant) = (realm.cluster.to_string(), realm.tenant.as_str());
        let mut unknown = self.0.prepare_cached(&sql)?;
        unknown.query_map((cluster, tenant, time(now_unix_ms), limit), read)?.collect()
    }

    fn approval_consumer(
        &mut self,
        realm: &Realm,
        approval: OperationId,
        key: &str,
    ) -> rusqlite::Result<Option<RecordId>> {
        let (cluster, approval) = (realm.cluster.to_string(), approval.to_string());
        let found =
            self.first("approval = ?3 AND key = ?4", &[&cluster, realm.tenant.as_str(), &approval, key])?;
        Ok(found.map(|record| record.id))
    }

    fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> rusqlite::Result<Vec<String>> {
        let (cluster, tenant) = (realm.cluster.to_string(), realm.tenant.as_str());
        let mut changed = self.0.prepare_cached(CHANGED)?;
        let fields = changed
            .query_map((cluster, tenant, resource.as_str(), version, MAX_CHANGES), |row| row.get(0))?;
        fields.collect()
    }

    fn save(&mut self, record: &Record) -> rusqlite::Result<()> {
        let RecordId { realm, principal, key } = &record.id;
        let (response, without_answer) = match &record.response {
            StoredResponse::Kept(response) => (Some(response), None),
            StoredResponse::TooLarge => (None, Some("too_large")),
            StoredResponse::Retired => (None, Some("retired")),
            StoredResponse::Nothing => (None, None),
        };
        let headers = response.map(|response| json(&response.headers)).transpose()?;
        let fields =
            Some(&record.changed_fields).filter(|fields| !fields.is_empty()).map(json).transpose()?;
        self.0.prepare_cached(SAVE)?.execute(named_params! {
            ":cluster": realm.cluster.to_string(),
            ":tenant": realm.tenant.as_str(),
            ":principal": principal.as_str(),
            ":key": key,
            ":fingerprint": record.fingerprint.to_string(),
            ":resource": record.request.resource.as_str(),
            ":action": record.request.action.as_str(),
            ":business_key": record.business_key,
            ":state": record.state.as_str(),
            ":outcome": record.outcome.as_str(),
            ":run": record.holder.run.to_string(),
            ":lease": record.holder.lease.to_string(),
            ":fence": number(record.holder.fence),
            ":begun": record.begun,
            ":deadline": record.deadline_unix_ms.map(time),
            ":approval": record.approval.map(|operation| operation.to_string()),
            ":reference": record.reference,
            ":status": response.map(|response| response.status),
            ":headers": headers,
            ":body": response.map(|response| &response.body),
            ":without_answer": without_answer,
            ":ended": record.ended_unix_ms.map(time),
            ":changed_to": record.made,
            ":changed_fields": fields,
        })?;
        Ok(())
    }

    fn delete(&mut self, id: &RecordId) -> rusqlite::Result<()> {
        let RecordId { realm, principal, key } = id;
        let row = (realm.cluster.to_string(), realm.tenant.as_str(), principal.as_str(), key);
        self.0.prepare_cached(DELETE_RECORD)?.execute(row)?;
        Ok(())
    }

    fn retire_before(&mut self, realm: &Realm, ended_unix_ms: u64) -> rusqlite::Result<u64> {
        let of = (realm.cluster.to_string(), realm.tenant.as_str(), time(ended_unix_ms));
        let retired = self.0.prepare_cached(RETIRE)?.execute(of)?;
        Ok(u64::try_from(retired).unwrap_or(u64::MAX))
    }
}

fn json(value: &impl Serialize) -> rusqlite::Result<String> {
    serde_json::to_string(value).map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
}

fn read(row: &Row<'_>) -> rusqlite::Result<Record> {
    let realm = Realm { cluster: parsed(row, 0)?, tenant: parsed(row, 1)? };
    Ok(Record {
        id: RecordId { realm, principal: parsed(row, 2)?, key: row.get(3)? },
        fingerprint: parsed(row, 4)?,
        request: Request { resource: parsed(row, 5)?, action: parsed(row, 6)? },
        business_key: row.get(7)?,
        state: state(row, 8)?,
        outcome: if row.get::<_, String>(9)? == "reused" { Outcome::Reused } else { Outcome::Created },
        holder: Holder { run: parsed(row, 10)?, lease: parsed(row, 11)?, fence: fence(row.get(12)?, 12)? },
        begun: row.get(13)?,
        deadline_unix_ms: row.get::<_, Option<i64>>(14)?.map(i64::cast_unsigned),
        approval: parsed_option(row, 15)?,
        reference: row.get(16)?,
        response: response_of(row)?,
        unstored_headers: Vec::new(),
        ended_unix_ms: row.get::<_, Option<i64>>(21)?.map(i64::cast_unsigned),
        made: row.get(22)?,
        changed_fields: changed_fields(row)?,
    })
}

fn changed_fields(row: &Row<'_>) -> rusqlite::Result<Vec<String>> {
    let fields: Option<String> = row.get(23)?;
    let fields = fields.map(|fields| serde_json::from_str(&fields)).transpose();
    Ok(fields.map_err(|error| corrupt_column(23, error))?.unwrap_or_default())
}

fn response_of(row: &Row<'_>) -> rusqlite::Result<StoredResponse> {
    if let Some(status) = row.get(17)? {
        let headers: String = row.get(18)?;
        let headers = serde_json::from_str(&headers).map_err(|error| corrupt_column(18, error))?;
        return Ok(StoredResponse::Kept(WriteResponse { status, headers, body: row.get(19)? }));
    }
    Ok(match row.get::<_, Option<String>>(20)?.as_deref() {
        Some("too_large") => StoredResponse::TooLarge,
        Some(_) => StoredResponse::Retired,
        None => StoredResponse::Nothing,
    })
}

fn state(row: &Row<'_>, column: usize) -> rusqlite::Result<OperationState> {
    let text: String = row.get(column)?;
    text.parse().map_err(|()| corrupt_column(column, format!("invalid operation state `{text}`")))
}

fn parsed<T: FromStr<Err: Error + Send + Sync + 'static>>(
    row: &Row<'_>,
    column: usize,
) -> rusqlite::Result<T> {
    row.get::<_, String>(column)?.parse().map_err(|error| corrupt_column(column, error))
}

fn parsed_option<T>(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<T>>
where
    T: FromStr<Err: Error + Send + Sync + 'static>,
{
    let text: Option<String> = row.get(column)?;
    text.map(|text| text.parse().map_err(|error| corrupt_column(column, error))).transpose()
}
