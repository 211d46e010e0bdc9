//! The objects outside a run that its undo needs, and those that need the run's.
use super::references::{items, references_of, required_by, text};
use crate::{
    check::{
        Reader,
        reader::{accept_json, is_missing, json_of},
        relations::Relations,
    },
    protocols::kubernetes::facts::Target,
    syntax::{encoding::encode, headers::is_listed},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use ringfence_protocol::{Problem, ResourceId};
use serde_json::Value;
use std::collections::BTreeSet;

const CONCURRENT_READS: usize = 8;
const PAGE_SIZE: usize = 100;
/// These only report on other objects.
const REPORTS: &str = "componentstatuses endpoints events ipaddresses";
/// If one of these has a controller, its references come from that controller's own manifest.
pub(super) const DERIVED: &str = "controllerrevisions endpointslices jobs pods replicasets";

/// A kind, as discovery describes it.
struct Kind {
    name: String,
    base: String,
    plural: String,
    is_namespaced: bool,
}

impl Kind {
    fn path(&self, namespace: Option<&str>) -> String {
        match namespace.filter(|_| self.is_namespaced) {
            Some(namespace) => format!("{}/namespaces/{}/{}", self.base, encode(namespace), self.plural),
            None => format!("{}/{}", self.base, self.plural),
        }
    }
}

async fn get(reader: Reader<'_>, path: &str) -> Result<Value, Problem> {
    Ok(json_of(&reader.read(Method::GET, path, accept_json()).await?))
}

async fn kinds_of(reader: Reader<'_>, api_version: &str) -> Result<Vec<Kind>, Problem> {
    let base = match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", encode(group), encode(version)),
        None => "/api/v1".to_owned(),
    };
    let list = get(reader, &base).await?;

    let stored = items(&list["resources"]).filter(|kind| items(&kind["verbs"]).any(|verb| verb == "watch"));
    let describe = |kind: &Value| Kind {
        name: text(&kind["kind"]).to_owned(),
        base: base.clone(),
        plural: text(&kind["name"]).to_owned(),
        is_namespaced: kind["namespaced"] == true,
    };
    Ok(stored.map(describe).collect())
}

async fn owner_path(
    reader: Reader<'_>,
    namespace: Option<&str>,
    owner: &Value,
) -> Result<Option<String>, Problem> {
    let kinds = kinds_of(reader, text(&owner["apiVersion"])).await?;
    let kind = kinds.iter().find(|kind| owner["kind"] == kind.name);
    Ok(kind.map(|kind| format!("{}/{}", kind.path(namespace), encode(text(&owner["name"])))))
}

/// Gives the owners that a write adds their present UIDs. The garbage collector deletes an object with an earlier one.
pub(super) async fn relink_owners(
    reader: Reader<'_>,
    body: &mut Value,
    present: &Value,
) -> Result<(), Problem> {
    let namespace = body["metadata"]["namespace"].as_str().map(str::to_owned);
    let Some(Value::Array(owners)) = body.pointer_mut("/metadata/ownerReferences") else { return Ok(()) };

    for owner in owners {
        if items(&present["metadata"]["ownerReferences"]).all(|kept| kept != owner)
            && let Some(path) = owner_path(reader, namespace.as_deref(), owner).await?
            && let Some(uid) = get(reader, &path).await?["metadata"]["uid"].as_str()
        {
            owner["uid"] = uid.into();
        }
    }
    Ok(())
}

/// Returns the owners, and the objects that its pods or routes need, that a write adds and that do not exist.
pub(super) async fn missing(
    reader: Reader<'_>,
    body: &Value,
    present: &Value,
) -> Result<Vec<ResourceId>, Problem> {
    let (namespace, mut paths) = (body["metadata"]["namespace"].as_str(), BTreeSet::new());
    for owner in items(&body["metadata"]["ownerReferences"]) {
        if items(&present["metadata"]["ownerReferences"]).all(|kept| kept != owner) {
            paths.extend(owner_path(reader, namespace, owner).await?);
        }
    }

    let owners = paths.clone();
    let required = |object: &Value| {
        ["template", "jobTemplate", "rules", "defaultBackend"]
            .map(|field| required_by("", &object["spec"][field]))
            .concat()
    };
    let kept = required(present);
    for (plural, name) in required(body).into_iter().filter(|it| !kept.contains(it)) {
        paths.extend(
            namespace.map(|namespace| {
                format!("/api/v1/namespaces/{}/{plural}/{}", encode(namespace), encode(&name))
            }),
        );
    }

    let mut missing = Vec::new();
    for path in paths {
        let response = reader.read(Method::GET, &path, accept_json()).await?;
        // An owner that cannot be read cannot be relinked either.
        let is_unlinked = owners.contains(&path) && !response.status.is_success();
        if is_unlinked
            || is_missing(response.status)
            || json_of(&response)["metadata"]["deletionTimestamp"].is_string()
        {
            missing.extend(
                Target::of(&path).and_then(|it| reader.call().resource_with("object", &it.id()).ok()),
            );
        }
    }
    Ok(missing)
}

/// Returns the positions in `deleted` of the objects that one object depends on.
fn dependencies_of(kind: &Kind, object: &Value, deleted: &[&Relations]) -> Vec<usize> {
    let metadata = &object["metadata"];
    let owners = || items(&metadata["ownerReferences"]);
    let is_derived = is_listed(DERIVED, &kind.plural) && owners().any(|owner| owner["controller"] == true);
    if is_derived || metadata["deletionTimestamp"].is_string() {
        return Vec::new();
    }

    // A reference that is older than its target led nowhere before the run either.
    let writes = items(&metadata["managedFields"]).filter(|entry| entry["subresource"] != "status");
    let written_at =
        writes.map(|entry| text(&entry["time"])).max().unwrap_or(text(&metadata["creationTimestamp"]));

    // A workload's selector is for its own pods.
    let (mut references, namespace) =
        (references_of(object), metadata["namespace"].as_str().map(str::to_owned));
    if !references.member_labels.is_empty() {
        references.selectors.clear();
    }

    let depends_on = |target: &Relations| {
        owners().any(|owner| owner["uid"].as_str() == target.uid.as_deref())
            || (*written_at >= *target.created_at && references.refers_to(namespace.as_ref(), target))
    };
    (0..deleted.len()).filter(|position| depends_on(deleted[*position])).collect()
}

/// A kind that the gateway's credential may not list has no items.
async fn search(
    reader: Reader<'_>,
    (kind, path): (&Kind, String),
    deleted: &[&Relations],
    own: &BTreeSet<&str>,
) -> Result<Vec<(usize, String)>, Problem> {
    let (mut found, mut next) = (Vec::new(), String::new());
    loop {
        let page = get(reader, &format!("{path}?limit={PAGE_SIZE}&continue={}", encode(&next))).await?;
        for object in items(&page["items"]).filter(|object| !own.contains(text(&object["metadata"]["uid"]))) {
            let name = format!("{}/{}", kind.plural, text(&object["metadata"]["name"]));
            found.extend(
                dependencies_of(kind, object, deleted).into_iter().map(|position| (position, name.clone())),
            );
        }

        text(&page["metadata"]["continue"]).clone_into(&mut next);
        if next.is_empty() {
            return Ok(found);
        }
    }
}

/// Searches the namespaces of the deleted objects, and the objects that have none.
pub(super) async fn dependents(
    reader: Reader<'_>,
    deleted: &[&Relations],
    own: &BTreeSet<&str>,
) -> Result<Vec<Option<String>>, Problem> {
    let (groups, mut kinds) = (get(reader, "/apis").await?, kinds_of(reader, "v1").await?);
    for group in items(&groups["groups"]) {
        // An aggregated API, such as that of metrics, is often down during an incident.
        kinds.extend(
            kinds_of(reader, text(&group["preferredVersion"]["groupVersion"])).await.unwrap_or_default(),
        );
    }

    let mut searches = Vec::new();
    for kind in kinds.iter().filter(|kind| !is_listed(REPORTS, &kind.plural)) {
        let paths: BTreeSet<_> =
            deleted.iter().map(|object| kind.path(object.namespace.as_deref())).collect();
        searches.extend(paths.into_iter().map(|path| search(reader, (kind, path), deleted, own)));
    }

    let mut dependents = vec![None; deleted.len()];
    for (position, name) in stream::iter(searches).buffered(CONCURRENT_READS).try_concat().await? {
        dependents[position].get_or_insert(name);
    }
    Ok(dependents)
}
