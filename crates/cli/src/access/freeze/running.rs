//! The work that began before a freeze. The cluster does not know what a holder does, so this lists every one.
use crate::shared::{
    connection::ConnectionArgs,
    listing::{Listed, Listing},
    runs::RunNames,
};
use ringfence_client::{Client, Error};
use ringfence_protocol::api::{Freeze, JobDetails, Lease, MAX_PAGE};
use std::collections::BTreeSet;

async fn list<T: Listed>(client: &Client, state: &str) -> Result<Vec<T>, Error> {
    let listing = Listing::new(client).with("state", Some(state));
    let (mut items, mut cursor) = (Vec::new(), None);
    loop {
        let page = listing.fetch::<T>(MAX_PAGE, cursor).await?.body;
        items.extend(page.items);
        cursor = page.next_cursor;
        if cursor.is_none() {
            return Ok(items);
        }
    }
}

/// Returns the frozen leases that were granted before their freezes. The holder of a later one has not started.
pub(super) async fn find(client: &Client, freezes: &[Freeze]) -> Result<Vec<Lease>, Error> {
    let mut leases = list::<Lease>(client, "held").await?;
    leases.retain(|lease| {
        let written = || lease.write_set.iter().filter(|it| it.mode.may_write()).map(|it| &it.scope);
        let frozen_since = freezes.iter().filter(|it| it.stops(written())).map(|it| it.since).min();
        frozen_since.is_some() && lease.granted_at <= frozen_since
    });

    // Nothing runs under the reservation of a job.
    let reserved: BTreeSet<_> =
        list::<JobDetails>(client, "reserved").await?.iter().map(|job| job.id).collect();
    leases.retain(|lease| !reserved.contains(&lease.run));
    Ok(leases)
}

pub(super) async fn describe(target: &ConnectionArgs, leases: &[Lease]) -> String {
    let mut lines =
        vec!["These leases are older than the freeze. A command that runs under one continues until you revoke it:".to_owned()];
    for lease in leases {
        let Some(fence) = lease.fence else { continue };
        let scopes: Vec<_> = lease.write_set.iter().map(|entry| entry.scope.as_str()).collect();
        let purpose = lease.purpose.as_ref().map(|purpose| format!(" for `{purpose}`")).unwrap_or_default();
        lines.push(format!("  {} holds {}{purpose}", lease.run, scopes.join(", ")));
        lines.push(format!(
            "    ringfence lease revoke {} --fence {fence} --reason frozen --role admin",
            lease.id
        ));
    }

    let text = lines.join("\n");
    RunNames::load(target, &text).await.annotate(&text)
}
