//! Operations of the fake cluster: one operation per key and one executor per operation.
use super::{
    cluster::{Seen, What},
    serving::json,
};
use ringfence_protocol::{
    ErrorCode, LeaseId, OperationId, OperationState, Problem, RunId,
    body::{ClaimOutcome, CompleteOperation, CreateOperation, Executor, Operation, Page, StartOperation},
    json::from_slice,
};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Operations {
    by_key: BTreeMap<String, (CreateOperation, Operation)>,
    begun_with: BTreeMap<String, OperationId>,
}

impl Operations {
    /// Returns all operations in unspecified order.
    pub(crate) fn all(&self) -> Vec<&Operation> {
        self.by_key.values().map(|(_, operation)| operation).collect()
    }

    /// Simulates another client using the key for a different operation.
    pub(crate) fn take(&mut self, key: &str, request: &CreateOperation) {
        self.claim(key, request).unwrap();
    }

    pub(super) fn serve(&mut self, seen: &Seen, body: &[u8]) -> Result<Vec<u8>, Problem> {
        match seen.what {
            What::Claim => {
                let operation = self.claim(seen.key.as_ref().unwrap(), &from_slice(body)?)?;
                Ok(json(&operation))
            }
            What::FindClaim => {
                let key = seen.target.rsplit_once("key=").unwrap().1;
                let items =
                    self.by_key.get(key).map(|(_, operation)| operation.clone()).into_iter().collect();
                Ok(json(&Page::<Operation> { items, next_cursor: None }))
            }
            What::Begin => self.begin(seen, &from_slice(body)?),
            _ => self.end(seen, body),
        }
    }

    fn claim(&mut self, key: &str, request: &CreateOperation) -> Result<Operation, Problem> {
        if let Some((first, operation)) = self.by_key.get(key) {
            if (&first.action, &first.command) != (&request.action, &request.command) {
                return Err(Problem::new(ErrorCode::FingerprintConflict, "it means something else"));
            }
            return Ok(Operation { outcome: Some(ClaimOutcome::Replayed), ..operation.clone() });
        }
        let id = OperationId::from_bits(self.by_key.len() as u128 + 1);
        let operation = serde_json::json!({
            "id": id, "outcome": null, "state": "queued", "fingerprint": format!("sha256:{}", "ab".repeat(32)),
            "approval": null, "key": key, "tenant": "default", "resource": request.resource, "action": request.action,
            "command": request.command, "expected_version": request.expected_version, "business_key": null, "steps": request.steps,
            "step_keys": [], "undoes": null, "created_by": "orchestrator:planner", "run": null, "lease": null,
            "executor": null, "result": null, "detail": null, "evidence": null, "resolved_by": null,
            "created_at": "2026-01-01T00:00:00.000Z", "started_at": null, "ended_at": null});
        let operation: Operation = serde_json::from_value(operation).unwrap();
        self.by_key.insert(key.to_owned(), (request.clone(), operation.clone()));
        Ok(Operation { outcome: Some(ClaimOutcome::Created), ..operation })
    }

    fn begin(&mut self, seen: &Seen, start: &StartOperation) -> Result<Vec<u8>, Problem> {
        let key = seen.key.clone().unwrap();
        let is_repeated = self.begun_with.contains_key(&key);
        let operation = self.of(&seen.target);
        if operation.state != OperationState::Queued && !is_repeated {
            return Err(Problem::new(ErrorCode::OperationInProgress, "somebody is at it"));
        }
        if !is_repeated {
            let lease = start.lease.unwrap_or(LeaseId::from_bits(1));
            operation.executor = Some(Executor { run: RunId::from_bits(1), lease, by_creator: false });
            operation.state = OperationState::Running;
        }
        let (id, response) = (operation.id, json(operation));
        self.begun_with.insert(key, id);
        Ok(response)
    }

    fn end(&mut self, seen: &Seen, body: &[u8]) -> Result<Vec<u8>, Problem> {
        let operation = self.of(&seen.target);
        if seen.target.ends_with("/complete") {
            let CompleteOperation { state, result } = from_slice(body)?;
            operation.state = state.state();
            operation.result = result;
        } else {
            operation.state = OperationState::Unknown;
        }
        Ok(json(operation))
    }

    fn of(&mut self, target: &str) -> &mut Operation {
        let id: OperationId = target.split('/').nth(3).unwrap().parse().unwrap();
        self.by_key.values_mut().map(|(_, operation)| operation).find(|operation| operation.id == id).unwrap()
    }
}
