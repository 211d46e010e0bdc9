//! Names of effects: the slot of a run-once function, the key of a command, and the name of a job.
//!
//! A caller relies on a name to prevent a second effect, however late it calls and with whichever token. So a name
//! belongs to the principal that first uses it, and is never forgotten. When its operation or job leaves memory, `apply`
//! reports a [`PermanentKey`], which each node appends to a journal that never expires.
//!
//! Memory holds only the newest records. The others come with the request, as [archive entries](super::lookup) do.
use super::{
    command::OperationRequest,
    state::{Operations, archive::business_digest},
};
use crate::{
    access::{Subject, state::records::Owner},
    command::{ClientRequest, RequestKind},
    job::command::JobRequest,
    outcome::{ArchiveRecord, Refusal, operation::OperationRefusal},
    state::{
        ApplyContext, State,
        digest::{Digest, KeyId},
    },
    stored::{
        lookup_key::LookupKey,
        permanent_key::{NameUse, PermanentKey, PermanentLookup},
    },
    upgrade::features::Features,
};
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{
    Fingerprint, Principal, Reason, Tenant,
    api::{CreateOperation, Operation},
    gateway::OperationKind,
};

/// The SDKs begin the key of each slot with this.
const SLOT_PREFIX: &str = "once-";

/// Identifies a job among those of all principals.
pub(crate) fn job_digest(subject: &Subject, name: &Reason) -> Result<Digest, Refusal> {
    Ok(Digest::of(&(subject.tenant()?, &subject.principal, name)))
}

/// The prefix keeps a name from being equal to a key of an operation.
pub(crate) fn key_of_job(job: Digest) -> KeyId {
    KeyId::of_digest(Digest::of(&("", "job", job)))
}

/// A name as one principal uses it.
pub(crate) struct Name {
    key: KeyId,
    usage: NameUse,
}

impl Name {
    fn of_key(tenant: &Tenant, owner: &Principal, key: &str, kind: OperationKind) -> Option<Self> {
        let is_name =
            kind == OperationKind::Exec || (kind == OperationKind::Direct && key.starts_with(SLOT_PREFIX));
        is_name.then(|| Self {
            key: KeyId::new(&Owner::Principal(tenant.clone(), owner.clone()), key),
            usage: NameUse {
                digest: Digest::of(&("", "key", tenant, key)),
                owner: owner.clone(),
                business: None,
            },
        })
    }

    /// Returns the name that a claim uses, or `None` if its key is an ordinary idempotency key.
    pub(crate) fn of_claim(subject: &Subject, key: &str, spec: &CreateOperation) -> Option<Self> {
        let (tenant, kind) = (subject.tenant.as_ref()?, OperationKind::of(spec.command.as_ref()));
        let mut name = Self::of_key(tenant, subject.principal.as_ref()?, key, kind)?;
        name.usage.business =
            spec.business_key.as_ref().map(|key| business_digest(tenant, key, &spec.resource, &spec.action));
        Some(name)
    }

    pub(crate) fn of_operation(operation: &Operation) -> Option<Self> {
        let Operation { tenant, created_by, key, business_key, resource, action, .. } = operation;
        let mut name = Self::of_key(tenant, created_by, key, operation.kind())?;
        name.usage.business = business_key.as_ref().map(|key| business_digest(tenant, key, resource, action));
        Some(name)
    }

    /// `job` is the digest of the other three.
    pub(crate) fn of_job(tenant: &Tenant, owner: &Principal, name: &Reason, job: Digest) -> Self {
        let digest = Digest::of(&("", "job", tenant, name));
        Self { key: key_of_job(job), usage: NameUse { digest, owner: owner.clone(), business: None } }
    }

    fn of_request(state: &State, request: &ClientRequest) -> Option<Self> {
        if let RequestKind::Operation(inner) = &request.operation
            && let OperationRequest::Claim { spec, .. } = &**inner
        {
            let name =
                Self::of_claim(&state.subject(&request.actor).ok()?, &request.key.as_ref()?.key, spec)?;
            return state.operations.by_key(name.key).is_none().then_some(name);
        }

        let RequestKind::Job(inner) = &request.operation else { return None };
        let (JobRequest::Create(new) | JobRequest::CreateStrict { new, .. }) = &**inner else {
            return None;
        };
        let subject = state.subject(&request.actor).ok()?;
        let job = job_digest(&subject, &new.job).ok()?;
        let name = Self::of_job(subject.tenant.as_ref()?, subject.principal.as_ref()?, &new.job, job);
        state.jobs.current_id(job).is_none().then_some(name)
    }

    fn lookup_keys(&self) -> impl Iterator<Item = LookupKey> {
        let digests = [self.usage.digest].into_iter().chain(self.usage.business);
        digests.map(KeyId::of_digest).chain([self.key]).map(LookupKey::from)
    }
}

impl State {
    /// Returns the number of permanent keys, all of which each node has on disk.
    #[must_use]
    pub const fn permanent_keys(&self) -> u64 {
        self.operations.permanent().count()
    }

    /// Returns the number of permanent keys that a lookup must cover.
    #[must_use]
    pub const fn uncached_permanent_keys(&self) -> u64 {
        self.operations.permanent().uncached()
    }

    /// Returns the permanent key of a caller's slot, or `None` for an ordinary idempotency key.
    #[must_use]
    pub fn permanent_key_of_slot(subject: &Subject, key: &str) -> Option<LookupKey> {
        let (tenant, owner) = (subject.tenant.as_ref()?, subject.principal.as_ref()?);
        Name::of_key(tenant, owner, key, OperationKind::Direct).map(|name| name.key.into())
    }

    /// Whether memory has the record of a permanent key.
    #[must_use]
    pub fn has_cached_permanent_key(&self, key: LookupKey) -> bool {
        self.operations.permanent_records(key).next().is_some()
    }

    /// Returns the permanent keys to search for on disk before `request` can be applied.
    #[must_use]
    pub fn permanent_lookups_for(&self, request: &ClientRequest) -> Vec<LookupKey> {
        if self.uncached_permanent_keys() == 0 {
            return Vec::new();
        }
        Name::of_request(self, request).map(|name| name.lookup_keys().collect()).unwrap_or_default()
    }

    /// Runs `work` with the records of `lookup` visible. Fails if the lookup does not cover `needed`.
    pub(crate) fn with_permanent_lookup<T>(
        &mut self,
        needed: &[LookupKey],
        lookup: Option<PermanentLookup>,
        work: impl FnOnce(&mut Self) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if needed.is_empty() {
            return work(self);
        }
        let PermanentLookup { keys, through, found } = lookup.unwrap_or_default();
        if through < self.uncached_permanent_keys() || needed.iter().any(|key| !keys.contains(key)) {
            return Err(OperationRefusal::LookupOutdated.into());
        }

        self.operations.begin_permanent_lookup(found);
        let result = work(self);
        self.operations.end_permanent_lookup();
        result
    }
}

impl Operations {
    /// Returns the record of this principal's earlier use of a name.
    pub(crate) fn earlier_use(&self, name: &Name) -> Option<&PermanentKey> {
        self.permanent_records(name.key.into()).next()
    }

    /// Checks that a principal can start an effect under a name that no retained operation has for it.
    pub(crate) fn check_name_is_free(&self, name: &Name) -> Result<(), Refusal> {
        let NameUse { digest, owner, business } = &name.usage;
        let records_of = |digest| self.permanent_records(KeyId::of_digest(digest).into());
        if business.is_some_and(|business| records_of(business).next().is_some()) {
            return Err(OperationRefusal::KeyRetired.into());
        }

        let earlier = records_of(*digest).filter_map(|record| record.name.as_ref());
        let mut uses = self.permanent().uses(*digest).chain(earlier);
        // An operation with the same business key that had an effect has been found before, so this one had none.
        match uses.find(|other| other.owner != *owner && (business.is_none() || other.business != *business))
        {
            Some(other) => Err(OperationRefusal::OtherOwner(other.owner.clone()).into()),
            None => Ok(()),
        }
    }

    pub(crate) fn begin_name(&mut self, name: Name) {
        self.permanent_mut().begin_use(name.key, name.usage);
    }

    /// Records the name of a job that leaves memory, or that of `operation`.
    pub(crate) fn keep_name(
        &mut self,
        name: Name,
        operation: Option<&Operation>,
        apply: &mut ApplyContext,
        features: Features,
    ) {
        let operation = operation.map(|operation| (Digest::of(&operation.fingerprint), operation.state));
        self.keep_key(PermanentKey { key: name.key, name: Some(name.usage), operation }, apply, features);
    }

    pub(super) fn keep_key(&mut self, record: PermanentKey, apply: &mut ApplyContext, features: Features) {
        if features.keeps_names() {
            let record = Arc::new(record);
            self.permanent_mut().push(Arc::clone(&record));
            apply.permanent_keys.push(ArchiveRecord::PermanentKey(record));
        }
    }

    /// Rejects the claim of a name whose operation is no longer retained.
    pub(super) fn check_not_retired(
        &self,
        name: &Name,
        fingerprint: Fingerprint,
        log_ms: u64,
    ) -> Result<(), Refusal> {
        let Some(record) = self.earlier_use(name) else { return Ok(()) };
        if matches!(self.archived_id(name.key, log_ms), Ok(Some(_))) {
            return Ok(());
        }
        Err(Refusal::from(match record.operation {
            Some((command, state)) => {
                OperationRefusal::NameRetired { state, is_same_command: command == Digest::of(&fingerprint) }
            }
            None => OperationRefusal::KeyRetired,
        }))
    }
}
