//! The order of reads and writes on overlapping resources.
use super::state::{
    Gateway,
    transparent_writes::{Hold, WriteRecord},
    versions::ancestors,
};
use crate::{
    access::Subject,
    collections::OrdSet,
    operation::state::{Operations, tables::OperationIndex},
    outcome::{Refusal, operation::OperationRefusal},
    state::State,
    stored::digest::Sha256,
    upgrade::features::Features,
};
use alloc::{format, string::String, sync::Arc};
use core::ops::Bound;
use ringfence_protocol::{
    OperationId, OperationState, ResourceId, Scope, Tenant,
    api::{Authority, Operation},
    gateway::{GatewayRead, GatewayStatus, OperationKind, ReadAccess, WriteEffect},
    name::Version,
    refusal::{BlockingWrite, Change, WriteCause, WriteRefusal},
};

/// Returns the members of an index at, above and below a resource. `key` and `parts` convert its keys.
fn overlapping_in<'a, K: Ord + Clone>(
    index: &'a OrdSet<(K, OperationId)>,
    (tenant, resource): (&'a Tenant, &'a ResourceId),
    key: fn(Tenant, ResourceId) -> K,
    parts: fn(&K) -> Option<(&Tenant, &ResourceId)>,
) -> impl Iterator<Item = OperationId> + 'a {
    let from = move |first: ResourceId| {
        let start = Bound::Included((key(tenant.clone(), first), OperationId::from_bits(0)));
        index.range::<(K, OperationId), _>((start, Bound::Unbounded)).map_while(move |(key, id)| {
            parts(key).filter(|(owner, _)| *owner == tenant).map(|(_, other)| (other.as_str(), *id))
        })
    };
    let above = ancestors(resource)
        .filter_map(|path| Some((path, path.parse().ok()?)))
        .flat_map(move |(path, parent)| from(parent).take_while(move |(other, _)| *other == path));
    let prefixed =
        from(resource.clone()).map_while(|(other, id)| Some((other.strip_prefix(resource.as_str())?, id)));
    above.chain(prefixed.filter(|(rest, _)| rest.is_empty() || rest.starts_with('/'))).map(|(_, id)| id)
}

pub(super) fn is_at_or_above(upper: &ResourceId, lower: &ResourceId) -> bool {
    lower.as_str().strip_prefix(upper.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl State {
    /// Returns the first overlapping write that may still land, or that is ahead in the queue of transparent writes.
    fn earlier_write<'a>(&'a self, operation: &'a Operation) -> Option<(&'a ResourceId, &'a Arc<Operation>)> {
        let (record, is_direct) =
            (self.gateway.write_record(operation.id), !self.is_gateway_call(operation.id));
        // The resend of a write that has not settled is what the others wait for.
        let is_queued = record.is_some() && (operation.has_not_begun() || operation.is_settled);
        let position = self.write_position(operation.id).unwrap_or(u64::MAX);
        let creates = |id| self.gateway.write_record(id).is_some_and(WriteRecord::creates);
        operation.ordered_resources().find_map(|resource| {
            let conflicts = |other: &&Arc<Operation>| {
                let is_earlier = !other.has_not_begun()
                    || (is_queued && self.write_position(other.id).is_some_and(|other| other < position));
                // A create changes no existing member of its collection.
                let is_ordered = || match (creates(operation.id), creates(other.id)) {
                    (true, true) => false,
                    (true, false) => other.ordered_resources().any(|it| is_at_or_above(it, resource)),
                    (false, true) => other.ordered_resources().any(|it| is_at_or_above(resource, it)),
                    (false, false) => true,
                };
                other.id != operation.id
                    && is_earlier
                    && (!is_direct || self.is_gateway_call(other.id))
                    && is_ordered()
                    && !self.gateway.contains_write(other, operation, self.features())
                    && !self.gateway.is_unknown_twin(other, operation, self.features())
            };
            Some((resource, self.operations.overlapping(&operation.tenant, resource).find(conflicts)?))
        })
    }

    /// Checks that a run may make a read.
    fn check_access(
        &self,
        subject: &Subject,
        resource: &ResourceId,
        access: ReadAccess,
    ) -> Result<(), Refusal> {
        let is_below = |scope: &Scope| {
            scope.resource().strip_prefix(resource.as_str()).is_some_and(|rest| rest.starts_with('/'))
        };

        let authority = subject.run.and_then(|run| self.lessor.run(run)).map(|run| run.authority);
        if matches!(access, ReadAccess::Write | ReadAccess::WritePart) && authority != Some(Authority::Write)
        {
            return Err(Refusal::Forbidden(
                format!("the run may only propose; use another to write {resource}").into(),
            ));
        }
        if matches!(access, ReadAccess::Part | ReadAccess::WritePart)
            && self.allow_list(subject).is_some_and(|allow| allow.iter().any(is_below))
        {
            return Ok(());
        }
        self.check_allowed(subject, resource, &[])
    }

    /// Returns the write that a transparent one must wait for.
    pub(super) fn order_blocker(&self, operation: &Operation) -> Option<WriteRefusal> {
        let Some((resource, other)) = self.earlier_write(operation) else {
            return self.gateway.hold_blocker(operation);
        };
        let cause = WriteCause::Write(BlockingWrite {
            operation: other.id,
            state: other.state,
            action: other.action.clone(),
            run: other.executor.map(|executor| executor.run).or(other.run),
            requested_at: other.created_at,
            is_bounded: self.is_gateway_call(other.id)
                && (other.state != OperationState::Unknown || other.settles_at.is_some()),
        });
        Some(WriteRefusal { operation: Some(operation.id), resource: resource.clone(), cause })
    }

    /// Rejects a start while another overlapping write may still land, if either of them is a gateway write.
    pub(crate) fn check_order(&self, operation: &Operation) -> Result<(), Refusal> {
        let has_calls = !self.gateway.calls().is_empty() || !self.gateway.writes().holds().is_empty();
        if !self.is_gateway_call(operation.id) && (!self.features().orders_direct_operations() || !has_calls)
        {
            return Ok(());
        }
        match self.earlier_write(operation) {
            None => self.gateway.hold_blocker(operation).map_or(Ok(()), |blocker| Err(blocker.into())),
            Some((_, other)) if other.state == OperationState::Unknown => {
                Err(OperationRefusal::OutcomeUnknown(other.id).into())
            }
            Some((_, other)) => Err(in_progress(other)),
        }
    }

    pub(super) fn authorize_read(
        &mut self,
        subject: &Subject,
        read: &GatewayRead,
    ) -> Result<GatewayStatus, Refusal> {
        let Some(resource) = &read.resource else {
            return Ok(GatewayStatus {
                allow: self.allow_list(subject).map(<[_]>::to_vec),
                ..GatewayStatus::default()
            });
        };
        read.sources.iter().try_for_each(|source| self.check_allowed(subject, source, &[]))?;
        self.check_access(subject, resource, read.access)?;
        let tenant = subject.tenant()?;
        if !read.despite_unknown
            && let Some(write) = self
                .operations
                .overlapping(tenant, resource)
                .find(|write| write.state == OperationState::Unknown)
        {
            return Err(OperationRefusal::OutcomeUnknown(write.id).into());
        }
        let run = subject.run.filter(|_| read.is_tracked);
        // The run's next recorded position would be newer than this read.
        self.gateway.exclude_from_positions(run.filter(|_| read.drops_positions));
        let check = run
            .filter(|_| self.features().checks_objects())
            .map(|run| self.sample_basis(tenant, run, resource));
        let read_version = match check {
            Some(_) => Some(self.gateway.sample_version(tenant)),
            None => run.and_then(|run| self.sample_read(tenant, run, resource)),
        };
        Ok(GatewayStatus {
            version: Some(self.current_tag(tenant, resource)),
            read_version,
            check,
            ..GatewayStatus::default()
        })
    }

    pub(super) fn current_tag(&self, tenant: &Tenant, resource: &ResourceId) -> String {
        self.tag(tenant, resource, self.gateway.versions().sample(tenant, resource))
    }

    /// Returns the latest write of a resource that has taken effect, unless it has moved to the archive.
    #[must_use]
    pub fn latest_write(&self, tenant: &Tenant, resource: &ResourceId) -> Option<Change> {
        const MAX_SEARCHED: usize = 64;
        let index = OperationIndex::Resource(tenant.clone(), resource.clone());
        let latest = self.operations.listed_backwards(index, None).take(MAX_SEARCHED);
        let written =
            latest.filter(|it| it.state == OperationState::Succeeded).max_by_key(|it| it.ended_at)?;
        Some(Change { operation: written.id, run: written.executor?.run, at: written.ended_at? })
    }

    /// The checksum ties a version to its resource, and to the incarnation because a restore rewinds the counter.
    fn tag(&self, tenant: &Tenant, resource: &ResourceId, version: u64) -> String {
        let incarnation = self.genesis.as_ref().map_or(0, |genesis| genesis.incarnation.bits());
        let hash = Sha256::digest(format!("{incarnation} {tenant} {resource} {version}"));
        format!("rf-{version}-{:016x}", u64::from_be_bytes(core::array::from_fn(|index| hash[index])))
    }

    pub(super) fn check_version(&self, operation: &Operation, expected: &Version) -> Result<(), Refusal> {
        let Operation { tenant, resource, .. } = operation;
        let checked = self
            .gateway
            .call(operation.id)
            .and_then(|call| call.checked.as_ref())
            .filter(|(tag, _)| tag == expected);
        let parsed = || {
            expected
                .as_str()
                .split('-')
                .nth(1)?
                .parse()
                .ok()
                .filter(|version| self.tag(tenant, resource, *version) == expected.as_str())
        };
        let version = checked.map(|(_, version)| *version).or_else(parsed);
        if version.is_some_and(|version| self.gateway.versions().is_current(tenant, resource, version)) {
            return Ok(());
        }
        Err(OperationRefusal::StaleVersion(resource.clone()).into())
    }
}

pub(super) fn in_progress(operation: &Operation) -> Refusal {
    OperationRefusal::InProgress {
        operation: operation.id,
        state: operation.state,
        resource: operation.resource.clone(),
    }
    .into()
}

impl Operations {
    /// Returns the unfinished operations at, above and below a resource, unless they have settled.
    pub(super) fn overlapping<'a>(
        &'a self,
        tenant: &'a Tenant,
        resource: &'a ResourceId,
    ) -> impl Iterator<Item = &'a Arc<Operation>> {
        let ids = overlapping_in(self.indexes(), (tenant, resource), OperationIndex::Open, |index| {
            if let OperationIndex::Open(tenant, resource) = index { Some((tenant, resource)) } else { None }
        });
        ids.filter_map(|id| self.get(id))
    }
}

impl Gateway {
    /// Returns the holds at, above and below a resource that have outlasted their operations.
    pub(super) fn overlapping_holds<'a>(
        &'a self,
        tenant: &'a Tenant,
        resource: &'a ResourceId,
    ) -> impl Iterator<Item = (OperationId, &'a Hold)> {
        let index = (!self.writes().held().is_empty()).then_some(self.writes().held());
        let ids = index
            .map(|index| overlapping_in(index, (tenant, resource), |a, b| (a, b), |(a, b)| Some((a, b))));
        let ids = ids.into_iter().flatten().filter(|id| !self.is_call(*id));
        ids.filter_map(|id| Some((id, self.writes().holds().get(&id)?)))
    }

    /// Whether a repeatable write of unknown outcome is the same request of the same run as a new one, as when a client
    /// retries under a new key. A late send then changes nothing.
    pub(super) fn is_unknown_twin(&self, earlier: &Operation, new: &Operation, features: Features) -> bool {
        let Some((first, second)) = self.write_record(earlier.id).zip(self.write_record(new.id)) else {
            return false;
        };
        features.recognizes_twin_writes()
            && earlier.id != new.id
            && earlier.state == OperationState::Unknown
            && (first.run, first.identity) == (second.run, second.identity)
            && first.rules.effect == WriteEffect::Replace
            && first.rules.is_resendable
            && !first.rules.deduplicates
            && first.progress.ticket.is_none()
    }

    /// Whether a gateway write is made by the process that `outer` stands for. It would otherwise wait forever.
    fn contains_write(&self, outer: &Operation, write: &Operation, features: Features) -> bool {
        let run = self.write_record(write.id).map(|record| record.run).or(write.run);
        features.nests_writes_in_commands()
            && outer.state == OperationState::Running
            && outer.kind() == OperationKind::Exec
            && outer.executor.is_some_and(|executor| Some(executor.run) == run)
    }

    fn hold_blocker(&self, operation: &Operation) -> Option<WriteRefusal> {
        let record = self.write_record(operation.id);
        operation.ordered_resources().find_map(|resource| {
            // A late send of an identical write changes nothing.
            let (id, hold) = self.overlapping_holds(&operation.tenant, resource).find(|(_, hold)| {
                record.is_none_or(|record| {
                    record.identity != hold.identity
                        && (!record.creates() || hold.resources.iter().any(|it| is_at_or_above(it, resource)))
                })
            })?;
            let cause = WriteCause::Write(BlockingWrite {
                operation: id,
                state: OperationState::Succeeded,
                action: hold.action.clone(),
                run: Some(hold.run),
                requested_at: hold.requested_at,
                is_bounded: hold.until.is_some(),
            });
            Some(WriteRefusal { operation: Some(operation.id), resource: resource.clone(), cause })
        })
    }
}
