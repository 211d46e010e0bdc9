//! Records a slot of an intent store in the cluster, under the key that today's SDKs derive for it.
//!
//! A store has only a digest of each command. So the operation gets a command of its own with that digest, which the SDKs
//! compare with their call. Each step starts from the operation's state, so an import can be repeated.
use super::{
    row::{NOT_IMPORTED, Row, find},
    stores::{NOT_STORED, Records, Slot},
};
use ringfence_client::{Client, Error};
use ringfence_protocol::{
    Action, ErrorCode, LeaseId, OperationState, Reason,
    api::{
        CancelReason, CompleteOperation, CreateOperation, DoubtOperation, Ending, Json, Operation,
        OperationResult,
    },
    fingerprint::canonical,
    idempotency::IdempotencyKey,
    problem::Category,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fmt::Display;

/// The SDKs recognize an imported operation by its action.
const ACTION: &str = "import_slot";
pub(super) const SCOPE: &str = "imported/slots";

pub(super) struct Importer<'a> {
    pub(super) client: &'a Client,
    pub(super) lease: LeaseId,
    pub(super) cluster: &'a str,
    pub(super) tenant: &'a str,
}

/// A call that has started, or must not. Without an ending, its outcome is unknown.
struct StoredCall {
    digest: Option<String>,
    ending: Option<CompleteOperation>,
}

impl StoredCall {
    /// A call loses its digest if only its earlier operation had that, and has been retired since.
    fn is_imported_as(&self, operation: &Operation) -> bool {
        let command = operation.command.as_ref().map(Json::value).unwrap_or_default();
        operation.action.as_str() == ACTION
            && self.digest.as_ref().is_none_or(|own| command["digest"] == *own)
    }
}

fn sha256_of(prefix: &str, value: &Value) -> String {
    hex::encode(Sha256::new_with_prefix(prefix).chain_update(canonical(value).unwrap_or_default()).finalize())
}

/// Returns an operation's fingerprint with an empty tenant, as a store has it.
fn digest_of(operation: &Operation) -> String {
    let call = json!({
        "tenant": "", "resource": operation.resource, "action": operation.action, "command": operation.command,
    });
    format!("sha256:{}", sha256_of("ringfence/fingerprint/1\n", &call))
}

fn ending_of(operation: &Operation) -> Option<CompleteOperation> {
    let state = [Ending::Succeeded, Ending::Failed].into_iter().find(|it| it.state() == operation.state)?;
    Some(CompleteOperation { state, result: operation.result.clone() })
}

/// Returns the ending of a command that a person has denied or canceled, which never runs in its slot.
fn refusal_of(operation: &Operation) -> Option<CompleteOperation> {
    let is_refused =
        matches!(operation.cancel_reason, Some(CancelReason::ApprovalDenied | CancelReason::Requested));
    let body = Json::from(&json!(format!("{} was denied or canceled; use a new slot", operation.id)));
    let result = OperationResult { body: Some(body), ..OperationResult::default() };
    is_refused.then_some(CompleteOperation { state: Ending::Failed, result: Some(result) })
}

fn invalid(error: impl Display) -> Error {
    Error::Invalid(error.to_string())
}

impl Importer<'_> {
    pub(super) async fn import(&self, slot: &Slot) -> Row {
        let name = slot
            .action
            .as_ref()
            .map_or_else(|| slot.name.clone(), |action| format!("{action}/{}", slot.name));
        let imported = match &slot.action {
            Some(action) => self.import_call(action, slot).await,
            None => Ok(None),
        };

        match imported {
            Ok(Some(operation)) => {
                let is_lost = operation
                    .result
                    .as_ref()
                    .and_then(|it| it.reference.as_ref())
                    .is_some_and(|it| it.as_str() == NOT_STORED);
                let detail = if is_lost {
                    format!("{}, without its result", operation.id)
                } else {
                    operation.id.to_string()
                };
                Row::new(name, operation.state.as_str(), detail)
            }
            Ok(None) => {
                let key = slot.records.iter().find_map(|records| records.key.as_deref());
                Row::new(name, "not_started", format!("key {}", key.unwrap_or("-")))
            }
            Err(error) if error.code() == Some(ErrorCode::KeyRetired) => {
                Row::new(name, "retired", "the slot is past its retention, and never runs again")
            }
            Err(error) => Row::new(name, NOT_IMPORTED, error.to_string()),
        }
    }

    async fn import_call(&self, action: &Action, slot: &Slot) -> Result<Option<Operation>, Error> {
        let Some(call) = self.stored_call(action, &slot.records).await? else { return Ok(None) };
        let hash = sha256_of("", &json!([action, slot.name]));
        let key = IdempotencyKey::from_text(&format!("once-{hash}")).map_err(invalid)?;
        let api = self.client.api();

        let mut operation = match find(self.client, key.as_str()).await? {
            Some(found) if call.is_imported_as(&found) => found,
            Some(found) => {
                let id = found.id;
                return Err(invalid(format!(
                    "{id} has the slot for a call outside this store; check both effects"
                )));
            }
            None => {
                let command =
                    Json::from(&json!({"action": action, "slot": slot.name, "digest": call.digest}));
                let resource = format!("{SCOPE}/{hash}").parse().map_err(invalid)?;
                let request = CreateOperation::new(resource, ACTION.parse().map_err(invalid)?, Some(command));
                api.create_operation(&request, key).await?.body
            }
        };

        // The start fails with the reason if the operation awaits approval or was canceled.
        if operation.has_not_begun() || operation.state == OperationState::Canceled {
            operation = api.start_operation(operation.id, Some(self.lease), None).await?.body;
        }
        match call.ending {
            Some(ending) if !operation.state.is_terminal() => {
                self.complete(&operation, ending).await.map(Some)
            }
            None if operation.state == OperationState::Running => {
                let detail =
                    Some(Reason::shortened("the intent store shows a start, but no ending in this cluster"));
                Ok(Some(
                    api.doubt_operation(operation.id, &DoubtOperation { detail, reference: None })
                        .await?
                        .body,
                ))
            }
            Some(_) | None => Ok(Some(operation)),
        }
    }

    async fn complete(
        &self,
        operation: &Operation,
        mut ending: CompleteOperation,
    ) -> Result<Operation, Error> {
        let api = self.client.api();
        match api.complete_operation(operation.id, &ending).await {
            // A store can hold a larger result than the cluster.
            Err(error) if error.problem().is_some_and(|it| it.category == Category::Invalid) => {
                let reference = Some(Reason::shortened(NOT_STORED));
                ending.result = Some(OperationResult { reference, ..OperationResult::default() });
                Ok(api.complete_operation(operation.id, &ending).await?.body)
            }
            completed => Ok(completed?.body),
        }
    }

    /// Combines a slot's records with the operation under its random key. Returns `None` if the slot is still open.
    async fn stored_call(&self, action: &Action, sets: &[Records]) -> Result<Option<StoredCall>, Error> {
        let is_own = |records: &&Records| {
            records.binding.cluster.as_deref().is_none_or(|cluster| cluster == self.cluster)
                && records.binding.tenant.as_deref().is_none_or(|tenant| tenant == self.tenant)
        };

        let mut own: Vec<_> = sets.iter().filter(is_own).collect();
        own.sort_by_key(|records| (records.binding.command.is_none(), !records.has_started));
        for records in own {
            if let Some(call) = self.own_call(action, records).await? {
                return Ok(Some(call));
            }
        }

        // A rebuilt cluster, whose effect has happened, looks like a second one, whose effect has not.
        let foreign = sets.iter().find(|records| records.has_started);
        Ok(foreign.map(|records| StoredCall { digest: records.binding.command.clone(), ending: None }))
    }

    async fn own_call(&self, action: &Action, records: &Records) -> Result<Option<StoredCall>, Error> {
        let (digest, ending) = (records.binding.command.clone(), records.ending.clone());
        if digest.is_some() && ending.is_some() {
            return Ok(Some(StoredCall { digest, ending }));
        }

        let earlier = match find(self.client, records.key.as_deref().unwrap_or_default()).await {
            Err(error) if error.code() == Some(ErrorCode::KeyRetired) => None,
            found => found?,
        };
        let is_same =
            |it: &Operation| it.action == *action && digest.as_ref().is_none_or(|own| *own == digest_of(it));
        let Some(earlier) = earlier.filter(is_same) else {
            // An ending without a digest can be that of any cluster and command.
            return Ok(records.has_started.then_some(StoredCall { digest, ending: None }));
        };

        if earlier.state == OperationState::Running && ending.is_none() {
            return Err(invalid(format!("{} is running; stop the program, and import again", earlier.id)));
        }
        let digest = Some(digest_of(&earlier));
        if earlier.has_not_begun() || earlier.state == OperationState::Canceled {
            // A restore can take an operation back to before its start.
            let ending = refusal_of(&earlier).filter(|_| !records.has_started);
            return Ok((records.has_started || ending.is_some()).then_some(StoredCall { digest, ending }));
        }
        Ok(Some(StoredCall { digest, ending: ending.or_else(|| ending_of(&earlier)) }))
    }
}
