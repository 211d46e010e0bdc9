//! The queue of blocked writes.
//!
//! A write first waits for its automatic lease in the lease queue. With a lease, it waits for the overlapping writes
//! that may still land, and for those that arrived earlier and have their leases too. A write of the second stage never
//! waits for one of the first, so the two queues cannot deadlock.
use super::NotSent;
use crate::{
    gateway::state::{Gateway, transparent_writes::Ticket},
    lease::lessor::index::wait_queue::Seq,
    limits,
    state::{ApplyContext, State, digest::Digest},
    time::Deadlines,
};
use alloc::boxed::Box;
use ringfence_protocol::{
    LeaseId, OperationId, OperationState, RunId,
    api::{Conflict, Operation},
    gateway::{GatewayWait, WriteWait},
    refusal::{Cause, WriteCause, WriteRefusal},
};

/// Time beyond the grace period for which a write stays queued after its gateway has disconnected from a node.
const RECONNECT_MS: u64 = 2000;

impl State {
    /// Returns why a write cannot start now.
    pub(super) fn write_blocker(&self, operation: &Operation) -> Option<WriteRefusal> {
        let Some(waiter) = self.automatic_lease(operation.id).and_then(|lease| self.lessor.waiter(lease))
        else {
            return self.order_blocker(operation);
        };
        let conflict = self
            .lessor
            .blockers_of(waiter.as_request())
            .find_map(|blocker| self.lessor.conflict(blocker, self.log_ms))?;
        Some(self.lease_refusal(operation, conflict))
    }

    pub(super) fn lease_refusal(&self, operation: &Operation, conflict: Conflict) -> WriteRefusal {
        let name = self.lessor.run(conflict.run).map(|run| run.name.clone());
        let cause = WriteCause::Lease(Box::new(conflict), name);
        WriteRefusal { operation: Some(operation.id), resource: operation.resource.clone(), cause }
    }

    /// Returns whether a blocker ends within the time limits of another write, or `None` if it needs a person.
    pub(super) fn is_bounded(&self, blocker: &WriteRefusal) -> Option<bool> {
        match &blocker.cause {
            WriteCause::Lease(conflict, _) => Some(self.lessor.is_automatic(conflict.lease)),
            // A write keeps its lease while its gateway may be about to resend it.
            WriteCause::Write(write) => (write.is_bounded
                || write.state == OperationState::Running
                || self.automatic_lease(write.operation).is_some())
            .then_some(write.is_bounded),
            WriteCause::Identical(_) => Some(true),
            WriteCause::StaleRead(..)
            | WriteCause::Unseen(_)
            | WriteCause::Unread
            | WriteCause::NotAsApproved
            | WriteCause::NeverRead(..)
            | WriteCause::OwnChange(_)
            | WriteCause::OtherResponse(_)
            | WriteCause::EarlierCopy(_)
            | WriteCause::EarlierCommand(_)
            | WriteCause::OfCall(..)
            | WriteCause::Draft(_)
            | WriteCause::SameBody(_)
            | WriteCause::LeaseLost(..) => None,
        }
    }

    /// Returns the state of a blocked write, or `None` if its next step can make progress.
    #[must_use]
    pub fn write_wait(&self, run: RunId, wait: &GatewayWait, log_ms: u64) -> Option<WriteWait> {
        let (id, tenant) = (wait.operation?, &self.lessor.run(run)?.tenant);
        let operation = self.operations.get(id).filter(|operation| operation.tenant == *tenant);
        let record = operation.and_then(|_| self.gateway.write_record(id));
        let ticket = record.and_then(|record| record.progress.ticket);
        if record.is_none_or(|record| (record.run, record.request) != (run, wait.request)) || ticket.is_none()
        {
            let is_busy = ticket.is_some()
                || operation
                    .is_some_and(|it| it.state == OperationState::Running && self.is_gateway_call(id))
                || wait
                    .identity
                    .is_some_and(|it| self.gateway.awaited_delivery(run, Digest::of(&it), log_ms).is_some());
            return is_busy.then_some(WriteWait { operation: id, ticket: None, is_bounded: true });
        }
        let operation = operation?;
        // The run may have acquired a lease itself, for which the automatic one would wait forever.
        if self.automatic_lease(id).is_some() && self.coverage(run, operation).ok()?.1.is_empty() {
            return None;
        }
        let is_bounded = self.is_bounded(&self.write_blocker(operation)?)?;
        Some(WriteWait { operation: id, ticket, is_bounded })
    }

    /// Returns the arrival number of a write that waits, but no longer for a lease.
    pub(crate) fn write_position(&self, id: OperationId) -> Option<Seq> {
        let progress = self.gateway.write_record(id)?.progress;
        let has_lease = progress
            .lease
            .is_none_or(|lease| !self.lessor.is_waiting(lease) && self.lessor.ended_wait(lease).is_none());
        self.gateway.writes().tickets().get(&progress.ticket?).filter(|_| has_lease).map(|ticket| ticket.seq)
    }

    /// Queues a write, or keeps its position.
    pub(super) fn issue_ticket(&mut self, id: OperationId, unused: LeaseId) -> LeaseId {
        let lease = self.automatic_lease(id);
        let (name, seq) = self
            .gateway
            .remove_ticket(id, &mut self.deadlines)
            .unwrap_or_else(|| (unused, self.lessor.take_seq()));
        let name = lease.unwrap_or(name);
        self.gateway.writes_mut().insert_ticket(
            name,
            Ticket { operation: id, seq, until_ms: 0 },
            &mut self.deadlines,
        );
        self.gateway
            .update_write(id, |record| (record.progress.ticket, record.progress.lease) = (Some(name), lease));
        self.keep_ticket_alive(name, self.log_ms);
        name
    }

    /// Removes a write from both queues. A write that may still land keeps its lease.
    pub(super) fn leave_write_queue(&mut self, id: OperationId, apply: &mut ApplyContext) {
        self.gateway.remove_ticket(id, &mut self.deadlines);
        let is_running = self.operations.get(id).is_some_and(|it| it.state == OperationState::Running);
        let is_waiting = self.automatic_lease(id).is_some_and(|lease| self.lessor.is_waiting(lease));
        if is_waiting || !(is_running || self.gateway.writes().holds().contains_key(&id)) {
            self.release_automatic_lease(id, apply);
        }
    }

    /// Records that a gateway still waits. It needs time to connect to the upstream before its next step.
    pub(crate) fn keep_ticket_alive(&mut self, name: LeaseId, now_ms: u64) {
        let until_ms = now_ms.saturating_add(limits::WRITE_PICKUP_MS);
        if let Some(id) = self.gateway.set_ticket_deadline(name, until_ms, &mut self.deadlines) {
            self.keep_automatic_lease(id, until_ms);
        }
    }

    pub(crate) fn shorten_ticket(&mut self, name: LeaseId) {
        let grace_ms = self.genesis.as_ref().map_or(0, |genesis| genesis.grace_ms);
        self.gateway.set_ticket_deadline(
            name,
            self.log_ms.saturating_add(grace_ms).saturating_add(RECONNECT_MS),
            &mut self.deadlines,
        );
    }

    pub(crate) fn expire_ticket(&mut self, name: LeaseId, apply: &mut ApplyContext) {
        if let Some(ticket) = self.gateway.drop_ticket(name, &mut self.deadlines) {
            self.abandon_write(ticket.operation, NotSent::Cause(Cause::GatewayStoppedWaiting), apply);
        }
    }
}

impl Gateway {
    pub(super) fn drop_ticket(&mut self, name: LeaseId, deadlines: &mut Deadlines) -> Option<Ticket> {
        self.writes_mut().remove_ticket(name, deadlines)
    }

    pub(super) fn remove_ticket(
        &mut self,
        id: OperationId,
        deadlines: &mut Deadlines,
    ) -> Option<(LeaseId, Seq)> {
        let name = self.write_record(id)?.progress.ticket?;
        self.update_write(id, |record| record.progress.ticket = None);
        self.drop_ticket(name, deadlines).map(|ticket| (name, ticket.seq))
    }

    fn set_ticket_deadline(
        &mut self,
        name: LeaseId,
        until_ms: u64,
        deadlines: &mut Deadlines,
    ) -> Option<OperationId> {
        let ticket = self.drop_ticket(name, deadlines)?;
        self.writes_mut().insert_ticket(name, Ticket { until_ms, ..ticket }, deadlines);
        Some(ticket.operation)
    }
}
