//! Model of operations: one key, fingerprint and executor each, and `unknown` once the outcome is in doubt.
use super::{Lease, Mode, Model, No, Stage, Who, inside};
use ringfence_protocol::OperationState;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Work {
    pub(crate) id: u128,
    pub(crate) tenant: usize,
    pub(crate) owner: usize,
    key: u8,
    meaning: (&'static str, u8),
    /// The run and the lease.
    pub(crate) executor: Option<(u128, u128)>,
    begun_by_token: bool,
    pub(crate) state: OperationState,
}

/// A request to create an operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) id: u128,
    pub(crate) key: u8,
    /// The resource and a fingerprint of the other fields.
    pub(crate) meaning: (&'static str, u8),
    pub(crate) lease: Option<u128>,
}

pub(crate) type Made = Result<(u128, OperationState), No>;

impl Model {
    fn check_allowed(&self, who: Who, resource: &str) -> Result<(), No> {
        let Who::Run(run) = who else { return Ok(()) };
        let is_allowed = self
            .run(run)
            .allow
            .as_ref()
            .is_none_or(|allow| allow.iter().any(|bound| inside(bound, resource)));
        if is_allowed { Ok(()) } else { Err(No::Outside) }
    }

    /// Returns the tenant and owner of the actor, which must not be an admin.
    fn worker(&self, who: Who) -> Result<(usize, usize), No> {
        let tenant = self.tenant(who)?;
        match who {
            Who::Token(_) if self.is_admin(who) => Err(No::Forbidden),
            Who::Token(number) => Ok((tenant, number)),
            Who::Run(run) => Ok((tenant, self.run(run).owner)),
        }
    }

    pub(crate) fn claim(&mut self, who: Who, claim: Claim) -> Made {
        let (tenant, owner) = self.worker(who)?;
        self.check_allowed(who, claim.meaning.0)?;
        if let Some(known) = self.works.iter().find(|work| (work.owner, work.key) == (owner, claim.key)) {
            let same = known.meaning == claim.meaning;
            return if same { Ok((known.id, known.state)) } else { Err(No::Fingerprint) };
        }
        if let Some(lease) = claim.lease {
            self.works_under(who, lease, claim.meaning.0)?;
        }
        let Claim { id, key, meaning, .. } = claim;
        let state = OperationState::Queued;
        self.works.push(Work {
            id,
            tenant,
            owner,
            key,
            meaning,
            executor: None,
            begun_by_token: false,
            state,
        });
        self.emitted.push(super::Emitted::Work(id, state));
        Ok((id, state))
    }

    /// Checks that the lease permits writing the resource, and returns its run.
    fn works_under(&self, who: Who, lease: u128, resource: &str) -> Result<u128, No> {
        let Lease { run, entries, stage, fence, .. } = self.own_lease_for(who, lease)?;
        match stage {
            Stage::Held { .. } => {}
            Stage::Over { .. } if fence.is_some() => return Err(No::LeaseEnded),
            Stage::Over { .. } | Stage::Waiting { .. } => return Err(No::Transition),
        }
        let entry = entries.iter().find(|(scope, _)| inside(scope, resource)).ok_or(No::OutOfScope)?;
        if entry.1 == Mode::Shared { Err(No::NotPermitted) } else { Ok(*run) }
    }

    fn own_work(&self, who: Who, id: u128) -> Result<usize, No> {
        let (tenant, owner) = self.worker(who)?;
        let place = self.works.iter().position(|work| work.id == id && work.tenant == tenant);
        let place = place.ok_or(No::NotFound)?;
        self.check_allowed(who, self.works[place].meaning.0)?;
        if self.works[place].owner == owner { Ok(place) } else { Err(No::Forbidden) }
    }

    pub(crate) fn start(&mut self, who: Who, id: u128, lease: u128) -> Made {
        let place = self.own_work(who, id)?;
        let state = self.works[place].state;
        if state != OperationState::Queued {
            let running = [(OperationState::Running, No::InProgress), (OperationState::Unknown, No::Unknown)];
            let found = running.into_iter().find(|(other, _)| *other == state);
            return Err(found.map_or(No::Transition, |(_, no)| no));
        }
        let run = self.works_under(who, lease, self.works[place].meaning.0)?;
        self.works[place].executor = Some((run, lease));
        self.works[place].begun_by_token = matches!(who, Who::Token(_));
        Ok(self.becomes(place, OperationState::Running))
    }

    fn becomes(&mut self, place: usize, state: OperationState) -> (u128, OperationState) {
        let work = &mut self.works[place];
        if work.state != state {
            work.state = state;
            self.emitted.push(super::Emitted::Work(work.id, state));
        }
        (self.works[place].id, state)
    }

    /// Records the outcome reported by the executor, which may be `unknown`.
    pub(crate) fn say(&mut self, who: Who, id: u128, state: OperationState) -> Made {
        let place = self.own_work(who, id)?;
        let work = &self.works[place];
        let (run, _) = work.executor.ok_or(No::Transition)?;
        if matches!(who, Who::Run(other) if other != run) {
            return Err(No::Forbidden);
        }
        let guesses = matches!(who, Who::Token(_)) && !work.begun_by_token;
        if guesses && work.state == OperationState::Unknown && state.is_terminal() {
            return Err(No::Forbidden);
        }
        if work.state.is_terminal() && work.state != state {
            return Err(No::Transition);
        }
        Ok(self.becomes(place, state))
    }

    pub(crate) fn call_off(&mut self, who: Who, id: u128) -> Made {
        let place = if self.is_admin(who) {
            let tenant = self.tenant(who)?;
            self.works.iter().position(|work| work.id == id && work.tenant == tenant).ok_or(No::NotFound)?
        } else {
            self.own_work(who, id)?
        };
        if !matches!(self.works[place].state, OperationState::Queued | OperationState::Canceled) {
            return Err(No::Transition);
        }
        Ok(self.becomes(place, OperationState::Canceled))
    }

    /// Resolves an operation as having taken effect. Idempotent; `found` indicates that it was already
    /// resolved this way.
    pub(crate) fn resolve(&mut self, who: Who, id: u128, found: bool) -> Made {
        let tenant = self.tenant(who)?;
        if self.is_admin(who) || matches!(who, Who::Run(_)) {
            return Err(No::Forbidden);
        }
        let place = self.works.iter().position(|work| work.id == id && work.tenant == tenant);
        let place = place.ok_or(No::NotFound)?;
        if self.works[place].state != OperationState::Unknown && !found {
            return Err(No::Transition);
        }
        Ok(self.becomes(place, OperationState::Succeeded))
    }

    /// Records the running operations of an ended lease as unknown, whatever the end reason.
    pub(super) fn lose(&mut self, lease: u128) {
        let under = |work: &Work| {
            work.state == OperationState::Running && work.executor.is_some_and(|(_, under)| under == lease)
        };
        for place in 0..self.works.len() {
            if under(&self.works[place]) {
                self.becomes(place, OperationState::Unknown);
            }
        }
    }
}
