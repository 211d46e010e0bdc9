//! GitHub: one ID for each object whatever its URL, and the kind of a GraphQL request.
use crate::preset::{Facts, Preset, Request, declare_facts, segments};
use crate::syntax::headers::is_listed;
use apollo_parser::{Parser, SyntaxTree, cst};
use http::Method;
use ringfence_protocol::Problem;

declare_facts! {
    routes {
        // The path is `/`, `/user`, `/meta` or `/rate_limit`.
        Account = "account",
        // Each mutation is a known one that creates an object.
        CreateMutation = "create_mutation",
        // The POST acts on an existing object, so it is not a parallel create.
        Verb = "verb",
        // The request is a merge.
        Merge = "merge",
        // The name of each mutation.
        Mutation = "mutation",
        // The resource ID without the upstream's name.
        Object = "object",
        // The mutations only create objects.
        ObjectCreate = "object_create",
        // The mutations change recognized objects.
        ObjectEdit = "object_edit",
        // The query reads recognized objects.
        ObjectQuery = "object_query",
        // The mutations only set a state of recognized objects.
        ObjectSetting = "object_setting",
        // The GraphQL document has no mutation.
        Query = "query",
        // The POST only renders text.
        Rendering = "rendering",
        // `OWNER/REPOSITORY`.
        Repository = "repository",
        // The REST POST only sets a state.
        Setting = "setting",
        // The mutations only set a state.
        SettingMutation = "setting_mutation",
        // The path is that of a repository's own record.
        Shared = "shared",
        // The query reads only the schema, the user or a repository's own record.
        SharedQuery = "shared_query",
        // The request is for a file.
        Versioned = "versioned",
    }
    internal {
        BranchGroups,
        Edit,
        Edits,
        Groups,
        Issue,
        Listed,
        Record,
    }
}

/// The mutations that set a state, so that a resend changes nothing. Any other may make a new object.
const SETTING_MUTATIONS: &str = "addAssignees* addLabels* addProjectV2ItemById addReaction addStar addSubIssue addUpvote \
    archive* clear* close* convertPullRequest* delete* disable* enable* follow* link* lock* mark* merge* minimize* pin* \
    remove* reopen* replace* requestReviews* resolve* set* un* update*";
/// The creates of which GitHub refuses a resend.
const UNIQUE_MUTATIONS: &str = "createCommitOnBranch createLabel createPullRequest createRef";
const MAX_GRAPHQL_DEPTH: usize = 64;
const MAX_GRAPHQL_TOKENS: usize = 100_000;

pub(super) fn read(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    let spelled = segments(request.path);
    let folded = spelled.join("/").to_lowercase();
    let parts: Vec<_> = folded.split('/').filter(|part| !part.is_empty()).collect();

    // GitHub Enterprise Server has these prefixes.
    let without_prefix = parts.strip_prefix(&["api", "v3"]).or(parts.strip_prefix(&["api", "uploads"]));
    match without_prefix.unwrap_or(&parts) {
        ["graphql"] | ["api", "graphql"] if request.method == Method::POST => {
            describe_graphql(request, &mut facts)?;
        }
        ["repos", owner, name, rest @ ..] => {
            let repository = format!("{owner}/{name}");
            let spelled = &spelled[spelled.len() - rest.len()..];
            for object in repository_objects(request, rest, spelled, &mut facts)? {
                facts.add(Fact::Object, format!("{repository}/{object}"));
            }

            facts.flag(Fact::Shared, rest.is_empty());
            if request.method == Method::POST {
                describe_post(rest, &mut facts);
            }
            facts.add(Fact::Repository, repository);
        }
        ["markdown"] | ["markdown", "raw"] if request.method == Method::POST => {
            facts.add(Fact::Object, "_api/markdown");
            facts.flag(Fact::Rendering, true);
        }
        [] | ["meta" | "rate_limit" | "user"] => facts.flag(Fact::Account, true),
        other => facts.add(Fact::Object, format!("_api/{}", other.join("/"))),
    }
    Ok(facts)
}

/// States how a POST within a repository differs from a create that must never be sent twice.
fn describe_post(path: &[&str], facts: &mut Facts) {
    let fact = match path {
        ["releases", "generate-notes"] => Fact::Rendering,
        ["issues", _]
        | ["issues", _, "labels" | "assignees"]
        | ["pulls", _, "requested_reviewers"]
        | ["merge-upstream"]
        | ["actions", "runs", _, "cancel"] => Fact::Setting,
        ["branches", rest @ ..] if rest.contains(&"protection") && rest.last() != Some(&"rename") => {
            Fact::Setting
        }
        // A resend of these makes no second object.
        ["pulls" | "labels" | "milestones" | "forks"]
        | ["git", "refs" | "blobs" | "trees"]
        | [.., "reactions"] => {
            facts.is_unique = true;
            return;
        }
        // A collection has a plural name.
        [.., last] if !last.ends_with('s') => Fact::Verb,
        _ => return,
    };
    facts.flag(fact, true);
}

/// Returns the objects of a path within a repository. Only the names of files and refs keep their case.
fn repository_objects(
    request: Request<'_>,
    folded: &[&str],
    spelled: &[String],
    facts: &mut Facts,
) -> Result<Vec<String>, Problem> {
    let is_post = request.method == Method::POST;
    let after = |start: usize| spelled[start..].join("/");
    let field = |name: &str| request.json().map(|body| body[name].as_str().map(str::to_owned));
    let required = |name: &str| {
        field(name)?.ok_or_else(|| Problem::invalid_field(name, format!("send `{name}` in a JSON body")))
    };
    let branch = |name: &str| format!("refs/heads/{}", name.strip_prefix("refs/heads/").unwrap_or(name));

    let object = match folded {
        ["contents", ..] => {
            facts.flag(Fact::Versioned, true);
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
            let old = branch(&spelled[1..spelled.len() - 1].join("/"));
            let new = branch(&required("new_name")?);
            return Ok(vec![old, new]);
        }
        ["branches", _, ..] => branch(&after(1)),
        ["merges"] if is_post => {
            facts.flag(Fact::Merge, true);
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
            facts.flag(Fact::Merge, is_merge);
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
fn describe_graphql(request: Request<'_>, facts: &mut Facts) -> Result<(), Problem> {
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
            facts.add(Fact::Mutation, name.text().as_str());
        }
    }

    classify_mutations(facts);
    Ok(())
}

/// States the kind of a GraphQL request, given the names of its mutations.
fn classify_mutations(facts: &mut Facts) {
    facts.flag(Fact::Query, !facts.has(Fact::Mutation));

    let mutations = facts.get(Fact::Mutation).to_vec();
    let are_all = |list| !mutations.is_empty() && mutations.iter().all(|name| is_listed(list, name));
    facts.flag(Fact::SettingMutation, are_all(SETTING_MUTATIONS));
    facts.is_unique = are_all(UNIQUE_MUTATIONS);

    let is_known = |name: &String| {
        Preset::Github
            .effects()
            .iter()
            .any(|effect| effect.lists("mutation", std::slice::from_ref(name)).is_some())
    };
    let only_creates = are_all("add* clone* copy* create*") && mutations.iter().all(is_known);
    facts.flag(Fact::CreateMutation, only_creates);
    facts.summary = Some(mutations.join(", "));
}
