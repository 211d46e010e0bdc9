//! The objects behind a GitHub write that its request leaves out, such as the base of a merge, and its diff.
use super::{document, edits, is_graphql, issue::member_name, nodes::Nodes};
use crate::protocols::github::facts::Fact;
use crate::{
    check::{
        Reader, digest,
        preview::{Content, Review, UNREADABLE, named_by},
        reach,
        reader::{accept_json, is_missing, json_of},
    },
    preset::{
        Preset,
        effects::{Values, path_of},
    },
    request::Call,
    syntax::encoding::encode,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::Method;
use ringfence_protocol::{
    Problem, Scope,
    api::{Actions, RuleCondition},
    gateway::{ReviewDepth, WriteTarget},
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const QUERY: &str = include_str!("review.graphql");
/// The values of a table, each with the places at which a GraphQL node or a REST object has it.
const LOOKUPS: [(&str, &str); 13] = [
    (
        "repository",
        "/nameWithOwner /repository/nameWithOwner /of/nameWithOwner /in/repository/nameWithOwner /discussion/repository/nameWithOwner",
    ),
    ("default", "/defaultBranchRef/name /default_branch"),
    ("number", "/number /in/number /discussion/number"),
    ("comment", "/databaseId"),
    ("full_name", "/full_name /nameWithOwner"),
    ("title", "/title"),
    ("base", "/baseRefName /base/ref"),
    ("head", "/headRefName /head/ref"),
    ("head_repository", "/headRepository/nameWithOwner /head/repo/full_name"),
    ("commit", "/headRefOid /head/sha"),
    ("prefix", "/prefix"),
    ("name", "/name"),
    ("pattern", "/pattern"),
];

/// Returns the name and the input of each mutation. An input that cannot be read is `true`.
fn mutation_inputs(call: &Call<'_>) -> Vec<(String, Value)> {
    match document::root_fields(&serde_json::from_slice(&call.body.bytes).unwrap_or_default()) {
        Some(roots) => roots.into_iter().map(|root| (root.name, root.arguments["input"].clone())).collect(),
        None => call.facts.get(Fact::Mutation).iter().map(|name| (name.clone(), true.into())).collect(),
    }
}

/// Returns the node IDs in an input and in its nested objects.
fn node_ids(input: &Value) -> Vec<&Value> {
    let members = input.as_object().into_iter().flatten().filter(|(name, _)| *name != "clientMutationId");
    members
        .flat_map(
            |(name, value)| if name == "id" || name.ends_with("Id") { vec![value] } else { node_ids(value) },
        )
        .collect()
}

/// Returns the value at some JSON pointers, if it is the same in all the objects that have one.
fn agreed_value(objects: &[&Value], pointers: &str) -> Option<String> {
    let text =
        |value: &Value| value.as_str().map(str::to_owned).or_else(|| Some(value.as_u64()?.to_string()));

    let mut found = BTreeSet::<String>::new();
    for object in objects {
        found.extend(pointers.split(' ').filter_map(|pointer| text(object.pointer(pointer)?)));
    }
    if found.len() == 1 { found.pop_first() } else { None }
}

/// Leaves out a value on which the objects disagree, so that it stands for any.
fn values_of(objects: &[&Value]) -> Values {
    let mut values = Values::new();
    for (name, pointers) in LOOKUPS {
        if let Some(value) = agreed_value(objects, pointers) {
            values.insert(name.to_owned(), value);
        }
    }

    // GraphQL has the name of a ref in two parts.
    if let Some((prefix, name)) = values.remove("prefix").zip(values.remove("name")) {
        values.insert("ref".into(), prefix + &name);
    }
    if let Some(full_name) = values.remove("full_name")
        && let Some((_, name)) = full_name.rsplit_once('/')
    {
        values.insert("repository_name".to_owned(), name.to_owned());
    }

    // A pattern with wildcards names no single branch, so it also stands for any.
    values.retain(|name, value| name != "pattern" || !value.contains(['*', '?', '[', '\\']));
    values
}

/// `found` has the values of each mutation, or of the REST request, once they are looked up.
pub(super) fn targets(call: &Call<'_>, found: &[Values]) -> Result<Vec<WriteTarget>, Problem> {
    let none = Values::new();
    let root = reach::root(call);
    let mut targets = reach::of_table(call, Preset::Github, found.first().unwrap_or(&none))?;

    let listed = if call.facts.has(Fact::Mutation) { mutation_inputs(call) } else { Vec::new() };
    for (index, (name, input)) in listed.into_iter().enumerate() {
        if name == "__typename" {
            continue;
        }

        let name = [name];
        let rows: Vec<_> = Preset::Github
            .effects()
            .iter()
            .filter(|effect| effect.lists("mutation", &name).is_some())
            .collect();

        // A mutation that the table lacks could do anything, so it gets the strictest rule.
        if rows.is_empty() {
            let anything = WriteTarget::new(reach::scope(root, ("", true))?, Actions::ANY);
            targets.push(WriteTarget {
                possible: vec![RuleCondition::Force, RuleCondition::Delete],
                is_unbounded: true,
                ..anything
            });
        }
        for effect in rows {
            targets.extend(reach::of_effect(call, effect, &input, found.get(index).unwrap_or(&none))?);
        }
    }

    // For the rules of a git upstream with the same host, a change of a ref is a push.
    let as_push = |twin: &String, target: &WriteTarget| {
        let refs = Scope::pattern(&format!("{root}/*/*/refs/**")).ok()?.intersection(&target.scope)?;
        let scope = Scope::pattern(&refs.as_str().replacen(root, twin, 1)).ok()?;
        Some(WriteTarget { scope, actions: reach::actions(&["push"]), ..target.clone() })
    };
    let pushes: Vec<_> = call
        .upstream
        .twins
        .iter()
        .flat_map(|twin| targets.iter().filter_map(|target| as_push(twin, target)))
        .collect();
    Ok([targets, pushes].concat())
}

/// Returns an object below `/repos`, or `null`.
pub(super) async fn get_object(reader: Reader<'_>, object: &str) -> Result<Value, Problem> {
    get_list(reader, object, "").await
}

/// Like [`get_object`], with a `query` that starts with `?`.
pub(super) async fn get_list(reader: Reader<'_>, object: &str, query: &str) -> Result<Value, Problem> {
    let prefix = if reader.call().path().starts_with("/api/") { "/api/v3" } else { "" };
    let path: Vec<_> = object.split('/').map(encode).collect();
    let response =
        reader.read(Method::GET, &format!("{prefix}/repos/{}{query}", path.join("/")), accept_json()).await?;
    Ok(if response.status.is_success() { json_of(&response) } else { Value::Null })
}

async fn look_up_mutations(reader: Reader<'_>) -> Result<Vec<Values>, Problem> {
    let all = mutation_inputs(reader.call());
    let wanted: Vec<_> = all.iter().flat_map(|(_, input)| node_ids(input)).collect();
    let nodes = Nodes::select(reader, QUERY, wanted).await?;

    let mut found = Vec::new();
    for (_, input) in &all {
        let objects: Vec<_> = node_ids(input).into_iter().filter_map(|id| nodes.get(id)).collect();
        found.push(values_of(&objects));
    }
    Ok(found)
}

/// Returns both names by which a path can address a workflow.
fn workflow_names(workflow: &Value) -> Values {
    let mut values = Values::new();
    if let Some(id) = workflow["id"].as_u64() {
        values.insert("workflow_id".to_owned(), id.to_string());
    }
    if let Some(file) = workflow["path"].as_str().and_then(|path| path.rsplit('/').next()) {
        values.insert("workflow_file".to_owned(), file.to_lowercase());
    }
    values
}

async fn look_up_values(reader: Reader<'_>) -> Result<Vec<Values>, Problem> {
    let call = reader.call();
    if is_graphql(call) {
        return look_up_mutations(reader).await;
    }

    let path = path_of(Preset::Github, call.path());
    let object = match &path[..] {
        [_, owner, name, kind, number, ..] if kind.eq_ignore_ascii_case("pulls") => {
            format!("{owner}/{name}/pulls/{number}")
        }
        [_, owner, name, area, kind, workflow, ..]
            if area.eq_ignore_ascii_case("actions") && kind.eq_ignore_ascii_case("workflows") =>
        {
            let found = get_object(reader, &format!("{owner}/{name}/actions/workflows/{workflow}")).await?;
            return Ok(vec![workflow_names(&found)]);
        }
        [_, owner, name, ..] => format!("{owner}/{name}"),
        _ => return Ok(Vec::new()),
    };
    Ok(vec![values_of(&[&get_object(reader, &object).await?])])
}

/// Whether a lookup could narrow some targets.
pub(super) fn needs_lookup(call: &Call<'_>, targets: &[WriteTarget]) -> bool {
    let path = path_of(Preset::Github, call.path());
    let has_exceptions = Preset::Github
        .effects()
        .iter()
        .any(|effect| effect.has_exceptions() && effect.lists(call.method.as_str(), &path).is_some());
    has_exceptions || targets.iter().any(|target| target.scope.is_subtree() || target.scope.has_wildcard())
}

/// The approval of a merge is for one base and one head commit.
fn preview_merge(call: &Call<'_>, values: &Values) -> Option<Review> {
    let repository = values.get("repository").or(call.facts.get(Fact::Repository).first())?;
    let number = values.get("number")?;
    let base = values.get("base")?;
    let [head, title, commit] =
        ["head", "title", "commit"].map(|name| values.get(name).map_or("", String::as_str));

    Some(Review {
        summary: Some(format!("Merge pull request {number} of {repository} into {base:?}")),
        diff: vec![
            format!("@@ refs/heads/{base}"),
            format!("+#{number} {title:?}, from {head:?} at {commit:.10}"),
        ],
        state: Some(digest(&json!([base, commit]).to_string())),
        ..Review::default()
    })
}

/// The review has no state, because GitHub compares the `sha` in the request.
async fn preview_file(reader: Reader<'_>, body: &Value) -> Result<Review, Problem> {
    let call = reader.call();
    let branch = body["branch"].as_str().map(str::to_owned).or_else(|| call.parameter("branch"));
    let target = match &branch {
        Some(branch) => format!("{}?ref={}", call.path(), encode(branch)),
        None => call.path().to_owned(),
    };
    let response = reader.read(Method::GET, &target, accept_json()).await?;

    let content = |file: &Value| {
        let text = file["content"].as_str().filter(|_| file["encoding"] != "none");
        text.and_then(|text| BASE64_STANDARD.decode(text.replace(['\n', '\r'], "")).ok())
            .map_or(Content::Unknown, |bytes| Content::Bytes(bytes.into()))
    };
    let before = if is_missing(response.status) { Content::Missing } else { content(&json_of(&response)) };
    let after = if call.method == Method::DELETE { Content::Missing } else { content(body) };

    let texts = before.text().zip(after.text()).filter(|_| !call.concealment()(&["content".to_owned()]));
    let review = match texts {
        Some((old, new)) => Review::of_text(reader, old, new),
        None => Review::of_content(reader, &Content::Unknown, &after),
    };
    Ok(Review { state: None, ..review })
}

/// Returns the fields of an issue that its edits name, before and after them.
fn fields_before_and_after(issue: &Value, edits: &[Value]) -> [Value; 2] {
    // A list becomes a set of names, and a milestone becomes its number.
    let plain = |value: &Value| match value.as_array() {
        Some(members) => {
            members.iter().filter_map(member_name).map(|name| (name.to_lowercase(), true)).collect()
        }
        None => value.get("number").unwrap_or(value).clone(),
    };

    let mut before = json!({});
    let mut after = json!({});
    for (name, value) in edits.iter().filter_map(Value::as_object).flatten() {
        let group = name.trim_start_matches(['+', '-']);
        before[group] = plain(&issue[group]);

        let named = plain(value);
        after[group] = if *value == true {
            "(unknown)".into()
        } else if name == group {
            named
        } else {
            // Adding or removing members builds on any earlier edit of the group.
            let current = after.get(group).unwrap_or(&before[group]);
            let mut members = current.as_object().cloned().unwrap_or_default();
            members.retain(|member, _| named.get(member).is_none());
            if name.starts_with('+') {
                members.extend(named.as_object().cloned().unwrap_or_default());
            }
            members.into()
        };
    }

    [before, after].map(|mut fields| {
        if let Some(groups) = fields.as_object_mut() {
            groups.retain(|_, members| *members != json!({}));
        }
        fields
    })
}

async fn preview_write(reader: Reader<'_>, found: &[Values], is_merge: bool) -> Result<Review, Problem> {
    let call = reader.call();
    let body: Value = serde_json::from_slice(&call.body.bytes).unwrap_or_default();

    if is_merge
        && let [values] = found
        && let Some(review) = preview_merge(call, values)
    {
        return Ok(review);
    }
    if call.facts.has(Fact::Versioned) {
        return preview_file(reader, &body).await;
    }

    if let [_, owner, name, git, refs, branch @ ..] = &path_of(Preset::Github, call.path())[..]
        && call.method == Method::PATCH
        && format!("{git}/{refs}").eq_ignore_ascii_case("git/refs")
    {
        let current = get_object(reader, &format!("{owner}/{name}/git/ref/{}", branch.join("/"))).await?;
        let Some(sha) = current.pointer("/object/sha") else { return Ok(Review::warning(UNREADABLE)) };
        return Ok(Review::of_json(reader, &json!({"sha": sha}), &json!({"sha": body["sha"]})));
    }

    let mut review = preview_fields(reader, &body).await?;

    // A mutation has only opaque IDs, so the summary names its object for the approver.
    if call.facts.has(Fact::Mutation)
        && let [values] = found
        && let Some(repository) = values.get("repository")
    {
        let object = match (values.get("number"), values.get("ref")) {
            (Some(number), _) => format!("#{number}"),
            (None, Some(name)) => format!(", {name:?}"),
            (None, None) => String::new(),
        };
        let names = call.facts.get(Fact::Mutation).join(", ");
        review.summary = Some(format!("{names} on {repository}{object}"));
    }
    Ok(review)
}

/// Returns the diff for the edits of one issue, or for a PATCH of any other object.
async fn preview_fields(reader: Reader<'_>, body: &Value) -> Result<Review, Problem> {
    let call = reader.call();
    if call.route.stale_check == Some(false) {
        return Ok(Review::default());
    }

    match &edits(call)[..] {
        [(issue, edits)] if edits.iter().any(|edit| *edit != json!({})) => {
            let current = get_object(reader, issue).await?;
            if current.is_null() {
                return Ok(Review::warning(UNREADABLE));
            }

            let [before, after] = fields_before_and_after(&current, edits);
            Ok(Review::of_json(reader, &before, &after))
        }
        [] if call.method == Method::PATCH && body.is_object() => {
            let content = Content::read(reader, call.path(), accept_json()).await?.0;
            let Some(current) = content.json().filter(Value::is_object) else {
                return Ok(Review::warning(UNREADABLE));
            };
            Ok(Review::of_json(reader, &named_by(&current, body), body))
        }
        _ => Ok(Review::default()),
    }
}

pub(super) async fn review_write(reader: Reader<'_>, depth: ReviewDepth) -> Result<Review, Problem> {
    let call = reader.call();

    let found = if is_graphql(call) || needs_lookup(call, &targets(call, &[])?) {
        look_up_values(reader).await?
    } else {
        Vec::new()
    };
    let mut targets = targets(call, &found)?;
    let bound_body = super::merged_files::narrow(reader, &found, &mut targets).await?;

    let is_merge = targets
        .iter()
        .filter_map(|target| target.actions.list())
        .flatten()
        .any(|action| action.as_str() == "merge");
    let review = if depth == ReviewDepth::Preview {
        preview_write(reader, &found, is_merge).await?
    } else {
        Review::default()
    };
    Ok(Review { targets: Some(targets), bound_body, ..review })
}
