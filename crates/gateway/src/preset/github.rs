//! GitHub: one ID for each object whatever its URL, and the kind of a GraphQL request.
use super::{Facts, Request, segments};
use crate::syntax::headers::{is_listed, set};
use apollo_parser::{Parser, SyntaxTree, cst};
use http::{HeaderMap, Method};
use ringfence_protocol::{Problem, gateway::AttemptOutcome};
use serde_json::Value;

pub(super) const FACTS: &[&str] = &[
    "account",
    "create_mutation",
    "verb",
    "merge",
    "mutation",
    "object",
    "object_create",
    "object_edit",
    "object_query",
    "object_setting",
    "query",
    "rendering",
    "repository",
    "setting",
    "setting_mutation",
    "shared",
    "shared_query",
    "versioned",
];
/// The mutations that set a state, so that a second copy changes nothing. Any other may make a new object.
const SETTING_MUTATIONS: &str = "addAssignees* addLabels* addProjectV2ItemById addReaction addStar addSubIssue addUpvote \
    archive* clear* close* convertPullRequest* delete* disable* enable* follow* link* lock* mark* merge* minimize* pin* \
    remove* reopen* replace* requestReviews* resolve* set* un* update*";
/// The creates of which GitHub refuses a second copy.
const UNIQUE_MUTATIONS: &str = "createCommitOnBranch createLabel createPullRequest createRef";
const MAX_GRAPHQL_DEPTH: usize = 64;
const MAX_GRAPHQL_TOKENS: usize = 100_000;

pub(super) fn inspect(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    let (spelled, folded) = (segments(request.path), segments(request.path).join("/").to_lowercase());
    let parts: Vec<_> = folded.split('/').filter(|part| !part.is_empty()).collect();
    // GitHub Enterprise Server has these prefixes.
    match parts.strip_prefix(&["api", "v3"]).or(parts.strip_prefix(&["api", "uploads"])).unwrap_or(&parts) {
        ["graphql"] | ["api", "graphql"] if request.method == Method::POST => graphql(request, &mut facts)?,
        ["repos", owner, name, rest @ ..] => {
            let repository = format!("{owner}/{name}");
            let spelled = &spelled[spelled.len() - rest.len()..];
            for object in objects(request, rest, spelled, &mut facts)? {
                facts.add("object", format!("{repository}/{object}"));
            }
            facts.flag("shared", rest.is_empty());
            if request.method == Method::POST {
                describe_post(rest, &mut facts);
            }
            facts.add("repository", repository);
        }
        ["markdown"] | ["markdown", "raw"] if request.method == Method::POST => {
            facts.add("object", "_api/markdown");
            facts.flag("rendering", true);
        }
        [] | ["meta" | "rate_limit" | "user"] => facts.flag("account", true),
        other => facts.add("object", format!("_api/{}", other.join("/"))),
    }
    Ok(facts)
}

/// States how a POST within a repository differs from a create that must never be sent twice.
fn describe_post(path: &[&str], facts: &mut Facts) {
    let fact = match path {
        ["releases", "generate-notes"] => "rendering",
        ["issues", _]
        | ["issues", _, "labels" | "assignees"]
        | ["pulls", _, "requested_reviewers"]
        | ["merge-upstream"]
        | ["actions", "runs", _, "cancel"] => "setting",
        ["branches", rest @ ..] if rest.contains(&"protection") && rest.last() != Some(&"rename") => {
            "setting"
        }
        ["pulls" | "labels" | "milestones" | "forks"]
        | ["git", "refs" | "blobs" | "trees"]
        | [.., "reactions"] => "unique",
        // A collection has a plural name.
        [.., last] if !last.ends_with('s') => "verb",
        _ => return,
    };
    facts.flag(fact, true);
}

/// Returns the objects of a path within a repository. Only the names of files and refs keep their case.
fn objects(
    request: Request<'_>,
    folded: &[&str],
    spelled: &[String],
    facts: &mut Facts,
) -> Result<Vec<String>, Problem> {
    let (is_post, after) = (request.method == Method::POST, |start: usize| spelled[start..].join("/"));
    let field = |name: &str| request.json().map(|body| body[name].as_str().map(str::to_owned));
    let required = |name: &str| {
        field(name)?.ok_or_else(|| Problem::invalid_field(name, format!("send `{name}` in a JSON body")))
    };
    let branch = |name: &str| format!("refs/heads/{}", name.strip_prefix("refs/heads/").unwrap_or(name));
    let object = match folded {
        ["contents", ..] => {
            facts.flag("versioned", true);
            let file = format!("contents/{}", after(1));
            let named =
                if request.method.is_safe() || request.body.is_empty() { None } else { field("branch")? };
            let named = named.or(request.parameter("branch")?).as_deref().map(branch);
            // The default branch could be any, so a run that is limited to some must name one.
            let branches = (!request.method.is_safe()).then(|| "refs/heads".to_owned());
            return Ok([file].into_iter().chain(named.or(branches)).collect());
        }
        ["git", "refs"] if is_post => format!("refs/{}", required("ref")?.trim_start_matches("refs/")),
        ["git", "ref" | "refs" | "matching-refs", ..] => format!("refs/{}", after(2)),
        ["branches", _, .., "rename"] if is_post => {
            return Ok(vec![
                branch(&spelled[1..spelled.len() - 1].join("/")),
                branch(&required("new_name")?),
            ]);
        }
        ["branches", _, ..] => branch(&after(1)),
        ["merges"] if is_post => {
            facts.flag("merge", true);
            branch(&required("base")?)
        }
        // A pull request is also an issue with the same number.
        ["issues" | "pulls", number, rest @ ..]
            if number.starts_with(|first: char| first.is_ascii_digit()) =>
        {
            let number: u64 = number.parse().map_err(|_| {
                Problem::invalid_field("path", "the number of an issue or pull request must be an integer")
            })?;
            let is_merge = rest == ["merge"] && request.method == Method::PUT;
            facts.flag("merge", is_merge);
            format!("issues/{number}/{}", if is_merge { String::new() } else { rest.join("/") })
        }
        other => other.join("/"),
    };
    Ok(vec![object])
}

pub(crate) fn parse(document: &str) -> SyntaxTree {
    Parser::new(document).recursion_limit(MAX_GRAPHQL_DEPTH).token_limit(MAX_GRAPHQL_TOKENS).parse()
}

/// A document with any mutation is a write, whichever operation the request selects.
fn graphql(request: Request<'_>, facts: &mut Facts) -> Result<(), Problem> {
    let invalid = |why: &str| Problem::invalid_field("query", format!("the GraphQL request {why}"));
    if !request.query.is_empty() {
        return Err(invalid("has a query string; send everything in the body"));
    }
    let body = request.json()?;
    let text = body["query"].as_str().ok_or_else(|| invalid("has no document; send it in `query`"))?;
    let tree = parse(text);
    if let Some(error) = tree.errors().next() {
        return Err(invalid(&format!("is invalid at byte {}: {}", error.index(), error.message())));
    }
    for definition in tree.document().definitions() {
        let cst::Definition::OperationDefinition(operation) = definition else { continue };
        if operation.operation_type().is_none_or(|kind| kind.query_token().is_some()) {
            continue;
        }
        for selection in operation.selection_set().iter().flat_map(cst::SelectionSet::selections) {
            let name = if let cst::Selection::Field(field) = selection { field.name() } else { None };
            let name =
                name.ok_or_else(|| invalid("has a fragment in place of a mutation; name the mutation"))?;
            facts.add("mutation", name.text().as_str());
        }
    }
    facts.flag("query", !facts.has("mutation"));
    for (fact, list) in [("setting_mutation", SETTING_MUTATIONS), ("unique", UNIQUE_MUTATIONS)] {
        facts.flag(
            fact,
            facts.has("mutation") && facts.get("mutation").iter().all(|name| is_listed(list, name)),
        );
    }
    let is_known = |name| {
        super::Preset::Github
            .effects()
            .iter()
            .any(|effect| effect.lists("mutation", std::slice::from_ref(name)).is_some())
    };
    facts.flag(
        "create_mutation",
        facts.has("mutation")
            && facts
                .get("mutation")
                .iter()
                .all(|name| is_listed("add* clone* copy* create*", name) && is_known(name)),
    );
    facts.summary = Some(facts.get("mutation").join(", "));
    Ok(())
}

/// Reads the response to a mutation. An error without a type or a code, such as a timeout, proves nothing.
pub(super) fn outcome(body: &[u8]) -> AttemptOutcome {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    let errors = response["errors"].as_array().map_or(&[][..], Vec::as_slice);
    let has_result = response["data"].as_object().is_some_and(|data| data.values().any(|it| !it.is_null()));
    let is_rejection = |error: &Value| {
        error["type"].as_str().is_some_and(|kind| !matches!(kind, "INTERNAL" | "SERVICE_UNAVAILABLE"))
            || error["extensions"]["code"].is_string()
    };
    match errors {
        _ if has_result => AttemptOutcome::Succeeded,
        [] if response["data"].is_object() => AttemptOutcome::Succeeded,
        [_, ..] if errors.iter().all(|error| error["type"] == "RATE_LIMITED") => AttemptOutcome::NoEffect,
        [_, ..] if errors.iter().all(is_rejection) => AttemptOutcome::Failed,
        _ => AttemptOutcome::Unknown,
    }
}

/// Names the repository in pagination links, where GitHub has its number. A limited run could not follow them.
pub(crate) fn name_repository(headers: &mut HeaderMap, path: &str) {
    let named =
        path.split_once("/repos/").map(|(_, rest)| rest.split(['/', '?']).take(2).collect::<Vec<_>>());
    let links = headers.get("link").and_then(|links| links.to_str().ok());
    let (Some([owner, name]), Some(links)) = (named.as_deref(), links) else { return };
    let mut pieces = links.split("/repositories/");
    let first = pieces.next().unwrap_or_default().to_owned();
    let links =
        pieces.fold(first, |text, piece| match piece.trim_start_matches(|it: char| it.is_ascii_digit()) {
            rest if rest.len() < piece.len() => format!("{text}/repos/{owner}/{name}{rest}"),
            _ => format!("{text}/repositories/{piece}"),
        });
    set(headers, "link", &links);
}
