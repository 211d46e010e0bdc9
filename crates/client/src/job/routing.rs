//! Sends each lookup to the database of its write, and knows when it cannot show that it has.
use super::{
    JobError, StrictJob,
    lookup::Found,
    route::{Part, stored_parts},
};
use ringfence_protocol::api::{HistoryEntry, HistoryOutcome, Lookup, WriteRoute};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{MutexGuard, PoisonError},
};

const fn is_unwritten(entry: &HistoryEntry) -> bool {
    matches!(entry.outcome, HistoryOutcome::NotDone | HistoryOutcome::Lost)
}

/// Whether an entry is a resumed write that no lookup has found. A status can mean a spent key.
pub(super) const fn is_missing(entry: &HistoryEntry) -> bool {
    is_unwritten(entry)
        && entry.status.is_none()
        && entry.called_in.is_none()
        && entry.operation.is_none()
        && entry.resolution.is_none()
}

impl StrictJob {
    pub(super) fn sent_parts(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Part>>> {
        self.sent_parts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the key of the write that a resumed one repeats, which an undeclared route can hide.
    pub(super) async fn take_missing_key(
        &self,
        missing: &[HistoryEntry],
    ) -> Result<Option<String>, JobError> {
        // The key keeps its position in the history, which must show the effects in their order.
        let history = self.taken.client().job(self.id).await?.body.history;
        let last_effect = history.iter().rfind(|it| !is_unwritten(it)).map_or(0, |it| it.number);

        let mut sent = self.sent_parts();
        let Some(entry) = missing.iter().find(|it| it.number > last_effect && !sent.contains_key(&it.key))
        else {
            return Ok(None);
        };
        // A concurrent write of the same name must not get this key too.
        sent.insert(entry.key.clone(), Vec::new());
        drop(sent);

        tracing::debug!(entry.number, "the write is repeated under its key");
        Ok(Some(entry.key.clone()))
    }

    /// Returns the route to record for a write.
    pub(super) fn route_for(&self, parts: &[Part]) -> Option<Box<WriteRoute>> {
        let route = self.routing.route_of(self.name(), parts);
        (self.has_level_12() && route != WriteRoute::default()).then(|| Box::new(route))
    }

    fn identity(&self, parts: &[Part]) -> BTreeSet<(String, String)> {
        self.routing.identity_of(self.name(), &self.routing.route_of(self.name(), parts))
    }

    fn recorded_identity(&self, entry: &HistoryEntry) -> BTreeSet<(String, String)> {
        match (self.sent_parts().get(&entry.key), &entry.route) {
            (Some(parts), _) => self.identity(parts),
            (None, Some(route)) => self.routing.identity_of(self.name(), route),
            (None, None) => BTreeSet::new(),
        }
    }

    /// Whether a request reaches the database in which the entry's key protects it.
    pub(super) async fn may_resend(&self, entry: &HistoryEntry, parts: &[Part]) -> Result<bool, JobError> {
        let recorded = self.recorded_identity(entry);
        let is_recorded = self.has_level_12() || self.sent_parts().contains_key(&entry.key);
        if recorded == self.identity(parts) || !is_recorded {
            return Ok(true);
        }

        // A guard from before lookups can show nothing, and its service has always been sent such a retry.
        let target = entry.target.as_deref().unwrap_or_default();
        let Some(found) = self.send_lookup(target, parts, &[entry], false).await? else { return Ok(true) };
        if found.result.records.contains_key(&entry.key) || self.is_guard_of(entry, &found) {
            return Ok(true);
        }

        // Release 0.1.4 recorded no route, not even for a service that rejects a request without one.
        Ok(recorded.is_empty() && self.look_up(&[entry], false).await?.is_none())
    }

    /// Looks up writes that are in one database. Also returns whether the lookup has certainly reached that one.
    pub(super) async fn look_up(
        &self,
        entries: &[&HistoryEntry],
        responses: bool,
    ) -> Result<Option<(Found, bool)>, JobError> {
        let Some((last, target)) = entries.last().and_then(|it| Some((*it, it.target.as_ref()?))) else {
            return Ok(None);
        };

        // The write's own credential may have expired.
        let mut candidates = Vec::from_iter(self.sent_parts().get(&last.key).cloned());
        candidates.push(last.route.as_deref().map(stored_parts).unwrap_or_default());
        candidates.dedup();

        for parts in candidates {
            if let Some(found) = self.send_lookup(target, &parts, entries, responses).await? {
                let is_same_database =
                    self.identity(&parts) == self.recorded_identity(last) || self.is_guard_of(last, &found);
                return Ok(Some((found, is_same_database)));
            }
        }
        Ok(None)
    }

    fn is_guard_of(&self, entry: &HistoryEntry, found: &Found) -> bool {
        let Some(guard) = &found.guard else { return false };
        // Release 0.1.5 recorded the ID of a write's guard among the withheld parts.
        let digest = Part::new(Lookup::GUARD_HEADER, guard.as_str()).digested(self.name());
        entry.guard == found.guard || entry.route.as_ref().is_some_and(|it| it.withheld.contains(&digest))
    }
}
