//! The record of a read at the cluster: its version is sampled before it, and what it showed is reported after it.
use crate::{
    check::{Summary, model_of},
    cluster::{deliveries, rejection},
    request::Call,
    response::Buffered,
    upstream::Context,
};
use http::Method;
use ringfence_client::{Client, Error};
use ringfence_protocol::{
    Problem, ResourceId, RunId,
    gateway::{
        CheckStatus, GatewayDeliveries, GatewayObservations, GatewayRead, MAX_DELIVERIES, ObjectState,
        Observation, ReadDelivery, ReadKind,
    },
};
use tracing::debug;

/// A list can show thousands of objects.
const MAX_LOGGED_OBSERVATIONS: usize = 10;

/// An authorized read that the cluster may need to hear of again.
pub(crate) struct Sample {
    pub(crate) resource: ResourceId,
    run: RunId,
    version: u64,
    /// `None` below feature level 10.
    status: Option<CheckStatus>,
    /// Whether the cluster has feature level 15.
    tracks_positions: bool,
}

/// The message that must reach the cluster before the client has the end of a response, and can write.
pub(crate) enum Record {
    Observations(GatewayObservations),
    Level9(ReadDelivery),
}

/// Checks and audits a read. This samples the version, and must come first: a write during the read must make it stale.
pub(crate) async fn authorize(
    context: Context<'_>,
    resource: ResourceId,
    sources: Vec<ResourceId>,
) -> Result<Option<Sample>, Problem> {
    let Context { cluster, call, .. } = context;
    let request = GatewayRead {
        resource: Some(resource.clone()),
        route: call.route_name(),
        despite_unknown: true,
        is_tracked: true,
        sources,
        access: call.route.access,
        drops_positions: false,
    };
    let status = cluster.call(&request).await.map_err(|error| rejection(&error))?;
    let tracked = status.run.zip(status.read_version);
    Ok(tracked.map(|(run, version)| Sample {
        resource,
        run,
        version,
        status: status.check,
        tracks_positions: status.tracks_positions,
    }))
}

fn log_observations(call: &Call<'_>, items: &[Observation]) {
    if call.route.stale_check == Some(false) {
        debug!("the route sets `stale_check = false`");
    }
    if items.is_empty() {
        debug!("the response shows the run no object");
    }

    for item in items.iter().take(MAX_LOGGED_OBSERVATIONS) {
        let kind = match item.kind {
            ReadKind::Read => "read",
            ReadKind::Range => "range",
            ReadKind::Recheck => "recheck",
            ReadKind::Probe => "probe",
            ReadKind::Listing { .. } => "listing",
            ReadKind::Unchecked | ReadKind::UncheckedProbe => "unchecked",
            ReadKind::Positions { .. } => "positions",
        };
        let (object, state) = (item.resource.as_str(), Summary(&item.state));
        debug!(object, kind, %state, total = items.len(), "the response shows the run an object");
    }
}

impl Sample {
    /// Whether the read can affect a basis.
    pub(crate) fn needs_observations(&self, call: &Call<'_>) -> bool {
        self.status.is_some() && call.route.stale_check != Some(false)
    }

    /// Returns the positions in a guard's response, which count whether or not the gateway checks the route.
    pub(crate) fn observe_positions(&self, call: &Call<'_>, response: &Buffered) -> Option<Observation> {
        if !(self.tracks_positions && call.upstream.guarded) {
            return None;
        }
        let kind = ReadKind::Positions { upstream: call.name.to_owned(), header: response.read_positions()? };
        Some(Observation::new(self.resource.clone(), kind, ObjectState::Unknown))
    }

    /// Leaves out what the cluster knows. `is_partial` is whether the response lacks the beginning of the object.
    pub(crate) fn into_record(
        self,
        call: &Call<'_>,
        mut items: Vec<Observation>,
        is_partial: bool,
    ) -> Option<Record> {
        let Self { resource, run, version, status, .. } = self;
        let Some(CheckStatus::Sampled { known, ends_replay }) = status else {
            let counts = call.method != Method::HEAD && model_of(call).is_checked_at_level_9(call);
            return counts.then_some(Record::Level9(ReadDelivery { run, resource, version, is_partial }));
        };
        log_observations(call, &items);
        items.retain(|item| {
            let is_own = item.resource == resource
                && item.tool.is_none()
                && !matches!(item.kind, ReadKind::Listing { .. } | ReadKind::Positions { .. });
            !is_own || known.as_ref() != Some(&item.state)
        });
        let is_read = call.route.stale_check == Some(false) && call.method != Method::HEAD;
        // The discovery of an API shows nothing about the objects below it.
        let is_discovery = !call.route.access.is_whole() && resource.as_str() == call.name;
        if ends_replay && !is_discovery {
            let kind = if is_read { ReadKind::Unchecked } else { ReadKind::UncheckedProbe };
            items.push(Observation::new(resource, kind, ObjectState::Unknown));
        }
        (!items.is_empty()).then_some(Record::Observations(GatewayObservations { run, version, items }))
    }
}

impl Record {
    pub(crate) async fn send(self, client: &Client) -> Result<(), Error> {
        match self {
            Self::Observations(all) => {
                for items in all.items.chunks(MAX_DELIVERIES) {
                    deliveries::observe(client, &GatewayObservations { items: items.to_vec(), ..all })
                        .await?;
                }
                Ok(())
            }
            Self::Level9(read) => {
                deliveries::record(
                    client,
                    &GatewayDeliveries { reads: vec![read], ..GatewayDeliveries::default() },
                )
                .await
            }
        }
    }
}
