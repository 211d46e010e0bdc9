//! The verdict on a whole write, from the conflicts of its objects.
use super::{Owner, conflicts::Conflict};
use crate::{
    gateway::ordering::is_at_or_above,
    state::{
        State,
        bases::Basis,
        object_state::{FieldKey, StoredState},
    },
};
use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};
use ringfence_protocol::{
    ResourceId, Timestamp,
    api::{ChangeOrigin, UnseenChange, WriteCheck},
    gateway::{CheckRules, InspectedObject, Inspection, InspectionDepth, InspectionRequest, ObjectState},
};

const MAX_NAMED_FIELDS: usize = 8;
/// An upstream's clock must not make an operation that cannot be printed. This is the year 9000.
const MAX_UNIX_S: u64 = 221_845_392_000;

/// A write, and everything that is known about its objects.
pub(super) struct Candidate<'a> {
    pub(super) owner: Owner<'a>,
    pub(super) rules: &'a CheckRules,
    pub(super) objects: Vec<&'a ResourceId>,
    /// The bases, each with the position of its object.
    pub(super) bases: Vec<(u16, Basis)>,
    pub(super) inspection: Option<&'a Inspection>,
}

pub(super) enum Verdict {
    Pass(Box<WriteCheck>),
    Inspect(InspectionRequest),
    Reject(Box<UnseenChange>),
}

struct Finding<'a> {
    position: u16,
    tool: Option<&'a str>,
    conflict: Conflict,
}

impl<'a> Candidate<'a> {
    pub(super) fn inspected(&self, position: u16) -> Option<&'a InspectedObject> {
        let objects = &self.inspection?.objects;
        objects.binary_search_by_key(&position, |object| object.position).ok().map(|index| &objects[index])
    }

    fn object(&self, position: u16) -> &'a ResourceId {
        self.objects[usize::from(position)]
    }
}

fn field_names(found: &InspectedObject, keys: &[FieldKey]) -> Vec<String> {
    let present = if let ObjectState::Fields(object) = &found.state { &object.fields[..] } else { &[] };
    let names: BTreeSet<_> =
        present.iter().map(|field| &field.name).chain(found.altered.iter().flatten()).collect();
    names
        .into_iter()
        .filter(|name| keys.contains(&FieldKey::of(name)))
        .take(MAX_NAMED_FIELDS)
        .cloned()
        .collect()
}

impl State {
    /// Asks for no more than it needs: the state if a basis has one to compare, and the effect only after a conflict.
    /// With `inspects_all`, objects without a basis are inspected too.
    pub(super) fn decide(&mut self, write: &Candidate<'_>, inspects_all: bool) -> Verdict {
        let (rules, mut findings) = (write.rules, self.findings(write));
        let is_structured = rules.max_depth == InspectionDepth::Effect;
        let comparable =
            write.bases.iter().filter(|(_, basis)| is_structured || basis.state != StoredState::Unknown);
        let mut wanted: BTreeSet<_> = comparable.map(|(position, _)| *position).collect();
        wanted.extend(findings.iter().map(|finding| finding.position));
        wanted.extend((0..).take(write.objects.len()).filter(|_| inspects_all));
        let depth =
            if findings.is_empty() { rules.max_depth.min(InspectionDepth::State) } else { rules.max_depth };
        if !wanted.is_empty() && depth > write.inspection.map_or(InspectionDepth::None, |it| it.depth) {
            let (version, objects) = (self.sample_version(write.owner.0), wanted.into_iter().collect());
            return Verdict::Inspect(InspectionRequest { version, depth, objects });
        }
        findings.sort_by_key(|finding| !finding.conflict.is_after_read);
        let mut check = Box::new(WriteCheck::default());
        check.unseen_change = self.describe(write, &findings);
        let is_rejected =
            rules.rejects_unseen || findings.first().is_some_and(|it| it.conflict.is_after_read);
        if let Some(change) = check.unseen_change.take_if(|_| is_rejected) {
            findings.iter().for_each(|finding| self.mark_rejected(write, finding));
            return Verdict::Reject(Box::new(change));
        }
        let of_repository = rules.repository.iter().flat_map(|it| self.bases_of(write.owner.1, it, rules));
        check.conflict =
            of_repository.chain(write.bases.iter().map(|it| it.1.clone())).any(|it| it.follows_conflict);
        check.skipped = write.inspection.map(|inspection| inspection.skipped.clone()).unwrap_or_default();
        Verdict::Pass(check)
    }

    fn findings<'a>(&self, write: &'a Candidate<'_>) -> Vec<Finding<'a>> {
        if let Some(repository) = &write.rules.repository {
            let of_ref = |(position, resource): (u16, &&ResourceId)| {
                let conflict =
                    self.find_push_conflict(write.owner, (repository, resource), write.inspected(position)?)?;
                Some(Finding { position, tool: None, conflict })
            };
            return (0..).zip(&write.objects).filter_map(of_ref).collect();
        }
        let of_basis = |(position, basis): &'a (u16, Basis)| {
            let (resource, found) = (write.object(*position), write.inspected(*position));
            let conflict = self.find_conflict(write.owner, resource, basis, write.rules, found)?;
            Some(Finding { position: *position, tool: basis.tool.as_deref(), conflict })
        };
        write.bases.iter().filter_map(of_basis).collect()
    }

    /// Describes the first finding, and counts the others.
    fn describe(&self, write: &Candidate<'_>, findings: &[Finding<'_>]) -> Option<UnseenChange> {
        let Finding { position, conflict, .. } = findings.first()?;
        let (resource, found) = (write.object(*position), write.inspected(*position));
        let mut change = UnseenChange::new(resource.clone(), conflict.origin);
        if let Some(made) = conflict.change {
            (change.run, change.operation, change.at) = (Some(made.run), Some(made.operation), Some(made.at));
            change.run_name = self.runs.get(&made.run).map(|run| run.name.clone());
            let written =
                self.tables.operation(made.operation).filter(|it| it.resources().all(|own| own != resource));
            let is_related =
                |own: &&ResourceId| is_at_or_above(own, resource) || is_at_or_above(resource, own);
            change.written = written.and_then(|operation| operation.resources().find(is_related)).cloned();
        } else if conflict.origin == ChangeOrigin::Outside {
            let modified_s = found.and_then(|found| found.modified_s).filter(|seconds| *seconds < MAX_UNIX_S);
            change.at = modified_s.map(|seconds| Timestamp::from_unix_ms(seconds * 1000));
        }
        change.fields = found.map(|found| field_names(found, &conflict.fields)).unwrap_or_default();
        let tools: BTreeSet<_> = findings.iter().filter_map(|finding| finding.tool).collect();
        change.tools = tools.into_iter().map(Into::into).collect();
        let objects: BTreeSet<_> = findings.iter().map(|finding| finding.position).collect();
        change.further_objects = u32::try_from(objects.len() - 1).unwrap_or(u32::MAX);
        Some(change)
    }

    fn mark_rejected(&mut self, write: &Candidate<'_>, finding: &Finding<'_>) {
        let (run, rules) = (write.owner.1, write.rules);
        let resource = rules.repository.as_ref().unwrap_or_else(|| write.object(finding.position));
        if let Some(found) = write.inspected(finding.position).filter(|_| rules.repository.is_some()) {
            let commit = Basis {
                is_rejected: true,
                ..Basis::at(self.changes.sample(), (&found.state).into(), self.bases.next_serial(run))
            };
            self.bases.put_object(write.owner, write.object(finding.position), commit);
        }
        let live =
            self.bases_of(run, resource, rules).into_iter().find(|it| it.tool.as_deref() == finding.tool);
        if let Some(basis) = live.or_else(|| rules.repository.as_ref().map(|_| Basis::default())) {
            self.bases.put_object(
                write.owner,
                resource,
                Basis { is_rejected: true, follows_conflict: true, ..basis },
            );
        }
    }
}
