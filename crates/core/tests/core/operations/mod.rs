//! Operations, approvals and policies: tests of individual rules and of random approval sequences.
mod agreement;
mod approvals;
mod archive;
mod extent;
mod freeze;
mod lifecycle;
mod names;
mod policies;
mod recovery;
mod sequences;
mod superseded;
mod uncached;
mod volume;

use crate::{
    histories::fingerprint,
    world::{World, entry, key},
};
use ringfence_core::{
    Actor, OperationRefusal, OperationReply, OperationRequest, Refusal, Reply, RequestKind, StoredOperation,
    Success,
};
use ringfence_protocol::{
    ApprovalId, LeaseId, Mode, OperationId, RunId,
    api::{self, Approval, CreateOperation, Json, Policies, WriteSetEntry},
};
use serde_json::{Value, json};

const HOUR: u64 = 3_600_000;
/// Default retention of ended operations.
const WEEK_MS: u64 = 7 * 24 * HOUR;

/// A fixture with two planners, one run each, and approvers.
pub(super) struct Stage {
    pub(super) world: World,
    pub(super) planner: Actor,
    pub(super) other: Actor,
    pub(super) admin: Actor,
    pub(super) approver: Actor,
    pub(super) run: RunId,
    pub(super) lease: LeaseId,
}

impl Stage {
    pub(super) fn new() -> Self {
        Self::in_world(World::new())
    }

    fn in_world(mut world: World) -> Self {
        let planner = world.token("default", "orchestrator", "planner");
        let other = world.token("default", "orchestrator", "other");
        let admin = world.token("default", "admin", "root");
        let approver = world.token("default", "approver", "alice");
        let run = world.create_run(planner, 24 * HOUR);
        let lease = world.acquire(run, &releases(), HOUR).unwrap().id;
        Self { world, planner, other, admin, approver, run, lease }
    }

    pub(super) fn ask(
        &mut self,
        actor: Actor,
        name: Option<&str>,
        request: OperationRequest,
    ) -> Result<Success, Refusal> {
        let request_key = name.map(|name| key(name, 0));
        let done = self.world.ask(actor, request_key, RequestKind::Operation(Box::new(request))).reply;
        self.world.state.check_invariants().unwrap();
        done
    }

    /// Builds a claim with new IDs and a fingerprint derived from the command.
    pub(super) fn claiming(&mut self, spec: CreateOperation) -> OperationRequest {
        let id = self.world.id();
        let meaning = spec.command.as_ref().map_or(0, |command| {
            command
                .as_str()
                .bytes()
                .fold(7_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()))
        });
        OperationRequest::Claim {
            id: OperationId::from_bits(id),
            approval: ApprovalId::from_bits(id),
            fingerprint: fingerprint(meaning),
            spec: Box::new(spec),
        }
    }

    /// Claims with a key.
    pub(super) fn claim(
        &mut self,
        actor: Actor,
        name: &str,
        spec: CreateOperation,
    ) -> Result<api::Operation, Refusal> {
        let claim = self.claiming(spec);
        self.ask(actor, Some(name), claim).map(operation)
    }

    pub(super) fn start(&mut self, actor: Actor, id: OperationId) -> Result<api::Operation, Refusal> {
        let lease = Some(self.lease);
        self.ask(actor, None, OperationRequest::Start { operation: id, lease }).map(operation)
    }

    /// Starts an operation and ends its lease before an outcome is reported.
    pub(super) fn leave_in_doubt(&mut self) -> OperationId {
        let run = Actor::Run(self.run);
        let claimed = self.claim(run, "in doubt", deploy("a")).unwrap();
        self.start(run, claimed.id).unwrap();
        self.world.tick(HOUR);
        claimed.id
    }

    pub(super) fn complete(
        &mut self,
        actor: Actor,
        id: OperationId,
        state: api::Ending,
    ) -> Result<api::Operation, Refusal> {
        let ending = Box::new(api::CompleteOperation { state, result: None });
        self.ask(actor, None, OperationRequest::Complete { operation: id, ending }).map(operation)
    }

    pub(super) fn approve(&mut self, actor: Actor, operation: &api::Operation) -> Result<Approval, Refusal> {
        let request = OperationRequest::Approve {
            approval: operation.approval.unwrap(),
            fingerprint: operation.fingerprint,
            valid_for_ms: 600_000,
        };
        self.ask(actor, None, request).map(approval)
    }

    pub(super) fn put(&mut self, expected: u64, policies: &Value) -> Result<Success, Refusal> {
        let policies: Policies = serde_json::from_value(policies.clone()).unwrap();
        self.ask(self.admin, None, OperationRequest::PutPolicies { expected, policies: Box::new(policies) })
    }

    pub(super) fn operation(&self, id: OperationId) -> api::Operation {
        here(self.world.state.read_operation(&self.world.state.subject(&self.planner).unwrap(), id))
    }
}

/// Unwraps an operation that has not been archived.
pub(crate) fn here(found: Result<StoredOperation, Refusal>) -> api::Operation {
    let Ok(StoredOperation::Here(operation)) = found else { panic!("{found:?}") };
    *operation
}

/// Returns a write set that does not block other runs.
pub(super) fn releases() -> [WriteSetEntry; 4] {
    ["release/prod-eu", "release/us", "release/a", "release/b"].map(|scope| entry(scope, Mode::Optimistic))
}

pub(super) fn operation(done: Success) -> api::Operation {
    let Reply::Operation(reply) = done.reply else { panic!("{done:?}") };
    let OperationReply::Operation(operation) = *reply else { panic!("{reply:?}") };
    operation
}

pub(super) fn approval(done: Success) -> Approval {
    let Reply::Operation(reply) = done.reply else { panic!("{done:?}") };
    let OperationReply::Approval(approval) = *reply else { panic!("{reply:?}") };
    approval
}

/// Builds a request to deploy `artifact`.
pub(super) fn deploy(artifact: &str) -> CreateOperation {
    operation_spec(
        &json!({"resource": "release/prod-eu", "action": "deploy", "command": {"artifact": artifact}}),
    )
}

pub(super) fn operation_spec(body: &Value) -> CreateOperation {
    serde_json::from_value(body.clone()).unwrap()
}

/// Returns a request after a change to its fields.
fn with(mut spec: CreateOperation, change: impl FnOnce(&mut CreateOperation)) -> CreateOperation {
    change(&mut spec);
    spec
}

pub(super) fn operation_refusal<T: std::fmt::Debug>(result: Result<T, Refusal>) -> OperationRefusal {
    let Err(Refusal::Operation(refusal)) = result else { panic!("{result:?}") };
    if let OperationRefusal::Rule(_, cause) = *refusal { *cause } else { *refusal }
}

/// Returns an arbitrary step command.
pub(super) fn command() -> Json {
    Json::from(&json!({"to": 1}))
}
