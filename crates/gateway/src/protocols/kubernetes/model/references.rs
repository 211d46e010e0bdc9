//! The references in a manifest. No kind is known here, so any text can be a name, and any `selector` selects.
use crate::{
    check::relations::{Labels, References, Requirement},
    syntax::headers::is_listed,
};
use serde_json::{Map, Value};

const MAX_TEXT_BYTES: usize = 2048;
/// The fields that describe the object itself.
const OWN_FIELDS: &str = "apiversion kind status managedfields image kubectl.kubernetes.io/* meta.helm.sh/* deployment.kubernetes.io/*";
/// The fields whose `name` defines a part of the object.
const OWN_NAMES: &str =
    "containers env ephemeralcontainers initcontainers metadata ports volumemounts volumes";

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn labels_of(labels: &Value) -> Labels {
    labels
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect()
}

fn selector_of(selector: &Value) -> Vec<Requirement> {
    let equal = labels_of(selector.get("matchLabels").unwrap_or(selector)).into_iter();
    let equal = equal.map(|(label, value)| Requirement { label, values: vec![value], is_negated: false });
    let expressions = items(&selector["matchExpressions"]).map(|expression| Requirement {
        label: text(&expression["key"]).to_owned(),
        values: items(&expression["values"]).map(|value| text(value).to_owned()).collect(),
        is_negated: text(&expression["operator"]).contains("Not"),
    });
    equal.chain(expressions).collect()
}

/// Returns a text, and the names that it can contain as a URL, a host, an option or `namespace/name`.
fn names_in(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split(['/', ':', '=', ',', '@']).filter(|_| !text.starts_with('/'));
    let names = parts.flat_map(|part| part.split('.').take(2).chain([part])).chain([text]);
    names.filter(|name| {
        !name.is_empty() && text.len() <= MAX_TEXT_BYTES && !name.contains(char::is_whitespace)
    })
}

fn collect(found: &mut References, field: &str, value: &Value) {
    match value {
        Value::Array(list) => list.iter().for_each(|item| collect(found, field, item)),
        Value::Object(_) if field.trim_end_matches('s').ends_with("selector") => {
            found.selectors.push(selector_of(value));
        }
        Value::Object(_) if field == "labels" => found.member_labels.push(labels_of(value)),
        Value::Object(members) => collect_members(found, field, members),
        Value::Number(port) if field.ends_with("nodeport") => found.claims.push(format!("port {port}")),
        Value::String(address) if field == "clusterips" && address != "None" => {
            found.claims.push(address.clone());
        }
        Value::String(text) => found.names.extend(names_in(text).map(str::to_owned)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn collect_members(found: &mut References, parent: &str, members: &Map<String, Value>) {
    for (field, value) in members {
        let field = field.to_ascii_lowercase();
        if !(is_listed(OWN_FIELDS, &field) || (field == "name" && is_listed(OWN_NAMES, parent))) {
            collect(found, &field, value);
        }
    }
}

pub(super) fn references_of(manifest: &Value) -> References {
    let (mut found, metadata) = (References::default(), &manifest["metadata"]);
    let Some(mut members) = manifest.as_object().cloned() else { return found };

    // An object's name and namespace are its own address.
    members.remove("metadata");
    collect_members(&mut found, "", &members);
    collect(&mut found, "annotations", &metadata["annotations"]);
    found.labels.push(labels_of(&metadata["labels"]));

    found.owners = items(&metadata["ownerReferences"]).map(|owner| text(&owner["name"]).to_owned()).collect();
    found.names.extend(found.owners.clone());
    found
}

/// Returns the plural and the name of each object without which a pod or a route of this manifest cannot work.
pub(super) fn required_by(field: &str, value: &Value) -> Vec<(&'static str, String)> {
    if value["optional"] == true {
        return Vec::new();
    }

    let plural = match field {
        "secretName" | "secretRef" | "secretKeyRef" | "secret" => Some("secrets"),
        "configMap" | "configMapRef" | "configMapKeyRef" => Some("configmaps"),
        "claimName" => Some("persistentvolumeclaims"),
        "serviceAccountName" if value != "default" => Some("serviceaccounts"),
        "service" if value.is_object() => Some("services"),
        _ => None,
    };
    if let Some((plural, name)) = plural.zip(value.as_str().or(value["name"].as_str())) {
        return vec![(plural, name.to_owned())];
    }

    let members = value.as_object().into_iter().flatten().map(|(field, value)| (field.as_str(), value));
    members
        .chain(items(value).map(|item| (field, item)))
        .flat_map(|(field, value)| required_by(field, value))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::relations::Relations;
    use serde_json::json;

    fn refers_to_db(spec: &Value, namespace: &str) -> bool {
        let db = json!({"metadata": {"name": "db"}, "spec": {"template": {"metadata": {"labels": {"tier": "data"}}}}});
        let db = Relations {
            name: "db".into(),
            namespace: Some("shop".into()),
            present: references_of(&db),
            ..Relations::default()
        };
        let manifest = json!({"metadata": {"name": "db", "labels": {"app": "db"}}, "spec": spec});
        references_of(&manifest).refers_to(Some(&namespace.to_owned()), &db)
    }

    #[test]
    fn any_field_can_name_or_select_an_object() {
        for spec in [
            json!({"backup": {"target": "db"}}),
            json!({"env": [{"name": "URL", "value": "postgres://app@db:5432"}]}),
            json!({"selector": {"tier": "data"}}),
            json!({"podSelector": {}}),
            json!({"selector": {"matchExpressions": [{"key": "tier", "operator": "In", "values": ["data"]}]}}),
        ] {
            assert!(refers_to_db(&spec, "shop") && !refers_to_db(&spec, "other"), "{spec}");
        }
        assert!(refers_to_db(&json!({"host": "db.shop.svc"}), "other"));
    }

    #[test]
    fn the_parts_of_an_object_and_similar_texts_name_nothing() {
        for spec in [
            json!({"containers": [{"name": "db", "image": "db:1", "volumeMounts": [{"name": "db", "mountPath": "/db"}]}]}),
            json!({"target": "db-2", "note": "the db is slow"}),
            json!({"selector": {"tier": "data", "app": "db"}}),
            json!({"selector": {"matchExpressions": [{"key": "tier", "operator": "DoesNotExist"}]}}),
        ] {
            assert!(!refers_to_db(&spec, "shop"), "{spec}");
        }
    }
}
