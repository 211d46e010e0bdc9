//! `ringfence audit explain`: the history of one operation.
//!
//! The history comes from the audit journal, which outlasts the replicated state. The steps, key and result
//! come from the state while it retains the operation.
use super::{
    records::{RECEIPT, for_each_record, is_same_command, state_of, step_fingerprint},
    rows::{HEADER, row},
};
use crate::shared::{
    failure::Failure,
    show::{Output, columns, optional, print_result, wire_name},
};
use ringfence_client::{AuditFilter, Client};
use ringfence_protocol::{
    ErrorCode, Fingerprint, LeaseId, OperationId, Scope,
    api::{AuditRecord, Operation, OperationResult, Stage},
};
use serde::Serialize;
use std::collections::BTreeSet;

/// An operation as reconstructed from the journal.
#[derive(Debug, Serialize)]
struct Explanation {
    operation: OperationId,
    /// The `Idempotency-Key`, while the cluster retains the operation. The journal stores only its hash.
    key: Option<String>,
    /// The result that the executor reported.
    result: Option<OperationResult>,
    /// The creation record, with the requester, action, key hash and fingerprint.
    claimed: AuditRecord,
    /// The last recorded state.
    state: Option<String>,
    /// The receipts that targets sent.
    receipts: Vec<AuditRecord>,
    /// All related records, in sequence order.
    records: Vec<AuditRecord>,
}

pub(super) async fn explain(client: &Client, operation: OperationId, how: Output) -> Result<(), Failure> {
    let mut records = Vec::new();
    let about = AuditFilter { operation: Some(operation), ..AuditFilter::default() };
    for_each_record(client, about, |record| records.push(record)).await?;
    let is_claim =
        |record: &&AuditRecord| record.event == "operation.create" && record.stage != Stage::Rejected;
    let claimed = records.iter().find(is_claim).cloned();
    let claimed = claimed.ok_or_else(|| {
        Failure::Local(format!(
            "the audit journal has no creation record for {operation}; check the ID, the tenant \
             and the retention period. A backup has no journal, so a restored cluster cannot explain earlier operations"
        ))
    })?;
    let known = fetch_operation(client, operation).await?;
    let steps = known.as_ref().map(steps).unwrap_or_default();
    let resources: BTreeSet<&Scope> = claimed.resource.iter().chain(steps.iter().map(|(of, _)| of)).collect();
    let (mut unnamed, mut others) = (Vec::new(), SimilarOperations::default());
    for resource in resources {
        let about = AuditFilter { resource: Some(resource.clone()), ..AuditFilter::default() };
        for_each_record(client, about, |record| {
            others.note(&record, &claimed);
            let is_unnamed =
                record.event == RECEIPT && record.operation.is_none() && record.seq > claimed.seq;
            if is_unnamed && (is_same_command(&record, &claimed) || matches_step(&steps, &record)) {
                unnamed.push(record);
            }
        })
        .await?;
    }
    let own: BTreeSet<_> = records.iter().filter_map(|record| record.lease).collect();
    unnamed.retain(|record| {
        record.lease.is_none_or(|lease| own.contains(&lease) || !others.leases.contains(&lease))
    });
    records.append(&mut unnamed);
    records.sort_by_key(|record| record.seq);
    let explained = Explanation::of(operation, known, claimed, records);
    print_result(how, &explained, || explained.text())
}

/// Other operations with the same command. Writes under their leases are attributed to them.
#[derive(Debug, Default)]
struct SimilarOperations {
    operations: BTreeSet<OperationId>,
    leases: BTreeSet<LeaseId>,
}

impl SimilarOperations {
    fn note(&mut self, record: &AuditRecord, claimed: &AuditRecord) {
        let Some(operation) = record.operation.filter(|operation| Some(*operation) != claimed.operation)
        else {
            return;
        };
        if record.event == "operation.create"
            && record.stage != Stage::Rejected
            && is_same_command(record, claimed)
        {
            self.operations.insert(operation);
        }
        if record.event != RECEIPT && self.operations.contains(&operation) {
            self.leases.extend(record.lease);
        }
    }
}

/// Fetches the operation, or returns `None` if the cluster no longer retains it.
async fn fetch_operation(client: &Client, operation: OperationId) -> Result<Option<Operation>, Failure> {
    match client.api().operation(operation).await {
        Ok(found) => Ok(Some(found.body)),
        Err(error) if error.code() == Some(ErrorCode::NotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the resource and fingerprint of each step. A receipt may identify only the step, not its
/// operation.
fn steps(operation: &Operation) -> Vec<(Scope, Fingerprint)> {
    let steps = operation.steps.iter();
    steps.filter_map(|step| Some((step.resource.scope(), step_fingerprint(operation, step)?))).collect()
}

fn matches_step(steps: &[(Scope, Fingerprint)], receipt: &AuditRecord) -> bool {
    let print = receipt.fingerprint.as_deref().and_then(|print| print.parse().ok());
    steps.iter().any(|(resource, step)| receipt.resource.as_ref() == Some(resource) && print == Some(*step))
}

impl Explanation {
    fn of(
        operation: OperationId,
        known: Option<Operation>,
        claimed: AuditRecord,
        records: Vec<AuditRecord>,
    ) -> Self {
        let receipts = records.iter().filter(|record| record.event == RECEIPT).cloned().collect();
        let state = records.iter().filter_map(state_of).next_back().map(str::to_owned);
        let (key, result) = known.map(|known| (known.key, known.result)).unzip();
        Self { operation, key, result: result.flatten(), claimed, state, receipts, records }
    }

    fn text(&self) -> String {
        let claimed = &self.claimed;
        let result = self.result.iter().map(|result| {
            format!("{} (reported by the executor)", serde_json::to_string(result).unwrap_or_default())
        });
        let came_back: Vec<String> = result.chain(self.receipts.iter().map(describe_receipt)).collect();
        let came_back = if came_back.is_empty() { "not reported".to_owned() } else { came_back.join("; ") };
        let given = |record: &AuditRecord| {
            let why = record.reason.as_ref()?;
            Some(format!("{}, {}: {why}", record.event, optional(record.principal.as_ref())))
        };
        let why: Vec<_> = self.records.iter().filter_map(given).map(|why| ("why", why)).collect();
        let facts = [
            ("operation", format!("{} {}", self.operation, optional(self.state.as_ref()))),
            (
                "what",
                format!("{} {}", optional(claimed.action.as_ref()), optional(claimed.resource.as_ref())),
            ),
            (
                "who",
                format!(
                    "{}, run {}{}",
                    optional(claimed.principal.as_ref()),
                    optional(claimed.run.as_ref()),
                    claimed.job.as_ref().map(|job| format!(" ({job})")).unwrap_or_default()
                ),
            ),
            ("key", optional(self.key.as_ref().or(claimed.key_hash.as_ref()))),
            ("fingerprint", optional(claimed.fingerprint.as_ref())),
            ("result", came_back),
        ];
        let facts: Vec<String> =
            facts.iter().chain(&why).map(|(name, fact)| format!("{name:<12} {fact}")).collect();
        let records = columns(HEADER, self.records.iter().map(row).collect());
        format!("{}\n\n{records}", facts.join("\n"))
    }
}

/// Summarizes a receipt in one line.
fn describe_receipt(receipt: &AuditRecord) -> String {
    let mut said = format!("{} by {}", wire_name(&receipt.stage), optional(receipt.principal.as_ref()));
    let details = [
        ("status", receipt.status.map(|status| status.to_string())),
        ("reference", receipt.provider_reference.as_ref().map(ToString::to_string)),
        ("new version", receipt.resulting_etag.as_ref().map(ToString::to_string)),
        ("error", receipt.error.clone()),
    ];
    for (what, detail) in details {
        if let Some(detail) = detail {
            said.push_str(&format!(", {what} {detail}"));
        }
    }
    said
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_receipt_can_match_only_a_step_of_a_stored_operation() {
        let (other, at) = (format!("sha256:{}", "0".repeat(64)), "2026-01-01T00:00:00Z");
        let step = json!({"resource": "release/a", "action": "deploy", "command": 1,
            "compensation": {"action": "deploy", "command": 0}});
        let operation = json!({"id": OperationId::from_bits(1), "state": "succeeded", "fingerprint": other,
            "key": "k", "tenant": "default", "resource": "release/all", "action": "move", "steps": [step],
            "step_keys": [], "created_by": "orchestrator:planner", "created_at": at});
        let steps = steps(&from_value(operation).unwrap());

        let matches = |resource: &str, fingerprint: &str| {
            let receipt = json!({"seq": 1, "prev": "", "hash": "", "resources": [], "changed_fields": [], "at": at,
                "stage": "completed", "event": RECEIPT, "resource": resource, "fingerprint": fingerprint});
            matches_step(&steps, &from_value(receipt).unwrap())
        };
        let own = steps[0].1.to_string();
        assert!(matches("release/a", &own));
        assert!(!matches("release/b", &own) && !matches("release/a", &other));
    }
}
