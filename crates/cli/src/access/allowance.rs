//! `ringfence approval allow`: approves several writes of a run with one decision.
use crate::shared::{
    failure::Failure,
    input::flags::duration_ms,
    options::Key,
    output,
    runs::RunArg,
    show::{Output, show},
};
use clap::Args;
use ringfence_client::{Client, OperationFilter};
use ringfence_protocol::{
    Action, ApprovalId, OperationState, Scope,
    api::Actions,
    api::{ApprovalRule, ApproveRun},
    gateway::RequestView,
};
use std::process::ExitCode;

/// Approve a number of a run's gateway or versioned writes in advance, under rules with `per_run` or `approval_after`.
#[derive(Debug, Args)]
pub(crate) struct AllowArgs {
    /// ID of the run that receives the allowance, or of one of its pending approvals, which supplies scopes and actions.
    /// The name of a job stands for the attempt that holds it.
    #[arg(value_parser = recipient)]
    run: Recipient,
    /// Scope that the allowance covers; may be repeated. Required with the ID of a run.
    #[arg(long = "scope")]
    scopes: Vec<Scope>,
    /// Action that the allowance covers; may be repeated. Default for a run: any action.
    #[arg(long = "action")]
    actions: Vec<Action>,
    /// Number of operations to allow. A gateway write counts once for each of its objects.
    #[arg(long)]
    count: u32,
    /// Lifetime of the allowance. Default: 10 min.
    #[arg(long = "valid-for", value_name = "DURATION", value_parser = duration_ms)]
    valid_for_ms: Option<u64>,
    #[command(flatten)]
    key: Key,
}

#[derive(Debug, Clone)]
enum Recipient {
    Run(RunArg),
    Approval(ApprovalId),
}

fn recipient(text: &str) -> Result<Recipient, String> {
    text.parse().map(Recipient::Approval).or_else(|_| text.parse().map(Recipient::Run))
}

pub(super) fn describe(scopes: &[Scope], actions: &Actions) -> String {
    let actions = actions.list().map_or_else(
        || "any write".to_owned(),
        |all| all.iter().map(Action::as_str).collect::<Vec<_>>().join(", "),
    );
    format!("{actions} on {}", scopes.iter().map(Scope::as_str).collect::<Vec<_>>().join(", "))
}

pub(super) async fn run(args: AllowArgs, client: &Client, how: Output) -> Result<ExitCode, Failure> {
    let (run, scopes, actions) = match args.run {
        Recipient::Run(_) if args.scopes.is_empty() => {
            return Err(Failure::Usage("an allowance for a run needs --scope".to_owned()));
        }
        Recipient::Run(run) => (run.worker(client).await?, Vec::new(), Actions::ANY),
        Recipient::Approval(id) => {
            let approval = client.approval(id).await?.body;
            let offer = RequestView::of(approval.command.as_ref()).and_then(|view| view.allowance);
            let (run, offer) = approval.requested_by_run.zip(offer).ok_or_else(|| {
                Failure::Usage(format!("{id} offers no allowance; approve it by itself. Only a gateway write under `per_run` or `approval_after` has one"))
            })?;
            (run, offer.scopes, offer.actions)
        }
    };
    let actions = if args.actions.is_empty() { Some(actions) } else { Actions::new(args.actions) };
    let actions = actions.ok_or_else(|| {
        Failure::Usage("invalid --action list; specify 1 to 32 actions, or `*` alone".to_owned())
    })?;
    let scopes = if args.scopes.is_empty() { scopes } else { args.scopes };
    let allowance = ApproveRun { run, scopes, actions, count: args.count, valid_for_ms: args.valid_for_ms };
    let created = client.approve_run(&allowance, args.key.get()?).await?;
    warn_of_gaps(&allowance, client).await;
    show(how, &created)
}

/// The allowance exists whether or not these reads succeed.
async fn warn_of_gaps(allowance: &ApproveRun, client: &Client) -> Option<()> {
    let rules = client.api().policies().await.ok()?.body.rules;
    let mut accepting = rules.iter().filter(|rule| rule.required_approval() == Some(ApprovalRule::PerRun));
    if !accepting.any(|rule| allowance.scopes.iter().any(|scope| rule.scope.intersection(scope).is_some())) {
        output::note(
            "warning: this allowance covers nothing, because no rule on its scopes has `approval: per_run` or `approval_after`. \
             `per_operation`, and `approval` in gateway.toml, need a decision for each write",
        );
    }
    let filter = OperationFilter {
        run: Some(allowance.run),
        state: Some(OperationState::AwaitingApproval),
        ..OperationFilter::default()
    };
    let waiting = client.api().operations(&filter).await.ok()?.body.items;
    let first = waiting.first()?;
    output::note(&format!(
        "note: {} of the run's requests still await approval, such as {} on {}",
        waiting.len(),
        first.action,
        first.resource
    ));
    Some(())
}
