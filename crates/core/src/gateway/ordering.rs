//! The order of reads and writes on overlapping resources.
use crate::{
    auth::Subject,
    outcome::{Refusal, operation::OperationRefusal},
    state::{State, operation_tables::OperationIndex, versions::ancestors},
};
use alloc::{format, string::String, sync::Arc};
use core::ops::Bound;
use ringfence_protocol::{
    OperationId, OperationState, ResourceId, Tenant,
    api::Operation,
    gateway::{GatewayRead, GatewayStatus},
    name::Version,
};
use sha2::{Digest, Sha256};

impl State {
    /// Returns the unfinished operations at, above and below a resource.
    fn overlapping<'a>(
        &'a self,
        tenant: &'a Tenant,
        resource: &'a ResourceId,
    ) -> impl Iterator<Item = &'a Arc<Operation>> {
        let index = |resource| OperationIndex::Open(tenant.clone(), resource);
        let above = ancestors(resource)
            .filter_map(|path| path.parse().ok())
            .flat_map(move |path| self.tables.listed(index(path), None));
        let start = Bound::Included((index(resource.clone()), OperationId::from_bits(0)));
        let prefixed =
            self.tables.lists.range::<(OperationIndex, OperationId), _>((start, Bound::Unbounded)).map_while(
                move |(index, id)| {
                    let OperationIndex::Open(owner, other) = index else { return None };
                    Some((other.as_str().strip_prefix(resource.as_str()).filter(|_| owner == tenant)?, *id))
                },
            );
        above.chain(
            prefixed
                .filter(|(rest, _)| rest.is_empty() || rest.starts_with('/'))
                .filter_map(|(_, id)| self.tables.operation(id)),
        )
    }

    /// Rejects a start while another overlapping write may still land, if either of them is a gateway write.
    pub(crate) fn check_order(&self, operation: &Operation) -> Result<(), Refusal> {
        let is_direct = !self.is_gateway_call(operation.id);
        if is_direct && (self.level < crate::level::ARCHIVE || self.calls.is_empty()) {
            return Ok(());
        }
        let mut others =
            operation.resources().flat_map(|resource| self.overlapping(&operation.tenant, resource));
        match others.find(|other| {
            other.id != operation.id
                && !other.has_not_begun()
                && (!is_direct || self.is_gateway_call(other.id))
        }) {
            None => Ok(()),
            Some(other) if other.state == OperationState::Unknown => {
                Err(OperationRefusal::OutcomeUnknown(other.id).into())
            }
            Some(other) => Err(in_progress(other)),
        }
    }

    pub(super) fn authorize_read(
        &self,
        subject: &Subject,
        read: &GatewayRead,
    ) -> Result<GatewayStatus, Refusal> {
        let Some(resource) = &read.resource else {
            return Ok(GatewayStatus {
                allow: self.allow_list(subject).map(<[_]>::to_vec),
                ..GatewayStatus::default()
            });
        };
        self.check_allowed(subject, resource, &[])?;
        let tenant = subject.tenant()?;
        if !read.despite_unknown
            && let Some(write) =
                self.overlapping(tenant, resource).find(|write| write.state == OperationState::Unknown)
        {
            return Err(OperationRefusal::OutcomeUnknown(write.id).into());
        }
        Ok(GatewayStatus { version: Some(self.current_tag(tenant, resource)), ..GatewayStatus::default() })
    }

    pub(super) fn current_tag(&self, tenant: &Tenant, resource: &ResourceId) -> String {
        self.tag(tenant, resource, self.versions.sample(tenant, resource))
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
            .calls
            .get(operation.id)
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
        if version.is_some_and(|version| self.versions.is_current(tenant, resource, version)) {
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
