//! Conversion of applied log entries to audit records: the request, its outcome and its side effects.
//!
//! All nodes must produce identical records, even across versions. A change here must be gated on a feature
//! level or a new peer protocol version.
mod command;
mod events;
mod gateway;
mod job;
mod job_names;
pub(super) mod keys;

pub(crate) use command::QueuedCommand;
pub(crate) use job_names::JobNames;

use crate::upgrade;
use ringfence_audit::RecordCipher;
use ringfence_core::{
    Actor, ClientRequest, Command, Denial, Event, Features, GrantedLease, Identity, OperationReply,
    OperationRequest, Recovery, Refusal, Reply, Request, RequestKey, RequestKind, RetentionClasses,
    SessionRequest, Success,
};
use ringfence_protocol::{
    Action, ApprovalId, ErrorCode, Fence, LeaseId, OperationId, Principal, Reason, RunId, Scope, Tenant,
    Timestamp,
    api::{AuditReceipt, AuditRecord, ClaimOutcome, OperationResult, Stage, WriteSetEntry},
    refusal::Cause,
};
use ringfence_protocol::{
    api::ChangeOrigin,
    refusal::{OperationRefusal, WriteCause},
};
use std::{borrow::Cow, sync::Arc};

/// An applied log entry and its results, queued for the journal.
#[derive(Debug)]
pub(crate) struct AppliedEntry {
    /// The entry's index.
    pub(crate) log_index: u64,
    /// The command, or `None` for Raft's internal entries.
    pub(crate) command: Option<QueuedCommand>,
    /// The feature level at which the entry was applied.
    pub(crate) level: u32,
    /// The caller.
    pub(crate) who: Option<Identity>,
    /// The request's outcome.
    pub(crate) came: AuditOutcome,
    /// The events that the entry caused.
    pub(crate) events: Arc<[Event]>,
    /// The retention classes in force when the entry was applied. A policy change is therefore retained under
    /// the policy it replaced.
    pub(crate) classes: RetentionClasses,
    /// The names of the jobs whose runs the entry concerns.
    pub(crate) job_names: JobNames,
}

impl AppliedEntry {
    /// Estimates the memory used while queued, in bytes.
    pub(super) fn estimated_bytes(&self) -> usize {
        const FIXED: usize = 256;
        let outcomes = if let AuditOutcome::Each(each) = &self.came { each.len() } else { 1 };
        self.command.as_ref().map_or(0, QueuedCommand::estimated_bytes)
            + FIXED * (self.events.len() + outcomes)
    }
}

/// The audited part of a request's outcome.
#[derive(Debug, Default)]
pub(crate) enum AuditOutcome {
    /// There is no outcome to record.
    #[default]
    Nothing,
    /// The request succeeded.
    Done { replayed: bool, made: ReplySummary },
    /// The request was rejected. Includes the operation if the request named only its approval.
    Refused(Box<Refusal>, Option<OperationId>),
    /// The caller and the outcome of each of several renewals.
    Each(Vec<(Option<Identity>, Self)>),
}

/// The audited fields of a successful response.
#[derive(Debug, Default)]
pub(crate) struct ReplySummary {
    tenant: Option<Tenant>,
    run: Option<RunId>,
    lease: Option<LeaseId>,
    fence: Option<Fence>,
    operation: Option<OperationId>,
    approval: Option<ApprovalId>,
    state: Option<&'static str>,
    /// The resulting version.
    version: Option<u64>,
    /// The idempotency key of a job's write to a guard.
    write_key: Option<String>,
}

impl AuditOutcome {
    /// Attributes a decision on an approval to that approval's operation.
    pub(crate) fn with_operation(mut self, operation: Option<OperationId>) -> Self {
        if let Self::Refused(_, known) | Self::Done { made: ReplySummary { operation: known, .. }, .. } =
            &mut self
        {
            *known = known.or(operation);
        }
        self
    }

    /// Extracts the audited fields of an outcome. Runs on the apply path, so it must be cheap.
    pub(crate) fn of(reply: &Result<Success, Refusal>) -> Self {
        match reply {
            Ok(Success { reply, replayed }) => {
                Self::Done { replayed: *replayed || is_reused(reply), made: ReplySummary::of(reply) }
            }
            Err(refusal) => Self::Refused(Box::new(refusal.clone()), None),
        }
    }
}

/// Returns whether a claim reused an operation created under another key.
fn is_reused(reply: &Reply) -> bool {
    let Reply::Operation(reply) = reply else { return false };
    let outcome = match &**reply {
        OperationReply::Operation(operation) => operation.outcome,
        OperationReply::Archived(archived) => archived.outcome,
        OperationReply::Approval(_) | OperationReply::Policies(..) => None,
    };
    outcome == Some(ClaimOutcome::Reused)
}

impl ReplySummary {
    fn of(reply: &Reply) -> Self {
        let none = Self::default();
        match reply {
            Reply::Nothing | Reply::Renewals(_) | Reply::Beats(_) | Reply::Each(_) => none,
            Reply::History(update) => {
                let write =
                    update.entry.as_ref().filter(|entry| entry.sends > 0 && entry.operation.is_none());
                Self { write_key: write.map(|entry| entry.key.clone()), ..none }
            }
            Reply::Run(of) => Self { run: Some(of.id), state: Some(of.state.as_str()), ..none },
            Reply::Lease(granted) => Self::of_lease(granted),
            Reply::Waiting(waiting) => {
                let of = &waiting.lease;
                Self { run: Some(of.run), lease: Some(of.id), state: Some(of.state.as_str()), ..none }
            }
            Reply::Cancelled(_, of) => Self { lease: *of, ..none },
            Reply::Token(token) => Self { tenant: Some(token.tenant.clone()), ..none },
            Reply::Operation(reply) => Self::of_operation_reply(reply),
            Reply::Gateway(status) if status.operation.is_none() => {
                Self { operation: status.wait.map(|wait| wait.operation), ..none }
            }
            Reply::Gateway(status) => Self {
                fence: status.fence,
                ..status.operation.as_ref().map(Self::of_operation).unwrap_or_default()
            },
        }
    }

    fn of_operation(of: &ringfence_protocol::api::Operation) -> Self {
        Self {
            // Prefer the current or last executor, then the run that the operation was claimed for.
            run: of.executor.map(|executor| executor.run).or(of.run),
            lease: of.executor.map(|executor| executor.lease).or(of.lease),
            operation: Some(of.id),
            approval: of.approval,
            state: Some(of.state.as_str()),
            ..Self::default()
        }
    }

    fn of_lease(granted: &GrantedLease) -> Self {
        let of = &granted.lease;
        let state = of.reason.map_or(of.state.as_str(), |reason| reason.as_str());
        Self { run: Some(of.run), lease: Some(of.id), fence: of.fence, state: Some(state), ..Self::default() }
    }

    fn of_operation_reply(reply: &OperationReply) -> Self {
        match reply {
            OperationReply::Operation(of) => Self::of_operation(of),
            OperationReply::Archived(of) => {
                Self { operation: Some(of.operation), state: Some(of.state.as_str()), ..Self::default() }
            }
            OperationReply::Approval(of) => Self {
                operation: of.operation_id,
                approval: Some(of.id),
                state: Some(of.state.as_str()),
                ..Self::default()
            },
            OperationReply::Policies(version, _) => Self { version: Some(*version), ..Self::default() },
        }
    }
}

/// Builds an entry's records in order, without sequence numbers or hashes. A cause stands for its record's `reason`.
/// `records` is an empty buffer.
pub(super) fn records<'a>(
    command: Command,
    applied: AppliedEntry,
    cipher: &RecordCipher,
    records: &'a mut Vec<AuditRecord>,
) -> impl Iterator<Item = (AuditRecord, Option<Cause>)> + use<'a> {
    let AppliedEntry { level, who, mut came, events, classes, job_names, .. } = applied;
    let at = command.wall;
    let (mut creation, mut step) = (None, None);
    match command.request {
        Request::Client(client) if gateway::is_unaudited(&client.operation) => {}
        Request::Client(client) => {
            step = gateway::WriteStep::of(&client.operation, &came, &events);
            let write_key =
                if let AuditOutcome::Done { made, .. } = &mut came { made.write_key.take() } else { None };
            records.extend(client_records(at, client, who, came, cipher));
            if Features::at(level).audits_write_keys()
                && let Some(key) = write_key
            {
                records[0].key_hash = Some(cipher.key_hash(records[0].tenant.as_ref(), &key));
            }
            creation = step.as_ref().and_then(|step| step.complete(&mut records[0]));
        }
        Request::Renewals(renewals) => {
            let each = if let AuditOutcome::Each(each) = came { each } else { Vec::new() };
            for (renewal, (who, came)) in renewals.into_iter().zip(each) {
                records.extend(client_records(at, renewal.request(), who, came, cipher));
            }
        }
        Request::Denied(denial) => {
            let approval = denial.approval;
            let operation =
                if let AuditOutcome::Done { made, .. } = came { approval.and(made.operation) } else { None };
            records.push(AuditRecord { approval, operation, ..denial_record(at, *denial, who) });
        }
        Request::Genesis(_) => records.push(cluster_record(at, "cluster.begin", &came, None)),
        Request::AdmitNode(node) => records.push(membership_record(at, "cluster.admit_node", &came, node)),
        Request::RetireNode(node) => records.push(membership_record(at, "cluster.retire_node", &came, node)),
        Request::SkipFences => records.push(cluster_record(at, "cluster.skip_fences", &came, None)),
        Request::RaiseLevel(level) => {
            records.push(cluster_record(at, "cluster.raise_level", &came, Some(format!("level {level}"))));
        }
        Request::Retain(retention) => records.push(retention_record(at, &came, retention.days())),
        Request::Tick
        | Request::ExpireArchived(_)
        | Request::RefreshArchivedJob(_)
        | Request::AdvanceWebhook(..)
        | Request::Attend(_)
        | Request::Absent(_)
        | Request::Presence(_)
        | Request::Deadlocks(_)
        | Request::AdvanceFences
        | Request::Compare
        | Request::JournalHead(_) => {}
    }
    for event in &*events {
        events::add(event, (at, level), step.is_some(), creation.as_mut(), records);
    }
    for record in creation.iter_mut().chain(records.iter_mut()) {
        classify(record, &classes);
        job_names.add_to(record);
    }
    let mut cause = step.and_then(|step| store_rejection(&mut records[0], step.rejection?, level));
    let records = records.drain(..).map(move |record| (record, cause.take()));
    creation.map(|record| (record, None)).into_iter().chain(records)
}

/// Returns the cause to store with the record of a rejected write. An old entry's record gets a sentence instead.
fn store_rejection(record: &mut AuditRecord, refusal: Refusal, level: u32) -> Option<Cause> {
    if let Refusal::Operation(of_operation) = &refusal
        && let OperationRefusal::Write(write) = &**of_operation
        && !matches!(write.cause, WriteCause::NeverRead(..))
        && write.cause.unseen_change().is_some_and(|change| change.origin == ChangeOrigin::Outside)
    {
        record.from_state = Some("changed_outside".into());
    }
    record.reason = upgrade::rejection_sentence(&refusal, level);
    record.reason.is_none().then(|| Cause::of(refusal))
}

/// Builds the record of a client's request, and the receipt that a gateway's report implies.
fn client_records(
    at: Timestamp,
    client: ClientRequest,
    who: Option<Identity>,
    came: AuditOutcome,
    cipher: &RecordCipher,
) -> impl Iterator<Item = AuditRecord> {
    let receipt =
        gateway::receipt(at, &client.operation).filter(|_| matches!(came, AuditOutcome::Done { .. }));
    let mut record = request_record(at, client.operation, cipher, who.as_ref());
    record.request_id = record.request_id.or(client.request_id);
    set_caller(&mut record, who, client.actor);
    set_outcome(&mut record, came);
    if let Some(RequestKey { key, fingerprint }) = client.key {
        record.key_hash = Some(cipher.key_hash(record.tenant.as_ref(), &key));
        // Keep an operation's own fingerprint, which is the one that the approver saw.
        record.fingerprint.get_or_insert_with(|| fingerprint_text(&fingerprint));
    }
    let receipt = receipt.map(|receipt| AuditRecord {
        tenant: record.tenant.clone(),
        principal: record.principal.clone(),
        run: record.run,
        lease: record.lease,
        ..receipt
    });
    std::iter::once(record).chain(receipt)
}

/// Takes one allocation, because every node builds this for every request with a key.
fn fingerprint_text(fingerprint: &[u8; 32]) -> String {
    let mut digits = [0; 64];
    hex::encode_to_slice(fingerprint, &mut digits).expect("each byte has two digits");
    ["sha256:", str::from_utf8(&digits).expect("hex digits are ASCII")].concat()
}

/// Sets a record's retention class and deadline from policy.
fn classify(record: &mut AuditRecord, classes: &RetentionClasses) {
    let Some(tenant) = &record.tenant else { return };
    // An operation's steps have their own actions, which its record does not list.
    let action = record.action.as_ref().filter(|_| record.operation.is_none() || record.event == RECEIPT);
    if let Some(class) = classes.of(tenant, record.scopes(), action) {
        (record.retention, record.keep_until) = (Some(class.name.clone()), Some(class.until(record.at)));
    }
}

/// Returns whether a record is an accepted change to the cluster, policies or tokens.
pub(super) fn changes_configuration(record: &AuditRecord) -> bool {
    let kinds = ["cluster.", "policies.", "token."];
    record.stage == Stage::Accepted && kinds.iter().any(|kind| record.event.starts_with(kind))
}

/// Maximum recorded length of the evidence for an operation's resolution, in bytes.
const MAX_EVIDENCE_BYTES: usize = 1024;
/// Event name of a target's receipt.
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
        lease_details: None,
        changes: Vec::new(),
        change_count: None,
        change_scopes: Vec::new(),
        conflicts: Vec::new(),
        job: None,
    }
}

fn retention_record(at: Timestamp, came: &AuditOutcome, days: impl std::fmt::Display) -> AuditRecord {
    cluster_record(at, "cluster.retain_operations", came, Some(format!("{days} days")))
}

fn cluster_record(at: Timestamp, event: &str, came: &AuditOutcome, to_state: Option<String>) -> AuditRecord {
    let stage = if matches!(came, AuditOutcome::Refused(..)) { Stage::Rejected } else { Stage::Accepted };
    AuditRecord { to_state: to_state.map(Cow::Owned), ..blank(at, stage, event) }
}

/// Builds the record for a membership change, which only the operator can make.
fn membership_record(at: Timestamp, event: &str, came: &AuditOutcome, node: u64) -> AuditRecord {
    let record = cluster_record(at, event, came, Some(format!("node {node}")));
    AuditRecord { principal: operator(), ..record }
}

/// Returns the principal reserved for the operator token.
fn operator() -> Option<Principal> {
    "operator:operator".parse().ok()
}

fn set_caller(record: &mut AuditRecord, who: Option<Identity>, actor: Actor) {
    if let Some(who) = who {
        record.run = record.run.or(who.run);
        record.tenant = Some(who.tenant);
        record.principal = Some(who.principal);
    } else if actor == Actor::Operator {
        record.principal = operator();
    }
}

/// Builds the record for a request that this kind of credential is never permitted to make.
fn denial_record(at: Timestamp, denial: Denial, who: Option<Identity>) -> AuditRecord {
    let Denial { actor, method, route, request_id, .. } = denial;
    let mut record = http_record(at, "request.denied", method, route);
    (record.stage, record.request_id) = (Stage::Rejected, Some(request_id));
    let forbidden = ErrorCode::Forbidden;
    (record.status, record.error) = (Some(forbidden.status()), Some(forbidden.as_str().to_owned()));
    set_caller(&mut record, who, actor);
    record
}

fn set_outcome(record: &mut AuditRecord, came: AuditOutcome) {
    match came {
        AuditOutcome::Nothing | AuditOutcome::Each(_) => {}
        AuditOutcome::Done { replayed, made } => {
            record.stage = match (replayed, made.state) {
                // A receipt carries its own stage.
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
            record.to_state = made.state.map(Cow::Borrowed).or(record.to_state.take());
            record.resulting_etag = record.resulting_etag.take().or(made.version.and_then(version_etag));
        }
        AuditOutcome::Refused(refusal, operation) => {
            record.operation = record.operation.or(operation);
            record.stage = Stage::Rejected;
            // A query for an operation also returns the attempts that were rejected because of its key.
            record.operation = record.operation.or(refusal.operation());
            record.status = Some(refusal.code().status());
            record.error = Some(refusal.code().as_str().to_owned());
        }
    }
}

/// Returns whether a request reports the outcome of a started operation.
fn ends_an_operation(event: &str) -> bool {
    matches!(event, "operation.complete" | "operation.resolve")
}

fn set_resources(record: &mut AuditRecord, write_set: &[WriteSetEntry]) {
    match write_set {
        [only] => record.resource = Some(only.scope.clone()),
        all => set_scopes(record, all.iter().map(|entry| entry.scope.clone()).collect()),
    }
}

fn set_scopes(record: &mut AuditRecord, scopes: Vec<Scope>) {
    record.resource = scopes.first().cloned();
    if scopes.len() > 1 {
        record.resources = scopes;
    }
}

fn http_record(
    at: Timestamp,
    event: &str,
    method: impl Into<Cow<'static, str>>,
    route: impl Into<Cow<'static, str>>,
) -> AuditRecord {
    let (method, route) = (Some(method.into()), Some(route.into()));
    AuditRecord { method, route, ..blank(at, Stage::Accepted, event) }
}

/// Returns the event and the route of a recovery.
const fn recovery_names(recovery: Recovery) -> (&'static str, &'static str) {
    match recovery {
        Recovery::Requeue => ("operation.requeue", "/v1/operations/{operation}/requeue"),
        Recovery::Resume => ("operation.resume", "/v1/operations/{operation}/resume"),
        Recovery::Preempt => ("operation.preempt", "/v1/operations/{operation}/preempt"),
    }
}

/// Builds the record for an operation, approval or policy request. The command is never recorded.
fn of_operation_request(at: Timestamp, request: OperationRequest) -> AuditRecord {
    let about = |event, route, operation| AuditRecord {
        operation: Some(operation),
        ..http_record(at, event, "POST", route)
    };
    let judged = |event, route, approval| AuditRecord {
        approval: Some(approval),
        ..http_record(at, event, "POST", route)
    };
    match request {
        OperationRequest::Claim { fingerprint, spec, .. } => AuditRecord {
            resource: Some(spec.resource.scope()),
            action: Some(spec.action),
            fingerprint: Some(fingerprint.to_string()),
            undoes: spec.undoes,
            precondition: spec.expected_version.and_then(|version| version.as_str().parse().ok()),
            ..http_record(at, "operation.create", "POST", "/v1/operations")
        },
        OperationRequest::Start { operation, .. } => {
            about("operation.start", "/v1/operations/{operation}/start", operation)
        }
        OperationRequest::Complete { operation, ending } => {
            let route = "/v1/operations/{operation}/complete";
            with_result(about("operation.complete", route, operation), ending.result)
        }
        OperationRequest::Cancel { operation } | OperationRequest::Replace { operation } => {
            about("operation.cancel", "/v1/operations/{operation}/cancel", operation)
        }
        OperationRequest::Doubt { operation, doubt } => AuditRecord {
            provider_reference: doubt.reference,
            ..about("operation.unknown", "/v1/operations/{operation}/unknown", operation)
        },
        OperationRequest::Recover { operation, lease, recovery } => {
            let (event, route) = recovery_names(recovery);
            AuditRecord { lease: Some(lease), ..about(event, route, operation) }
        }
        OperationRequest::Resolve { operation, resolution } => {
            let route = "/v1/operations/{operation}/resolve";
            let record = with_result(about("operation.resolve", route, operation), resolution.result);
            AuditRecord { reason: Some(truncate_evidence(resolution.evidence.as_str())), ..record }
        }
        OperationRequest::PutPolicies { expected, .. } => AuditRecord {
            precondition: version_etag(expected),
            ..http_record(at, "policies.put", "PUT", "/v1/policies")
        },
        OperationRequest::Approve { approval, fingerprint, .. } => AuditRecord {
            fingerprint: Some(fingerprint.to_string()),
            ..judged("approval.approve", "/v1/approvals/{approval}/approve", approval)
        },
        OperationRequest::Deny { approval, reason } => AuditRecord {
            reason: reason_text(Some(reason)),
            ..judged("approval.deny", "/v1/approvals/{approval}/deny", approval)
        },
        OperationRequest::Allow { id, run, scopes, actions, count, .. } => {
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

/// Formats a version number like a target's ETag.
fn version_etag(version: u64) -> Option<Reason> {
    version.to_string().parse().ok()
}

fn freeze_record(at: Timestamp, request: &ringfence_core::FreezeRequest) -> AuditRecord {
    let event = if request.frozen { "freeze" } else { "unfreeze" };
    let reason = Some(request.reason.to_string());
    let mut record = AuditRecord { reason, ..http_record(at, event, "POST", "/v1/freeze") };
    set_scopes(&mut record, request.scopes.clone());
    record
}

/// The record's `precondition` is the number of the freeze.
fn unfreeze_record(at: Timestamp, request: ringfence_core::UnfreezeRequest) -> AuditRecord {
    use ringfence_core::FreezeExtent;

    let (event, resource) = match request.extent {
        FreezeExtent::Tenant => ("unfreeze", None),
        FreezeExtent::Scope(scope) => ("unfreeze", Some(scope)),
        FreezeExtent::Gateway => ("gateway.unfreeze", None),
    };
    let (reason, precondition) = (reason_text(Some(request.reason)), version_etag(request.number));
    AuditRecord { resource, reason, precondition, ..http_record(at, event, "POST", "/v1/freeze") }
}

fn reason_text(text: Option<Reason>) -> Option<String> {
    text.map(|text| text.as_str().to_owned())
}

/// Truncates evidence to the length that a record allows.
fn truncate_evidence(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_EVIDENCE_BYTES)].to_owned()
}

/// Adds the service's status and reference, but not its response body.
fn with_result(record: AuditRecord, result: Option<OperationResult>) -> AuditRecord {
    let Some(OperationResult { status, reference, .. }) = result else { return record };
    AuditRecord { status, provider_reference: reference, ..record }
}

/// Builds the record for a client request, including its method and route.
fn request_record(
    at: Timestamp,
    operation: RequestKind,
    cipher: &RecordCipher,
    who: Option<&Identity>,
) -> AuditRecord {
    let asked = |event, method: &'static str, route: &'static str| http_record(at, event, method, route);
    let post = |event, route: &'static str| asked(event, "POST", route);
    match operation {
        RequestKind::CreateRun { id, .. } => AuditRecord { run: Some(id), ..post("run.create", "/v1/runs") },
        RequestKind::EndRun { run, revoke, reason } => {
            let (event, route) = if revoke {
                ("run.revoke", "/v1/runs/{run}/revoke")
            } else {
                ("run.end", "/v1/runs/{run}/end")
            };
            AuditRecord { run: Some(run), reason: reason_text(Some(reason)), ..post(event, route) }
        }
        RequestKind::Freeze(request) => freeze_record(at, &request),
        RequestKind::Unfreeze(request) => unfreeze_record(at, *request),
        RequestKind::ExtendRun { run, by_ms } => AuditRecord {
            run: Some(run),
            reason: Some(format!("by {by_ms} ms")),
            ..post("run.extend", "/v1/runs/{run}/extend")
        },
        RequestKind::Acquire { run, write_set, break_glass, .. } => {
            let event = if break_glass.is_some() { "lease.break_glass" } else { "lease.acquire" };
            let reason = reason_text(break_glass.map(|emergency| emergency.reason));
            let mut record = AuditRecord { run, reason, ..post(event, "/v1/leases") };
            set_resources(&mut record, &write_set);
            record
        }
        RequestKind::Renew { lease, .. } => {
            AuditRecord { lease: Some(lease), ..post("lease.renew", "/v1/leases/{lease}/renew") }
        }
        RequestKind::RenewMany { .. } => post("lease.renew_many", "/v1/leases/renew"),
        RequestKind::Heartbeat { run, .. } => {
            AuditRecord { run: Some(run), ..post("run.heartbeat", "/v1/runs/{run}/heartbeat") }
        }
        RequestKind::Release { lease } => {
            AuditRecord { lease: Some(lease), ..asked("lease.release", "DELETE", "/v1/leases/{lease}") }
        }
        RequestKind::Cancel { run, .. } => AuditRecord { run, ..post("lease.cancel", "/v1/leases/cancel") },
        RequestKind::RevokeLease { lease, fence, reason } => AuditRecord {
            lease: Some(lease),
            fence: Some(fence),
            reason: reason_text(Some(reason)),
            ..post("lease.revoke", "/v1/leases/{lease}/revoke")
        },
        RequestKind::CreateToken { id, tenant, role, .. } => AuditRecord {
            tenant,
            token: Some(id),
            reason: (role == ringfence_protocol::api::TokenRole::Gateway).then(|| "role gateway".to_owned()),
            ..post("token.create", "/v1/tokens")
        },
        RequestKind::RevokeToken { id } => {
            AuditRecord { token: Some(id), ..asked("token.revoke", "DELETE", "/v1/tokens/{token}") }
        }
        RequestKind::Receipt(receipt) => {
            let key = receipt.idempotency_key.as_ref();
            let key_hash = key.map(|key| cipher.key_hash(who.map(|who| &who.tenant), key.as_str()));
            AuditRecord { key_hash, ..receipt_record(at, *receipt) }
        }
        RequestKind::Session(request) => match *request {
            SessionRequest::Create(session) => AuditRecord {
                reason: session.is_code.then(|| "one-time code".to_owned()),
                ..post("session.create", "/v1/sessions")
            },
            SessionRequest::End(_) => asked("session.end", "DELETE", "/v1/sessions/current"),
        },
        RequestKind::Operation(request) => of_operation_request(at, *request),
        RequestKind::Job(request) => job::record(at, &request),
        RequestKind::Gateway(request) => gateway::record(at, *request, cipher, who),
    }
}

/// Builds the record for a target's receipt.
fn receipt_record(at: Timestamp, receipt: AuditReceipt) -> AuditRecord {
    // A search for any of these finds the record.
    let mut scopes = vec![receipt.resource.scope()];
    let changed = receipt.changes.iter().map(|change| change.resource.scope());
    let conflicting = receipt.conflicts.iter().filter_map(|conflict| conflict.resource.parse().ok());
    for scope in changed.chain(conflicting).chain(receipt.change_scopes.iter().cloned()) {
        if !scopes.contains(&scope) {
            scopes.push(scope);
        }
    }

    let mut record = AuditRecord {
        request_id: reason_text(receipt.request_id),
        method: reason_text(receipt.method).map(Cow::Owned),
        route: reason_text(receipt.route).map(Cow::Owned),
        action: receipt.action,
        run: receipt.run,
        lease: receipt.lease,
        fence: receipt.fence,
        operation: receipt.operation,
        fingerprint: reason_text(receipt.fingerprint),
        from_state: receipt.from_state.map(|state| state.as_str().into()),
        to_state: receipt.to_state.map(|state| state.as_str().into()),
        status: receipt.status,
        error: reason_text(receipt.error),
        precondition: receipt.precondition,
        changed_fields: receipt.changed_fields,
        provider_reference: receipt.provider_reference,
        resulting_etag: receipt.resulting_etag,
        changes: receipt.changes,
        change_count: receipt.change_count,
        change_scopes: receipt.change_scopes,
        conflicts: receipt.conflicts,
        ..blank(at, receipt.stage, RECEIPT)
    };
    set_scopes(&mut record, scopes);
    record
}
