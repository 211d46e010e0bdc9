//! The undo of Kubernetes writes. It restores only the fields that the run altered.
use super::{
    Kubernetes, dependencies,
    managers::{self, UNDO_MANAGER},
    merge,
    object::{altered_fields, fields_of, manifest_of},
    references::{items, references_of, text},
    subresource,
};
use crate::{
    check::{
        Reader,
        reader::{accept_json, is_missing, json_of},
        record::{
            ChangeData, Headers, Locator, Reverting, Snapshot, States, Undoable, by_action, header_map,
        },
        relations::{DryRun, Relations},
    },
    protocols::kubernetes::facts::Target,
    request::Call,
    response::Buffered,
    spool::Payload,
    syntax::headers::is_listed,
};
use futures_util::future::BoxFuture;
use http::Method;
use ringfence_protocol::{
    Problem,
    gateway::{RecordedChange, Reversal},
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The kinds whose deletion takes other objects or data along.
const CONTAINERS: &str = "customresourcedefinitions.apiextensions.k8s.io namespaces nodes persistentvolumeclaims \
    persistentvolumes statefulsets.apps";
/// The API groups whose kinds are known. An object of another may stand for anything, such as a database.
const KNOWN_GROUPS: &str = "admissionregistration.k8s.io apps autoscaling batch certificates.k8s.io coordination.k8s.io \
    discovery.k8s.io events.k8s.io flowcontrol.apiserver.k8s.io gateway.networking.k8s.io networking.k8s.io node.k8s.io policy \
    rbac.authorization.k8s.io scheduling.k8s.io storage.k8s.io";
/// The fields whose value `Delete` erases a volume's data once it is no longer in use.
const RECLAIM_POLICIES: [&str; 3] = [
    "/spec/persistentVolumeReclaimPolicy",
    "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted",
    "/spec/persistentVolumeClaimRetentionPolicy/whenScaled",
];
/// `autoscaling/v1` shows these parts of an autoscaler only in annotations, which a copy leaves out.
const AUTOSCALER_PARTS: [&str; 2] =
    ["autoscaling.alpha.kubernetes.io/metrics", "autoscaling.alpha.kubernetes.io/behavior"];
const ALLOCATED: &str = "already allocated";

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

fn json_write(method: Method, target: String, body: &Value) -> Reverting {
    let headers = ["accept", "content-type"].map(|name| (name.into(), "application/json".into())).into();
    Reverting { method, target, headers, body: body.to_string().into(), pin: None }
}

/// Whether a Service has Endpoints that no controller makes again after its deletion.
async fn has_own_endpoints(reader: Reader<'_>, object: &Locator, document: &Value) -> Result<bool, Problem> {
    let Some((namespace, name)) = object.target.rsplit_once("/services/") else { return Ok(false) };
    if document["kind"] != "Service" || !document["spec"]["selector"].is_null() {
        return Ok(false);
    }
    Ok(reader
        .read(Method::GET, &format!("{namespace}/endpoints/{name}"), accept_json())
        .await?
        .status
        .is_success())
}

fn makes_policy_destructive(wanted: &Value, present: &Value) -> bool {
    let retains = |object: &Value, policy| object.pointer(policy).is_none_or(|it| it == "Retain");
    RECLAIM_POLICIES.into_iter().any(|policy| retains(present, policy) && !retains(wanted, policy))
}

async fn rejection_of(
    reader: Reader<'_>,
    write: &Reverting,
    dry_run: &str,
    body: &Value,
) -> Result<Option<String>, Problem> {
    let payload = Payload::Memory(body.to_string().into());
    let response = reader.send(write.method.clone(), dry_run, header_map(&write.headers), payload).await?;

    // A controller that updates the status causes a conflict, which the real write retries.
    let (status, message) = (response.status.as_u16(), text(&json_of(&response)["message"]).to_owned());
    let is_rejected =
        status >= 400 && !matches!(status, 409 | 429) && !message.contains("does not support dry run");
    Ok(is_rejected.then(|| format!("{status}: {message}")))
}

fn remove_allocations(spec: &mut Value) {
    let Some(fields) = spec.as_object_mut() else { return };
    fields.retain(|name, _| {
        !matches!(name.as_str(), "clusterIP" | "clusterIPs" | "healthCheckNodePort" | "nodePort")
    });
    fields.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten().for_each(remove_allocations);
}

impl Undoable for Kubernetes {
    fn merges(&self) -> bool {
        true
    }

    fn objects(&self, call: &Call<'_>) -> Option<Vec<Locator>> {
        let target =
            call.facts.parsed::<Target>().filter(|target| target.name.is_some() || call.route.creates)?;
        matches!(subresource(call), None | Some("scale")).then_some(vec![locate(call, target)?])
    }

    fn read<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            let response = reader.read(Method::GET, &object.target, accept_json()).await?;
            Ok(if is_missing(response.status) {
                Some(Snapshot::default())
            } else {
                snapshot_of(json_of(&response))
            })
        })
    }

    fn read_before<'a>(
        &'a self,
        reader: Reader<'a>,
        object: &'a Locator,
    ) -> BoxFuture<'a, Result<Option<Snapshot>, Problem>> {
        Box::pin(async move {
            // A create succeeds only if the object is missing.
            if reader.call().method == Method::POST {
                return Ok(Some(Snapshot::default()));
            }
            let Some(mut state) = self.read(reader, object).await?.filter(|state| !is_terminating(state))
            else {
                return Ok(None);
            };

            let entries = items(&state.document["metadata"]["managedFields"]);
            state.managers = entries.filter(|entry| entry["subresource"] != "status").cloned().collect();
            if reader.call().method == Method::DELETE
                && has_own_endpoints(reader, object, &state.document).await?
            {
                state.lost = Some("its Endpoints, which no selector makes again");
            }
            Ok(Some(state))
        })
    }

    fn state_after<'a>(
        &'a self,
        reader: Reader<'a>,
        data: &'a mut ChangeData,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Option<Snapshot>> {
        Box::pin(async move {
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
            let is_unaltered = after.validators == data.before.validators;
            (is_same_object && (is_unaltered || !has_second_writer(&data.before.document, &after.document)))
                .then_some(after)
        })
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
        let annotation =
            |state: &Snapshot, name: &str| state.document["metadata"]["annotations"].get(name).cloned();
        let is_lost = |name: &&str| {
            data.after.as_ref().is_some_and(|after| annotation(after, name) != annotation(&data.before, name))
        };
        if AUTOSCALER_PARTS.iter().any(is_lost) {
            change.lost = Some("the metrics and behavior that `autoscaling/v1` has no fields for".into());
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

    /// Helm keeps the values of each revision in a Secret, from which its next upgrade would bring the bad ones back.
    fn command<'a>(&'a self, _reader: Reader<'a>, states: &'a States) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let metadata = &states.current.document["metadata"];
            let [owner, status, release, revision] =
                ["owner", "status", "name", "version"].map(|it| text(&metadata["labels"][it]));
            if owner != "helm" || status != "superseded" || states.before.is_missing() {
                return None;
            }
            shlex::try_join(["helm", "rollback", release, revision, "-n", text(&metadata["namespace"])]).ok()
        })
    }

    fn relations(&self, states: &States, goal: Option<&Snapshot>) -> Option<Relations> {
        let (Target { name, namespace, kind, .. }, current) =
            (Target::of(&states.object.target)?, &states.current);
        let [before, present, goal] =
            [&states.before, current, goal.unwrap_or(current)].map(|it| manifest(it).unwrap_or_default());

        let (earlier, mut kept) = (references_of(&before), references_of(&goal));
        kept.names.retain(|name| !earlier.names.contains(name));
        kept.names.extend(kept.owners.difference(&earlier.owners).cloned());
        kept.selectors.retain(|selector| !earlier.selectors.contains(selector));
        let has_controller =
            items(&before["metadata"]["ownerReferences"]).any(|owner| owner["controller"] == true);

        Some(Relations {
            name: name?,
            namespace,
            earlier,
            present: references_of(&present),
            kept,
            uid: current.pin.clone(),
            may_have_lost_dependents: !states.before.is_missing() && current.is_missing(),
            created_at: text(&current.document["metadata"]["creationTimestamp"]).to_owned(),
            is_disposable: has_controller && is_listed(dependencies::DERIVED, kind.split('.').next()?),
        })
    }

    fn dry_run<'a>(
        &'a self,
        reader: Reader<'a>,
        states: &'a States,
        write: &'a Reverting,
    ) -> BoxFuture<'a, Result<DryRun, Problem>> {
        Box::pin(async move {
            let mut body: Value = serde_json::from_slice(&write.body).unwrap_or_default();
            let missing = dependencies::missing(reader, &body, &states.current.document).await?;

            // The server ignores the query of a deletion that has a body.
            let target = if write.method == Method::DELETE {
                body = json!({"dryRun": ["All"]});
                format!("{}?dryRun=All", write.target)
            } else {
                format!("{}&dryRun=All", write.target)
            };
            let mut rejection = rejection_of(reader, write, &target, &body).await?;

            // The server allocates ports and addresses before admission, so a conflict hides any other rejection.
            if rejection.as_ref().is_some_and(|message| message.contains(ALLOCATED)) {
                remove_allocations(&mut body["spec"]);
                rejection = rejection_of(reader, write, &target, &body).await?.or(rejection);
            }

            let says = |text| rejection.as_ref().is_some_and(|message| message.contains(text));
            Ok(DryRun {
                needs_room: says("exceeded quota") || says("failed calling webhook"),
                needs_claim: says(ALLOCATED),
                is_invalid: says(" is invalid: "),
                rejection: rejection
                    .map(|message| format!("{:.400}", reader.context.secrets.mask().text(&message))),
                missing,
            })
        })
    }

    fn dependents<'a>(
        &'a self,
        reader: Reader<'a>,
        deleted: &'a [&'a Relations],
        own: &'a BTreeSet<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, Problem>> {
        Box::pin(dependencies::dependents(reader, deleted, own))
    }

    fn follow_up(&self, states: &States) -> Option<Reverting> {
        let mut document = states.current.document.clone();
        let entries = document.pointer_mut("/metadata/managedFields")?;
        *entries = managers::without_undo(&states.before.managers, entries.as_array()?)?.into();
        Some(json_write(
            Method::PUT,
            format!("{}?fieldManager={UNDO_MANAGER}", states.object.target),
            &document,
        ))
    }

    fn revert<'a>(
        &'a self,
        reader: Reader<'a>,
        states: &'a States,
        goal: &'a mut Snapshot,
    ) -> BoxFuture<'a, Result<Result<Reverting, String>, Problem>> {
        Box::pin(async move {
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
                (Some(wanted), Some(present)) if makes_policy_destructive(&wanted, &present) => {
                    return Ok(Err(
                        "its earlier reclaim policy can erase a volume's data, so an undo never restores that"
                            .into(),
                    ));
                }
                (wanted, None) => (
                    Method::POST,
                    format!("{}?fieldManager={UNDO_MANAGER}", path.rsplit_once('/').unwrap_or_default().0),
                    wanted,
                ),
                // The document keeps what the server maintains, including the UID and the version that pin the write.
                (wanted, Some(present)) => {
                    let body = wanted.and_then(|wanted| merge::revert(&wanted, &present, &current.document));
                    (Method::PUT, format!("{path}?fieldManager={UNDO_MANAGER}"), body)
                }
            };

            let Some(mut body) = body else {
                return Ok(Err("a controller has since changed the same fields".into()));
            };
            dependencies::relink_owners(reader, &mut body, &current.document).await?;
            Ok(Ok(json_write(method, target, &body)))
        })
    }
}
