//! The queue positions and holds of writes in transparent mode.
use super::{bases::Basis, upgrade::LegacyBasis};
use crate::{
    collections::{OrdMap, OrdSet},
    lease::lessor::index::wait_queue::Seq,
    stored::digest::Digest,
    time::{Deadlines, Timer},
};
use alloc::{string::String, vec::Vec};
use ringfence_protocol::{
    Action, LeaseId, OperationId, ResourceId, RunId, Tenant, Timestamp,
    gateway::{AttemptEffect, CheckRules, WriteEffect, WriteRules},
};
use serde::{Deserialize, Serialize};

/// The latest client request for an unfinished operation, and what the cluster keeps for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriteRecord {
    pub(crate) run: RunId,
    pub(crate) request: u64,
    /// Steps of this request with a lower number are delayed sends.
    pub(crate) next_step: u32,
    pub(crate) has_key: bool,
    pub(crate) identity: Digest,
    pub(crate) rules: WriteRules,
    /// The run's last read of each written resource when the request arrived. A later read did not inform it.
    pub(crate) basis: Vec<LegacyBasis>,
    pub(crate) progress: WriteProgress,
}

/// The input of the check for lost updates, for the request of a [`WriteRecord`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckRecord {
    pub(crate) run: RunId,
    pub(crate) rules: CheckRules,
    /// The run's bases when the request arrived, each with the position of its object.
    pub(crate) bases: Vec<(u16, Basis)>,
    /// Its bases when it asked for approval.
    pub(crate) first_bases: Vec<(u16, Basis)>,
    /// The state to which every send is bound.
    pub(crate) pin: Option<String>,
    /// Set while a report is applied.
    pub(crate) effect: Option<AttemptEffect>,
    /// The version at which the request arrived, or 0 if that is unknown.
    pub(crate) arrival_version: u64,
}

/// The part of a [`WriteRecord`] that passes from one request to the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriteProgress {
    /// The automatic lease. It may be waiting, held or ended.
    pub(crate) lease: Option<LeaseId>,
    pub(crate) ticket: Option<LeaseId>,
    /// The deadline of the latest attempt, until it is reported. The gateway may be sending for that long.
    pub(crate) sending_until_ms: Option<u64>,
    /// The counter of [`Versions`](super::versions::Versions) when the unknown outcome settled.
    pub(crate) settled_version: Option<u64>,
}

impl WriteRecord {
    pub(crate) fn creates(&self) -> bool {
        self.rules.effect == WriteEffect::Create
    }
}

/// The queue position of a blocked write. It has the ID of the automatic lease, if there is one, so that the
/// keepalives of lease waiters cover it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) operation: OperationId,
    pub(crate) seq: Seq,
    pub(crate) until_ms: u64,
}

/// A send of a write that may still land. The hold can outlast its operation, if a resend succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub(crate) tenant: Tenant,
    /// The operation's own resource is the first.
    pub(crate) resources: Vec<ResourceId>,
    pub(crate) action: Action,
    pub(crate) run: RunId,
    pub(crate) identity: Digest,
    pub(crate) requested_at: Timestamp,
    /// The log time and wall time at which the send has settled. Without them, a person must end the hold.
    pub(crate) until: Option<(u64, Timestamp)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransparentWrites {
    tickets: OrdMap<LeaseId, Ticket>,
    holds: OrdMap<OperationId, Hold>,
    /// The keys of `holds`, by resource.
    held: OrdSet<((Tenant, ResourceId), OperationId)>,
}

impl TransparentWrites {
    pub(crate) const fn tickets(&self) -> &OrdMap<LeaseId, Ticket> {
        &self.tickets
    }

    pub(crate) const fn holds(&self) -> &OrdMap<OperationId, Hold> {
        &self.holds
    }

    /// Returns the IDs of the holds, by resource.
    pub(crate) const fn held(&self) -> &OrdSet<((Tenant, ResourceId), OperationId)> {
        &self.held
    }

    /// Adds a ticket whose name is unused, and schedules its end.
    pub(crate) fn insert_ticket(&mut self, name: LeaseId, ticket: Ticket, deadlines: &mut Deadlines) {
        self.tickets.insert(name, ticket);
        deadlines.insert((ticket.until_ms, Timer::EndTicket(name)));
    }

    pub(crate) fn remove_ticket(&mut self, name: LeaseId, deadlines: &mut Deadlines) -> Option<Ticket> {
        let ticket = self.tickets.remove(&name)?;
        deadlines.remove(&(ticket.until_ms, Timer::EndTicket(name)));
        Some(ticket)
    }

    /// Adds or replaces the hold of an operation, and schedules its end.
    pub(crate) fn put_hold(&mut self, id: OperationId, hold: Hold, deadlines: &mut Deadlines) {
        self.remove_hold(id, deadlines);
        deadlines.extend(hold.until.map(|(until_ms, _)| (until_ms, Timer::Settle(id))));
        self.held.extend(hold.resources.iter().map(|it| ((hold.tenant.clone(), it.clone()), id)));
        self.holds.insert(id, hold);
    }

    pub(crate) fn remove_hold(&mut self, id: OperationId, deadlines: &mut Deadlines) {
        let Some(hold) = self.holds.remove(&id) else { return };
        if let Some((until_ms, _)) = hold.until {
            deadlines.remove(&(until_ms, Timer::Settle(id)));
        }
        for resource in hold.resources {
            self.held.remove(&((hold.tenant.clone(), resource), id));
        }
    }
}
