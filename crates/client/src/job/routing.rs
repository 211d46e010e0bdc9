//! Sends each lookup to the database of its write, and knows when it cannot show that it has.
use super::{held::HeldJob, lookup::Found, probe_results::database_of, probes::Verdict};
use crate::{
    job_error::JobError,
    route::{DATABASE, Part, SELECTS, digests_of, has_flag, is_unwritten, stored_parts},
};
use ringfence_protocol::{
    Name,
    api::{HistoryEntry, HistoryOutcome, Lookup, WriteRoute},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{MutexGuard, PoisonError},
};

type Digests = BTreeSet<(String, String)>;

/// The result of comparing a request with an earlier one under the same key.
pub(super) enum ResendCheck {
    /// It reaches the same database, and is to be recorded with this route.
    Allowed(Option<Box<WriteRoute>>),
    Refused,
}

/// Whether an entry is a resumed write that no lookup has found. A status can mean a spent key.
pub(super) fn is_missing(entry: &HistoryEntry) -> bool {
    let is_out_of_reach = entry.outcome == HistoryOutcome::Unknown
        && entry.route.as_deref().is_some_and(|route| has_flag(route, SELECTS));
    (is_unwritten(entry) || is_out_of_reach)
        && entry.status.is_none()
        && entry.called_in.is_none()
        && entry.operation.is_none()
        && entry.resolution.is_none()
}

impl HeldJob {
    pub(super) fn sent_parts(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Part>>> {
        self.sent_parts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the key of the write that a resumed one repeats, which an undeclared route can hide.
    pub(super) async fn take_missing_key(
        &self,
        missing: &[HistoryEntry],
    ) -> Result<Option<String>, JobError> {
        // The key keeps its position in the history, which must show the effects in their order.
        let history = self.read().await?.history;
        let last_effect = history.iter().rfind(|it| !is_unwritten(it));
        let first_free = last_effect.map_or(0, |it| if is_missing(it) { it.number } else { it.number + 1 });

        let mut sent = self.sent_parts();
        let Some(entry) = missing.iter().find(|it| it.number >= first_free && !sent.contains_key(&it.key))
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
    pub(super) async fn route_for(&self, target: &str, parts: &[Part]) -> Option<Box<WriteRoute>> {
        let probed =
            if self.has_probes() { Box::pin(self.probe_before_write(target, parts)).await } else { None };
        let route = probed.unwrap_or_else(|| self.routing.route_of(self.name(), parts));
        (route != WriteRoute::default()).then(|| Box::new(route))
    }

    /// Returns a better route for a write that has been sent. `guard` is from its successful response.
    pub(super) async fn corrected_route(
        &self,
        entry: &HistoryEntry,
        guard: Option<&Name>,
    ) -> Option<Box<WriteRoute>> {
        if !self.has_probes() || entry.outcome != HistoryOutcome::Unknown {
            return None;
        }
        let target = entry.target.as_deref()?;
        let parts = self.sent_parts().get(&entry.key).cloned()?;

        let route = match guard {
            Some(guard) => Box::pin(self.probe_after_success(target, &parts, guard)).await,
            None => Box::pin(self.probe_after_failure(target, &parts)).await,
        };
        route.filter(|it| entry.route.as_deref() != Some(it)).map(Box::new)
    }

    pub(super) const fn has_probes(&self) -> bool {
        !self.is_routing_declared
    }

    /// Returns the digests of a route that has this flag. A worker's declaration overrules any probe.
    fn probed(&self, route: Option<&WriteRoute>, flag: &str) -> Digests {
        let route = route.filter(|it| self.has_probes() && has_flag(it, flag));
        route.map(|it| digests_of(self.name(), it)).unwrap_or_default()
    }

    fn has_probed(&self, entry: &HistoryEntry, flag: &str, parts: &[Part]) -> bool {
        let digests: Digests = parts.iter().map(|part| part.digested(self.name())).collect();
        self.probed(entry.route.as_deref(), flag).is_subset(&digests)
    }

    fn identity(&self, parts: &[Part]) -> Digests {
        self.routing.identity_of(self.name(), &self.routing.route_of(self.name(), parts))
    }

    fn recorded_identity(&self, entry: &HistoryEntry) -> Digests {
        match (self.sent_parts().get(&entry.key), &entry.route) {
            (Some(parts), _) => self.identity(parts),
            (None, Some(route)) => self.routing.identity_of(self.name(), route),
            (None, None) => BTreeSet::new(),
        }
    }

    /// Checks that a request reaches the database in which the entry's key protects it.
    pub(super) async fn check_resend(
        &self,
        entry: &HistoryEntry,
        parts: &[Part],
        route: Option<&WriteRoute>,
    ) -> Result<ResendCheck, JobError> {
        let mut entry = entry.clone();
        let sent = self.sent_parts().get(&entry.key).cloned();
        let may_differ = sent.is_none_or(|sent| sent != parts);
        if may_differ {
            if let Some(corrected) = self.corrected_route(&entry, None).await {
                entry.route = Some(corrected);
            }
            if !self.may_resend(&entry, parts, route).await? {
                return Ok(ResendCheck::Refused);
            }
        }

        // The worker may stop before it can probe for this request, so it keeps what is known of the database.
        let was_probed =
            [SELECTS, DATABASE].iter().any(|flag| !self.probed(entry.route.as_deref(), flag).is_empty());
        let keeps_route = was_probed && self.probed(route, SELECTS).is_empty();
        Ok(ResendCheck::Allowed(if keeps_route { entry.route } else { route.cloned().map(Box::new) }))
    }

    async fn may_resend(
        &self,
        entry: &HistoryEntry,
        parts: &[Part],
        route: Option<&WriteRoute>,
    ) -> Result<bool, JobError> {
        let (recorded, selectors) =
            (self.recorded_identity(entry), self.probed(entry.route.as_deref(), SELECTS));
        let has_route = self.has_route_of(entry, parts) && self.probed(route, SELECTS).is_subset(&selectors);
        if has_route && self.has_probed(entry, DATABASE, parts) {
            return Ok(true);
        }

        // A service that answers no lookups can show nothing, so only the key protects the retry.
        let target = entry.target.as_deref().unwrap_or_default();
        let Some(found) = self.send_lookup(target, parts, &[entry], false).await? else { return Ok(true) };
        if found.result.records.contains_key(&entry.key) || self.is_guard_of(entry, &found) {
            return Ok(true);
        }

        // Only the credential is new, which is usual unless it has led to another database.
        if has_route {
            return Ok(!self.is_other_database(entry, &found));
        }
        if let Some(earlier) = self.parts_of_entry(entry) {
            let verdict = self.compare(target, [earlier.as_slice(), parts], true).await;
            if matches!(verdict, Ok(Verdict::Same(_))) {
                return Ok(true);
            }
        }

        // The history of a paused job can lack a route, even for a service that rejects a request without one.
        Ok(recorded.is_empty() && selectors.is_empty() && self.look_up(&[entry], false).await?.is_none())
    }

    /// Returns the parts of an entry's write, unless this attempt lacks a withheld value.
    fn parts_of_entry(&self, entry: &HistoryEntry) -> Option<Vec<Part>> {
        let sent = self.sent_parts().get(&entry.key).cloned();
        let stored = || entry.route.as_deref().map(stored_parts).unwrap_or_default();
        Some(sent.unwrap_or_else(stored)).filter(|parts| self.has_route_of(entry, parts))
    }

    fn has_route_of(&self, entry: &HistoryEntry, parts: &[Part]) -> bool {
        self.identity(parts) == self.recorded_identity(entry) && self.has_probed(entry, SELECTS, parts)
    }

    /// Whether a lookup has reached a database that a restart or a failover cannot explain.
    pub(super) fn is_other_database(&self, entry: &HistoryEntry, found: &Found) -> bool {
        let Some(database) = found.guard.as_ref().and_then(database_of) else { return false };
        let digest = Part::new(DATABASE, database).digested(self.name());
        entry.route.as_ref().is_some_and(|it| !it.withheld.contains(&digest))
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
                let has_moved = last.outcome == HistoryOutcome::Unknown
                    && !self.has_probed(last, DATABASE, &parts)
                    && self.is_other_database(last, &found);
                let is_same_database =
                    (self.has_route_of(last, &parts) && !has_moved) || self.is_guard_of(last, &found);
                return Ok(Some((found, is_same_database)));
            }
        }
        Ok(None)
    }

    pub(super) fn is_guard_of(&self, entry: &HistoryEntry, found: &Found) -> bool {
        let Some(guard) = &found.guard else { return false };
        // A probe records the ID of a write's guard among the withheld parts.
        let digest = Part::new(Lookup::GUARD_HEADER, guard.as_str()).digested(self.name());
        entry.guard == found.guard || entry.route.as_ref().is_some_and(|it| it.withheld.contains(&digest))
    }
}
