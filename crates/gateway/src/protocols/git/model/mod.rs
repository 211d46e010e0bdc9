//! Git: a ref's state is its commit. A push names the old one, which the server enforces.
mod discard;
mod fetch;
mod files;
mod pack;
mod review;
mod server;
mod trace;
mod trees;
mod undo;

use super::Git;
use crate::check::{FirstSend, Found, Landing, Model, Reader, digest, words};
use crate::protocols::git::facts::Fact;
use crate::syntax::git::Push;
use crate::{
    request::Call,
    response::{Buffered, unavailable},
    syntax::git::{PUSH_RESULT, Update, lines, report},
};
use futures_util::future::BoxFuture;
use gix_hash::ObjectId;
use http::{HeaderMap, Method, StatusCode};
use pack::Pack;
use ringfence_protocol::{
    Problem, ResourceId,
    gateway::{
        CheckRules, Extent, InspectedObject, Inspection, InspectionDepth, InspectionRequest, ObjectState,
        Observation, WrittenObjects,
    },
};
use std::{collections::BTreeMap, io};
use tokio::task::spawn_blocking;
use trace::Trace;
use tracing::debug;

fn updates<'a>(call: &'a Call<'_>) -> &'a [Update] {
    call.facts.parsed::<Push>().map_or(&[], |push| &push.updates)
}

/// Returns `None` for the zeros that stand for no object.
fn object_id(hex: &str) -> Option<ObjectId> {
    ObjectId::from_hex(hex.as_bytes()).ok().filter(|id| !id.is_null())
}

fn state_of(hex: &str) -> ObjectState {
    object_id(hex).map_or(ObjectState::Missing, |id| ObjectState::Version(digest(&id.to_string())))
}

fn old_states(call: &Call<'_>) -> Vec<InspectedObject> {
    let old_state = |(position, it): (u16, &Update)| InspectedObject {
        position,
        state: state_of(&it.old),
        ..InspectedObject::default()
    };
    (0..).zip(updates(call)).map(old_state).collect()
}

/// Returns the default value for a push that only deletes, and so has no pack.
async fn read_pack<T: Default + Send + 'static>(
    call: &Call<'_>,
    read: impl FnOnce(&Pack) -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    let Some(push) = call.facts.parsed::<Push>() else { return Ok(T::default()) };
    let Some(new) = push.updates.iter().find_map(|update| object_id(&update.new)) else {
        return Ok(T::default());
    };

    let pack = Pack { body: call.body.payload(), start: push.pack_start, hash: new.kind() };
    let result = spawn_blocking(move || read(&pack)).await.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| pack_problem(&error))
}

fn pack_problem(error: &io::Error) -> Problem {
    // An error of the operating system comes from the spool, and not from the content of the pack.
    if error.raw_os_error().is_some() {
        return unavailable(format!("failed to read the push from the spool ({error}); retry it"));
    }

    let detail = format!(
        "the pack of this push is malformed ({error}), and nothing was sent; run `git fsck`, and push again"
    );
    Problem::invalid_field("body", detail)
}

/// Returns the path of a push, or of a listing of refs, without its endpoint.
fn repository_path<'a>(call: &'a Call<'_>) -> &'a str {
    call.path()
        .strip_suffix("/info/refs")
        .unwrap_or_else(|| call.path().rsplit_once('/').unwrap_or_default().0)
}

impl Model for Git {
    fn is_checked(&self, call: &Call<'_>) -> bool {
        if let Some(is_checked) = call.route.stale_check {
            debug!(is_checked, "the route's stale_check decides whether the write is checked");
            return is_checked;
        }
        if call.facts.parsed::<Push>().is_none() {
            return call.route.checks_stale_reads();
        }

        // Stored routes can hide the listing of refs, without which a rejection could not be cleared.
        let is_off = |route: &crate::config::Route| {
            route.path.ends_with("/info/refs") && route.stale_check == Some(false)
        };
        if call.upstream.routes.iter().any(is_off) {
            debug!("the push is not checked: stale_check is off for the listing of refs");
            return false;
        }
        true
    }

    fn needs_body(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::Repository)
            && !call.facts.has(Fact::LfsDownload)
            && !call.facts.has(Fact::LfsUpload)
            && fetch::lists_refs(call, &fetch::request_lines(call))
    }

    fn observe<'a>(
        &'a self,
        reader: Reader<'a>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            if !call.facts.has(Fact::Repository) {
                return crate::check::routes::observe(reader, response).await;
            }

            let is_smart = response.status.is_success()
                && (call.method == Method::POST || call.parameter("service").is_some());
            if !is_smart {
                debug!(status = response.status.as_u16(), "counts as nothing: not a successful smart fetch");
                return Ok(Vec::new());
            }
            Ok(fetch::observe(call, &call.resource()?, response))
        })
    }

    fn rules(&self, call: &Call<'_>) -> Result<CheckRules, Problem> {
        if call.facts.parsed::<Push>().is_none() {
            return Ok(crate::check::routes::rules(call));
        }

        let refs = updates(call).iter().map(|update| call.resource_with("ref", &update.name));
        Ok(CheckRules {
            objects: Some(refs.collect::<Result<_, _>>()?),
            extent: Extent::Object,
            max_depth: InspectionDepth::Effect,
            repository: Some(call.resource_with("ref", "")?),
            ..CheckRules::default()
        })
    }

    fn reach(&self, call: &Call<'_>) -> Result<crate::check::Reach, Problem> {
        let targets = review::targets(call, None)?;
        Ok(crate::check::Reach { needs_lookup: !targets.is_empty(), targets })
    }

    fn review<'a>(
        &'a self,
        reader: Reader<'a>,
        depth: ringfence_protocol::gateway::ReviewDepth,
    ) -> BoxFuture<'a, Result<crate::check::Review, Problem>> {
        Box::pin(review::review_push(reader, depth))
    }

    fn prepare<'a>(&'a self, call: &'a Call<'a>) -> BoxFuture<'a, Result<Option<Inspection>, Problem>> {
        Box::pin(async move {
            read_pack(call, Pack::verify).await?;
            Ok(Some(Inspection {
                depth: InspectionDepth::State,
                objects: old_states(call),
                ..Inspection::default()
            }))
        })
    }

    fn inspect<'a>(
        &'a self,
        reader: Reader<'a>,
        request: &'a InspectionRequest,
    ) -> BoxFuture<'a, Result<Vec<Found>, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            let mut objects = old_states(call);

            let mut trace = Trace::of(reader).await?;
            for (object, update) in objects.iter_mut().zip(updates(call)) {
                if request.objects.contains(&object.position) {
                    object.altered = trace.is_fast_forward(update).await?.then(Vec::new);
                }
            }

            let fast_forwards = objects.iter().filter(|object| object.altered.is_some()).count();
            debug!(fast_forwards, "traced the moved refs: any but a fast-forward counts as forced");
            Ok(objects
                .into_iter()
                .map(|object| Found { object, doubt: trace.server.doubt(), ..Found::default() })
                .collect())
        })
    }

    fn written<'a>(
        &'a self,
        reader: Reader<'a>,
        _before: Option<&'a Found>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, WrittenObjects> {
        Box::pin(async move {
            let report = response.decompressed().and_then(|body| report(&body)).unwrap_or_default();
            let is_refused = |name: &str| report.iter().any(|line| line.split(' ').take(2).eq(["ng", name]));

            let states = updates(reader.call())
                .iter()
                .map(|it| state_of(if is_refused(&it.name) { &it.old } else { &it.new }))
                .collect();
            WrittenObjects { states, ..WrittenObjects::default() }
        })
    }

    /// A send changes a ref only while it has the old commit.
    fn excludes_late_sends(&self, call: &Call<'_>) -> bool {
        call.facts.parsed::<Push>().is_some()
    }

    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        _first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            let Some(push) = call.facts.parsed::<Push>().filter(|_| call.facts.has(Fact::Report)) else {
                debug!("the lost write stays open: it is not a push that asks for a report");
                return Ok(Landing::Open);
            };

            let target = format!("{}/info/refs?service=git-receive-pack", repository_path(call));
            let response = reader.read(Method::GET, &target, HeaderMap::new()).await?;
            let body = response.decompressed().filter(|_| response.status.is_success()).unwrap_or_default();
            let listed = lines(&mut body.as_slice());
            let refs: BTreeMap<_, _> = listed
                .iter()
                .filter_map(|line| line.split('\0').next()?.split_once(' '))
                .map(|(id, name)| (name, id))
                .collect();

            // Without a listing, every deletion would seem to have landed.
            if refs.is_empty() {
                debug!(
                    status = response.status.as_u16(),
                    "the lost push stays open: the server listed no refs"
                );
                return Ok(Landing::Open);
            }

            let has_landed = |update: &Update| {
                refs.get(update.name.as_str()).and_then(|id| object_id(id)) == object_id(&update.new)
            };
            if !push.updates.iter().all(has_landed) {
                debug!("the lost push stays open: a ref is not in its pushed state");
                return Ok(Landing::Open);
            }

            debug!("the lost push has landed: every ref is in its pushed state");
            Ok(Landing::with_body(StatusCode::OK, PUSH_RESULT, push.report(None)))
        })
    }

    fn undoable(&self) -> Option<&'static dyn crate::check::record::Undoable> {
        Some(&Self)
    }

    fn read_command(&self, call: &Call<'_>, resource: &ResourceId) -> Option<Vec<String>> {
        let update = updates(call)
            .iter()
            .find(|it| call.resource_with("ref", &it.name).is_ok_and(|own| own == *resource))?;
        Some(words(["git", "fetch", "origin", &update.name]))
    }
}
