//! Enforcement of a run's `allow` list on operations.
use super::Subject;
use crate::{outcome::Refusal, state::State};
use core::iter::once;
use ringfence_protocol::{ResourceId, Scope, api::Step};

/// Returns the first resource of an operation that no scope covers.
pub(crate) fn first_outside<'a>(
    scopes: &[Scope],
    resource: &'a ResourceId,
    steps: &'a [Step],
) -> Option<&'a ResourceId> {
    once(resource)
        .chain(steps.iter().map(|step| &step.resource))
        .find(|resource| !scopes.iter().any(|scope| scope.covers(resource)))
}

impl State {
    /// Returns the caller's `allow` list, if the caller is a run that has one.
    #[must_use]
    pub fn allow_list(&self, subject: &Subject) -> Option<&[Scope]> {
        self.lessor.run(subject.run?)?.allow.as_deref()
    }

    /// Checks that the caller's `allow` list covers all resources of an operation.
    ///
    /// # Errors
    /// [`Refusal::OutsideAllowance`].
    pub fn check_allowed(
        &self,
        subject: &Subject,
        resource: &ResourceId,
        steps: &[Step],
    ) -> Result<(), Refusal> {
        let outside = self.allow_list(subject).and_then(|scopes| first_outside(scopes, resource, steps));
        outside.map_or(Ok(()), |resource| Err(Refusal::OutsideAllowance(resource.scope())))
    }
}
