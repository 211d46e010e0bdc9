//! The rules of `schema/fence/history.sql`, for in-process stores.
use crate::{
    GuardError, ModeFences, Realm, Record, Version,
    admission::records::Records,
    fence::high_water_marks::{HighWaterMarks, observe_grant},
    history::{ClusterDecision, EVERYTHING, Reseeded, UndecidedCluster},
};
use ringfence_protocol::{Mode, Problem, Scope, claims::GrantClaims, id::ClusterId};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The number of lost writes of one resource that a reseed allows for.
const VERSION_STEP: u64 = 1 << 20;
/// A restore can also lose an earlier reseed. A random further step keeps the two from continuing at the same number.
const MAX_RANDOM_STEP: u64 = 1 << 22;
/// A version this far above the floor is not a counter, and must not make other resources overflow 32 bits.
const MAX_COUNTED: u64 = 1 << 30;

pub(crate) fn reseed<R, E>(rows: &mut R, grant: &GrantClaims, scopes: &[Scope]) -> Result<Reseeded, E>
where
    R: HighWaterMarks<Error = E> + Records<Error = E>,
{
    let (realm, mut history) = (Realm { cluster: grant.iss, tenant: grant.tenant.clone() }, rows.history()?);
    let (mut resources, mut previous_fence, mut highest) = (BTreeSet::new(), None, history.version_floor);
    for &cluster in &history.clusters {
        rows.visit(cluster, &mut |record| {
            let counted =
                record.made.map(Version::get).filter(|made| *made < history.version_floor + MAX_COUNTED);
            highest = highest.max(counted.unwrap_or(0));
            if record.id.realm == realm {
                previous_fence = previous_fence.max(Some(record.holder.fence));
                resources.insert(record.request.resource);
            }
        })?;
    }
    let random = Sha256::digest(grant.lease.to_string())[..4]
        .iter()
        .fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    history.version_floor = highest + VERSION_STEP + random % MAX_RANDOM_STEP;
    let mut report = Reseeded {
        fence: grant.fence,
        previous_fence,
        scopes: scopes.iter().map(Scope::to_string).collect(),
        resources: resources.len() as u64,
        uncovered: resources
            .iter()
            .filter(|resource| !scopes.iter().any(|scope| scope.covers(resource)))
            .count() as u64,
        version_floor: history.version_floor,
    };
    if report.uncovered == report.resources {
        (report.scopes, report.uncovered) = (vec![EVERYTHING.to_owned()], 0);
        history.reseeds.retain(|(cluster, tenant, fence)| {
            (*cluster, tenant) != (grant.iss, &grant.tenant) || *fence > grant.fence
        });
        history.reseeds.push((grant.iss, grant.tenant.clone(), grant.fence));
    }
    observe_grant(rows, grant)?;
    rows.bind_fence(grant)?;
    for scope in scopes {
        rows.raise(&realm, scope, &ModeFences::of(Mode::Exclusive, grant.fence))?;
    }
    rows.set_history(&history).map(|()| report)
}

pub(crate) fn undecided_clusters<R: Records>(
    rows: &mut R,
    own: &Realm,
) -> Result<Vec<UndecidedCluster>, R::Error> {
    let mut found = Vec::new();
    for (realm, _) in rows.history()?.others(own).filter(|(_, is_adopted)| !is_adopted) {
        let mut counted = UndecidedCluster { cluster: realm.cluster, records: 0, unresolved: 0 };
        rows.visit(realm.cluster, &mut |record| {
            if record.id.realm == realm {
                counted.records += 1;
                counted.unresolved += u64::from(record.is_unresolved());
            }
        })?;
        found.extend((counted.records > 0).then_some(counted));
    }
    Ok(found)
}

pub(crate) fn decide_cluster<R: Records>(
    rows: &mut R,
    own: &Realm,
    other: ClusterId,
    decision: ClusterDecision,
) -> Result<(), GuardError<R::Error>> {
    let mut history = rows.history().map_err(GuardError::Store)?;
    if other == own.cluster || !history.clusters.contains(&other) {
        let detail = format!(
            "{other} is not another cluster that has used this store; see `Guard::undecided_clusters`"
        );
        return Err(Problem::invalid_field("cluster", detail).into());
    }
    history
        .decisions
        .retain(|(by, tenant, about, _)| (*by, tenant, *about) != (own.cluster, &own.tenant, other));
    history.decisions.push((own.cluster, own.tenant.clone(), other, decision));
    rows.set_history(&history).map_err(GuardError::Store)
}

/// Includes the effects of adopted clusters. Any other may still have a service of its own that resolves them.
pub(crate) fn unknown_at<R: Records>(
    rows: &mut R,
    own: &Realm,
    now_unix_ms: u64,
    limit: u32,
) -> Result<Vec<Record>, R::Error> {
    let mut unknown = rows.unknown_at(own, now_unix_ms, limit)?;
    for (realm, _) in rows.history()?.others(own).filter(|(_, is_adopted)| *is_adopted) {
        unknown.extend(rows.unknown_at(&realm, now_unix_ms, limit)?);
    }
    unknown.sort_by_key(|record| record.deadline_unix_ms);
    unknown.truncate(limit as usize);
    Ok(unknown)
}

pub(crate) fn retire_before<R: Records>(
    rows: &mut R,
    own: &Realm,
    ended_unix_ms: u64,
) -> Result<u64, R::Error> {
    let mut retired = rows.retire_before(own, ended_unix_ms)?;
    for (realm, _) in rows.history()?.others(own).filter(|(_, is_adopted)| *is_adopted) {
        retired += rows.retire_before(&realm, ended_unix_ms)?;
    }
    Ok(retired)
}
