//! The fields of a Kubernetes object that its users set. Nothing here does I/O.
use crate::{
    check::fields::{Fields, unix_seconds},
    syntax::headers::is_listed,
};
use serde_json::Value;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The fields that the API server and controllers maintain on any object.
const MAINTAINED: &str = "apiVersion kind status metadata.creationTimestamp metadata.deletionGracePeriodSeconds \
    metadata.deletionTimestamp metadata.finalizers metadata.generation metadata.managedFields metadata.resourceVersion \
    metadata.selfLink";
/// The annotations of the control plane and of network plugins, and the copy of the manifest that every apply rewrites.
const ANNOTATIONS: &str = "autoscaling.alpha.kubernetes.io/* batch.kubernetes.io/* cni.projectcalico.org/* \
    control-plane.alpha.kubernetes.io/* deployment.kubernetes.io/* deprecated.daemonset.template.generation \
    endpoints.kubernetes.io/* k8s.ovn.org/* k8s.v1.cni.cncf.io/network-status \
    kubectl.kubernetes.io/last-applied-configuration node.alpha.kubernetes.io/* pv.kubernetes.io/* \
    volume.beta.kubernetes.io/storage-provisioner volume.kubernetes.io/* volumes.kubernetes.io/*";
/// The fields with which the control plane binds an object after its creation.
const BINDINGS: [(&str, &str); 3] = [
    ("Pod", "spec.nodeName"),
    ("PersistentVolumeClaim", "spec.volumeName"),
    ("PersistentVolume", "spec.claimRef"),
];

const CONTROLLERS: &str = "cloud-controller-manager kube-controller-manager kube-scheduler";
const TAINTS: &str = "spec.taints";
/// The taints with which controllers mirror a cordon or a node's conditions.
const MIRRORED_TAINTS: &str = "node.cloudprovider.kubernetes.io/* node.kubernetes.io/disk-pressure:* node.kubernetes.io/memory-pressure:* \
    node.kubernetes.io/network-unavailable:* node.kubernetes.io/not-ready:* node.kubernetes.io/pid-pressure:* \
    node.kubernetes.io/unreachable:* node.kubernetes.io/unschedulable:*";
/// The lists of named items whose order means nothing. In any other, such as the steps of a pipeline, it may.
const UNORDERED: &str = "containers ephemeralContainers imagePullSecrets ownerReferences ports secrets subjects volumeMounts volumes";
const ORDER: &str = "[order of ";
/// A longer list has pairs only for its first items, and one field for the whole order.
const MAX_PAIRED_ITEMS: usize = 12;
const MAX_PAIRED_VARIABLES: usize = 200;

/// Returns the names of a list's items, if each has its own.
pub(super) fn item_names(items: &[Value]) -> Option<Vec<&str>> {
    let names: Vec<_> = items.iter().map(|item| item["name"].as_str()).collect::<Option<_>>()?;
    (BTreeSet::from_iter(&names).len() == names.len()).then_some(names)
}

/// Returns the items of a list of taints or tolerations by their key and effect, if each has its own.
fn taints<'a>(path: &str, items: &'a [Value]) -> Option<BTreeMap<String, &'a Value>> {
    if path != TAINTS && !path.ends_with(".tolerations") {
        return None;
    }
    let name = |item: &Value| ["key", "effect"].map(|part| item[part].as_str().unwrap_or_default()).join(":");
    let named: BTreeMap<_, _> = items.iter().map(|item| (name(item), item)).collect();
    (named.len() == items.len()).then_some(named)
}

/// Adds the order of a list's items. Each pair is a field, so that adding one item leaves the order of the others as it is.
fn collect_order(path: &str, names: &[&str], items: &[Value], fields: &mut Fields) {
    let list = path.rsplit('.').next().unwrap_or_default();
    // A variable can refer only to earlier ones.
    let refers = |from: usize, to: usize| {
        items[from]["value"].as_str().is_some_and(|it| it.contains(&format!("$({})", names[to])))
    };
    let has_references =
        || items.iter().any(|item| item["value"].as_str().is_some_and(|it| it.contains("$(")));
    if is_listed(UNORDERED, list) || (list == "env" && !has_references()) {
        return;
    }
    let limit = if list == "env" { MAX_PAIRED_VARIABLES } else { MAX_PAIRED_ITEMS };
    if names.len() > limit {
        fields.insert(format!("{path}{ORDER}all]"), &names.into());
    }

    let paired = names.len().min(limit);
    for (first, second) in (0..paired).flat_map(|second| (0..second).map(move |first| (first, second))) {
        if list != "env" || refers(first, second) || refers(second, first) {
            let (low, high) = (names[first].min(names[second]), names[first].max(names[second]));
            fields.insert(format!("{path}{ORDER}{low} and {high}]"), &names[first].into());
        }
    }
}

/// Returns the fields that a write alters. Adding or removing an item reorders nothing.
pub(super) fn altered_fields(before: &Fields, after: &Fields) -> Vec<String> {
    let mut altered = before.difference(after);
    altered.retain(|name| {
        !name.contains(ORDER) || (before.digests.contains_key(name) && after.digests.contains_key(name))
    });
    altered
}

/// Removes the values that a set of `managedFields` names. A count of replicas stays, because an autoscaler is a rival.
fn remove_managed(value: &mut Value, managed: &Value) {
    let Some(members) = value.as_object_mut() else { return };
    members.retain(|name, member| {
        let Some(own) = managed.get(format!("f:{name}")) else { return true };
        remove_managed(member, own);
        if let Some(items) = member.as_array_mut() {
            items.retain(|item| own.get(format!("v:{item}")).is_none());
        }
        // The manager of a list of taints is merely its last writer.
        member.is_object()
            || own.as_object().is_none_or(|below| !below.is_empty())
            || is_listed("replicas taints", name)
    });
}

/// Returns the object without what Kubernetes' own controllers have added. If one has made it, all of that is its content.
fn without_reactions(object: &Value) -> Cow<'_, Value> {
    let (metadata, mut rest) = (&object["metadata"], Cow::Borrowed(object));
    // The controller replaces these rules, whichever manager has set them.
    if object["kind"] == "ClusterRole" && object["aggregationRule"].is_object() {
        rest.to_mut()["rules"] = Value::Null;
    }
    if metadata["ownerReferences"].is_null() {
        for entry in metadata["managedFields"].as_array().into_iter().flatten() {
            if entry["subresource"].is_null()
                && entry["manager"].as_str().is_some_and(|it| is_listed(CONTROLLERS, it))
            {
                remove_managed(rest.to_mut(), &entry["fieldsV1"]);
            }
        }
    }
    rest
}

/// Adds each value at or below `path` to `fields`, unless the control plane maintains it.
fn collect_fields(kind: &str, path: String, value: &Value, fields: &mut Fields) {
    if is_listed(MAINTAINED, &path) || BINDINGS.contains(&(kind, &path)) {
        return;
    }

    match value {
        Value::Object(members) => {
            for (name, member) in members {
                let child = match path.as_str() {
                    "metadata.annotations" if is_listed(ANNOTATIONS, name) => continue,
                    // A second restart loses nothing.
                    _ if name == "kubectl.kubernetes.io/restartedAt" => continue,
                    _ if name.contains(['.', '[']) => format!("{path}[{name}]"),
                    "" => name.clone(),
                    _ => format!("{path}.{name}"),
                };
                collect_fields(kind, child, member, fields);
            }
        }
        Value::Array(items) if let Some(named) = taints(&path, items) => {
            for (name, item) in
                named.into_iter().filter(|(name, _)| path != TAINTS || !is_listed(MIRRORED_TAINTS, name))
            {
                fields.insert(format!("{path}[{name}]"), item);
            }
        }
        // Named items are separate fields. Any other list is one field.
        Value::Array(items) if let Some(names) = item_names(items) => {
            collect_order(&path, &names, items, fields);
            for (name, item) in names.iter().zip(items) {
                collect_fields(kind, format!("{path}[{name}]"), item, fields);
            }
        }
        Value::Null => {}
        Value::Array(_) | Value::Bool(_) | Value::Number(_) | Value::String(_) => fields.insert(path, value),
    }
}

/// Returns the fields of a document, if it is a whole object.
pub(super) fn fields_of(object: &Value) -> Option<Fields> {
    let schema = object["apiVersion"].as_str()?;
    let kind = object["kind"].as_str()?;

    // A table, partial metadata or a `Scale` shows only a part of an object.
    let is_view = schema.starts_with("meta.k8s.io/") || (schema, kind) == ("autoscaling/v1", "Scale");
    if is_view || !object["metadata"]["name"].is_string() {
        return None;
    }

    let mut fields = Fields { schema: schema.to_owned(), ..Fields::default() };
    collect_fields(kind, String::new(), &without_reactions(object), &mut fields);
    Some(fields)
}

/// Returns the time of the last change outside `status`.
pub(super) fn modified_s(object: &Value) -> Option<u64> {
    let managers = object["metadata"]["managedFields"].as_array()?.iter();
    managers
        .filter(|manager| manager["subresource"] != "status")
        .filter_map(|manager| unix_seconds(&manager["time"]))
        .max()
}

/// The annotation in which `kubectl apply` keeps its manifest.
pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns the part of an object from which it can be created again.
pub(super) fn manifest_of(object: &Value) -> Option<Value> {
    let mut manifest = without_reactions(object).into_owned();
    manifest.as_object_mut()?.remove("status");
    for (_, path) in
        BINDINGS.iter().filter(|(kind, _)| object["kind"] == *kind && *kind != "PersistentVolume")
    {
        manifest.get_mut("spec")?.as_object_mut()?.remove(path.trim_start_matches("spec."));
    }

    let metadata = manifest.get_mut("metadata")?.as_object_mut()?;
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.retain(|name, _| name == LAST_APPLIED || !is_listed(ANNOTATIONS, name));
    }
    metadata.retain(|name, value| {
        let is_empty = value.as_object().is_some_and(serde_json::Map::is_empty)
            || value.as_array().is_some_and(Vec::is_empty);
        is_listed("annotations finalizers generateName labels name namespace ownerReferences", name)
            && !is_empty
    });
    manifest.sort_all_objects();
    Some(manifest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(metadata: Value, spec: &Value) -> Fields {
        let mut object = json!({"apiVersion": "v1", "kind": "Pod", "spec": spec});
        object["metadata"] = metadata;
        object["metadata"]["name"] = "web".into();
        fields_of(&object).unwrap()
    }

    #[test]
    fn the_control_plane_changes_no_field() {
        let annotations = json!({"deployment.kubernetes.io/revision": "2"});
        let later =
            pod(json!({"resourceVersion": "9", "annotations": annotations}), &json!({"nodeName": "a"}));
        assert_eq!(later, pod(json!({}), &json!({})));
        let annotated = pod(json!({"annotations": {"example.com/owner": "b"}}), &json!({}));
        assert_eq!(annotated.difference(&later), ["metadata.annotations[example.com/owner]"]);
    }

    #[test]
    fn list_items_match_by_name_or_else_the_list_is_one_field() {
        let before = json!({"containers": [{"name": "a", "image": "1"}, {"name": "b", "args": ["x", "y"]}]});
        let after = json!({"containers": [{"name": "b", "args": ["y", "x"]}, {"name": "a", "image": "1"}]});
        assert_eq!(pod(json!({}), &before).difference(&pod(json!({}), &after)), ["spec.containers[b].args"]);
    }

    #[test]
    fn an_object_past_the_budget_is_compared_as_a_whole() {
        let large =
            |last: u32| pod(json!({}), &(0..2000).map(|key| (key.to_string(), key.min(last))).collect());
        assert!(large(1999).difference(&large(1999)).is_empty());
        assert_eq!(large(1999).difference(&large(1998)), ["(the whole object)"]);
    }
}
