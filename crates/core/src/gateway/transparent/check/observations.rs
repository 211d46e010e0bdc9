//! The effect of reads, probes and `run accept` on a run's bases.
use super::lookup::Owner;
use crate::{
    access::{RequestContext, done},
    gateway::state::{
        Gateway,
        bases::{Basis, BasisKey, RunBases},
        held_reads::HeldReads,
        object_state::{FieldKey, StoredState},
        read_positions::Positions,
        tool_calls::ToolCalls,
    },
    outcome::{Refusal, Success},
    state::{State, digest::Digest},
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    ResourceId, RunId, Scope, Tenant,
    api::RunState,
    gateway::{CheckRules, CheckStatus, GatewayObservations, ObjectState, Observation, ReadKind, ToolResult},
};

/// Returns the basis after a response that delivers content. `new` is what the response alone would set.
fn basis_after_read(old: Basis, new: &Basis, groups: &[FieldKey]) -> Basis {
    let read_version = old.read_version.or(Some(new.version));
    let read = Basis {
        is_informed: true,
        is_rejected: false,
        follows_conflict: old.follows_conflict,
        ..new.clone()
    };

    // A fetch adds to the commits that the run already has.
    if let StoredState::Commits(commits) = &new.state {
        return Basis { state: old.state.with_commits(commits), read_version, ..read };
    }

    // The run has written the object, or read it again, since this request began.
    if new.version < old.version.max(old.state_version) {
        return Basis { read_version, is_informed: true, ..old };
    }

    // A response that names groups delivers only their fields.
    let is_delivered = |field: FieldKey| groups.iter().any(|group| group.group() == field.group());
    if !groups.is_empty()
        && let Some(state) = old.state.with_fields(&new.state, is_delivered)
        && state != new.state
    {
        // Other fields have changed too, and the run still has not seen those.
        return Basis { state, read_version, is_informed: true, serial: new.serial, ..old };
    }

    Basis { read_version: Some(new.version), ..read }
}

/// Returns the basis after a response that advances nothing. It can still supply a state to compare from now on.
fn basis_after_probe(mut old: Basis, new: Basis, kind: &ReadKind) -> Basis {
    if old.state == StoredState::Unknown && new.version >= old.state_version && new.state.commits().is_empty()
    {
        old.state = new.state;
        old.state_version = new.version;
    }

    // A later range delivers content, so the object counts as read from now on.
    if *kind == ReadKind::Range {
        old.read_version = old.read_version.or(Some(new.version));
        old.is_informed = true;
    }
    old
}

/// Returns the advertised commits over which a push of the run was rejected.
fn rejected_commits(bases: &RunBases, advertised: &StoredState) -> StoredState {
    let rejected = bases.iter().filter(|(_, basis)| basis.is_rejected && advertised.has_commit(&basis.state));
    let commit = |basis: &Basis| {
        if let StoredState::Version(commit) = basis.state { Some(commit) } else { None }
    };
    StoredState::Commits(rejected.filter_map(|(_, basis)| commit(basis)).collect())
}

impl State {
    /// Tells the gateway which result of a read it need not report.
    pub(crate) fn sample_basis(&self, tenant: &Tenant, run: RunId, resource: &ResourceId) -> CheckStatus {
        let ends_replay = self.may_end_replay(tenant, run, resource);
        let own = self
            .gateway
            .bases()
            .of(run)
            .and_then(|it| it.get(&BasisKey::Object(resource.as_str().into(), None)));

        // Another read adds nothing only if the run has read the object, and there is nothing for it to clear.
        let has_windows = self.job_of(run).is_some_and(|(_, history)| history.reads.has_windows);
        let current = own.filter(|basis| {
            basis.read_version.is_some()
                && !(ends_replay || has_windows || basis.is_rejected || basis.is_guess)
                && (!self.features().tracks_held_reads()
                    || self.has_counted_reads((tenant, run), resource, basis))
                && self.find_conflict((tenant, run), resource, basis, &CheckRules::default(), None).is_none()
        });
        let known = match current {
            Some(basis) if basis.state == StoredState::Unknown => Some(ObjectState::Unknown),
            Some(basis) => basis.state.validator(),
            None => None,
        };
        CheckStatus::Sampled { known, ends_replay }
    }

    pub(crate) fn record_observations(&mut self, tenant: &Tenant, observations: &GatewayObservations) {
        let GatewayObservations { run, version, items } = observations;
        if !self.lessor.is_active_in(tenant, *run) {
            return;
        }

        for observation in items {
            if let Some(id) = &observation.invocation {
                self.observe_for_invocation((tenant, *run), id, *version, observation);
                continue;
            }
            if let ReadKind::Positions { upstream, header } = &observation.kind {
                self.record_positions(
                    *run,
                    Digest::of(upstream),
                    &Positions::parse(header, self.database_of()),
                );
                continue;
            }
            self.observe((tenant, *run), *version, observation);
            self.end_observed_replays(tenant, *run, *version, observation);
        }
    }

    /// Applies one read, probe or listing to the bases of a run.
    pub(super) fn observe(&mut self, owner: Owner<'_>, version: u64, observation: &Observation) {
        let Observation { resource, kind, state, tool, groups, covers_parts, is_shown, tool_result, .. } =
            observation;
        let run = owner.1;
        let listing = if let ReadKind::Listing { prefix, is_shallow } = kind {
            Some(BasisKey::Listing(format!("{resource}/{prefix}").into(), *is_shallow))
        } else {
            None
        };
        match &listing {
            Some(key) => self.inherit_listing(owner, key),
            None => self.inherit_bases(owner, resource),
        }

        let tool = tool.as_deref().map(Into::into);
        let mut new = Basis {
            tool: tool.clone(),
            ..Basis::at(version, state.into(), self.gateway.bases_mut().next_serial(run))
        };

        if matches!(kind, ReadKind::Unchecked | ReadKind::UncheckedProbe) {
            if let Some(result) = tool_result {
                self.gateway.observe_failed_call(owner, resource, &new, result);
            }
            return;
        }
        let Some(bases) = self.gateway.bases().of(run) else { return };

        // A listing is a probe, so a second one advances nothing.
        if let Some(key) = listing {
            self.drop_inherited_probes(owner, &key);
            if self.gateway.bases().of(run).is_some_and(|bases| bases.get(&key).is_none()) {
                self.gateway.bases_mut().put(owner, key, Basis { is_informed: true, ..new });
            }
            return;
        }

        let key = BasisKey::Object(resource.as_str().into(), tool.clone());
        let found = bases.get(&key).cloned().or_else(|| self.covering_basis(run, bases, resource));
        let first = || Basis { state: StoredState::Unknown, ..new.clone() };
        let mut old = Basis { tool, ..found.clone().unwrap_or_else(first) };

        // Some clients can read again only with a probe, so that counts as a read after a rejection.
        let is_recheck = old.is_rejected && matches!(kind, ReadKind::Range | ReadKind::Recheck);
        // An advertisement lists every ref, of which the run has fetched at most those that were rejected.
        if is_recheck && !new.state.commits().is_empty() {
            new.state = rejected_commits(bases, &new.state);
        }

        let is_read = matches!(kind, ReadKind::Read | ReadKind::Reload) || is_recheck;
        let (mut held_reads, mut keeps_basis) = (old.held_reads.clone(), false);
        if is_read && self.features().tracks_held_reads() {
            if *kind == ReadKind::Reload || self.holds_lock(owner, resource) {
                held_reads = HeldReads::default();
                held_reads.add_read(version, &new.state, 0);
            } else {
                held_reads = self.held_reads_after_read(owner, resource, &old, &new);
                keeps_basis = bases.get(&key).is_some()
                    && self.keeps_basis(owner, resource, &old, (&new, tool_result.as_ref()));
            }
        }

        let tool_calls = match tool_result {
            Some(result) => old.tool_calls.after_read(result, new.serial, keeps_basis),
            None => ToolCalls::default(),
        };
        let basis = if keeps_basis {
            basis_after_probe(old, new, &ReadKind::Range)
        } else if is_read {
            old.follows_conflict |= bases.of_object(resource.as_str()).any(|it| it.follows_conflict);
            basis_after_read(old, &Basis { covers_parts: *covers_parts, ..new }, &FieldKey::of_all(groups))
        } else {
            old.is_informed |= is_shown;
            basis_after_probe(old, new, kind)
        };
        let basis = Basis { held_reads, tool_calls, ..basis };
        if found.as_ref() != Some(&basis) {
            self.gateway.bases_mut().put(owner, key, basis);
        }
    }

    /// Lets a run replace the present state of the objects in a scope. Later changes of other runs still conflict.
    pub(crate) fn accept_changes(
        &mut self,
        context: &RequestContext,
        run: RunId,
        scope: &Scope,
    ) -> Result<Success, Refusal> {
        if self.owned_run(&context.subject, run)?.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        let owner = (context.subject.tenant()?, run);

        // An object's own record takes precedence over an acceptance, so those in the scope are removed.
        let below = format!("{}/", scope.resource());
        let records =
            self.gateway.bases().of(run).into_iter().flat_map(|bases| bases.iter()).map(|(key, _)| key);
        let is_covered = |key: &&BasisKey| {
            (matches!(key, BasisKey::Object(..)) && key.path() == scope.resource())
                || (scope.is_subtree() && key.path().starts_with(&below))
        };
        for key in records.filter(is_covered).cloned().collect::<Vec<_>>() {
            self.gateway.bases_mut().remove(owner, &key);
        }

        let basis = Basis::at(
            self.gateway.sample_version(owner.0),
            StoredState::Unknown,
            self.gateway.bases_mut().next_serial(run),
        );
        self.gateway.bases_mut().put(
            owner,
            BasisKey::Accepted(scope.as_str().into()),
            Basis { is_informed: true, ..basis },
        );
        Ok(self.run_reply(run).map(done).expect("the run was just looked up"))
    }
}

impl Gateway {
    /// A failed call is not a read. But if a rejection has asked for that call, its error is all that the run can see.
    fn observe_failed_call(
        &mut self,
        owner: Owner<'_>,
        resource: &ResourceId,
        new: &Basis,
        result: &ToolResult,
    ) {
        let key = BasisKey::Object(resource.as_str().into(), new.tool.clone());
        let is_asked = |basis: &&Basis| {
            basis.follows_conflict && basis.tool_calls.iter().any(|call| *call.text == *result.call)
        };
        if let Some(basis) = self.bases().of(owner.1).and_then(|it| it.get(&key)).filter(is_asked).cloned() {
            let tool_calls = basis.tool_calls.after_read(result, new.serial, false);
            self.bases_mut().put(owner, key, Basis { tool_calls, ..basis });
        }
    }

    /// Returns the version of a read that begins now. From then on, the tenant's direct operations are recorded too.
    pub(crate) fn sample_version(&mut self, tenant: &Tenant) -> u64 {
        self.open_change_log(tenant);
        self.changes_mut().sample()
    }
}
