//! What an entry of the log is worth recording: the request with what came of it, and everything else that it caused.
//!
//! All nodes must say the same of an entry, also those of different builds: what is new here waits for its feature level, or comes with a
//! new version of what nodes say to each other.
use ringfence_audit::{Sealer, hex};
use ringfence_core::{
    Actor, Command, Denial, Done, Event, Granted, Identity, Intent, IntentReply, Operation, Refusal, Reply,
    Request, RequestKey, WaitEnd, intents::Classes,
};
use ringfence_protocol::{
    Action, ApprovalId, ErrorCode, Fence, LeaseId, OperationId, Principal, Problem, Reason, ResourceId,
    RunId, Scope, Tenant, Timestamp,
    body::{AuditReceipt, AuditRecord, ClaimOutcome, OperationResult, Stage, WriteSetEntry},
};
use std::sync::Arc;

/// What applying an entry gave, on its way to the journal.
#[derive(Debug)]
pub(crate) struct Applied {
    /// The entry's index.
    pub(crate) log_index: u64,
    /// The command in it, encoded; `None` for entries of Raft itself.
    pub(crate) command: Option<bytes::Bytes>,
    /// Who asked.
    pub(crate) who: Option<Identity>,
    /// What came of it.
    pub(crate) came: Came,
    /// What it caused.
    pub(crate) events: Arc<[Event]>,
    /// The retention classes that held when it was applied. So a change of policy is kept as long as what it replaced asked for.
    pub(crate) classes: Classes,
}

impl Applied {
    /// About how many bytes it takes until it is written.
    pub(super) fn weight(&self) -> usize {
        const FIXED: usize = 256;
        self.command.as_ref().map_or(0, bytes::Bytes::len) + FIXED * (self.events.len() + 1)
    }
}

/// What came of a request, as far as it is recorded.
#[derive(Debug, Default)]
pub(crate) enum Came {
    /// Nothing to say.
    #[default]
    Nothing,
    /// It was done.
    Done { replayed: bool, made: Made },
    /// It was refused.
    /// With the operation, if the request named only its approval.
    Refused(Box<Refusal>, Option<OperationId>),
}

/// What a request that was done is about, as its answer says.
#[derive(Debug, Default)]
pub(crate) struct Made {
    tenant: Option<Tenant>,
    run: Option<RunId>,
    lease: Option<LeaseId>,
    fence: Option<Fence>,
    operation: Option<OperationId>,
    approval: Option<ApprovalId>,
    state: Option<&'static str>,
    /// The version that it has now.
    version: Option<u64>,
}

impl Came {
    /// Attributes a decision on an approval to that approval's operation.
    pub(crate) fn about(mut self, operation: Option<OperationId>) -> Self {
        if let Self::Refused(_, known) | Self::Done { made: Made { operation: known, .. }, .. } = &mut self {
            *known = known.or(operation);
        }
        self
    }

    /// Takes from an outcome what is recorded of it: little, as the one who applies does this.
    pub(crate) fn of(reply: &Result<Done, Refusal>) -> Self {
        match reply {
            Ok(Done { reply, replayed }) => {
                Self::Done { replayed: *replayed || is_reused(reply), made: Made::of(reply) }
            }
            Err(refusal) => Self::Refused(Box::new(refusal.clone()), None),
        }
    }
}

/// Whether a claim was given the operation of another key: nothing new was made.
fn is_reused(reply: &Reply) -> bool {
    let Reply::Intent(reply) = reply else { return false };
    let outcome = match &**reply {
        IntentReply::Operation(operation) => operation.outcome,
        IntentReply::Archived(archived) => archived.outcome,
        IntentReply::Approval(_) | IntentReply::Policies(..) | IntentReply::Lease(..) => None,
    };
    outcome == Some(ClaimOutcome::Reused)
}

impl Made {
    fn of(reply: &Reply) -> Self {
        let none = Self::default();
        match reply {
            Reply::Nothing | Reply::Renewals(_) | Reply::Beats(_) => none,
            Reply::Run(of) => Self { run: Some(of.id), state: Some(of.state.as_str()), ..none },
            Reply::Lease(granted) => Self::of_lease(granted),
            Reply::Waiting(waiting) => {
                let of = &waiting.lease;
                Self { run: Some(of.run), lease: Some(of.id), state: Some(of.state.as_str()), ..none }
            }
            Reply::Cancelled(_, of) => Self { lease: *of, ..none },
            Reply::Token(token) => Self { tenant: Some(token.tenant.clone()), ..none },
            Reply::Intent(intent) => Self::of_intent(intent),
        }
    }

    fn of_lease(granted: &Granted) -> Self {
        let of = &granted.lease;
        let state = of.reason.map_or(of.state.as_str(), |reason| reason.as_str());
        Self { run: Some(of.run), lease: Some(of.id), fence: of.fence, state: Some(state), ..Self::default() }
    }

    fn of_intent(intent: &IntentReply) -> Self {
        match intent {
            IntentReply::Operation(of) => Self {
                // Whoever is at it, or was; before that, whoever it was claimed for.
                run: of.executor.map(|executor| executor.run).or(of.run),
                lease: of.executor.map(|executor| executor.lease).or(of.lease),
                operation: Some(of.id),
                approval: of.approval,
                state: Some(of.state.as_str()),
                ..Self::default()
            },
            IntentReply::Archived(of) => {
                Self { operation: Some(of.operation), state: Some(of.state.as_str()), ..Self::default() }
            }
            IntentReply::Approval(of) => Self {
                operation: of.operation_id,
                approval: Some(of.id),
                state: Some(of.state.as_str()),
                ..Self::default()
            },
            IntentReply::Policies(version, _) => Self { version: Some(*version), ..Self::default() },
            IntentReply::Lease(granted, _) => Self::of_lease(granted),
        }
    }
}

/// The records of one entry, in order. Number and hashes are yet to come.
pub(super) fn records(command: Command, applied: Applied, sealer: &Sealer) -> Vec<AuditRecord> {
    let Applied { who, came, events, classes, .. } = applied;
    let at = command.wall;
    let mut records = Vec::new();
    match command.request {
        Request::Client(client) => {
            let mut record = of_operation(at, client.operation, sealer, who.as_ref());
            record.request_id = record.request_id.or(client.request_id);
            say_who_asked(&mut record, who, client.actor);
            say_what_came(&mut record, came);
            if let Some(RequestKey { key, fingerprint }) = client.key {
                record.key_hash = Some(sealer.key_hash(record.tenant.as_ref(), &key));
                // An operation has a fingerprint of its own, which an approver has seen.
                record.fingerprint.get_or_insert_with(|| format!("sha256:{}", hex(&fingerprint)));
            }
            records.push(record);
        }
        Request::Denied(denial) => records.push(of_denial(at, *denial, who)),
        Request::DeniedApproval(denial, approval) => {
            let operation = if let Came::Done { made, .. } = came { made.operation } else { None };
            records.push(AuditRecord { approval: Some(approval), operation, ..of_denial(at, *denial, who) });
        }
        Request::Genesis(_) => records.push(of_the_cluster(at, "cluster.begin", &came, None)),
        Request::AdmitNode(node) => records.push(of_a_node(at, "cluster.admit_node", &came, node)),
        Request::RetireNode(node) => records.push(of_a_node(at, "cluster.retire_node", &came, node)),
        Request::SkipFences => records.push(of_the_cluster(at, "cluster.skip_fences", &came, None)),
        Request::RaiseLevel(level) => {
            records.push(of_the_cluster(at, "cluster.raise_level", &came, Some(format!("level {level}"))));
        }
        Request::Retain(retention) => {
            let text = format!("{} days", retention.days());
            records.push(of_the_cluster(at, "cluster.retain_operations", &came, Some(text)));
        }
        Request::Tick
        | Request::Attend(_)
        | Request::Absent(_)
        | Request::Compare
        | Request::JournalHead(_) => {}
    }
    // A withdrawal accompanies a change of its approval or operation, which has its own record.
    for event in events.iter().filter(|event| !matches!(event, Event::Withdrawn { .. })) {
        let own = records.first_mut().filter(|record| tells(record, event));
        let caused = of_event(at, event);
        match own {
            Some(own) => complete(own, caused),
            None => records.push(caused),
        }
    }
    records.iter_mut().for_each(|record| classify(record, &classes));
    records
}

/// Says for how long policy wants a record kept.
fn classify(record: &mut AuditRecord, classes: &Classes) {
    let Some(tenant) = &record.tenant else { return };
    // Steps have actions of their own, which the record of their operation does not name.
    let action = record.action.as_ref().filter(|_| record.operation.is_none() || record.event == RECEIPT);
    if let Some(class) = classes.of(tenant, scopes_of(record), action) {
        (record.retention, record.keep_until) = (Some(class.name.clone()), Some(class.until(record.at)));
    }
}

/// All that a record is about.
fn scopes_of(record: &AuditRecord) -> &[Scope] {
    if record.resources.is_empty() { record.resource.as_slice() } else { &record.resources }
}

/// Whether it tells of a change to who may do what, or to the cluster itself.
pub(super) fn changes_configuration(record: &AuditRecord) -> bool {
    let kinds = ["cluster.", "policies.", "token."];
    record.stage == Stage::Accepted && kinds.iter().any(|kind| record.event.starts_with(kind))
}

/// Whether the record of a request says what an event would say again.
fn tells(own: &AuditRecord, event: &Event) -> bool {
    if own.event == RECEIPT || own.error.is_some() {
        return false;
    }
    match event {
        // Whoever comes back to the queue may be granted the lease in the same entry, after the answer was made.
        Event::Granted { lease, fence, .. } => own.lease == Some(*lease) && own.fence == Some(*fence),
        // Who says what came of an operation may do so just as its lease runs out.
        Event::Queued { lease, .. } | Event::LeftQueue { lease, .. } | Event::Ended { lease, .. } => {
            own.event.starts_with("lease.") && own.lease == Some(*lease)
        }
        Event::RunOver { run, .. } => own.lease.is_none() && own.run == Some(*run),
        // Who decides on an approval or ends a lease changes an operation beside it.
        Event::Operation { operation, .. } => {
            own.event.starts_with("operation.") && own.operation == Some(*operation)
        }
        Event::Withdrawn { .. } => false,
        Event::Approval { approval, .. } => {
            own.event.starts_with("approval.") && own.approval == Some(*approval)
        }
    }
}

/// Takes over what only the event knows: what the request, which named a lease or an operation, was about, steps included.
fn complete(own: &mut AuditRecord, caused: AuditRecord) {
    if own.resource.is_none() || caused.resources.len() > own.resources.len() {
        (own.resource, own.resources) = (caused.resource, caused.resources);
    }
    own.action = own.action.take().or(caused.action);
    own.run = own.run.or(caused.run);
    own.operation = own.operation.or(caused.operation);
    // What is granted to whoever asks for it did not wait before.
    let from_state = caused.from_state.filter(|_| caused.event != "lease.granted");
    own.from_state = own.from_state.take().or(from_state);
}

/// The most bytes of the evidence for what became of an operation.
const MAX_EVIDENCE: usize = 1024;
/// What a target's receipt is called.
const RECEIPT: &str = "target.receipt";

fn blank(at: Timestamp, stage: Stage, event: &str) -> AuditRecord {
    AuditRecord {
        seq: 0,
        prev: String::new(),
        hash: String::new(),
        at,
        stage,
        event: event.to_owned(),
        tenant: None,
        principal: None,
        run: None,
        request_id: None,
        method: None,
        route: None,
        resource: None,
        resources: Vec::new(),
        action: None,
        lease: None,
        fence: None,
        key_hash: None,
        fingerprint: None,
        from_state: None,
        to_state: None,
        status: None,
        error: None,
        precondition: None,
        changed_fields: Vec::new(),
        provider_reference: None,
        resulting_etag: None,
        operation: None,
        approval: None,
        token: None,
        undoes: None,
        reason: None,
        retention: None,
        keep_until: None,
    }
}

fn of_the_cluster(at: Timestamp, event: &str, came: &Came, to_state: Option<String>) -> AuditRecord {
    let stage = if matches!(came, Came::Refused(..)) { Stage::Rejected } else { Stage::Accepted };
    AuditRecord { to_state, ..blank(at, stage, event) }
}

/// Only the operator changes the members.
fn of_a_node(at: Timestamp, event: &str, came: &Came, node: u64) -> AuditRecord {
    let record = of_the_cluster(at, event, came, Some(format!("node {node}")));
    AuditRecord { principal: operator(), ..record }
}

/// Who asked with the operator's token: no other can have this name.
fn operator() -> Option<Principal> {
    "operator:operator".parse().ok()
}

fn say_who_asked(record: &mut AuditRecord, who: Option<Identity>, actor: Actor) {
    if let Some(who) = who {
        record.run = record.run.or(who.run);
        record.tenant = Some(who.tenant);
        record.principal = Some(who.principal);
    } else if actor == Actor::Operator {
        record.principal = operator();
    }
}

/// A change that a credential of this kind may not ask for, whatever it says.
fn of_denial(at: Timestamp, denial: Denial, who: Option<Identity>) -> AuditRecord {
    let Denial { actor, method, route, request_id } = denial;
    let mut record = asked_for(at, "request.denied", &method, &route);
    (record.stage, record.request_id) = (Stage::Rejected, Some(request_id));
    let forbidden = ErrorCode::Forbidden;
    (record.status, record.error) = (Some(forbidden.status()), Some(forbidden.as_str().to_owned()));
    say_who_asked(&mut record, who, actor);
    record
}

fn say_what_came(record: &mut AuditRecord, came: Came) {
    match came {
        Came::Nothing => {}
        Came::Done { replayed, made } => {
            record.stage = match (replayed, made.state) {
                // A receipt says by itself how far it is.
                _ if record.event == RECEIPT => record.stage,
                (true, _) => Stage::Replayed,
                (false, Some("waiting")) => Stage::Attempted,
                (false, Some("approved")) => Stage::Approved,
                _ if ends_an_operation(&record.event) => Stage::Completed,
                (false, _) => Stage::Accepted,
            };
            record.tenant = made.tenant.or(record.tenant.take());
            record.run = record.run.or(made.run);
            record.lease = made.lease.or(record.lease);
            record.fence = made.fence.or(record.fence);
            record.operation = made.operation.or(record.operation);
            record.approval = made.approval.or(record.approval);
            record.to_state = made.state.map(str::to_owned);
            record.resulting_etag = record.resulting_etag.take().or(made.version.and_then(tag));
        }
        Came::Refused(refusal, operation) => {
            record.operation = record.operation.or(operation);
            let problem = Problem::from(*refusal);
            record.stage = Stage::Rejected;
            // Whoever looks an operation up finds the attempts too that its key kept from becoming another one.
            record.operation = record.operation.or(problem.operation);
            record.status = Some(problem.status);
            record.error = Some(problem.error.as_str().to_owned());
        }
    }
}

/// Whether a request says what came of something that had begun.
fn ends_an_operation(event: &str) -> bool {
    matches!(event, "operation.complete" | "operation.resolve")
}

fn set_resources(record: &mut AuditRecord, write_set: &[WriteSetEntry]) {
    set_scopes(record, write_set.iter().map(|entry| entry.scope.clone()).collect());
}

fn set_scopes(record: &mut AuditRecord, scopes: Vec<Scope>) {
    record.resource = scopes.first().cloned();
    if scopes.len() > 1 {
        record.resources = scopes;
    }
}

fn asked_for(at: Timestamp, event: &str, method: &str, route: &str) -> AuditRecord {
    let (method, route) = (Some(method.to_owned()), Some(route.to_owned()));
    AuditRecord { method, route, ..blank(at, Stage::Accepted, event) }
}

/// What was asked for about operations, approvals and policies: what it is about, never the command.
fn of_intent(at: Timestamp, intent: Intent) -> AuditRecord {
    let about = |event, route, operation| AuditRecord {
        operation: Some(operation),
        ..asked_for(at, event, "POST", route)
    };
    let judged = |event, route, approval| AuditRecord {
        approval: Some(approval),
        ..asked_for(at, event, "POST", route)
    };
    match intent {
        Intent::Claim { fingerprint, wish, .. } => AuditRecord {
            resource: Some(wish.resource.scope()),
            action: Some(wish.action),
            fingerprint: Some(fingerprint.to_string()),
            undoes: wish.undoes,
            precondition: wish.expected_version.and_then(|version| version.as_str().parse().ok()),
            ..asked_for(at, "operation.create", "POST", "/v1/operations")
        },
        Intent::Start { operation, .. } => {
            about("operation.start", "/v1/operations/{operation}/start", operation)
        }
        Intent::Complete { operation, ending } => {
            let route = "/v1/operations/{operation}/complete";
            with_result(about("operation.complete", route, operation), ending.result)
        }
        Intent::Cancel { operation } => {
            about("operation.cancel", "/v1/operations/{operation}/cancel", operation)
        }
        Intent::Doubt { operation, doubt } => AuditRecord {
            provider_reference: doubt.reference,
            ..about("operation.unknown", "/v1/operations/{operation}/unknown", operation)
        },
        Intent::Resolve { operation, resolution } => {
            let route = "/v1/operations/{operation}/resolve";
            let record = with_result(about("operation.resolve", route, operation), resolution.result);
            AuditRecord { reason: Some(beginning(resolution.evidence.as_str())), ..record }
        }
        Intent::PutPolicies { expected, .. } | Intent::PutPoliciesV2 { expected, .. } => AuditRecord {
            precondition: tag(expected),
            ..asked_for(at, "policies.put", "PUT", "/v1/policies")
        },
        Intent::Approve { approval, fingerprint, .. } => AuditRecord {
            fingerprint: Some(fingerprint.to_string()),
            ..judged("approval.approve", "/v1/approvals/{approval}/approve", approval)
        },
        Intent::Deny { approval, reason } => AuditRecord {
            reason: words(Some(reason)),
            ..judged("approval.deny", "/v1/approvals/{approval}/deny", approval)
        },
        Intent::Allow { id, run, scopes, actions, count, .. } => {
            let actions =
                actions.list().map(|list| list.iter().map(Action::as_str).collect::<Vec<_>>().join(", "));
            let reason = Some(format!("{count} operations at most: {}", actions.as_deref().unwrap_or("any")));
            let record = judged("approval.allow", "/v1/approvals", id);
            let mut record = AuditRecord { run: Some(run), reason, ..record };
            set_scopes(&mut record, scopes);
            record
        }
    }
}

/// A version of the cluster's own, as those of targets are written.
fn tag(version: u64) -> Option<Reason> {
    version.to_string().parse().ok()
}

fn words(text: Option<Reason>) -> Option<String> {
    text.map(|text| text.as_str().to_owned())
}

/// As much of a text as a record takes.
fn beginning(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_EVIDENCE)].to_owned()
}

/// What came back from the service, without its body.
fn with_result(record: AuditRecord, result: Option<OperationResult>) -> AuditRecord {
    let Some(OperationResult { status, reference, .. }) = result else { return record };
    AuditRecord { status, provider_reference: reference, ..record }
}

/// What was asked for, and where.
fn of_operation(at: Timestamp, operation: Operation, sealer: &Sealer, who: Option<&Identity>) -> AuditRecord {
    let asked = |event, method: &str, route: &str| asked_for(at, event, method, route);
    match operation {
        Operation::CreateRun { id, .. } => {
            AuditRecord { run: Some(id), ..asked("run.create", "POST", "/v1/runs") }
        }
        Operation::EndRun { run, revoke, reason } => {
            let (event, route) = if revoke {
                ("run.revoke", "/v1/runs/{run}/revoke")
            } else {
                ("run.end", "/v1/runs/{run}/end")
            };
            AuditRecord { run: Some(run), reason: words(Some(reason)), ..asked(event, "POST", route) }
        }
        Operation::Acquire { run, write_set, break_glass, .. } => {
            let event = if break_glass.is_some() { "lease.break_glass" } else { "lease.acquire" };
            let reason = words(break_glass.map(|emergency| emergency.reason));
            let mut record = AuditRecord { run, reason, ..asked(event, "POST", "/v1/leases") };
            set_resources(&mut record, &write_set);
            record
        }
        Operation::Renew { lease, .. } => {
            AuditRecord { lease: Some(lease), ..asked("lease.renew", "POST", "/v1/leases/{lease}/renew") }
        }
        Operation::RenewMany { .. } => asked("lease.renew_many", "POST", "/v1/leases/renew"),
        Operation::Heartbeat { run, .. } => {
            AuditRecord { run: Some(run), ..asked("run.heartbeat", "POST", "/v1/runs/{run}/heartbeat") }
        }
        Operation::Release { lease } => {
            AuditRecord { lease: Some(lease), ..asked("lease.release", "DELETE", "/v1/leases/{lease}") }
        }
        Operation::Cancel { run, .. } => {
            AuditRecord { run, ..asked("lease.cancel", "POST", "/v1/leases/cancel") }
        }
        Operation::RevokeLease { lease, fence, reason } => AuditRecord {
            lease: Some(lease),
            fence: Some(fence),
            reason: words(Some(reason)),
            ..asked("lease.revoke", "POST", "/v1/leases/{lease}/revoke")
        },
        Operation::CreateToken { id, tenant, .. } => {
            AuditRecord { tenant, token: Some(id), ..asked("token.create", "POST", "/v1/tokens") }
        }
        Operation::RevokeToken { id } => {
            AuditRecord { token: Some(id), ..asked("token.revoke", "DELETE", "/v1/tokens/{token}") }
        }
        Operation::Receipt(receipt) => {
            let key = receipt.idempotency_key.as_ref();
            let key_hash = key.map(|key| sealer.key_hash(who.map(|who| &who.tenant), key.as_str()));
            AuditRecord { key_hash, ..of_receipt(at, *receipt) }
        }
        Operation::Intent(intent) => of_intent(at, *intent),
    }
}

/// What a target did, in its own words.
fn of_receipt(at: Timestamp, receipt: AuditReceipt) -> AuditRecord {
    AuditRecord {
        request_id: words(receipt.request_id),
        method: words(receipt.method),
        route: words(receipt.route),
        resource: Some(receipt.resource.scope()),
        action: receipt.action,
        run: receipt.run,
        lease: receipt.lease,
        fence: receipt.fence,
        operation: receipt.operation,
        fingerprint: words(receipt.fingerprint),
        from_state: receipt.from_state.map(|state| state.as_str().to_owned()),
        to_state: receipt.to_state.map(|state| state.as_str().to_owned()),
        status: receipt.status,
        error: words(receipt.error),
        precondition: receipt.precondition,
        changed_fields: receipt.changed_fields,
        provider_reference: receipt.provider_reference,
        resulting_etag: receipt.resulting_etag,
        ..blank(at, receipt.stage, RECEIPT)
    }
}

/// What came about without being what the request itself was about.
fn of_event(at: Timestamp, event: &Event) -> AuditRecord {
    let lease = |name, lease: &LeaseId, run: &RunId, fence: Option<Fence>, states: (&str, &str)| {
        let record = blank(at, Stage::Completed, name);
        let mut record =
            AuditRecord { lease: Some(*lease), run: Some(*run), fence, ..between(record, states) };
        set_resources(&mut record, event.write_set());
        record
    };
    let mut record = match event {
        Event::Granted { lease: id, run, fence, .. } => {
            lease("lease.granted", id, run, Some(*fence), ("waiting", "held"))
        }
        Event::Queued { lease: id, run, .. } => lease("lease.queued", id, run, None, ("", "waiting")),
        Event::LeftQueue { lease: id, run, why, .. } => {
            lease("lease.left_queue", id, run, None, ("waiting", left(*why)))
        }
        Event::Ended { lease: id, run, fence, reason, .. } => {
            lease("lease.ended", id, run, Some(*fence), ("held", reason.as_str()))
        }
        Event::RunOver { run, state, .. } => {
            let record = between(blank(at, Stage::Completed, "run.over"), ("active", state.as_str()));
            AuditRecord { run: Some(*run), ..record }
        }
        Event::Operation { operation, run, resources, action, from, to, .. } => {
            let states = (from.map_or("", |from| from.as_str()), to.as_str());
            let record = between(blank(at, Stage::Completed, "operation.changed"), states);
            let (operation, action) = (Some(*operation), Some(action.clone()));
            let mut record = AuditRecord { operation, action, run: *run, ..record };
            set_scopes(&mut record, resources.iter().map(ResourceId::scope).collect());
            record
        }
        Event::Withdrawn { .. } => unreachable!("withdrawals are not recorded"),
        Event::Approval { approval, operation, run, resources, state, .. } => {
            let record = between(blank(at, Stage::Completed, "approval.changed"), ("", state.as_str()));
            let (approval, operation, run) = (Some(*approval), *operation, *run);
            let mut record = AuditRecord { approval, operation, run, ..record };
            set_scopes(&mut record, resources.iter().map(ResourceId::scope).collect());
            record
        }
    };
    record.tenant = Some(event.tenant().clone());
    record
}

fn between(record: AuditRecord, (from, to): (&str, &str)) -> AuditRecord {
    let from_state = Some(from.to_owned()).filter(|from| !from.is_empty());
    AuditRecord { from_state, to_state: Some(to.to_owned()), ..record }
}

const fn left(why: WaitEnd) -> &'static str {
    match why {
        WaitEnd::TimedOut => "timed_out",
        WaitEnd::Canceled => "canceled",
        WaitEnd::Abandoned => "abandoned",
        WaitEnd::RunEnded => "run_ended",
    }
}

/// What a record can be looked up by.
pub(super) fn lookup_keys(record: &AuditRecord, sealer: &Sealer) -> Vec<u64> {
    let Some(tenant) = &record.tenant else { return Vec::new() };
    let mut keys = vec![by_tenant(sealer, tenant)];
    keys.extend(record.run.map(|run| by_run(sealer, tenant, run)));
    keys.extend(scopes_of(record).iter().map(|scope| by_scope(sealer, tenant, scope.as_str())));
    keys.extend(record.operation.map(|operation| by_operation(sealer, tenant, operation)));
    let written = record.resource.as_ref().filter(|_| tells_of_a_write(record));
    keys.extend(written.map(|scope| by_write(sealer, tenant, scope.as_str())));
    keys
}

/// Whether a target says here which version it has since.
fn tells_of_a_write(record: &AuditRecord) -> bool {
    record.event == RECEIPT && record.stage == Stage::Completed && record.resulting_etag.is_some()
}

pub(super) fn by_tenant(sealer: &Sealer, tenant: &Tenant) -> u64 {
    sealer.lookup_key(0, tenant, &[])
}

pub(super) fn by_run(sealer: &Sealer, tenant: &Tenant, run: RunId) -> u64 {
    sealer.lookup_key(1, tenant, &run.bits().to_le_bytes())
}

pub(super) fn by_scope(sealer: &Sealer, tenant: &Tenant, scope: &str) -> u64 {
    sealer.lookup_key(2, tenant, scope.as_bytes())
}

pub(super) fn by_operation(sealer: &Sealer, tenant: &Tenant, operation: OperationId) -> u64 {
    sealer.lookup_key(3, tenant, &operation.bits().to_le_bytes())
}

/// By this the last write to a resource is found, however much else has been asked of it since.
pub(super) fn by_write(sealer: &Sealer, tenant: &Tenant, resource: &str) -> u64 {
    sealer.lookup_key(4, tenant, resource.as_bytes())
}

/// Whether the record concerns a scope: what it is about contains it.
pub(super) fn concerns(record: &AuditRecord, scope: &Scope) -> bool {
    let mut scopes = record.resource.iter().chain(&record.resources);
    scopes.any(|of| of.contains(scope))
}
