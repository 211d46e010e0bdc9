//! The decisions about a run as a whole, without I/O: which objects go back only together, and in which order.
use super::object::Object;
use crate::check::relations::Relations;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

pub(super) struct Groups {
    /// For each object, the lowest position of those that are related to it, directly or not.
    group: Vec<usize>,
    /// For each object, those that must be written before it.
    prerequisites: Vec<BTreeSet<usize>>,
}

fn root_of(object: &Object) -> Option<&str> {
    object.item.resource.as_str().split('/').next()
}

/// Returns the relations of two objects at one upstream.
fn relations_of<'a>(own: &'a Object, other: &'a Object) -> Option<(&'a Relations, &'a Relations)> {
    let upstream = |object: &'a Object| object.recorded.as_ref().map(|it| &it.upstream);
    own.relations.as_deref().zip(other.relations.as_deref()).filter(|_| upstream(own) == upstream(other))
}

fn refers_to(own: &Object, other: &Object) -> bool {
    if let Some((own, other)) = relations_of(own, other) {
        return own.refers_to(other) || own.needs_claim_of(other);
    }

    // Of an object that could not be read, only the resource is known. Its last segments have the name and any subresource.
    let Some(relations) = own.relations.as_ref().filter(|_| root_of(own) == root_of(other)) else {
        return false;
    };
    let mut names = other.item.resource.as_str().rsplit('/').take(2);
    names.any(|name| relations.earlier.names.contains(name) || relations.present.names.contains(name))
}

/// Whether the write of `first` removes the reason for which the dry run of `own` has failed.
fn clears_rejection(own: &Object, first: &Object) -> bool {
    let (Some(write), Some((relations, other))) = (&own.write, relations_of(own, first)) else {
        return false;
    };
    let Some(rejection) = write.dry_run.rejection.as_ref().filter(|_| first.write.is_some()) else {
        return false;
    };

    // A rejection names the object that is missing or in conflict, besides the written one.
    let words = rejection.split(|it: char| !(it.is_alphanumeric() || "-.".contains(it)));
    let is_named = words.filter(|word| *word == other.name).count()
        > usize::from(other.name == relations.name)
        && !write.dry_run.is_invalid;
    let is_near = other.namespace.is_none() || other.namespace == relations.namespace;
    let is_later = position_in_run(first) > position_in_run(own);
    (write.dry_run.needs_claim && relations.needs_claim_of(other))
        || is_named
        || (write.dry_run.needs_room && is_near && is_later)
}

fn must_follow(own: &Object, first: &Object) -> bool {
    let (Some(write), Some((relations, other))) = (&own.write, relations_of(own, first)) else {
        return false;
    };

    // The garbage collector would take the other object along.
    let is_owner =
        own.is_deleted() && other.present.owners.contains(&relations.name) && other.refers_to(relations);
    // If the other write failed, its object would be left with a dangling reference.
    let is_in_use = own.is_deleted()
        && !first.is_deleted()
        && other.refers_to(relations)
        && !(other.needs_claim_of(relations) || clears_rejection(first, own));
    is_owner
        || is_in_use
        || relations.needs_claim_of(other)
        || write.dry_run.missing.contains(&first.item.resource)
        || clears_rejection(own, first)
}

/// A deletion reverses the run's first write of an object, and any other write its last.
fn position_in_run(object: &Object) -> Option<ringfence_protocol::OperationId> {
    object.first_write.filter(|_| object.is_deleted()).or(object.item.operation)
}

/// Writes that can remove a last copy come once everything else is back. Related objects keep their own order.
pub(super) fn phase_of(object: &Object) -> u8 {
    if object.relations.is_none() && object.may_remove_last_copy() {
        1 + u8::from(object.is_deleted())
    } else {
        0
    }
}

impl Groups {
    pub(super) fn of(objects: &[Object]) -> Self {
        let mut groups =
            Self { group: (0..objects.len()).collect(), prerequisites: vec![BTreeSet::new(); objects.len()] };
        let changed =
            || objects.iter().enumerate().filter(|(_, object)| object.write.is_some() || object.stays());

        for (own, object) in changed().filter(|(_, object)| object.relations.is_some()) {
            for (position, other) in changed().filter(|(position, _)| *position != own) {
                let follows = must_follow(object, other);
                if follows {
                    groups.prerequisites[own].insert(position);
                }
                if groups.group[own] != groups.group[position] && (follows || refers_to(object, other)) {
                    groups.join(own, position);
                }
            }
        }
        groups
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.group[one], self.group[other]);
        for group in self.group.iter_mut().filter(|group| **group == one.max(other)) {
            *group = one.min(other);
        }
    }

    pub(super) fn group_of(&self, position: usize) -> usize {
        self.group[position]
    }

    /// Leaves out the writes that the upstream would reject even after the earlier steps.
    pub(super) fn drop_rejected(&self, objects: &mut [Object]) {
        for own in 0..objects.len() {
            let Some(rejection) =
                objects[own].write.as_ref().and_then(|write| write.dry_run.rejection.clone())
            else {
                continue;
            };
            if !self.prerequisites[own].iter().any(|first| clears_rejection(&objects[own], &objects[*first]))
            {
                objects[own].leave(format!("a dry run of its write failed with {rejection}"));
            }
        }
    }

    /// Holds back every write that would leave a reference dangling, split a group or remove a last copy.
    pub(super) fn hold_back(&self, objects: &mut [Object]) {
        for own in 0..objects.len() {
            if let Some(reason) = dangling_reference(objects, own) {
                objects[own].hold(reason);
            }
        }

        // Each kind of hold can cause the other.
        loop {
            let blockers: BTreeMap<_, _> = (0..objects.len())
                .rev()
                .filter(|it| objects[*it].stays())
                .map(|it| (self.group[it], name_of(&objects[it])))
                .collect();
            let mut all_lost = objects.iter().filter(|object| object.stays() && object.has_lost_content());
            let lost = all_lost.next().map(|first| {
                name_of(first)
                    + all_lost.next().map_or("", |_| ", or of any other object that is not restored")
            });

            let mut has_changed = false;
            for (group, object) in
                self.group.iter().zip(&mut *objects).filter(|(_, object)| object.write.is_some())
            {
                if let Some(blocker) = blockers.get(group) {
                    object.hold(format!("it is related to {blocker}"));
                } else if let Some(lost) = lost.as_ref().filter(|_| object.may_remove_last_copy()) {
                    object.hold(format!("it may hold the only copy of {lost}"));
                }
                has_changed |= object.write.is_none();
            }
            if !has_changed {
                return;
            }
        }
    }

    /// Returns the positions of the written objects: in the reverse of the run's order, unless one needs another first.
    pub(super) fn order(&self, objects: &[Object]) -> Vec<usize> {
        let mut waiting: Vec<_> = (0..objects.len()).filter(|it| objects[*it].write.is_some()).collect();
        waiting.sort_by_key(|it| {
            (Reverse(phase_of(&objects[*it])), position_in_run(&objects[*it]), !objects[*it].is_deleted())
        });

        // An object waits for its prerequisites, because moving those forward would delete something sooner.
        let mut is_pending: Vec<_> = objects.iter().map(|object| object.write.is_some()).collect();
        let mut order = Vec::new();
        while let Some(last) = waiting.len().checked_sub(1) {
            let is_ready = |own: &usize| self.prerequisites[*own].iter().all(|first| !is_pending[*first]);
            let next = waiting.remove(waiting.iter().rposition(is_ready).unwrap_or(last));
            is_pending[next] = false;
            order.push(next);
        }
        order
    }
}

fn name_of(object: &Object) -> String {
    format!(
        "{}, which {}",
        object.item.resource,
        if object.is_in_scope { "does not go back" } else { "is outside the scope" }
    )
}

fn dangling_reference(objects: &[Object], position: usize) -> Option<String> {
    let own = &objects[position];
    let is_restored = |resource| {
        objects.iter().any(|it| it.item.resource == resource && it.write.is_some() && !it.is_deleted())
    };
    if let Some(missing) = own.write.as_ref()?.dry_run.missing.iter().find(|it| !is_restored((*it).clone())) {
        return Some(format!("it would refer to {missing}, which does not exist"));
    }

    // Another writer can have added a reference to one of the run's own objects.
    own.relations.as_ref().filter(|_| own.is_deleted())?;
    let depends = |other: &&Object| {
        relations_of(other, own)
            .is_some_and(|(other, own)| other.kept.refers_to(other.namespace.as_ref(), own))
    };
    let dependent = objects.iter().filter(|other| !other.stays()).find(depends)?;
    Some(format!("{} depends on it", dependent.item.resource))
}
