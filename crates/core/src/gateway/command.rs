//! Requests of the gateway, and its administration.
use crate::{
    fields::{check_allow, check_count, check_range, invalid},
    limits,
    operation::command::validation::check_further,
    outcome::Refusal,
    permission::Permission,
};
use alloc::{boxed::Box, string::String, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fingerprint, LeaseId, OperationId, RunId, Scope,
    api::JoinRun,
    gateway::{
        AttemptEffect, GatewayBegin, GatewayClaim, GatewayDeliveries, GatewayFreeze, GatewayLock,
        GatewayObservations, GatewayRead, GatewayReport, GatewaySession, GatewayStart, GatewayWrite,
        GuardDemand, Inspection, Invocation, MAX_COMMITS, MAX_DELIVERIES, MAX_FIELDS, MAX_POSITIONS_BYTES,
        MAX_TOOL_CALL_BYTES, MAX_TOOL_RESULTS, MAX_UPSTREAM_TEXT_BYTES, MAX_WRITE_RESOURCES, ObjectState,
        Observation, OperationKind, ReadKind, ToolResult,
    },
    refusal::Violation,
};
use serde::{Deserialize, Serialize};

/// The fingerprint of a write, and the IDs for whatever it creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteIds {
    /// The fingerprint.
    pub fingerprint: Fingerprint,
    /// The ID of a new operation.
    pub operation: OperationId,
    /// The ID of a new approval.
    pub approval: ApprovalId,
    /// The ID of a new automatic lease or queue position.
    pub lease: LeaseId,
}

/// A request of a gateway. The node has verified the credential of the run that it names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayRequest {
    /// Claims a write, with the IDs to use if it is new.
    Claim(RunId, GatewayClaim, Fingerprint, (OperationId, ApprovalId)),
    /// Starts an attempt.
    Start(RunId, GatewayStart),
    /// Reports an outcome. The run may have ended.
    Report(GatewayReport),
    /// Authorizes a read.
    Read(RunId, GatewayRead),
    /// Sets or lifts the freeze.
    Freeze(GatewayFreeze),
    /// Advances a write in transparent mode.
    Write(RunId, Box<GatewayWrite>, WriteIds),
    /// Records the fate of responses.
    Deliver(GatewayDeliveries),
    /// Claims a write like `Claim`, and starts it if it is new.
    Begin(RunId, Box<GatewayBegin>, Fingerprint, (OperationId, ApprovalId)),
    /// Records what a response shows a run.
    Observe(GatewayObservations),
    /// Resets a run's bases in a scope. The run or its creator sends it.
    Accept(RunId, Scope),
    /// Finds a shared run, or creates it with this ID. An orchestrator sends it.
    Join(RunId, JoinRun),
    /// Changes the record of a lock, with the ID to use if its lease is acquired again.
    Lock(RunId, GatewayLock, LeaseId),
    /// Replaces a run's session with an upstream.
    Session(RunId, GatewaySession),
}

impl GatewayRequest {
    /// Returns the digests of content that the request reports: those of fields, and of the results of MCP tools.
    pub fn digests_mut(&mut self) -> Vec<&mut u64> {
        let (states, results): (Vec<_>, Vec<_>) = match self {
            Self::Observe(observations) => {
                let (states, results): (_, Vec<_>) =
                    observations.items.iter_mut().map(|it| (&mut it.state, it.tool_result.as_mut())).unzip();
                (states, results.into_iter().flatten().collect())
            }
            Self::Write(_, write, _) => {
                let Some(Inspection { objects, tool_results, .. }) = &mut write.inspection else {
                    return Vec::new();
                };
                (objects.iter_mut().map(|it| &mut it.state).collect(), tool_results.iter_mut().collect())
            }
            Self::Report(GatewayReport { effect: Some(AttemptEffect::Written(written)), .. }) => {
                let probes = written.probes.iter_mut().map(|it| &mut it.state);
                (written.states.iter_mut().chain(probes).collect(), written.tool_results.iter_mut().collect())
            }
            Self::Claim(..)
            | Self::Start(..)
            | Self::Report(_)
            | Self::Read(..)
            | Self::Freeze(_)
            | Self::Deliver(_)
            | Self::Begin(..)
            | Self::Accept(..)
            | Self::Lock(..)
            | Self::Session(..)
            | Self::Join(..) => return Vec::new(),
        };

        let mut digests: Vec<_> = results.into_iter().map(|result| &mut result.digest).collect();
        for state in states {
            if let ObjectState::Fields(object) = state {
                digests.extend(object.fields.iter_mut().map(|field| &mut field.digest));
            }
        }
        digests
    }

    pub(crate) const fn required_permission(&self) -> Permission {
        match self {
            Self::Claim(..)
            | Self::Begin(..)
            | Self::Start(..)
            | Self::Report(_)
            | Self::Read(..)
            | Self::Write(..)
            | Self::Observe(_)
            | Self::Lock(..)
            | Self::Session(..)
            | Self::Deliver(_) => Permission::UseGateway,
            Self::Accept(..) => Permission::Operate,
            Self::Join(..) => Permission::CreateRun,
            Self::Freeze(_) => Permission::Freeze,
        }
    }

    pub(crate) const fn grows(&self) -> bool {
        !matches!(self, Self::Report(_) | Self::Freeze(_) | Self::Deliver(_) | Self::Observe(_))
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let check_timeout = |timeout_ms| check_range("timeout_ms", timeout_ms, &limits::GATEWAY_ATTEMPT_MS);
        let check_text = |name, text: Option<&String>| {
            check_count(name, text.map_or(0, String::len), 0..=MAX_UPSTREAM_TEXT_BYTES)
        };
        let check_deliveries = |count| check_count("deliveries", count, 0..=MAX_DELIVERIES);
        match self {
            Self::Claim(_, claim, ..) => check_explicit_claim(claim),
            Self::Begin(_, begin, ..) => {
                check_explicit_claim(&begin.claim).and_then(|()| check_timeout(begin.timeout_ms))
            }
            Self::Start(_, start) => check_text("upstream_key", start.upstream_key.as_ref())
                .and_then(|()| check_timeout(start.timeout_ms)),
            Self::Write(_, write, _) => {
                check_claim(&write.claim, MAX_WRITE_RESOURCES)?;
                check_deliveries(write.deliveries.len())?;
                write.invocation.iter().try_for_each(|it| check_invocation_id(&it.id))?;
                let members = write.inspection.as_ref().and_then(|it| it.changed_members.as_ref());
                check_count("changed_members", members.map_or(0, Vec::len), 0..=2 * MAX_FIELDS)?;
                for commits in write.commits.iter().flat_map(|it| [&it.added, &it.replacements]) {
                    check_count("commits", commits.len(), 0..=MAX_COMMITS)?;
                }
                check_text("upstream_key", write.upstream_key.as_ref())?;
                let objects = write.check.as_ref().and_then(|rules| rules.objects.as_ref());
                check_count("objects", objects.map_or(0, Vec::len), 0..=MAX_WRITE_RESOURCES)?;
                write
                    .inspection
                    .iter()
                    .flat_map(|it| &it.objects)
                    .try_for_each(|it| check_state(&it.state))?;
                write.inspection.iter().try_for_each(|it| check_tool_results(&it.tool_results))?;
                write
                    .rules
                    .settle_ms
                    .map_or(Ok(()), |ms| check_range("settle_ms", ms, &limits::SETTLE_MS))?;
                check_timeout(write.timeout_ms)
            }
            Self::Deliver(all) => {
                check_deliveries(all.reads.len().max(all.writes.len()).max(all.canceled.len()))
            }
            Self::Read(_, read) => check_count("sources", read.sources.len(), 0..=MAX_WRITE_RESOURCES),
            Self::Observe(observations) => {
                check_count("items", observations.items.len(), 0..=MAX_DELIVERIES)?;
                observations.items.iter().try_for_each(check_observation)
            }
            Self::Report(report) => check_report(report),
            Self::Join(_, request) => request.allow.as_deref().map_or(Ok(()), check_allow),
            Self::Freeze(_) | Self::Lock(..) | Self::Accept(..) => Ok(()),
            Self::Session(_, session) => check_text("new", session.new.as_ref()),
        }
    }
}

fn check_observation(observation: &Observation) -> Result<(), Refusal> {
    if let ReadKind::Positions { header, .. } = &observation.kind {
        check_positions(header)?;
    }
    observation.invocation.as_deref().map_or(Ok(()), check_invocation_id)?;
    check_tool_results(observation.tool_result.as_slice())?;
    check_state(&observation.state)
}

fn check_invocation_id(id: &str) -> Result<(), Refusal> {
    Invocation::parse_id(id)
        .map(drop)
        .ok_or_else(|| invalid("invocation", "use 32 lowercase hexadecimal digits"))
}

fn check_tool_results(results: &[ToolResult]) -> Result<(), Refusal> {
    check_count("tool_results", results.len(), 0..=MAX_TOOL_RESULTS)?;
    results.iter().try_for_each(|result| check_count("call", result.call.len(), 0..=MAX_TOOL_CALL_BYTES))
}

fn check_report(report: &GatewayReport) -> Result<(), Refusal> {
    report.read_positions.as_deref().map_or(Ok(()), check_positions)?;
    match &report.demand {
        Some(GuardDemand::Lease(scopes)) => check_further(&[], scopes)?,
        Some(GuardDemand::Approval(request)) => check_further(&request.further_actions, &request.covers)?,
        None => {}
    }
    let Some(AttemptEffect::Written(written)) = &report.effect else { return Ok(()) };
    check_tool_results(&written.tool_results)?;
    written.states.iter().chain(written.probes.iter().map(|it| &it.state)).try_for_each(check_state)
}

fn check_positions(header: &str) -> Result<(), Refusal> {
    check_count("read_positions", header.len(), 0..=MAX_POSITIONS_BYTES)
}

fn check_state(state: &ObjectState) -> Result<(), Refusal> {
    match state {
        ObjectState::Fields(object) => check_count("fields", object.fields.len(), 0..=MAX_FIELDS),
        ObjectState::Commits(commits) => check_count("commits", commits.len(), 0..=MAX_COMMITS),
        ObjectState::Unknown | ObjectState::Missing | ObjectState::Version(_) | ObjectState::AsOf(_) => {
            Ok(())
        }
    }
}

fn check_explicit_claim(claim: &GatewayClaim) -> Result<(), Refusal> {
    check_count("guard", claim.guard.iter().count(), 0..=0)?;
    check_claim(claim, 1)
}

fn check_claim(claim: &GatewayClaim, max_resources: usize) -> Result<(), Refusal> {
    if OperationKind::of(Some(&claim.command)) != OperationKind::Gateway {
        return Err(invalid("command", Violation::MissingMarker));
    }
    if claim.action.is_any() {
        return Err(invalid("action", Violation::WildcardAction));
    }
    claim.guard.iter().try_for_each(|route| check_further(&route.actions, &route.scopes))?;
    check_count("targets", claim.reach.targets.len(), 0..=ringfence_protocol::gateway::MAX_TARGETS)?;
    check_count("aliases", claim.aliases.len(), 0..=MAX_WRITE_RESOURCES)?;
    check_count("other_resources", claim.other_resources.len() + claim.sources.len(), 0..=max_resources - 1)
}
