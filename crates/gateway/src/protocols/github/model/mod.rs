//! GitHub: the state of an issue or pull request is its fields, whether REST or GraphQL reaches it. Other objects are
//! checked only against other runs.
mod document;
mod issue;
mod merged_files;
mod mutations;
mod nodes;
mod queries;
mod review;

use super::Github;
use crate::check::{
    FirstSend, Found, Landing, Model, Reader,
    fields::{Fields, unix_seconds},
    reader::{accept_json, json_of},
    routes, words,
};
use crate::protocols::github::facts::Fact;
use crate::{request::Call, response::Buffered};
use futures_util::future::BoxFuture;
use http::Method;
use nodes::Nodes;
use ringfence_protocol::{
    Problem, ResourceId, Scope,
    gateway::{
        CheckRules, EditFacts, Extent, InspectedObject, InspectionDepth, InspectionRequest, ObjectState,
        Observation, ReadKind, WrittenObjects,
    },
};
use serde_json::{Value, json};
use tracing::debug;

/// Further issues of one query are checked only against other runs.
const MAX_READ_ISSUES: usize = 4;

pub(crate) fn is_graphql(call: &Call<'_>) -> bool {
    call.facts.has(Fact::Query) || call.facts.has(Fact::Mutation)
}

/// Gives a GraphQL request the resources that REST would have. It keeps those below `_graphql` if the gateway cannot
/// tell what it reaches, or if the run's `allow` list lacks the others.
pub(crate) async fn resolve<'a>(
    reader: Reader<'_>,
    call: &Call<'a>,
    allow: Option<&[Scope]>,
) -> Result<Call<'a>, Problem> {
    let mut call = call.clone();
    let request: Value = serde_json::from_slice(&call.body.bytes).unwrap_or_default();
    let Some(roots) = document::root_fields(&request) else {
        debug!("stays below _graphql: the document is ambiguous or too complex");
        return Ok(call);
    };

    let is_query = call.facts.has(Fact::Query);
    let ids = if is_query {
        roots.iter().map(|root| &root.arguments["id"]).collect()
    } else {
        mutations::ids(&roots)
    };
    let nodes = Nodes::look_up(reader, ids).await?;
    let is_inside = if is_query {
        queries::describe(&mut call.facts, &roots, &nodes)
    } else {
        mutations::describe(&mut call.facts, &roots, &nodes)
    };

    // These facts select the new route, so a request that keeps its route does not get them.
    let mut facts = call.facts.clone();
    facts.flag(if facts.has(Fact::Object) { Fact::ObjectQuery } else { Fact::SharedQuery }, is_query);
    facts.flag(Fact::ObjectSetting, facts.has(Fact::SettingMutation));
    facts.flag(Fact::ObjectEdit, facts.has(Fact::Edits));
    facts.flag(Fact::ObjectCreate, !is_query && !facts.has(Fact::Edits));

    if !(is_inside && allows_objects(&call, allow)) {
        if is_inside {
            debug!("stays below _graphql: an object is invalid or outside the run's allow list");
        } else {
            debug!("stays below _graphql: the request may reach unknown objects");
        }

        // The rules on the objects that are known still apply.
        let aliases = facts
            .get(Fact::Object)
            .iter()
            .map(|object| resource_of(&call, object))
            .collect::<Result<_, _>>()?;
        return Ok(call.with_aliases(aliases));
    }

    debug!("takes the route of its objects: all of them are known and allowed");
    call.rerouted(facts)
}

/// Whether an `allow` list permits every record and object of a GraphQL request.
fn allows_objects(call: &Call<'_>, allow: Option<&[Scope]>) -> bool {
    // Like REST, any run that is allowed a part of a repository can read its record.
    let reaches = |record: &String| {
        let Some(allow) = allow else { return true };
        let Ok(repository) = resource_of(call, record) else { return false };
        let Ok(whole) = format!("{repository}/**").parse::<Scope>() else { return false };
        allow.iter().any(|scope| whole.overlaps(scope))
    };
    let covers = |object: &String| {
        let Ok(resource) = resource_of(call, object) else { return false };
        allow.is_none_or(|allow| allow.iter().any(|scope| scope.covers(&resource)))
    };

    call.facts.get(Fact::Record).iter().all(reaches) && call.facts.get(Fact::Object).iter().all(covers)
}

fn resource_of(call: &Call<'_>, object: &str) -> Result<ResourceId, Problem> {
    let rest = call.upstream.routes.iter().find_map(|route| route.resource.strip_suffix("{object}"));
    crate::request::resource_id(&format!("{}/{object}", rest.unwrap_or(call.name)))
}

/// Returns the issue in the path of a REST request, and the part of it that follows.
fn rest_issue<'a>(call: &'a Call<'_>) -> Option<(String, &'a str)> {
    // A merge has the resource of its pull request, but its body is not an edit.
    if call.facts.has(Fact::Merge) {
        return None;
    }

    let repository = call.facts.get(Fact::Repository).first()?;
    let object = call.facts.get(Fact::Object).first()?;
    let (number, part) = object.strip_prefix(repository)?.strip_prefix("/issues/")?.split_once('/')?;
    let number: u64 = number.parse().ok()?;
    Some((format!("{repository}/issues/{number}"), part))
}

/// Returns the edit of a REST request, if it changes only the compared fields.
fn rest_edit(call: &Call<'_>, part: &str) -> Option<Value> {
    let body: Value = serde_json::from_slice(&call.body.bytes).unwrap_or_default();
    // The body is either a list, or an object that has the list under the name of the part.
    let members = || Some(body.get(part).unwrap_or(&body)).filter(|members| members.is_array());

    Some(match (call.method.as_str(), part) {
        ("PATCH" | "POST", "") => {
            let is_compared =
                |name: &String| issue::GROUPS.contains(&name.as_str()) || name == "state_reason";
            body.as_object()?.keys().all(is_compared).then_some(body)?
        }
        ("PUT", "labels") => json!({"labels": members()}),
        ("DELETE", "labels") => json!({"labels": []}),
        ("POST", "labels" | "assignees") => json!({format!("+{part}"): members()?}),
        ("DELETE", "assignees") => json!({"-assignees": members()?}),
        ("DELETE", _) => json!({"-labels": [part.strip_prefix("labels/")?]}),
        _ => return None,
    })
}

/// Returns each issue that a write edits, with its edits in order.
fn edits(call: &Call<'_>) -> Vec<(String, Vec<Value>)> {
    let mut edits = std::collections::BTreeMap::<String, Vec<Value>>::new();
    if let Some((issue, part)) = rest_issue(call)
        && let Some(edit) = rest_edit(call, part)
    {
        edits.insert(issue, vec![edit]);
    }

    // Each GraphQL mutation that edits an issue has stated both of these facts.
    for (issue, edit) in call.facts.get(Fact::Issue).iter().zip(call.facts.get(Fact::Edit)) {
        edits.entry(issue.clone()).or_default().push(serde_json::from_str(edit).unwrap_or_default());
    }
    edits.into_iter().collect()
}

/// GitHub hides an object from a credential as 404, so that status proves nothing.
async fn read_issue(reader: Reader<'_>, issue: &str) -> Result<Found, Problem> {
    let document = review::get_object(reader, issue).await?;
    let modified_s = unix_seconds(&document["updated_at"]);
    let fields = issue::fields_of(&document);
    if fields.is_none() {
        debug!("the state is unknown: the upstream did not return a whole issue");
    }

    let state = fields.as_ref().map(Fields::state).unwrap_or_default();
    Ok(Found {
        changed_members: None,
        doubt: None,
        object: InspectedObject { state, modified_s, ..InspectedObject::default() },
        pin: None,
        fields,
    })
}

fn observe_listing(call: &Call<'_>, collection: &str) -> Result<Observation, Problem> {
    let kind = ReadKind::Listing { prefix: String::new(), is_shallow: true };
    Ok(Observation::new(resource_of(call, collection)?, kind, ObjectState::Unknown))
}

impl Model for Github {
    fn is_checked(&self, call: &Call<'_>) -> bool {
        if let Some(is_checked) = call.route.stale_check {
            debug!(is_checked, "the route's stale_check decides whether the write is checked");
            return is_checked;
        }

        let is_checked =
            call.route.checks_stale_reads() || call.facts.has(Fact::ObjectEdit) || !edits(call).is_empty();
        if !is_checked {
            debug!("the write is not checked: its route has no check, and it edits no issue");
        }
        is_checked
    }

    fn needs_body(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::BranchGroups) || rest_issue(call).is_some_and(|(_, part)| part.is_empty())
    }

    /// A query is only a probe, because `gh issue edit` sends the same one as `gh issue view`.
    fn observe_before<'a>(&'a self, reader: Reader<'a>) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            let queried = call.facts.get(Fact::Issue).iter().zip(call.facts.get(Fact::Groups));
            let mut issues: Vec<_> =
                queried.map(|(issue, groups)| (issue.clone(), groups.as_str(), ReadKind::Recheck)).collect();
            if !issues.is_empty() {
                debug!(
                    "counts as a probe, or a read after a rejection: gh sends the same query before an edit"
                );
            }

            if let Some((issue, "labels")) = rest_issue(call)
                && call.method == Method::GET
            {
                debug!("counts as a read of a part of the issue: the request gets its labels");
                issues.push((issue, "labels", ReadKind::Read));
            }
            observe_issues(reader, issues).await
        })
    }

    fn observe<'a>(
        &'a self,
        reader: Reader<'a>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, Result<Vec<Observation>, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            if is_graphql(call) {
                let mut observations = observe_branch(reader, response).await?;
                for collection in call.facts.get(Fact::Listed) {
                    observations.push(observe_listing(call, collection)?);
                }
                return Ok(observations);
            }

            let mut observations = routes::observe(reader, response).await?;
            if let Some((issue, "")) = rest_issue(call)
                && response.status.as_u16() < 400
                && let Some(observation) = observations.first_mut()
            {
                observation.state = match issue::fields_of(&json_of(response)) {
                    Some(fields) => fields.state(),
                    None => {
                        debug!("reads the state separately: the response does not have the whole issue");
                        read_issue(reader, &issue).await?.object.state
                    }
                };
            }

            if let ([repository], [object]) = (call.facts.get(Fact::Repository), call.facts.get(Fact::Object))
                && matches!(object.strip_prefix(repository), Some("/issues" | "/pulls"))
            {
                debug!("also counts as a listing of issues: the request lists issues or pull requests");
                observations.push(observe_listing(call, &format!("{repository}/issues"))?);
            }
            if let Some((issue, "comments")) = rest_issue(call) {
                debug!("also counts as a listing of comments: the request lists those of one issue");
                observations.push(observe_listing(call, &queries::comments_of(&issue))?);
            }
            Ok(observations)
        })
    }

    fn rules(&self, call: &Call<'_>) -> Result<CheckRules, Problem> {
        let objects: Vec<_> =
            edits(call).iter().map(|(issue, _)| resource_of(call, issue)).collect::<Result<_, _>>()?;
        if objects.is_empty() {
            debug!("no fields to compare: the write is not a known edit of an issue");
            // A change of something in a repository does not conflict with a change of its settings.
            let is_settings = call.facts.has(Fact::Shared) && call.method == Method::PATCH;
            return Ok(CheckRules {
                extent: if is_settings { Extent::Object } else { Extent::Nested },
                ..routes::rules(call)
            });
        }

        Ok(CheckRules {
            objects: Some(objects),
            may_follow_listing: true,
            extent: Extent::Object,
            max_depth: InspectionDepth::Effect,
            ..CheckRules::default()
        })
    }

    /// A merge replaces no content.
    fn edit_facts(&self, call: &Call<'_>) -> EditFacts {
        if call.facts.has(Fact::Merge) { EditFacts::default() } else { routes::edit_facts(call) }
    }

    fn reach(&self, call: &Call<'_>) -> Result<crate::check::Reach, Problem> {
        let targets = review::targets(call, &[])?;
        Ok(crate::check::Reach { needs_lookup: review::needs_lookup(call, &targets), targets })
    }

    fn review<'a>(
        &'a self,
        reader: Reader<'a>,
        depth: ringfence_protocol::gateway::ReviewDepth,
    ) -> BoxFuture<'a, Result<crate::check::Review, Problem>> {
        Box::pin(review::review_write(reader, depth))
    }

    fn inspect<'a>(
        &'a self,
        reader: Reader<'a>,
        request: &'a InspectionRequest,
    ) -> BoxFuture<'a, Result<Vec<Found>, Problem>> {
        Box::pin(async move {
            let mut all = Vec::new();
            for (position, (issue, edits)) in (0..).zip(edits(reader.call())) {
                if !request.objects.contains(&position) {
                    continue;
                }

                let mut found = read_issue(reader, &issue).await?;
                found.object.position = position;
                if let Some(current) = &found.fields {
                    found.object.altered = Some(current.difference(&issue::apply_all(&edits, current)));
                }
                all.push(found);
            }
            Ok(all)
        })
    }

    fn written<'a>(
        &'a self,
        reader: Reader<'a>,
        before: Option<&'a Found>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, WrittenObjects> {
        Box::pin(async move {
            let [(issue, edits)] = &edits(reader.call())[..] else {
                return WrittenObjects {
                    probes: probe_created(reader, response).await.into_iter().collect(),
                    ..WrittenObjects::default()
                };
            };

            let before = before.and_then(|found| found.fields.as_ref());
            let mut after = issue::fields_of(&json_of(response));
            if after.is_none() && self.is_checked(reader.call()) {
                debug!("reads the result separately: the response does not have the whole issue");
                after = read_issue(reader, issue).await.ok().and_then(|found| found.fields);
            }

            // An outside writer may have changed other fields between the two states.
            let is_own = |field: &String| edits.iter().any(|edit| issue::touches(edit, field));
            let altered = match before.zip(after.as_ref()) {
                Some((before, after)) => Some(before.difference(after).into_iter().filter(is_own).collect()),
                None => {
                    edits.iter().map(issue::named_fields).collect::<Option<Vec<_>>>().map(|all| all.concat())
                }
            };
            WrittenObjects {
                states: after.iter().map(Fields::state).collect(),
                altered,
                ..WrittenObjects::default()
            }
        })
    }

    /// GitHub compares the `sha` of a file, and merges a pull request once.
    fn excludes_late_sends(&self, call: &Call<'_>) -> bool {
        call.facts.has(Fact::Versioned) || (call.facts.has(Fact::Merge) && call.method == Method::PUT)
    }

    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            let all = edits(call);
            let [(issue, edits)] = &all[..] else {
                debug!(issues = all.len(), "the lost write stays open: it does not edit exactly one issue");
                return Ok(Landing::Open);
            };
            let Some(before) = first.before.as_ref().and_then(|found| found.fields.as_ref()) else {
                debug!("the lost write stays open: the earlier state of the issue is unknown");
                return Ok(Landing::Open);
            };
            let Some(current) = read_issue(reader, issue).await?.fields else {
                debug!("the lost write stays open: the current state of the issue is unknown");
                return Ok(Landing::Open);
            };

            let is_edited = |field: &String| edits.iter().any(|edit| issue::touches(edit, field));
            if !before.difference(&current).iter().any(is_edited) {
                debug!("the lost write stays open: none of its fields has changed");
                return Ok(Landing::Open);
            }

            // The issue has the write's result if applying the edits again would change nothing.
            if issue::apply_all(edits, &current) != current {
                debug!("the lost write is superseded: its fields have changed, but not to its known result");
                return Ok(Landing::Superseded);
            }

            // A PATCH returns its object, so a GET of the same path can stand in for the response.
            if call.method != Method::PATCH {
                debug!("the lost write has arrived, but only another send can get its response");
                return Ok(Landing::Arrived);
            }
            let response = reader.read(Method::GET, call.path(), accept_json()).await?;
            if !response.status.is_success() {
                debug!(
                    status = response.status.as_u16(),
                    "the lost write has arrived, but reading it failed"
                );
                return Ok(Landing::Arrived);
            }

            debug!("the lost write has landed: the issue has gained its result");
            Ok(Landing::Landed(response))
        })
    }

    fn read_command(&self, call: &Call<'_>, resource: &ResourceId) -> Option<Vec<String>> {
        let issues = edits(call).into_iter().map(|(issue, _)| issue);
        let mut objects = issues.chain(call.facts.get(Fact::Object).iter().cloned());
        let object = objects.find(|object| resource_of(call, object).is_ok_and(|own| own == *resource))?;

        let path = if object.contains("/issues/") {
            format!("repos/{}", object.trim_end_matches('/'))
        } else {
            // GitHub writes a ref below `refs`, but reads it below `ref`.
            let written = call.path().trim_start_matches("/api/v3").trim_start_matches('/');
            written.replacen("/git/refs/", "/git/ref/", 1)
        };
        Some(words(["gh", "api", &path]))
    }
}

/// Reads the state of issues, of which a client gets some groups of fields.
async fn observe_issues(
    reader: Reader<'_>,
    issues: Vec<(String, &str, ReadKind)>,
) -> Result<Vec<Observation>, Problem> {
    if issues.len() > MAX_READ_ISSUES {
        debug!(issues = issues.len(), "some states are unknown: the query has too many issues to read");
    }

    let call = reader.call();
    let mut observations = Vec::new();
    for (issue, groups, kind) in issues {
        let found = if observations.len() < MAX_READ_ISSUES {
            read_issue(reader, &issue).await?
        } else {
            Found::default()
        };
        let groups = groups.split(' ').map(str::to_owned).collect();
        observations.push(Observation {
            groups,
            is_shown: true,
            ..Observation::new(resource_of(call, &issue)?, kind, found.object.state)
        });
    }
    Ok(observations)
}

/// Observes the pull requests of a branch, whose numbers only the response has.
async fn observe_branch(reader: Reader<'_>, response: &Buffered) -> Result<Vec<Observation>, Problem> {
    let facts = &reader.call().facts;
    let ([repository], [groups]) = (facts.get(Fact::Record), facts.get(Fact::BranchGroups)) else {
        return Ok(Vec::new());
    };

    debug!("counts as a probe, or a read after a rejection: the query finds the pull requests of a branch");
    let document = json_of(response);
    let nodes = document["data"]["repository"]["pullRequests"]["nodes"].as_array().into_iter().flatten();
    let issues = nodes.filter_map(|node| {
        let number = node["number"].as_u64()?;
        Some((format!("{repository}/issues/{number}"), groups.as_str(), ReadKind::Recheck))
    });
    observe_issues(reader, issues.collect()).await
}

/// Gives a run a basis for the issue or pull request that it has created.
async fn probe_created(reader: Reader<'_>, response: &Buffered) -> Option<Observation> {
    let call = reader.call();
    let [object] = call.facts.get(Fact::Object) else { return None };
    let (repository, collection) = object.rsplit_once('/')?;
    let creates_issue = call.route.creates && matches!(collection, "issues" | "pulls");
    if !creates_issue || call.route.stale_check == Some(false) {
        return None;
    }

    // GraphQL nests the new object, and may select only its URL. REST returns it as the whole document.
    let document = json_of(response);
    let pointers = ["/data/createIssue/issue", "/data/createPullRequest/pullRequest", ""];
    let created = pointers.into_iter().find_map(|pointer| document.pointer(pointer))?;
    let number =
        created["number"].as_u64().or_else(|| created["url"].as_str()?.rsplit('/').next()?.parse().ok())?;

    let issue = format!("{repository}/issues/{number}");
    let state = match issue::fields_of(&document) {
        Some(fields) => fields.state(),
        None => read_issue(reader, &issue).await.unwrap_or_default().object.state,
    };
    let resource = resource_of(call, &issue).ok()?;

    debug!("counts as a probe of the new issue: the run has created it");
    Some(Observation::new(resource, ReadKind::Probe, state))
}
