//! The undo of Kubernetes writes. It restores only the fields that the run altered.
use super::{
    Kubernetes, merge,
    object::{altered_fields, fields_of, manifest_of},
    subresource,
};
use crate::{
    check::{
        Reader,
        reader::{accept_json, is_missing, json_of},
        record::{ChangeData, Headers, Locator, Reverting, Snapshot, States, Undoable, by_action},
    },
    protocols::kubernetes::facts::Target,
    request::Call,
    response::Buffered,
    syntax::headers::is_listed,
};
use async_trait::async_trait;
use http::Method;
use ringfence_protocol::{
    Problem,
    gateway::{RecordedChange, Reversal},
};
use serde_json::{Value, json};

/// The kinds whose deletion takes other objects or data along.
const CONTAINERS: &str = "customresourcedefinitions.apiextensions.k8s.io namespaces nodes persistentvolumeclaims \
    persistentvolumes statefulsets.apps";
/// The API groups whose kinds are known. An object of another may stand for anything, such as a database.
const KNOWN_GROUPS: &str = "admissionregistration.k8s.io apps autoscaling batch certificates.k8s.io coordination.k8s.io \
    discovery.k8s.io events.k8s.io flowcontrol.apiserver.k8s.io gateway.networking.k8s.io networking.k8s.io node.k8s.io policy \
    rbac.authorization.k8s.io scheduling.k8s.io storage.k8s.io";
const FIELD_MANAGER: &str = "fieldManager=ringfence-undo";

fn locate(call: &Call<'_>, target: &Target) -> Option<Locator> {
    let (resource, path) = (call.resource_with("object", &target.id()).ok()?, target.object_path());
    Some(Locator { resource, name: path.clone(), target: path, headers: Headers::new() })
}

fn is_terminating(state: &Snapshot) -> bool {
    state.document["metadata"]["deletionTimestamp"].is_string()
}

/// Returns `None` unless the document is a whole object. One that is terminating counts as missing.
fn snapshot_of(document: Value) -> Option<Snapshot> {
    fields_of(&document)?;
    let (manifest, uid) =
        (manifest_of(&document)?.to_string(), document["metadata"]["uid"].as_str()?.to_owned());
    let mut state = Snapshot { document, ..Snapshot::default() };
    if !is_terminating(&state) {
        state.validators = Snapshot::identified_by(&format!("{uid} {manifest}")).validators;
        state.no_copy = (state.document["kind"] == "Secret").then_some("it is a Secret");
        (state.content, state.pin) = (Some(manifest.into()), Some(uid));
    }
    Some(state)
}

fn manifest(state: &Snapshot) -> Option<Value> {
    serde_json::from_slice(state.content.as_ref()?).ok()
}

/// Whether two versions of an object show a second writer between them, whose change an undo would take for the run's.
fn has_second_writer(before: &Value, after: &Value) -> bool {
    fn adds(old: &Value, new: &Value) -> bool {
        new.as_object()
            .into_iter()
            .flatten()
            .any(|(name, new)| old.get(name).is_none_or(|old| adds(old, new)))
    }
    let [before, after] = [before, after].map(|object| &object["metadata"]);
    let has_written = |entry: &&Value| {
        let is_same = |old: &&Value| {
            ["manager", "operation", "subresource", "time"].iter().all(|it| old[it] == entry[it])
        };
        let old = before["managedFields"].as_array().into_iter().flatten().find(is_same);
        entry["subresource"] != "status"
            && entry["manager"] != "before-first-apply"
            && old.is_none_or(|old| adds(&old["fieldsV1"], &entry["fieldsV1"]))
    };
    let generations = before["generation"].as_u64().zip(after["generation"].as_u64());
    after["managedFields"].as_array().into_iter().flatten().filter(has_written).count() > 1
        || generations.is_some_and(|(old, new)| new > old + 1)
}

#[async_trait]
impl Undoable for Kubernetes {
    fn merges(&self) -> bool {
        true
    }

    fn objects(&self, call: &Call<'_>) -> Option<Vec<Locator>> {
        let target =
            call.facts.parsed::<Target>().filter(|target| target.name.is_some() || call.route.creates)?;
        matches!(subresource(call), None | Some("scale")).then_some(vec![locate(call, target)?])
    }

    async fn read(&self, reader: Reader<'_>, object: &Locator) -> Result<Option<Snapshot>, Problem> {
        let response = reader.read(Method::GET, &object.target, accept_json()).await?;
        Ok(if is_missing(response.status) {
            Some(Snapshot::default())
        } else {
            snapshot_of(json_of(&response))
        })
    }

    async fn read_before(&self, reader: Reader<'_>, object: &Locator) -> Result<Option<Snapshot>, Problem> {
        // A create succeeds only if the object is missing.
        if reader.call().method == Method::POST {
            return Ok(Some(Snapshot::default()));
        }
        Ok(self.read(reader, object).await?.filter(|state| !is_terminating(state)))
    }

    async fn state_after(
        &self,
        reader: Reader<'_>,
        data: &mut ChangeData,
        response: &Buffered,
    ) -> Option<Snapshot> {
        let (call, returned) = (reader.call(), json_of(response));
        if call.method == Method::DELETE {
            return Some(Snapshot::default());
        }
        if call.route.creates {
            let mut target = call.facts.parsed::<Target>()?.clone();
            target.name = Some(returned["metadata"]["name"].as_str()?.to_owned());
            data.object = locate(call, &target)?;
        }

        // A `Scale` omits a count of zero.
        if returned["kind"] == "Scale" && data.before.document["spec"]["replicas"].is_number() {
            let mut scaled = data.before.document.clone();
            scaled["spec"]["replicas"] = returned["spec"]["replicas"].as_u64().unwrap_or(0).into();
            return snapshot_of(scaled);
        }

        // A response in protobuf takes another read.
        let after = match snapshot_of(returned) {
            Some(after) => after,
            None => self.read(reader, &data.object).await.ok()??,
        };
        let is_same_object = data.before.is_missing() || data.before.pin == after.pin;
        (is_same_object && !has_second_writer(&data.before.document, &after.document)).then_some(after)
    }

    fn describe(&self, call: &Call<'_>, data: &ChangeData, change: &mut RecordedChange) {
        let kind = call.facts.parsed::<Target>().map_or("", |target| &target.kind);
        let is_container = is_listed(CONTAINERS, kind);
        let is_custom = kind.split_once('.').is_some_and(|(_, group)| !is_listed(KNOWN_GROUPS, group));
        let owners = data.before.document["metadata"]["ownerReferences"].as_array();
        let impossible = |reason: &str| Reversal::Impossible(reason.into());

        change.if_present = match data.before.is_missing() {
            true if is_container || is_custom => {
                impossible("it can hold other objects or data, so an undo never deletes it")
            }
            true => by_action("delete"),
            false => by_action("update"),
        };
        change.if_missing = if is_container {
            impossible("the objects or data that it held were not recorded")
        } else if owners.into_iter().flatten().any(|owner| owner["controller"] == true) {
            impossible("it belongs to a controller, which replaces it")
        } else if is_listed("jobs.batch pods", kind) {
            impossible("creating it again would run it again")
        } else {
            by_action("create")
        };
        if call.method == Method::DELETE && (is_container || is_custom) {
            change.lost = Some("any objects or data that it held".into());
        }

        let fields =
            fields_of(&data.before.document).zip(data.after.as_ref().and_then(|it| fields_of(&it.document)));
        change.altered = fields.map(|(before, after)| altered_fields(&before, &after));
    }

    fn goal(&self, states: &States) -> Option<Snapshot> {
        let States { before, after, expected, current, .. } = states;
        let manifests = manifest(before).zip(after.as_ref().and_then(manifest)).zip(manifest(current));
        let Some(((before, after), present)) = manifests else {
            return states.is_as_expected().then(|| before.clone());
        };

        // Another UID is another object, whatever its fields.
        let mut merged = merge::revert(&before, &after, &present)
            .filter(|_| expected.as_ref().is_some_and(|it| it.pin == current.pin))?;
        merged.sort_all_objects();
        Some(Snapshot { content: Some(merged.to_string().into()), ..current.clone() })
    }

    async fn revert(
        &self,
        _reader: Reader<'_>,
        states: &States,
        goal: &mut Snapshot,
    ) -> Result<Result<Reverting, String>, Problem> {
        let (path, current) = (&states.object.target, &states.current);
        let metadata = &current.document["metadata"];
        let (method, target, body) = match (manifest(goal), manifest(current)) {
            _ if is_terminating(current) => {
                return Ok(Err("it is still terminating; undo it once it is gone".into()));
            }
            _ if goal.is_missing() => {
                let preconditions =
                    json!({"uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"]});
                (
                    Method::DELETE,
                    path.clone(),
                    Some(json!({"preconditions": preconditions, "propagationPolicy": "Background"})),
                )
            }
            (wanted, None) => (
                Method::POST,
                format!("{}?{FIELD_MANAGER}", path.rsplit_once('/').unwrap_or_default().0),
                wanted,
            ),
            // The document keeps what the server maintains, including the UID and the version that pin the write.
            (wanted, Some(present)) => {
                let body = wanted.and_then(|wanted| merge::revert(&wanted, &present, &current.document));
                (Method::PUT, format!("{path}?{FIELD_MANAGER}"), body)
            }
        };

        let headers = ["accept", "content-type"].map(|name| (name.into(), "application/json".into())).into();
        let write =
            body.map(|body| Reverting { method, target, headers, body: body.to_string().into(), pin: None });
        Ok(write.ok_or_else(|| "a controller has since changed the same fields".to_owned()))
    }
}
