//! Operation records in sled, and their indexes. Every record has finished, because the store rejects external effects.
use super::rows::{Rows, ordered, realm_key};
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
use base64::{Engine, prelude::BASE64_STANDARD};
use ringfence_protocol::{
    Action, Fence, Fingerprint, LeaseId, OperationId, OperationState, Principal, ResourceId, RunId,
    id::ClusterId,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, io};

#[derive(Serialize, Deserialize)]
struct Row {
    principal: Principal,
    key: Box<str>,
    fingerprint: Fingerprint,
    resource: ResourceId,
    action: Action,
    business_key: Option<Box<str>>,
    state: OperationState,
    reused: bool,
    holder: (RunId, LeaseId, Fence),
    approval: Option<OperationId>,
    reference: Option<Box<str>>,
    version: Option<u64>,
    changed_fields: Vec<String>,
    response: Response,
    ended_unix_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Response {
    Stored { status: u16, headers: Vec<(String, String)>, base64: String },
    TooLarge,
    Retired,
}

impl Row {
    fn of(record: Record) -> Self {
        Self {
            principal: record.id.principal,
            key: record.id.key,
            fingerprint: record.fingerprint,
            resource: record.request.resource,
            action: record.request.action,
            business_key: record.business_key,
            state: record.state,
            reused: record.outcome == Outcome::Reused,
            holder: (record.holder.run, record.holder.lease, record.holder.fence),
            approval: record.approval,
            reference: record.reference,
            version: record.made.map(Version::get),
            changed_fields: record.changed_fields,
            response: match record.response {
                StoredResponse::Kept(WriteResponse { status, headers, body }) => {
                    Response::Stored { status, headers, base64: BASE64_STANDARD.encode(body) }
                }
                StoredResponse::TooLarge => Response::TooLarge,
                StoredResponse::Retired | StoredResponse::Nothing => Response::Retired,
            },
            ended_unix_ms: record.ended_unix_ms,
        }
    }

    fn into_record(self, realm: &Realm) -> sled::Result<Record> {
        let (run, lease, fence) = self.holder;
        Ok(Record {
            id: RecordId { realm: realm.clone(), principal: self.principal, key: self.key },
            fingerprint: self.fingerprint,
            request: Request { resource: self.resource, action: self.action },
            business_key: self.business_key,
            state: self.state,
            outcome: if self.reused { Outcome::Reused } else { Outcome::Created },
            holder: Holder { run, lease, fence },
            begun: 1,
            deadline_unix_ms: None,
            approval: self.approval,
            reference: self.reference,
            made: self.version.and_then(Version::new),
            changed_fields: self.changed_fields,
            response: match self.response {
                Response::Stored { status, headers, base64 } => {
                    let body = BASE64_STANDARD
                        .decode(base64)
                        .map_err(|error| io::Error::other(error.to_string()))?;
                    StoredResponse::Kept(WriteResponse { status, headers, body })
                }
                Response::TooLarge => StoredResponse::TooLarge,
                Response::Retired => StoredResponse::Retired,
            },
            unstored_headers: Vec::new(),
            ended_unix_ms: self.ended_unix_ms,
        })
    }
}

/// Has no terminator, so that it also serves as a prefix.
fn record_key(realm: &Realm, principal: &Principal, key: &str) -> String {
    realm_key("records", realm, &[principal]) + key
}

/// Returns the keys of a record's index rows. The value of each is the record's end time and key.
fn index_keys(record: &Record) -> impl Iterator<Item = String> {
    let (RecordId { realm, principal, key }, Request { resource, action }) = (&record.id, &record.request);
    let business = record.business_key.as_ref().filter(|_| record.holds_business_key());
    let version = record.made.filter(|_| !record.changed_fields.is_empty());
    let ended = record.ended_unix_ms.filter(|_| matches!(record.response, StoredResponse::Kept(_)));
    [
        business.map(|business| realm_key("business", realm, &[resource, action, business])),
        record.approval.map(|approval| realm_key("approvals", realm, &[&approval, key])),
        version.map(|version| {
            realm_key("changes", realm, &[resource, &ordered(u64::MAX - version.get()), principal, key])
        }),
        ended.map(|at| realm_key("responses", realm, &[&ordered(at), principal, key])),
    ]
    .into_iter()
    .flatten()
}

impl Rows {
    fn record_at(&mut self, realm: &Realm, key: &str) -> sled::Result<Option<Record>> {
        self.get::<Row>(key)?.map(|row| row.into_record(realm)).transpose()
    }

    fn by_index(&mut self, realm: &Realm, index: &str) -> sled::Result<Option<Record>> {
        self.get::<(u64, String)>(index)?.map_or(Ok(None), |(_, key)| self.record_at(realm, &key))
    }
}

impl Records for Rows {
    type Error = sled::Error;

    fn history(&mut self) -> sled::Result<History> {
        let mut history: History = self.get("history")?.unwrap_or_default();
        let prefix = super::rows::key("incarnations", &[]);
        for row in self.scan_fields::<_, serde::de::IgnoredAny>(&prefix) {
            history.clusters.push(row?.0);
        }
        Ok(history)
    }

    fn set_history(&mut self, history: &History) -> sled::Result<()> {
        self.put("history", history)
    }

    fn visit(&mut self, cluster: ClusterId, visitor: &mut dyn FnMut(Record)) -> sled::Result<()> {
        let prefix = super::rows::key("records", &[&cluster]);
        for row in self.scan_fields::<_, Row>(&prefix) {
            let (tenant, row) = row?;
            visitor(row.into_record(&Realm { cluster, tenant })?);
        }
        Ok(())
    }

    fn find(&mut self, id: &RecordId) -> sled::Result<Option<Record>> {
        self.record_at(&id.realm, &record_key(&id.realm, &id.principal, &id.key))
    }

    fn find_by_business_key(
        &mut self,
        realm: &Realm,
        request: &Request,
        business_key: &str,
    ) -> sled::Result<Option<Record>> {
        self.by_index(
            realm,
            &realm_key("business", realm, &[&request.resource, &request.action, &business_key]),
        )
    }

    fn unresolved_on(&mut self, _: &Realm, _: &ResourceId, _: &RecordId) -> sled::Result<Option<Record>> {
        Ok(None)
    }

    fn unknown_at(&mut self, _: &Realm, _: u64, _: u32) -> sled::Result<Vec<Record>> {
        Ok(Vec::new())
    }

    fn approval_consumer(
        &mut self,
        realm: &Realm,
        approval: OperationId,
        key: &str,
    ) -> sled::Result<Option<RecordId>> {
        Ok(self.by_index(realm, &realm_key("approvals", realm, &[&approval, &key]))?.map(|record| record.id))
    }

    fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> sled::Result<Vec<String>> {
        let newest: sled::Result<Vec<(u64, String)>> =
            self.scan(&realm_key("changes", realm, &[resource])).take(MAX_CHANGES.into()).collect();
        let mut fields = BTreeSet::new();
        for (_, key) in newest? {
            let Some(row) = self.get::<Row>(&key)?.filter(|row| row.version > Some(version.get())) else {
                break;
            };
            fields.extend(row.changed_fields);
        }
        Ok(fields.into_iter().collect())
    }

    fn save(&mut self, record: &Record) -> sled::Result<()> {
        self.delete(&record.id)?;
        let key = record_key(&record.id.realm, &record.id.principal, &record.id.key);
        index_keys(record)
            .try_for_each(|index| self.put(&index, &(record.ended_unix_ms.unwrap_or(0), &key)))?;
        self.put(&key, &Row::of(record.clone()))
    }

    fn delete(&mut self, id: &RecordId) -> sled::Result<()> {
        if let Some(record) = self.find(id)? {
            index_keys(&record).for_each(|index| self.remove(&index));
            self.remove(&record_key(&id.realm, &id.principal, &id.key));
        }
        Ok(())
    }

    fn retire_before(&mut self, realm: &Realm, ended_unix_ms: u64) -> sled::Result<u64> {
        let due = self.due(&realm_key("responses", realm, &[]), ended_unix_ms)?;
        for (_, key) in &due {
            if let Some(record) = self.record_at(realm, key)? {
                self.save(&Record { response: StoredResponse::Retired, ..record })?;
            }
        }
        Ok(due.len() as u64)
    }
}
