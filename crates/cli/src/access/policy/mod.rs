//! `ringfence policy`: shows, replaces and tests policies.
pub(crate) mod file;
mod services;

use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::{
        document::read_operation,
        flags::duration_ms,
        scope::{entry, note_parents},
        values::{explained, value},
    },
    output,
    show::{Output, Rows, columns, optional, print_result, show, wire_name},
};
use clap::{Args, Subcommand};
use file::{PolicyFile, refused};
use ringfence_core::{PolicyEvaluator, Requirements, Terms};
use ringfence_protocol::{
    Action, OperationId, ResourceId, Role,
    api::{
        Actions, ApprovalRule, BusinessKeyRule, CreateOperation, Json, Policies, PolicyRule, RuleCondition,
        StatementRule, WriteSetEntry,
    },
    gateway::{GatewayClaim, WriteReach, WriteTarget},
    name::BusinessKey,
};
use std::{path::PathBuf, process::ExitCode};

/// Manage policies: requirements for leases and operations, by scope and action.
#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Show the policies and their version.
    Show,
    /// Replace the policies, if their version has not changed and every rule can apply.
    Put {
        /// Policy file, in YAML or JSON; `-` for standard input.
        file: PathBuf,
        /// Expected current version, as printed by `policy show`.
        #[arg(long, value_name = "ETAG")]
        if_match: String,
    },
    Check(Box<CheckArgs>),
}

/// Validate a policy file, compare it with the routes of services, or evaluate a request against it. Needs no cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence policy check policies.yaml
  ringfence policy check policies.yaml --service http://127.0.0.1:8080 --token-file bot.token --except 'code/**'
  ringfence policy check policies.yaml --lease release/prod-eu=deploy --ttl 1m
  ringfence policy check policies.yaml --operation release/prod-eu deploy --command '{\"artifact\": \"main\"}'
  ringfence policy check policies.yaml --file deploy.yaml    # the body of POST /v1/operations

Exit codes: 0 allowed; 1 a rule matches no write of the services; 1, 3 or 4 rejected, as the real request would be.")]
pub(crate) struct CheckArgs {
    /// Policy file, in YAML or JSON; `-` for standard input.
    file: PathBuf,
    /// Write set entry of the lease request to evaluate; may be repeated.
    #[arg(long = "lease", value_name = "SCOPE[:MODE][=ACTIONS]", value_parser = entry)]
    entries: Vec<WriteSetEntry>,
    /// TTL of the lease.
    #[arg(long = "ttl", value_name = "DURATION", value_parser = duration_ms, default_value = "10s")]
    ttl_ms: u64,
    /// Maximum time the lease can be held without progress. Default: unlimited.
    #[arg(long = "stall", value_name = "DURATION", value_parser = duration_ms)]
    stall_ms: Option<u64>,
    /// Maximum time the lease can be held, including renewals. Default: unlimited.
    #[arg(long = "max-hold", value_name = "DURATION", value_parser = duration_ms)]
    max_hold_ms: Option<u64>,
    /// Resource and action of the operation to evaluate.
    #[arg(long, num_args = 2, value_names = ["RESOURCE", "ACTION"], conflicts_with = "entries")]
    operation: Option<Vec<String>>,
    /// The operation's command, as JSON.
    #[arg(long, value_name = "JSON", value_parser = value, requires = "operation")]
    command: Option<Json>,
    /// The operation's business key.
    #[arg(long, requires = "operation")]
    business_key: Option<BusinessKey>,
    /// Condition that holds for the operation: force, discard, delete or conflict. May be repeated.
    #[arg(long, value_name = "CONDITION", value_parser = condition, requires = "operation")]
    when: Vec<RuleCondition>,
    /// ID of the operation that the evaluated one rolls back.
    #[arg(long, requires = "operation")]
    undoes: Option<OperationId>,
    /// File with the operation to evaluate, as for `op create --file`.
    #[arg(long = "file", value_name = "FILE", conflicts_with_all = ["entries", "operation"])]
    request: Option<PathBuf>,
    #[command(flatten)]
    services: services::ServiceArgs,
}

pub(crate) async fn run(
    command: PolicyCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    match command {
        PolicyCommand::Show => {
            let response = target.client(Role::Admin)?.api().policies().await?;
            let version = response.etag.clone().unwrap_or_default();
            let done = show(how, &response)?;
            output::note(&format!("version: {version}"));
            Ok(done)
        }
        PolicyCommand::Put { file, if_match } => {
            let file = PolicyFile::read(&file)?;
            file.review(&file::reported_upstreams(target).await.unwrap_or_default())?;
            let policies = file.policies;
            note_parents(general_scopes(&policies));
            show(how, &target.client(Role::Admin)?.api().put_policies(&policies, &quoted(&if_match)).await?)
        }
        PolicyCommand::Check(args) => check(&args, how).await,
    }
}

/// Leaves out a rule for particular writes of one object, which may mean only that object.
fn general_scopes(policies: &Policies) -> impl Iterator<Item = &ringfence_protocol::Scope> {
    policies
        .rules
        .iter()
        .filter(|rule| rule.scope.is_subtree() || (rule.actions.list().is_none() && rule.when.is_none()))
        .map(|rule| &rule.scope)
}

/// Restores the ETag quotes that a shell strips: `7` becomes `"7"`.
fn quoted(tag: &str) -> String {
    if tag.contains('"') { tag.to_owned() } else { format!("\"{tag}\"") }
}

async fn check(args: &CheckArgs, how: Output) -> Result<ExitCode, Failure> {
    let file = PolicyFile::read(&args.file)?;
    file.review(&file::Upstreams::new())?;
    args.services.compare(&file).await?;
    let policies = file.policies;
    let question = PolicyEvaluator(&policies);
    let request = args.operation_request()?;
    let resource = request.as_ref().map(|request| request.resource.scope());
    note_parents(
        general_scopes(&policies).chain(args.entries.iter().map(|entry| &entry.scope)).chain(&resource),
    );
    if let Some(request) = request {
        let demand = question.operation_reaching(&request, &args.reach(&request)).map_err(refused)?;
        print_result(how, &demand, || describe_operation(&policies, &demand))?;
    } else if args.entries.is_empty() {
        print_result(how, &policies, || columns(Policies::header(), policies.rows()))?;
    } else {
        let terms =
            Terms { stall_ms: args.stall_ms, max_hold_ms: args.max_hold_ms, ..Terms::ttl(args.ttl_ms) };
        let (rules, approvals) = question.lease(&args.entries, &terms).map_err(refused)?;
        let response = serde_json::json!({"passes": true, "rules": rules, "approvals": approvals});
        print_result(how, &response, || describe_lease(&policies, &args.entries, &rules, &approvals))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn condition(text: &str) -> Result<RuleCondition, serde_json::Error> {
    serde_json::from_value(text.trim().to_ascii_lowercase().into())
}

/// Describes the rules that a gateway write would meet, or fails as the write would.
pub(crate) fn describe_claim(policies: &Policies, claim: &GatewayClaim) -> Result<String, Failure> {
    let demand = PolicyEvaluator(policies)
        .operation_reaching(&ringfence_core::operation_request(claim.clone()), &claim.reach)
        .map_err(refused)?;
    let approval = if claim.needs_approval { ApprovalRule::PerOperation } else { demand.approval };
    Ok(format!("{}; approval: {}", describe_rules(policies, &demand.rules), wire_name(&approval)))
}

impl CheckArgs {
    fn reach(&self, request: &CreateOperation) -> WriteReach {
        let actions = Actions::new(vec![request.action.clone()]).filter(|_| !self.when.is_empty());
        let own = actions.map(|actions| WriteTarget {
            conditions: self.when.clone(),
            ..WriteTarget::new(request.resource.scope(), actions)
        });
        WriteReach { targets: Vec::from_iter(own), ..WriteReach::default() }
    }

    fn operation_request(&self) -> Result<Option<CreateOperation>, Failure> {
        if let Some(file) = &self.request {
            return read_operation(file).map(Some);
        }
        let Some([resource, action]) = self.operation.as_deref() else { return Ok(None) };
        let usage = |error: &dyn std::fmt::Display| Failure::Usage(format!("--operation: {error}"));
        let resource: ResourceId = explained(resource).map_err(|error| usage(&error))?;
        let action: Action = action.parse().map_err(|error| usage(&error))?;
        let command = self.command.clone().unwrap_or_else(|| Json::from(&serde_json::json!({})));
        let mut request = CreateOperation::new(resource, action, Some(command));
        (request.business_key, request.undoes) = (self.business_key.clone(), self.undoes);
        Ok(Some(request))
    }
}

/// Describes the rules that apply.
fn describe_rules(policies: &Policies, places: &[usize]) -> String {
    let mut places = places.to_vec();
    places.sort_unstable();
    places.dedup();
    let rules: Vec<_> = places
        .iter()
        .map(|place| {
            let PolicyRule { scope, approval_after, .. } = &policies.rules[*place];
            format!(
                "rules[{place}] ({scope}{})",
                approval_after.map(|count| format!(", after {count} objects")).unwrap_or_default()
            )
        })
        .collect();
    match rules.len() {
        0 => "no rule matches".to_owned(),
        1 => format!("{} decides", rules[0]),
        _ => format!("{} decide", rules.join(", ")),
    }
}

/// Describes the policy result for a lease request.
fn describe_lease(
    policies: &Policies,
    entries: &[WriteSetEntry],
    rules: &[usize],
    approvals: &[Vec<Action>],
) -> String {
    let mut lines = vec![format!("policy allows this lease: {}", describe_rules(policies, rules))];
    for (entry, actions) in entries.iter().zip(approvals).filter(|(_, actions)| !actions.is_empty()) {
        let actions: Vec<_> = actions.iter().map(ToString::to_string).collect();
        lines.push(format!("{} requires approval for: {}", entry.scope, actions.join(", ")));
    }
    lines.join("\n")
}

/// Describes the policy result for an operation.
fn describe_operation(policies: &Policies, demand: &Requirements) -> String {
    let mut lines =
        vec![format!("policy allows this operation: {}", describe_rules(policies, &demand.rules))];
    lines.push(format!("an approver would see: {}", demand.effect));
    let within = match demand.approval {
        ApprovalRule::None => String::new(),
        ApprovalRule::PerRun | ApprovalRule::PerOperation => {
            format!(", within {} s", demand.approve_within_ms / 1000)
        }
    };
    lines.push(format!("approval: {}{within}", wire_name(&demand.approval)));
    lines.extend(demand.reversible.map(reversible));
    if !demand.alone.is_empty() {
        lines.push("rejected while an earlier operation on the resource is unfinished".to_owned());
    }
    lines.join("\n")
}

fn reversible(can_be_taken_back: bool) -> String {
    if can_be_taken_back { "reversible" } else { "irreversible" }.to_owned()
}

fn row((at, rule): (usize, &PolicyRule)) -> Vec<String> {
    let actions = rule.actions.list().map_or_else(
        || "any".to_owned(),
        |actions| actions.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
    );
    let mut asks = Vec::new();
    if rule.statement == StatementRule::AtStart {
        asks.push("statement at start".to_owned());
    }
    if rule.one_at_a_time {
        asks.push("one at a time".to_owned());
    }
    if rule.business_key == BusinessKeyRule::Required {
        asks.push("a business key".to_owned());
    }
    asks.extend(rule.max_ttl_ms.map(|max| format!("ttl <= {max} ms")));
    asks.extend(rule.min_segments.map(|min| format!(">= {min} segments")));
    asks.extend(rule.require.iter().map(|bound| format!("requires {}", wire_name(bound))));
    for (what, pointers) in [("immutable", &rule.immutable), ("exact", &rule.exact), ("shows", &rule.show)] {
        asks.extend(pointers.iter().map(|pointer| format!("{what} {pointer}")));
    }
    asks.extend(rule.approve_within_ms.map(|within| format!("approved within {within} ms")));
    asks.extend(rule.reversible.map(reversible));
    asks.extend(rule.retention.as_ref().map(|class| format!("retention class {class}")));
    let asks = if asks.is_empty() { "-".to_owned() } else { asks.join(", ") };
    let mut approval = if rule.deny {
        "denied".to_owned()
    } else {
        optional(rule.required_approval().as_ref().map(wire_name).as_ref())
    };
    approval.extend(rule.approval_after.map(|count| format!(" after {count}")));
    let actions = rule.when.iter().fold(actions, |actions, when| {
        format!("{actions} when {}", when.iter().map(wire_name).collect::<Vec<_>>().join(","))
    });
    vec![at.to_string(), rule.scope.to_string(), actions, approval, wire_name(&rule.lease), asks]
}

impl Rows for Policies {
    fn header() -> &'static [&'static str] {
        &["RULE", "SCOPE", "ACTIONS", "APPROVAL", "LEASE", "REQUIRES"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        self.rules.iter().enumerate().map(row).collect()
    }

    fn footer(&self) -> Option<String> {
        let registered = self.registered.as_ref().map(|scopes| {
            let scopes: Vec<_> = scopes.iter().map(ToString::to_string).collect();
            format!("registered: {}", scopes.join(" "))
        });
        let class = |(class, days)| format!("records of class {class} are retained for at least {days} days");
        let operations = self
            .operation_retention_days
            .map(|days| format!("finished operations are retained for {days} days"));
        let lines: Vec<_> =
            registered.into_iter().chain(operations).chain(self.retention_days.iter().map(class)).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}
