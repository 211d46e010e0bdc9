//! One GitHub issue, over REST and GraphQL. Each label is a field of its own.
use super::{Fake, Object, fresh, json_response, parts, pick};
use crate::scenarios::message::Message;
use rand::rngs::StdRng;
use serde_json::{Value, json};

pub(crate) const FIELDS: [&str; 5] = ["title", "body", "state", "bug", "docs"];
const LABELS: [&str; 2] = ["bug", "docs"];
const ID: &str = "I_41_1";

#[derive(Clone)]
pub(crate) struct Issue(pub(crate) Object);

impl Default for Issue {
    fn default() -> Self {
        Self(Object::new(&[("title", "first"), ("body", "first"), ("state", "open"), ("bug", "set")]))
    }
}

/// Returns the fields that a recorded query selects, or `None` if it does not ask for the issue.
pub(crate) fn selected(query: &str) -> Option<Vec<&'static str>> {
    let words: Vec<_> = query.split_once("issueOrPullRequest")?.1.split([',', '{', '}', '(']).collect();
    Some(
        FIELDS
            .into_iter()
            .filter(|it| words.contains(if LABELS.contains(it) { &"labels" } else { it }))
            .collect(),
    )
}

fn label(name: &str) -> Value {
    json!({"id": format!("LA_41_{name}"), "name": name})
}

fn node(id: &Value) -> Value {
    let repository = json!({"nameWithOwner": "Acme/Widgets"});
    match id.as_str().unwrap().strip_prefix("LA_41_") {
        Some(name) => json!({"__typename": "Label", "name": name, "repository": repository}),
        None => json!({"__typename": "Issue", "number": 1, "repository": repository}),
    }
}

impl Issue {
    fn labels(&self) -> Value {
        LABELS.into_iter().filter(|name| self.0.fields.contains_key(name)).map(label).collect()
    }

    fn set_label(&mut self, name: &'static str, is_set: bool) {
        self.0.fields.remove(name);
        self.0.fields.extend(is_set.then(|| (name, "set".to_owned())));
    }

    fn update(&mut self, input: &Value) {
        self.0.writes += 1;
        self.0.fields.extend(FIELDS.into_iter().filter_map(|it| Some((it, input[it].as_str()?.to_owned()))));
        if let Some(labels) = input["labels"].as_array() {
            for name in LABELS {
                self.set_label(name, labels.contains(&json!(name)));
            }
        }
    }

    fn mutate(&mut self, query: &str, input: &Value) -> Value {
        let mutation = query.split(['{', '(']).nth(2).unwrap();
        match mutation {
            "updateIssue" => self.update(input),
            "closeIssue" => self.update(&json!({"state": "closed"})),
            "reopenIssue" => self.update(&json!({"state": "open"})),
            _ => self.update(&Value::Null),
        }
        if let Some(name) = LABELS.into_iter().find(|name| input["labelIds"][0] == label(name)["id"]) {
            self.set_label(name, mutation == "addLabelsToLabelable");
        }
        json!({mutation: {"__typename": "Payload"}})
    }

    fn graphql(&mut self, query: &str, variables: &Value) -> Value {
        if query.starts_with("mutation") {
            return self.mutate(query, &variables["input"]);
        }
        if let Some(ids) = variables["ids"].as_array() {
            return json!({"nodes": ids.iter().map(node).collect::<Value>()});
        }
        if query.contains("RepositoryLabelList") {
            return json!({"repository": {"labels": {"nodes": LABELS.map(label)}}});
        }
        let mut issue = json!({"__typename": "Issue", "id": ID});
        for field in selected(query).unwrap_or_default() {
            match field {
                "title" | "body" => issue[field] = json!(self.0.fields[field]),
                "state" => issue[field] = json!(self.0.fields[field].to_uppercase()),
                _ => {
                    issue["labels"] =
                        json!({"nodes": self.labels(), "totalCount": self.labels().as_array().map(Vec::len)});
                }
            }
        }
        json!({"repository": {"hasIssuesEnabled": true, "issue": issue}})
    }
}

impl Fake for Issue {
    const PRESET: &'static str = "github";

    fn serve(&mut self, request: &Message) -> Message {
        let (method, path, _) = parts(request);
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        if let Some(query) = body["query"].as_str() {
            return json_response(200, &json!({"data": self.graphql(query, &body["variables"])}));
        }
        if method != "GET" {
            self.update(&body);
        }
        let fields = &self.0.fields;
        let issue = json!({
            "node_id": ID, "number": 1, "comments": self.0.writes, "labels": self.labels(),
            "title": fields["title"], "body": fields["body"], "state": fields["state"],
        });
        json_response(200, if path.ends_with("/labels") { &issue["labels"] } else { &issue })
    }

    fn write_outside(&mut self, random: &mut StdRng) {
        match pick(&FIELDS, random) {
            field @ ("title" | "body") => self.update(&json!({field: fresh(random)})),
            "state" => self.update(&json!({"state": pick(&["open", "closed"], random)})),
            name => {
                self.set_label(name, !self.0.fields.contains_key(name));
                self.0.writes += 1;
            }
        }
    }

    fn writes(&self) -> u64 {
        self.0.writes
    }

    fn describe(&self) -> String {
        self.0.describe()
    }
}
