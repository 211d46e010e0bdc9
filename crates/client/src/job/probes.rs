//! Finds out which parts of a write select its database, by comparing the IDs that empty lookups return.
//!
//! A probe must not spend a single-use token. The caller's `http` may pass a login by itself, so nothing shows that
//! there is none. The worker therefore probes with a credential only after the write, which has used it.
use super::{
    held::HeldJob,
    probe_results::{Probes, Subject, database_of},
};
use crate::{
    job_error::JobError,
    route::{DATABASE, Part, SELECTS},
};
use ringfence_protocol::{
    Name,
    api::{Lookup, WriteRoute},
};
use std::{collections::BTreeSet, sync::PoisonError};

/// After this many probes have found nothing at an origin, the IDs in its responses show when to probe again.
const MAX_IDLE_PROBES: usize = 3;
/// A guard that cannot name its database has an ID for each replica. In this order, two routes meet even if replicas
/// take turns.
const TURNS: [usize; 8] = [0, 1, 1, 1, 0, 0, 1, 0];

/// How two routes compare, with the ID that the second has returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Same(Name),
    Apart(Name),
    /// A route is not answered, as for lack of a credential.
    Refused,
    /// A route leads to replicas whose IDs differ.
    Unclear,
}

/// Whether all IDs name their databases, and the two sets have none in common.
fn have_other_databases([first, second]: &[BTreeSet<Name>; 2]) -> bool {
    let first: Option<BTreeSet<_>> = first.iter().map(database_of).collect();
    let second: Option<BTreeSet<_>> = second.iter().map(database_of).collect();
    first.zip(second).is_some_and(|(first, second)| !second.is_empty() && first.is_disjoint(&second))
}

// An outage is no evidence, so a failed probe leaves a route as it is.
impl HeldJob {
    /// Returns the write's route, if a part without a usual name selects its database.
    pub(super) async fn probe_before_write(&self, target: &str, parts: &[Part]) -> Option<WriteRoute> {
        let write = self.subject(target, parts);
        let is_due = self.with_probes(|probes| {
            probes.service(&write).idle_probes < MAX_IDLE_PROBES && !probes.is_known(&write)
        });
        if is_due && !write.may_spend_token() {
            self.probe(&write, false).await.ok()?;
        }
        self.with_probes(|probes| probes.route(&write))
    }

    /// Like [`Self::probe_before_write`], for a write whose response has named its guard.
    pub(super) async fn probe_after_success(
        &self,
        target: &str,
        parts: &[Part],
        guard: &Name,
    ) -> Option<WriteRoute> {
        let write = self.subject(target, parts);
        let is_due = self.with_probes(|probes| {
            let is_known = probes.is_known(&write);
            let service = probes.service(&write);
            let may_probe = service.idle_probes < MAX_IDLE_PROBES || database_of(guard).is_some();
            may_probe && !is_known && !service.plain_guards.contains(guard)
        });
        if is_due {
            self.probe(&write, true).await.ok()?;
        }

        self.with_probes(|probes| {
            let route = probes.route(&write);
            if is_due && route.is_none() {
                probes.service(&write).plain_guards.insert(guard.clone());
            }
            route
        })
    }

    /// Like [`Self::probe_before_write`], for a write of unknown outcome. Its retry may have another credential.
    pub(super) async fn probe_after_failure(&self, target: &str, parts: &[Part]) -> Option<WriteRoute> {
        let write = self.subject(target, parts);
        if self.with_probes(|probes| probes.is_known(&write)) {
            return self.with_probes(|probes| probes.route(&write));
        }

        self.probe(&write, true).await.ok()?;
        if let Some(route) = self.with_probes(|probes| probes.route(&write)) {
            return Some(route);
        }
        self.route_with_database(&write).await
    }

    /// Compares the databases of two routes. The second is tried only after the first has been answered.
    pub(super) async fn compare(
        &self,
        target: &str,
        routes: [&[Part]; 2],
        is_patient: bool,
    ) -> Result<Verdict, JobError> {
        let mut guards: [BTreeSet<Name>; 2] = Default::default();
        for turn in TURNS {
            let Some(guard) = self.guard_at(target, routes[turn], is_patient).await? else {
                return Ok(Verdict::Refused);
            };
            if guards[1 - turn].contains(&guard) {
                return Ok(Verdict::Same(guard));
            }

            guards[turn].insert(guard.clone());
            if turn == 1 && have_other_databases(&guards) {
                return Ok(Verdict::Apart(guard));
            }
        }

        // Each route has kept to an ID of its own, which replicas of one service would not do.
        let is_steady = guards.iter().all(|it| it.len() == 1);
        Ok(guards[1].pop_first().filter(|_| is_steady).map_or(Verdict::Unclear, Verdict::Apart))
    }

    async fn probe(&self, write: &Subject<'_>, is_sent: bool) -> Result<(), JobError> {
        self.with_probes(|probes| probes.service(write).idle_probes += 1);
        let verdict = self.compare(write.target, [write.named.as_slice(), write.parts], false).await?;
        tracing::debug!(?verdict, "the routes to {} have been compared", write.target);

        let guard = match &verdict {
            Verdict::Same(guard) => {
                self.with_probes(|probes| {
                    probes.service(write).plain_guards.insert(guard.clone());
                    // A retry with another credential cannot be probed before it is sent.
                    if !write.may_spend_token() {
                        probes.plain.insert(write.at_target());
                    }
                });
                return Ok(());
            }
            Verdict::Apart(guard) => Some(guard.clone()),
            Verdict::Refused if is_sent => self.guard_at(write.target, write.parts, false).await?,
            Verdict::Refused | Verdict::Unclear => None,
        };
        let selectors = if guard.is_some() { self.selectors(write, &verdict).await? } else { Vec::new() };

        let Some(guard) = guard.filter(|_| !selectors.is_empty()) else {
            self.with_probes(|probes| probes.service(write).idle_probes = MAX_IDLE_PROBES);
            return Ok(());
        };
        let mut route = self.routing.route_with(self.name(), write.parts, &selectors);
        route.withheld.push((SELECTS.to_owned(), String::new()));
        route.withheld.push(Part::new(Lookup::GUARD_HEADER, guard.as_str()).digested(self.name()));
        self.with_probes(|probes| {
            let service = probes.service(write);
            service.idle_probes = service.idle_probes.saturating_sub(1);
            probes.selecting.insert(write.at_origin(write.parts), route);
        });
        Ok(())
    }

    /// Leaves out one part after another. `whole` is the verdict for leaving out all of them.
    async fn selectors(&self, write: &Subject<'_>, whole: &Verdict) -> Result<Vec<Part>, JobError> {
        let (mut kept, mut selectors) = (write.parts.to_vec(), Vec::new());
        for part in write.parts {
            if write.named.contains(part) {
                continue;
            }
            let fewer: Vec<_> = kept.iter().filter(|it| *it != part).cloned().collect();
            let verdict = if fewer == write.named {
                whole.clone()
            } else {
                self.compare(write.target, [fewer.as_slice(), kept.as_slice()], false).await?
            };

            // A router that needs a short value rejects a request without it, as a login does for a token.
            let is_needed = verdict == Verdict::Refused && part.is_short();
            if matches!(verdict, Verdict::Same(_)) {
                kept = fewer;
            } else if is_needed || matches!(verdict, Verdict::Apart(_)) || matches!(whole, Verdict::Apart(_))
            {
                selectors.push(part.clone());
            }
        }
        Ok(selectors)
    }

    /// Names the write's database, if the service accepts a credential twice and so can check a retry's.
    async fn route_with_database(&self, write: &Subject<'_>) -> Option<WriteRoute> {
        let secrets: Vec<_> = write
            .parts
            .iter()
            .filter(|it| !it.may_be_stored() && !write.named.contains(it))
            .cloned()
            .collect();
        if secrets.is_empty() {
            return None;
        }

        let first = self.guard_at(write.target, write.parts, false).await.ok()??;
        let database = database_of(&first)?;
        let second = self.guard_at(write.target, write.parts, false).await.ok()??;
        (database_of(&second) == Some(database)).then(|| {
            let mut route = self.routing.route_with(self.name(), write.parts, &secrets);
            route.withheld.push(Part::new(DATABASE, database).digested(self.name()));
            route
        })
    }

    async fn guard_at(
        &self,
        target: &str,
        parts: &[Part],
        is_patient: bool,
    ) -> Result<Option<Name>, JobError> {
        let found = if is_patient {
            self.send_lookup(target, parts, &[], false).await?
        } else {
            self.try_lookup(target, parts, &[], false).await?
        };
        Ok(found.and_then(|it| it.guard))
    }

    fn subject<'a>(&self, target: &'a str, parts: &'a [Part]) -> Subject<'a> {
        Subject { target, parts, named: parts.iter().filter(|it| self.routing.counts(it)).cloned().collect() }
    }

    fn with_probes<T>(&self, work: impl FnOnce(&mut Probes) -> T) -> T {
        work(&mut self.probes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
