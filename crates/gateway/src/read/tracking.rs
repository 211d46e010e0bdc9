//! The record of a read at the cluster: its version is sampled before it, and what it showed is reported after it.
use crate::{
    check::Summary,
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
        CheckStatus, GatewayObservations, GatewayRead, MAX_DELIVERIES, ObjectState, Observation, ReadKind,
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
    /// The state in which the run has already read the resource.
    known: Option<ObjectState>,
    /// Whether the read can end the replay of one of the run's writes.
    ends_replay: bool,
}

/// The message that must reach the cluster before the client has the end of a response, and can write.
pub(crate) struct Record(GatewayObservations);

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
    let (Some(run), Some(version), Some(CheckStatus::Sampled { known, ends_replay })) =
        (status.run, status.read_version, status.check)
    else {
        return Ok(None);
    };
    Ok(Some(Sample { resource, run, version, known, ends_replay }))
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
            ReadKind::Read | ReadKind::Reload => "read",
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

/// Whether a read can affect a basis.
pub(crate) fn needs_observations(call: &Call<'_>) -> bool {
    call.route.stale_check != Some(false)
}

impl Sample {
    /// Returns the positions in a guard's response, which count whether or not the gateway checks the route.
    pub(crate) fn observe_positions(&self, call: &Call<'_>, response: &Buffered) -> Option<Observation> {
        if !call.upstream.guarded {
            return None;
        }
        let kind = ReadKind::Positions { upstream: call.name.to_owned(), header: response.read_positions()? };
        Some(Observation::new(self.resource.clone(), kind, ObjectState::Unknown))
    }

    /// Leaves out what the cluster knows.
    pub(crate) fn into_record(self, call: &Call<'_>, mut items: Vec<Observation>) -> Option<Record> {
        let Self { resource, run, version, known, ends_replay } = self;
        log_observations(call, &items);
        items.retain(|item| {
            let is_own = item.resource == resource
                && item.tool.is_none()
                && !matches!(
                    item.kind,
                    ReadKind::Reload | ReadKind::Listing { .. } | ReadKind::Positions { .. }
                );
            // The cluster has described the run's basis, and not that of an invocation.
            !is_own || call.invocation.is_some() || known.as_ref() != Some(&item.state)
        });
        let is_read = call.route.stale_check == Some(false) && call.method != Method::HEAD;
        // The discovery of an API shows nothing about the objects below it.
        let is_discovery = !call.route.access.is_whole() && resource.as_str() == call.name;
        if ends_replay && !is_discovery {
            let kind = if is_read { ReadKind::Unchecked } else { ReadKind::UncheckedProbe };
            items.push(Observation::new(resource, kind, ObjectState::Unknown));
        }
        for item in &mut items {
            item.invocation = call.invocation.as_ref().map(|it| it.id.clone());
        }
        (!items.is_empty()).then_some(Record(GatewayObservations { run, version, items }))
    }
}

impl Record {
    pub(crate) async fn send(self, client: &Client) -> Result<(), Error> {
        let Self(all) = self;
        for items in all.items.chunks(MAX_DELIVERIES) {
            deliveries::observe(client, &GatewayObservations { items: items.to_vec(), ..all }).await?;
        }
        Ok(())
    }
}
