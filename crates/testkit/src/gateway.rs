//! The commands that a gateway sends in transparent mode.
use crate::world::World;
use ringfence_core::{Actor, GatewayRequest, Refusal, Reply, Request, RequestKind, WriteIds, level};
use ringfence_protocol::{
    ApprovalId, LeaseId, OperationId, Problem, RunId, TokenId,
    api::{Operation, OperationResult, TokenRole},
    gateway::{
        AttemptEffect, AttemptOutcome, CanceledRequest, CheckRules, Extent, GatewayDeliveries,
        GatewayObservations, GatewayReport, GatewayStatus, GatewayWait, GatewayWrite, InspectedObject,
        Inspection, InspectionDepth, ObjectState, Observation, ReadCheck, ReadDelivery, ReadKind,
        WriteDelivery, WriteEffect, WriteRules, WriteWait,
    },
};
use serde_json::json;

pub const GATEWAY: Actor = Actor::Token(TokenId::from_bits(999));
const TIMEOUT_MS: u64 = 14_000;
pub const SETTLE_MS: u64 = 5000;

/// Creates a cluster with a gateway, and two runs of the tenant `t`.
pub fn world() -> (World, [RunId; 2]) {
    world_at(level::CAUSES)
}

pub fn world_at(level: u32) -> (World, [RunId; 2]) {
    let mut world = World::new();
    world.apply(Request::RaiseLevel(level)).reply.unwrap();
    create_token(&mut world);
    let planner = world.token("t", "orchestrator", "planner");
    let runs = [(); 2].map(|()| world.create_run(planner, 3_600_000));
    (world, runs)
}

/// Creates the token [`GATEWAY`].
pub fn create_token(world: &mut World) {
    let create = RequestKind::CreateToken {
        id: TokenId::from_bits(999),
        tenant: "t".parse().ok(),
        role: TokenRole::Gateway,
        name: "gateway".parse().unwrap(),
        secret_hash: [9; 32],
    };
    world.ask(Actor::Operator, None, create).reply.unwrap();
}

/// One request of a client, at a gateway.
#[derive(Debug, Clone)]
pub struct ClientWrite {
    pub run: RunId,
    pub write: GatewayWrite,
}

impl ClientWrite {
    /// Creates an overwrite without a key. `request` must be unique, and equal `content` makes requests identical.
    pub fn new(run: RunId, request: u64, resource: &str, content: u64) -> Self {
        let claim = json!({
            "key": format!("key-{request}"), "resource": resource, "action": "update", "command": {"$gateway": content},
            "needs_approval": false, "needs_subtree": false,
        });
        let write = GatewayWrite {
            review: None,
            commits: None,
            positions_of: None,
            invocation: None,
            claim: serde_json::from_value(claim).unwrap(),
            has_key: false,
            identity: format!("sha256:{content:064x}").parse().unwrap(),
            route: "PUT /api".parse().unwrap(),
            rules: WriteRules {
                effect: WriteEffect::Modify,
                read_check: ReadCheck::IfRead,
                is_resendable: false,
                deduplicates: false,
                covers_children: false,
                settle_ms: Some(SETTLE_MS),
            },
            request,
            step: 0,
            operation: None,
            attempt: 0,
            timeout_ms: TIMEOUT_MS,
            resend_within_ms: 0,
            needs_grant: false,
            withdrawal: None,
            deliveries: Vec::new(),
            check: None,
            inspection: None,
            upstream_key: None,
            lock: None,
        };
        Self { run, write }
    }

    #[must_use]
    pub const fn with_effect(mut self, effect: WriteEffect) -> Self {
        let is_repeatable = matches!(effect, WriteEffect::Replace);
        (self.write.rules.effect, self.write.rules.is_resendable) = (effect, is_repeatable);
        self.write.resend_within_ms = if is_repeatable { 86_400_000 } else { 0 };
        self
    }

    /// Makes it the write of an object with a validator, on an upstream that rejects unseen changes.
    #[must_use]
    pub fn inspected(mut self) -> Self {
        let (extent, max_depth) = (Extent::Object, InspectionDepth::State);
        self.write.check =
            Some(CheckRules { extent, max_depth, rejects_unseen: true, ..CheckRules::default() });
        self
    }

    /// Adds the object's validator to the next step. `None` stands for a missing object.
    pub fn found(&mut self, version: u64, validator: Option<u64>) {
        let state = validator.map_or(ObjectState::Missing, ObjectState::Version);
        self.write.inspection = Some(Inspection {
            version: Some(version),
            depth: InspectionDepth::State,
            objects: vec![InspectedObject { state, ..InspectedObject::default() }],
            pin: Some(validator.map(|validator| validator.to_string()).unwrap_or_default()),
            ..Inspection::default()
        });
    }

    /// Returns the command of the next step. Its IDs depend on nothing but the request and the step.
    pub fn next_step(&mut self) -> GatewayRequest {
        self.write.attempt = self.write.request * 100 + u64::from(self.write.step);
        let bits = 1_000_000 + u128::from(self.write.attempt);
        let ids = WriteIds {
            fingerprint: self.write.identity,
            operation: OperationId::from_bits(bits),
            approval: ApprovalId::from_bits(bits),
            lease: LeaseId::from_bits(bits),
        };
        let command = GatewayRequest::Write(self.run, Box::new(self.write.clone()), ids);
        self.write.step += 1;
        self.write.inspection = None;
        command
    }

    /// Applies a command of this request, and keeps the operation that it returns.
    pub fn apply(
        &mut self,
        world: &mut World,
        command: GatewayRequest,
    ) -> Result<GatewayStatus, Box<Problem>> {
        let status =
            call(world, command).map_err(|refusal| Box::new(ringfence_messages::problem(refusal)))?;
        if let Some(Operation { id, key, .. }) = &status.operation {
            (self.write.operation, self.write.claim.key) = (Some(*id), key.clone());
        }
        Ok(status)
    }

    pub fn step(&mut self, world: &mut World) -> Result<GatewayStatus, Box<Problem>> {
        let command = self.next_step();
        self.apply(world, command)
    }

    /// Returns the state of a wait, as a node would.
    pub fn wait(&self, world: &World, wait: WriteWait) -> Option<WriteWait> {
        let identity = (!self.write.has_key).then_some(self.write.identity);
        let request = GatewayWait {
            operation: Some(wait.operation),
            request: self.write.request,
            identity,
            wait_ms: 0,
        };
        world.state.write_wait(self.run, &request, world.log_ms)
    }

    pub fn report(&self, world: &mut World, outcome: AttemptOutcome) -> Option<GatewayStatus> {
        self.report_with(world, outcome, None)
    }

    pub fn report_with(
        &self,
        world: &mut World,
        outcome: AttemptOutcome,
        effect: Option<AttemptEffect>,
    ) -> Option<GatewayStatus> {
        let report = GatewayReport {
            operation: self.write.operation?,
            resource: self.write.claim.resource.clone(),
            attempt: Some(self.write.attempt),
            outcome,
            result: OperationResult::default(),
            effect,
            changes: Vec::new(),
            read_positions: None,
            demand: None,
        };
        call(world, GatewayRequest::Report(report)).ok()
    }

    pub fn confirm(&self, world: &mut World, was_sent: bool) {
        let (run, identity, operation) = (self.run, self.write.identity, self.write.operation.unwrap());
        call(
            world,
            GatewayRequest::Deliver(GatewayDeliveries {
                writes: vec![WriteDelivery {
                    run,
                    identity,
                    operation,
                    was_sent,
                    request: Some(self.write.request),
                }],
                ..GatewayDeliveries::default()
            }),
        )
        .unwrap();
    }

    /// Cancels the request without disconnecting, as an MCP host does.
    pub fn cancel(&self, world: &mut World) {
        let canceled = vec![CanceledRequest { run: self.run, request: self.write.request }];
        call(world, GatewayRequest::Deliver(GatewayDeliveries { canceled, ..GatewayDeliveries::default() }))
            .unwrap();
    }
}

pub fn call(world: &mut World, request: GatewayRequest) -> Result<GatewayStatus, Refusal> {
    let reply = world.ask(GATEWAY, None, RequestKind::Gateway(Box::new(request))).reply?.reply;
    let Reply::Gateway(status) = reply else { panic!("no gateway status: {reply:?}") };
    Ok(*status)
}

fn sample(world: &mut World, run: RunId, resource: &str) -> Option<u64> {
    let read =
        json!({"resource": resource, "route": "GET /api", "despite_unknown": true, "is_tracked": true});
    call(world, GatewayRequest::Read(run, serde_json::from_value(read).unwrap())).unwrap().read_version
}

/// Makes a read that shows its client a state.
pub fn observe(world: &mut World, run: RunId, resource: &str, state: ObjectState) {
    let version = sample(world, run, resource).unwrap();
    let items = vec![Observation::new(resource.parse().unwrap(), ReadKind::Read, state)];
    call(world, GatewayRequest::Observe(GatewayObservations { run, version, items })).unwrap();
}

/// Makes a read that reaches its client, without an observation of the object's state.
pub fn read(world: &mut World, run: RunId, resource: &str) {
    if let Some(version) = sample(world, run, resource) {
        let delivery = ReadDelivery { run, resource: resource.parse().unwrap(), version, is_partial: false };
        call(
            world,
            GatewayRequest::Deliver(GatewayDeliveries {
                reads: vec![delivery],
                ..GatewayDeliveries::default()
            }),
        )
        .unwrap();
    }
}
