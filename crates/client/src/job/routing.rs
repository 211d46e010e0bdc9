//! Sends each lookup to the database of its write, and knows when it cannot show that it has.
use super::{
    JobError, StrictJob,
    lookup::Found,
    route::{Part, route_of, stored_parts, without_guard},
};
use ringfence_protocol::{
    Name,
    api::{HistoryEntry, Lookup, WriteRoute},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{MutexGuard, PoisonError},
};
use tracing::debug;

/// Each replica of a service has its own ID. In this order, two routes meet even if the replicas take turns.
const TURNS: [usize; 8] = [0, 1, 1, 1, 0, 0, 1, 0];

#[derive(Clone, Default)]
struct Comparison {
    is_same_database: bool,
    /// A guard that the first of the two routes has reached.
    guard: Option<Name>,
}

/// The credentials of an attempt's writes are kept only here, in memory.
#[derive(Default)]
pub(super) struct Routes {
    /// By the key of the write.
    pub(super) sent: BTreeMap<String, Vec<Part>>,
    comparisons: BTreeMap<(String, Vec<Part>), Comparison>,
}

/// Masks the path segments that have digits, so that one comparison covers all objects of a route.
fn shape_of(target: &str) -> String {
    let has_id = |position, segment: &str| position > 2 && segment.contains(|it: char| it.is_ascii_digit());
    let segments = target
        .split('/')
        .enumerate()
        .map(|(position, segment)| if has_id(position, segment) { "*" } else { segment });
    segments.collect::<Vec<_>>().join("/")
}

impl StrictJob {
    pub(super) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the route to record for a write.
    pub(super) async fn route_for(&self, target: &str, parts: &[Part]) -> Option<Box<WriteRoute>> {
        if !self.has_level_12() {
            return None;
        }

        let mut route = route_of(self.name(), parts);
        if !route.withheld.is_empty() {
            let comparison =
                self.compare_once(target, parts, &stored_parts(&route)).await.unwrap_or_default();
            if comparison.is_same_database {
                route.withheld.clear();
            } else {
                // This still identifies the database after a credential has been replaced.
                route.withheld.extend(comparison.guard.map(|guard| self.digest_of_guard(&guard)));
            }
        }
        (route != WriteRoute::default()).then(|| Box::new(route))
    }

    async fn compare_once(
        &self,
        target: &str,
        parts: &[Part],
        stored: &[Part],
    ) -> Result<Comparison, JobError> {
        let key = (shape_of(target), parts.to_vec());
        if let Some(known) = self.routes().comparisons.get(&key) {
            return Ok(known.clone());
        }

        let comparison = self.compare(target, [parts, stored], false).await?;
        self.routes().comparisons.insert(key, comparison.clone());
        Ok(comparison)
    }

    async fn compare(
        &self,
        target: &str,
        routes: [&[Part]; 2],
        is_patient: bool,
    ) -> Result<Comparison, JobError> {
        let mut guards = [BTreeSet::new(), BTreeSet::new()];
        for turn in TURNS {
            let found = if is_patient {
                self.send_lookup(target, routes[turn], &[], false).await?
            } else {
                self.try_lookup(target, routes[turn], &[], false).await?
            };
            let Some(guard) = found.and_then(|found| found.guard) else { break };
            if guards[1 - turn].contains(&guard) {
                debug!(url = target, "both routes reach one database");
                return Ok(Comparison { is_same_database: true, guard: Some(guard) });
            }
            guards[turn].insert(guard);
        }

        debug!(url = target, "the routes may reach different databases");
        Ok(Comparison { is_same_database: false, guard: guards[0].pop_first() })
    }

    /// Whether a request reaches the database in which the entry's key protects it.
    pub(super) async fn may_resend(
        &self,
        entry: &HistoryEntry,
        parts: &[Part],
        route: Option<&WriteRoute>,
    ) -> Result<bool, JobError> {
        let (target, earlier) = (entry.target.as_deref().unwrap_or_default(), self.parts_of(entry));
        if earlier.as_deref() == Some(parts) || without_guard(entry.route.as_deref()) == without_guard(route)
        {
            return Ok(true);
        }

        // A guard from before lookups can show nothing, and its service has always been sent such a retry.
        let Some(found) = self.send_lookup(target, parts, &[entry], false).await? else { return Ok(true) };
        if found.result.records.contains_key(&entry.key) || self.is_guard_of(entry, &found) {
            return Ok(true);
        }
        let Some(earlier) = earlier else { return Ok(false) };

        // An older SDK records no route, not even for a service that rejects a lookup without credentials.
        let comparison = self.compare(target, [&earlier, parts], true).await?;
        Ok(comparison.is_same_database || (comparison.guard.is_none() && earlier.is_empty()))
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
        let route = without_guard(last.route.as_deref());

        // The write's own credential may have expired.
        let exact = self.parts_of(last).map(|parts| (parts, true));
        let mut candidates: Vec<_> =
            exact.into_iter().chain([(stored_parts(&route), route.withheld.is_empty())]).collect();
        candidates.dedup();

        for (parts, is_same_route) in candidates {
            if let Some(found) = self.send_lookup(target, &parts, entries, responses).await? {
                let is_same_database = is_same_route || self.is_guard_of(last, &found);
                return Ok(Some((found, is_same_database)));
            }
        }
        Ok(None)
    }

    /// Returns the parts of an entry's write, unless this attempt lacks a withheld value.
    fn parts_of(&self, entry: &HistoryEntry) -> Option<Vec<Part>> {
        let route = without_guard(entry.route.as_deref());
        self.routes()
            .sent
            .get(&entry.key)
            .cloned()
            .or_else(|| route.withheld.is_empty().then(|| stored_parts(&route)))
    }

    fn digest_of_guard(&self, guard: &Name) -> (String, String) {
        Part::new(Lookup::GUARD_HEADER, guard.as_str()).digested(self.name())
    }

    fn is_guard_of(&self, entry: &HistoryEntry, found: &Found) -> bool {
        let Some(guard) = &found.guard else { return false };
        entry.guard == found.guard
            || entry.route.as_ref().is_some_and(|it| it.withheld.contains(&self.digest_of_guard(guard)))
    }
}
