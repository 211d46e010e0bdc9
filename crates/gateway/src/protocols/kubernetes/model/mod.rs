//! Kubernetes: an object's state is its fields, and a dry run shows which of them a write alters.
mod dependencies;
mod landing;
mod managers;
mod merge;
mod object;
mod preconditions;
mod preview;
mod reads;
mod references;
mod undo;

use super::Kubernetes;
use crate::check::{
    FirstSend, Found, Landing, Model, Reader,
    fields::Fields,
    reader::{accept_json, is_missing, json_of},
    words,
};
use crate::protocols::kubernetes::facts::Fact;
use crate::{
    config::Route, protocols::kubernetes::facts::Target, request::Call, response::Buffered, spool::Payload,
    syntax::headers::set,
};
use futures_util::future::BoxFuture;
use http::Method;
use object::fields_of;
use ringfence_protocol::{
    Problem, ResourceId,
    gateway::{
        CheckRules, Extent, InspectedObject, Inspection, InspectionDepth, InspectionRequest, ObjectState,
        Observation, WriteKind, WrittenObjects,
    },
};
use tracing::debug;

const REPLICAS: &str = "spec.replicas";
/// The start of the names under which Helm records its releases. It lists them before each write, and never reads one.
const HELM_RELEASE: &str = "sh.helm.release.v1.";

/// Returns the target of a request, if it is one object whose changes matter.
fn object_of<'a>(call: &'a Call<'_>) -> Option<&'a Target> {
    call.facts
        .parsed::<Target>()
        .filter(|target| target.name.as_ref().is_some_and(|name| !name.starts_with(HELM_RELEASE)))
}

fn subresource<'a>(call: &'a Call<'_>) -> Option<&'a str> {
    call.facts.parsed::<Target>()?.subresource.as_deref()
}

/// Returns the subcommand of `kubectl` that made a request.
fn verb<'a>(call: &'a Call<'_>) -> Option<&'a str> {
    call.facts.get(Fact::Kubectl).first().map(String::as_str)
}

/// Whether the client chose the state that its write replaces. `kubectl` fetches a version by itself, and so does the
/// client of a subresource. It also creates an object that it is asked to apply.
fn is_conditional(call: &Call<'_>) -> bool {
    match call.method {
        _ if subresource(call).is_some() => false,
        Method::POST => verb(call) != Some("apply"),
        Method::DELETE => preconditions::delete_has_version(call),
        Method::PUT => verb(call).is_none() && preconditions::update_has_version(call),
        _ => preconditions::update_has_version(call),
    }
}

fn write_kind(call: &Call<'_>) -> WriteKind {
    if is_conditional(call) {
        debug!("counts as conditional: the client asked for a create, or chose the version itself");
        return WriteKind::Conditional;
    }
    if call.method == Method::DELETE { WriteKind::Delete } else { WriteKind::Overwrite }
}

/// Whether the configured routes allow the check of a write.
fn routes_allow_check(call: &Call<'_>) -> bool {
    if let Some(is_on) = call.route.stale_check {
        return is_on;
    }

    // Stored routes can hide every read, without which the rejection of a create could not be cleared.
    let hides_reads = |route: &Route| {
        route.method == "GET" && route.resource == call.route.resource && route.stale_check == Some(false)
    };
    call.route.checks_stale_reads() || !call.upstream.routes.iter().any(hides_reads)
}

/// Reads the whole object of a request, even if the request is for a subresource.
async fn read_object(reader: Reader<'_>) -> Result<Found, Problem> {
    let Some(target) = object_of(reader.call()) else { return Ok(Found::default()) };
    let response = reader.read(Method::GET, &target.object_path(), accept_json()).await?;
    let document = json_of(&response);

    let fields = fields_of(&document);
    let state = match &fields {
        Some(fields) => fields.state(),
        None if is_missing(response.status) => ObjectState::Missing,
        None => {
            debug!(status = response.status.as_u16(), "the state is unknown: the read returned no object");
            ObjectState::Unknown
        }
    };
    let mut object =
        InspectedObject { position: 0, state, modified_s: object::modified_s(&document), altered: None };

    // Only a deletion is pinned.
    if reader.call().method != Method::DELETE {
        return Ok(Found { changed_members: None, object, pin: None, fields, doubt: None });
    }

    // An object that is terminating is as good as gone.
    let metadata = &document["metadata"];
    if metadata["deletionTimestamp"].is_string() {
        debug!("the deletion alters nothing: the object is already terminating");
        object.altered = Some(Vec::new());
    }
    Ok(Found {
        changed_members: None,
        object,
        pin: metadata["uid"].as_str().map(str::to_owned),
        fields,
        doubt: None,
    })
}

/// Sends the write as a dry run.
async fn dry_run(reader: Reader<'_>, body: Payload) -> Result<Buffered, Problem> {
    let call = reader.call();
    let mut headers = accept_json();
    if let Some(content_type) = call.headers.get("content-type") {
        headers.insert(http::header::CONTENT_TYPE, content_type.clone());
    }

    let target = format!("{}?dryRun=All&{}", call.path(), call.query());
    reader.send(call.method.clone(), target.trim_end_matches('&'), headers, body).await
}

/// Returns the fields that a write would alter, or `None` if the server does not say.
async fn predict_altered_fields(
    reader: Reader<'_>,
    current: &Fields,
) -> Result<Option<Vec<String>>, Problem> {
    let call = reader.call();
    let response = dry_run(reader, call.body.payload()).await?;
    match response.status.as_u16() {
        // The server will reject the write too, and explain why.
        409 | 422 => {
            debug!("the write alters nothing: the server rejects its dry run");
            return Ok(Some(Vec::new()));
        }
        // An invalid server-side apply has this status.
        500 => {
            debug!("the write's effect is unknown: its dry run got the status 500");
            return Ok(None);
        }
        _ => {}
    }
    let predicted = json_of(&reader.conclusive(response)?);

    if subresource(call) == Some("scale") {
        if predicted["kind"] != "Scale" {
            debug!("the write is assumed to change the scale: its dry run returned none");
            return Ok(Some(vec![REPLICAS.into()]));
        }

        // A `Scale` omits a count of zero.
        let replicas = predicted["spec"]["replicas"].as_u64().unwrap_or(0);
        let mut scaled = current.clone();
        scaled.insert(REPLICAS.into(), &replicas.into());
        return Ok(Some(current.difference(&scaled)));
    }

    let Some(after) = fields_of(&predicted) else {
        debug!("the write's effect is unknown: its dry run returned no object");
        return Ok(None);
    };
    let altered = object::altered_fields(current, &after);
    debug!(altered_fields = altered.len(), "compared the object with a dry run of the write");
    Ok(Some(altered))
}

impl Model for Kubernetes {
    fn is_checked(&self, call: &Call<'_>) -> bool {
        if !routes_allow_check(call) {
            debug!("not checked: the routes turn the check off");
            return false;
        }
        if object_of(call).is_none() {
            debug!("not checked: the request names no single object, or a helm release");
            return false;
        }
        if !matches!(subresource(call), None | Some("scale")) {
            debug!("not checked: the request is for a subresource other than scale");
            return false;
        }
        true
    }

    fn needs_body(&self, call: &Call<'_>) -> bool {
        reads::needs_body(call)
    }

    fn observe_before<'a>(&'a self, reader: Reader<'a>) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(reads::observe_scale(reader))
    }

    fn observe<'a>(
        &'a self,
        reader: Reader<'a>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(async move { reads::observe(reader.call(), response) })
    }

    fn rules(&self, call: &Call<'_>) -> Result<CheckRules, Problem> {
        let deletes = call.method == Method::DELETE;
        let target = call.facts.parsed::<Target>();
        let is_collection = target.is_some_and(|target| target.name.is_none());

        // Deleting a namespace, or a collection without a selector, removes everything in it.
        let has_members = target.is_some_and(|it| it.kind == "namespaces")
            || (is_collection && !call.query().contains("Selector="));

        // A write of a status, a Helm release or a path without objects changes nothing that is compared.
        let is_ignored = subresource(call) == Some("status") || (object_of(call).is_none() && !is_collection);

        Ok(CheckRules {
            objects: is_ignored.then(Vec::new),
            // `kubectl label --all` and a server-side apply send a PATCH without a read, and take nothing from a listing.
            may_follow_listing: call.method == Method::PUT,
            // Helm reads an object twice for one patch, which looks like two tasks.
            keeps_no_read: call
                .headers
                .get("user-agent")
                .is_some_and(|it| it.as_bytes().starts_with(b"Helm/")),
            extent: if deletes && has_members { Extent::Container } else { Extent::Object },
            kind: write_kind(call),
            max_depth: if deletes { InspectionDepth::State } else { InspectionDepth::Effect },
            // A deletion needs the UID for its pin, even if the run has no basis.
            always_inspects: deletes,
            ..CheckRules::default()
        })
    }

    fn finer_kind(&self, call: &Call<'_>, kind: WriteKind) -> WriteKind {
        let is_manifest = verb(call) == Some("apply") || preview::may_create(call);
        match kind {
            WriteKind::Conditional if call.method == Method::POST && !call.route.creates => WriteKind::Create,
            WriteKind::Overwrite if !is_manifest && call.method != Method::POST => WriteKind::Patch,
            WriteKind::Overwrite
            | WriteKind::Delete
            | WriteKind::Conditional
            | WriteKind::Patch
            | WriteKind::Create => kind,
        }
    }

    fn inspect<'a>(
        &'a self,
        reader: Reader<'a>,
        request: &'a InspectionRequest,
    ) -> BoxFuture<'a, Result<Vec<Found>, Problem>> {
        Box::pin(async move {
            let mut found = read_object(reader).await?;
            if request.depth == InspectionDepth::Effect
                && let Some(current) = &found.fields
            {
                found.object.altered = predict_altered_fields(reader, current).await?;
            }
            Ok(vec![found])
        })
    }

    fn reach(&self, call: &Call<'_>) -> Result<crate::check::Reach, Problem> {
        let needs_lookup = preview::may_create(call);
        Ok(crate::check::Reach { targets: preview::targets(call, needs_lookup)?, needs_lookup })
    }

    fn review<'a>(
        &'a self,
        reader: Reader<'a>,
        depth: ringfence_protocol::gateway::ReviewDepth,
    ) -> BoxFuture<'a, Result<crate::check::Review, Problem>> {
        Box::pin(preview::review_write(reader, depth))
    }

    fn pinned<'a>(&self, call: &Call<'a>, pin: &str) -> Option<Call<'a>> {
        // The pin must not replace a UID that the client has chosen.
        if preconditions::delete_has_uid(call) {
            return None;
        }

        let body = preconditions::with_uid(call, pin)?;
        let mut pinned = call.clone();
        if call.body.length() == 0 {
            set(&mut pinned.headers, "content-type", "application/json");
        }
        pinned.body.bytes = body.into();
        Some(pinned)
    }

    /// A name can pass to a new object, which a resend of a delete would remove too.
    fn permits_resend(&self, call: &Call<'_>, inspection: Option<&Inspection>) -> bool {
        if call.method != Method::DELETE {
            return true;
        }
        if preconditions::delete_has_uid(call) || preconditions::delete_has_version(call) {
            return true;
        }

        // Without a precondition from the client, the deletion needs the pin that the check adds.
        if !self.is_checked(call) {
            return false;
        }
        let Some(inspection) = inspection else { return true };
        inspection.pin.as_ref().is_some_and(|pin| self.pinned(call, pin).is_some())
    }

    fn written<'a>(
        &'a self,
        reader: Reader<'a>,
        before: Option<&'a Found>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, WrittenObjects> {
        Box::pin(async move {
            let call = reader.call();
            if call.route.creates
                && let Some(mut target) = call.facts.parsed::<Target>().cloned()
            {
                target.name = json_of(response)["metadata"]["name"].as_str().map(str::to_owned);
                return crate::check::created(
                    target.name.as_ref().and_then(|_| call.resource_with("object", &target.id()).ok()),
                );
            }
            if !self.is_checked(call) {
                return WrittenObjects::default();
            }

            if call.method == Method::DELETE {
                // The server returns the object instead of a `Status` if it may still be terminating.
                if json_of(response)["kind"] != "Status" {
                    debug!("the state after the deletion is unknown: the object may still be terminating");
                    return WrittenObjects::default();
                }
                return WrittenObjects { states: vec![ObjectState::Missing], ..WrittenObjects::default() };
            }

            let before = before.and_then(|found| found.fields.as_ref());
            let mut after = fields_of(&json_of(response));
            // The response can be a `Scale`, or protobuf as for `kubectl create deployment`.
            if after.is_none() && (before.is_some() || verb(call) == Some("create")) {
                after = read_object(reader).await.ok().and_then(|found| found.fields);
            }
            if after.is_none() {
                debug!("the state after the write is unknown: the server returned no whole object in json");
            }

            let altered = match (before, &after) {
                (Some(before), Some(after)) => Some(before.difference(after)),
                // A write of the scale can alter only one field.
                _ if subresource(call) == Some("scale") => Some(vec![REPLICAS.to_owned()]),
                _ => None,
            };
            WrittenObjects {
                states: after.iter().map(Fields::state).collect(),
                altered,
                ..WrittenObjects::default()
            }
        })
    }

    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(landing::confirm_write(reader, first))
    }

    /// A version or a UID never recurs.
    fn excludes_late_sends(&self, call: &Call<'_>) -> bool {
        match call.method {
            // It is resent only with a precondition.
            Method::DELETE => true,
            Method::POST => false,
            _ => preconditions::update_has_version(call),
        }
    }

    fn undoable(&self) -> Option<&'static dyn crate::check::record::Undoable> {
        Some(&Self)
    }

    fn read_command(&self, call: &Call<'_>, _resource: &ResourceId) -> Option<Vec<String>> {
        let Target { namespace, kind, name, .. } = object_of(call)?;
        let mut command = words(["kubectl", "get", kind, name.as_ref()?, "-o", "yaml"]);
        if let Some(namespace) = namespace {
            command.extend(words(["-n", namespace]));
        }
        Some(command)
    }
}
