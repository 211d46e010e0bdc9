//! Two clients that each want one write to take effect, and two replicas of a gateway.
//!
//! A replica may pause between any two of its steps, and a send may land late or never. The other faults are counted.
use crate::upstream::{Upstream, Violation, WriteSend};
use ringfence_core::{Actor, GatewayRequest, OperationRequest, Request, RequestKind};
use ringfence_protocol::{
    ApprovalId, ErrorCode, Fingerprint, OperationId, OperationState, RunId,
    gateway::{
        AttemptEffect, AttemptOutcome, CheckStatus, GatewayStatus, ObjectState, WriteEffect, WriteWait,
        WrittenObjects,
    },
};
use ringfence_testkit::{
    gateway::{self, ClientWrite, SETTLE_MS},
    world::World,
};
use std::hash::{DefaultHasher, Hash, Hasher};

const RESOURCE: &str = "docs/plan";
const TICK_MS: u64 = 6000;
const HOLDER_TTL_MS: u64 = 5000;

#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Scenario {
    pub(crate) effect: WriteEffect,
    /// Whether each client reads before it writes.
    pub(crate) reads: bool,
    pub(crate) has_keys: bool,
    /// Whether the first client's write needs approval.
    pub(crate) needs_approval: bool,
    /// Whether the first client has a lease of its own, which it never renews.
    pub(crate) has_holder: bool,
    /// If set, writes are inspected and pinned, and a person makes this many at the upstream.
    pub(crate) outside_writes: Option<u8>,
    /// The time limit of an attempt. A tick is 6 s, and a send settles in 5 s.
    pub(crate) timeout_ms: u64,
    /// The first request and the retries of each client.
    pub(crate) requests: u64,
    pub(crate) faults: u8,
    pub(crate) ticks: u8,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    Read(usize),
    Submit(usize),
    /// The next step of a request at its replica.
    Advance(usize),
    Land(usize),
    WriteOutside,
    Approve,
    Tick,
    /// The upstream's response to a request is lost, or is a 5xx.
    LoseResponse(usize),
    /// The client of a request gives up on it.
    Disconnect(usize),
    Crash(u64),
    /// A request's step reaches the cluster, and a duplicate of it is delayed.
    AdvanceTwice(usize),
    DeliverDelayedStep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Queued,
    Followed,
    Resent,
    Replayed,
    Stale,
    LeaseLost,
    Approved,
    StartedAfterSettling,
    BothLanded,
    PinFailed,
}

impl Event {
    pub(crate) const ALL: [Self; 10] = [
        Self::PinFailed,
        Self::Queued,
        Self::Followed,
        Self::Resent,
        Self::Replayed,
        Self::Stale,
        Self::LeaseLost,
        Self::Approved,
        Self::StartedAfterSettling,
        Self::BothLanded,
    ];
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Ready,
    Waiting(WriteWait),
    /// With the version of the cluster's request.
    Inspecting(u64),
    /// With the deadline of the attempt.
    Started(WriteSend, u64),
    Sent(WriteSend),
    /// The operation has ended, and the client has no response yet.
    Responding,
}

#[derive(Clone)]
struct Pending {
    client: usize,
    replica: u64,
    is_connected: bool,
    phase: Phase,
    write: ClientWrite,
}

#[derive(Clone, Hash)]
struct Client {
    run: RunId,
    read: Option<usize>,
    requests: u64,
    is_done: bool,
}

#[derive(Clone)]
pub(crate) struct Model {
    pub(crate) world: World,
    /// `faults` and `ticks` count down.
    scenario: Scenario,
    approver: Actor,
    clients: [Client; 2],
    requests: Vec<Pending>,
    upstream: Upstream,
    starts: usize,
    delayed: Option<GatewayRequest>,
    undecided: Option<(ApprovalId, Fingerprint, OperationId)>,
    approved: Vec<OperationId>,
    has_unknown: bool,
}

impl Model {
    pub(crate) fn new(scenario: Scenario) -> Self {
        let (mut world, runs) = gateway::world();
        if scenario.has_holder {
            world.exclusive(runs[0], RESOURCE, HOLDER_TTL_MS).unwrap();
        }
        Self {
            approver: world.token("t", "approver", "reviewer"),
            world,
            scenario,
            clients: runs.map(|run| Client { run, read: None, requests: 0, is_done: false }),
            requests: Vec::new(),
            upstream: Upstream::default(),
            starts: 0,
            delayed: None,
            undecided: None,
            approved: Vec::new(),
            has_unknown: false,
        }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let Scenario { faults, ticks, .. } = self.scenario;
        (self.world.state.to_bytes(), faults, ticks, &self.clients, &self.upstream, self.starts)
            .hash(&mut hasher);
        for Pending { is_connected, phase, write: ClientWrite { write, .. }, .. } in &self.requests {
            (
                is_connected,
                format!("{phase:?} {:?}", write.inspection),
                write.request,
                write.step,
                write.operation,
            )
                .hash(&mut hasher);
        }
        (self.delayed.as_ref().map(|step| format!("{step:?}")), self.undecided, &self.approved)
            .hash(&mut hasher);
        hasher.finish()
    }

    pub(crate) fn actions(&self) -> Vec<Action> {
        let (mut actions, mut faults) = (Vec::new(), Vec::new());
        for (index, client) in self.clients.iter().enumerate() {
            let is_busy = self.requests.iter().any(|request| request.client == index && request.is_connected);
            if self.scenario.reads && client.read.is_none() {
                actions.push(Action::Read(index));
            } else if !(client.is_done || is_busy || (index == 0 && self.undecided.is_some()))
                && client.requests < self.scenario.requests
            {
                actions.push(Action::Submit(index));
            }
        }
        for (index, request) in self.requests.iter().enumerate() {
            let can_advance = match request.phase {
                Phase::Waiting(wait) => {
                    !request.is_connected || request.write.wait(&self.world, wait).is_none()
                }
                Phase::Sent(sent) => {
                    self.upstream.landed.contains(&sent) || self.upstream.refused.contains(&sent)
                }
                Phase::Ready | Phase::Inspecting(_) | Phase::Started(..) | Phase::Responding => true,
            };
            actions.extend(can_advance.then_some(Action::Advance(index)));
            faults.extend(matches!(request.phase, Phase::Sent(_)).then_some(Action::LoseResponse(index)));
            faults.extend(matches!(request.phase, Phase::Ready).then_some(Action::AdvanceTwice(index)));
            faults.extend(request.is_connected.then_some(Action::Disconnect(index)));
            faults.push(Action::Crash(request.replica));
        }
        actions.extend((0..self.upstream.in_flight.len()).map(Action::Land));
        actions.extend((self.scenario.outside_writes > Some(0)).then_some(Action::WriteOutside));
        actions.extend(self.undecided.map(|_| Action::Approve));
        actions.extend(self.delayed.as_ref().map(|_| Action::DeliverDelayedStep));
        actions.extend((self.scenario.ticks > 0).then_some(Action::Tick));
        actions.extend(faults.into_iter().filter(|_| self.scenario.faults > 0));
        actions
    }

    pub(crate) fn perform(&mut self, action: Action) -> Result<Option<Event>, Violation> {
        let is_fault = matches!(
            action,
            Action::LoseResponse(_) | Action::Disconnect(_) | Action::Crash(_) | Action::AdvanceTwice(_)
        );
        self.scenario.faults -= u8::from(is_fault);
        match action {
            Action::Read(client) => {
                let state = self
                    .scenario
                    .outside_writes
                    .map(|_| ObjectState::Version(self.upstream.landed.len() as u64));
                gateway::observe(
                    &mut self.world,
                    self.clients[client].run,
                    RESOURCE,
                    state.unwrap_or_default(),
                );
                self.clients[client].read = Some(self.upstream.landed.len());
            }
            Action::Submit(client) => self.submit(client),
            Action::Advance(request) => return self.advance(request),
            Action::AdvanceTwice(request) => {
                self.delayed = Some(self.requests[request].write.clone().next_step());
                return self.advance(request);
            }
            Action::DeliverDelayedStep => {
                // The node that receives the send makes new IDs.
                let Some(GatewayRequest::Write(run, write, mut ids)) = self.delayed.take() else {
                    return Ok(None);
                };
                let bits = ids.operation.bits() + 50;
                (ids.operation, ids.approval) = (OperationId::from_bits(bits), ApprovalId::from_bits(bits));
                ids.lease = ringfence_protocol::LeaseId::from_bits(bits);
                drop(gateway::call(&mut self.world, GatewayRequest::Write(run, write, ids)));
            }
            Action::Land(sent) => {
                self.upstream.land(sent, self.scenario.effect)?;
                let has_landed = |client| self.upstream.landed.iter().any(|sent| sent.client == client);
                return Ok((has_landed(0) && has_landed(1)).then_some(Event::BothLanded));
            }
            Action::WriteOutside => {
                self.scenario.outside_writes = self.scenario.outside_writes.map(|left| left - 1);
                self.upstream.write_outside();
            }
            Action::Approve => return Ok(self.approve()),
            Action::Tick => self.tick(),
            Action::LoseResponse(request) => self.report(request, AttemptOutcome::Unknown, None),
            Action::Disconnect(request) => self.requests[request].is_connected = false,
            Action::Crash(replica) => self.requests.retain(|request| request.replica != replica),
        }
        Ok(None)
    }

    fn submit(&mut self, client: usize) {
        let Client { run, requests, .. } = &mut self.clients[client];
        let (content, replica) = (client as u64 + 1, (client as u64 + *requests) % 2);
        let mut write = ClientWrite::new(*run, content * 10 + *requests, RESOURCE, content)
            .with_effect(self.scenario.effect);
        if self.scenario.outside_writes.is_some() {
            write = write.inspected();
        }
        *requests += 1;
        write.write.timeout_ms = self.scenario.timeout_ms;
        write.write.claim.needs_approval = self.scenario.needs_approval && client == 0;
        if self.scenario.has_keys {
            (write.write.has_key, write.write.claim.key) = (true, format!("client-{client}"));
        }
        self.requests.push(Pending { client, replica, is_connected: true, phase: Phase::Ready, write });
        self.requests.sort_by_key(|request| request.write.write.request);
    }

    fn approve(&mut self) -> Option<Event> {
        let (approval, fingerprint, operation) = self.undecided.take()?;
        let request = OperationRequest::Approve { approval, fingerprint, valid_for_ms: 60_000 };
        self.world.ask(self.approver, None, RequestKind::Operation(Box::new(request))).reply.ok()?;
        self.approved.push(operation);
        Some(Event::Approved)
    }

    fn tick(&mut self) {
        self.scenario.ticks -= 1;
        self.world.log_ms += TICK_MS;
        let waiting = self.requests.iter().filter_map(|request| match request.phase {
            Phase::Waiting(wait) => wait.ticket,
            Phase::Ready | Phase::Inspecting(_) | Phase::Started(..) | Phase::Sent(_) | Phase::Responding => {
                None
            }
        });
        self.world.apply(Request::Attend(waiting.collect()));
        self.upstream.in_flight.retain(|(_, until_ms)| *until_ms > self.world.log_ms);
    }

    fn advance(&mut self, index: usize) -> Result<Option<Event>, Violation> {
        let (request, now_ms) = (&mut self.requests[index], self.world.log_ms);
        match request.phase {
            Phase::Ready | Phase::Waiting(_) => return self.step(index),
            Phase::Started(sent, deadline_ms) if request.is_connected && now_ms < deadline_ms => {
                self.upstream.in_flight.push((sent, now_ms + SETTLE_MS));
                request.phase = Phase::Sent(sent);
            }
            Phase::Started(..) => self.report(index, AttemptOutcome::NoEffect, None),
            Phase::Inspecting(version) => {
                request.write.found(version, Some(self.upstream.landed.len() as u64));
                request.phase = Phase::Ready;
            }
            Phase::Sent(sent) if self.upstream.refused.contains(&sent) => {
                self.report(index, AttemptOutcome::NoEffect, Some(AttemptEffect::Deferred));
                return Ok(Some(Event::PinFailed));
            }
            Phase::Sent(sent) => {
                let states = sent.pin.map(|pin| ObjectState::Version(pin as u64 + 1)).into_iter().collect();
                let effect = AttemptEffect::Written(WrittenObjects { states, ..WrittenObjects::default() });
                self.report(index, AttemptOutcome::Succeeded, Some(effect));
            }
            Phase::Responding => {
                request.write.confirm(&mut self.world, request.is_connected);
                self.clients[request.client].is_done |= request.is_connected;
                self.requests.remove(index);
            }
        }
        Ok(None)
    }

    fn step(&mut self, index: usize) -> Result<Option<Event>, Violation> {
        let request = &mut self.requests[index];
        if matches!(request.phase, Phase::Waiting(_)) && !request.is_connected {
            request.write.write.withdrawal = "disconnected".parse().ok();
        }
        let (client, was_unknown) = (request.client, self.has_unknown);
        let status = match request.write.step(&mut self.world) {
            Ok(status) => status,
            Err(problem) => {
                self.clients[client].is_done |= request.is_connected && !problem.retryable;
                self.requests.remove(index);
                let events =
                    [(ErrorCode::StaleVersion, Event::Stale), (ErrorCode::LeaseEnded, Event::LeaseLost)];
                return Ok(events
                    .into_iter()
                    .find(|(code, _)| *code == problem.error)
                    .map(|(_, event)| event));
            }
        };
        let pin = match &status.check {
            Some(CheckStatus::Inspect(wanted)) => {
                request.phase = Phase::Inspecting(wanted.version);
                return Ok(None);
            }
            Some(CheckStatus::Started { pin, .. }) => pin.as_ref().map(|pin| pin.parse().unwrap()),
            Some(CheckStatus::Sampled { .. } | CheckStatus::Review(_)) | None => None,
        };
        if let Some(wait) = status.wait {
            request.phase = Phase::Waiting(wait);
            return Ok(Some(if wait.ticket.is_some() { Event::Queued } else { Event::Followed }));
        }
        let Some(operation) = status.operation.as_ref().filter(|_| status.fence.is_some()).map(|it| it.id)
        else {
            let is_replay = status.operation.as_ref().is_some_and(|it| it.state == OperationState::Succeeded);
            self.conclude(index, Some(status));
            return Ok(is_replay.then_some(Event::Replayed));
        };
        if self.scenario.has_holder && client == 0 && self.world.log_ms >= HOLDER_TTL_MS {
            return Err(Violation::WriteAfterLostLease);
        }
        if request.write.write.claim.needs_approval && !self.approved.contains(&operation) {
            return Err(Violation::Unapproved);
        }
        let sent = WriteSend { client, operation, start: self.starts, read: self.clients[client].read, pin };
        request.phase = Phase::Started(sent, self.world.log_ms + self.scenario.timeout_ms);
        self.starts += 1;
        let has_settled = was_unknown && self.scenario.effect == WriteEffect::Modify;
        Ok((status.starts > 1)
            .then_some(Event::Resent)
            .or(has_settled.then_some(Event::StartedAfterSettling)))
    }

    fn report(&mut self, index: usize, outcome: AttemptOutcome, effect: Option<AttemptEffect>) {
        self.has_unknown |= outcome == AttemptOutcome::Unknown;
        let is_deferred = effect == Some(AttemptEffect::Deferred);
        let status = self.requests[index].write.report_with(&mut self.world, outcome, effect);
        if is_deferred
            && status.as_ref().and_then(|it| it.operation.as_ref()).is_some_and(|it| it.has_not_begun())
        {
            self.requests[index].phase = Phase::Ready;
        } else {
            self.conclude(index, status);
        }
    }

    /// Continues a request that has no attempt in progress. Unless it gets a final response, its client retries.
    fn conclude(&mut self, index: usize, status: Option<GatewayStatus>) {
        let GatewayStatus { operation, may_resend, .. } = status.unwrap_or_default();
        let request = &mut self.requests[index];
        match operation.map(|it| (it.state, it.approval, it.fingerprint, it.id)) {
            Some((OperationState::Succeeded, ..)) => request.phase = Phase::Responding,
            Some((OperationState::Unknown, ..))
                if may_resend && request.is_connected && request.write.write.step < 3 =>
            {
                request.phase = Phase::Ready;
            }
            other => {
                if let Some((OperationState::AwaitingApproval, Some(approval), fingerprint, id)) = other {
                    self.undecided = Some((approval, fingerprint, id));
                }
                self.requests.remove(index);
            }
        }
    }
}
