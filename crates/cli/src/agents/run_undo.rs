//! `ringfence run undo`: has a gateway plan or apply the undo of a run, and shows its progress.
use super::{
    exec::args::gateway_url,
    own_run, run_changes,
    undo_report::{self, MAX_LISTED, Open},
    writer::Writer,
};
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::values,
    output::{self, escape},
    progress, prompt,
    runs::RunArg,
    show::Output,
    signals,
};
use clap::Args;
use futures_util::StreamExt;
use indicatif::ProgressBar;
use ringfence_client::{Client, Error};
use ringfence_exec::Gateway;
use ringfence_protocol::{
    ApprovalId, OperationId, Reason, ResourceId, Role, RunId, Scope,
    api::{ApproveOperation, Run, UndoItem, UndoVerdict},
    gateway::{UndoEvent, UndoOutcome, UndoRequest},
};
use serde::Serialize;
use serde_json::json;
use std::{
    collections::BTreeSet,
    io::{self, IsTerminal, Write},
    mem,
    process::ExitCode,
};

/// Put back what an ended run or job has changed, without erasing later work.
///
/// Prints a preview, and changes nothing without --apply. With it, the exit code is 0 only if all that it wrote is back.
/// With `--output json`, each line is one event.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence run undo RUN
  ringfence run undo RUN --apply --scope 'files/reports/**'")]
pub(crate) struct UndoArgs {
    /// ID of the run to undo, or ID or name of a job, which stands for all its attempts.
    run: RunArg,
    /// Make the changes. If the cluster directory or profile has an approver's token, this also approves them.
    #[arg(long)]
    apply: bool,
    /// Resource, or subtree that ends in `/**`, to which the undo is limited; may be repeated. Default: all.
    #[arg(long, value_parser = values::explained::<Scope>)]
    scope: Vec<Scope>,
    /// Also undo the objects that the preview holds back. This can split related objects, or delete a last copy.
    #[arg(long)]
    include_held: bool,
    /// Apply the plan even if it undoes only some of the run's S3 objects. Without this or --include-held, such a plan
    /// needs a confirmation at a terminal.
    #[arg(long, requires = "apply")]
    partial: bool,
    /// Print the content that this object had before the run, instead of a preview.
    #[arg(long, value_name = "RESOURCE", conflicts_with_all = ["apply", "scope", "include_held"])]
    print_copy: Option<ResourceId>,
    /// URL of the gateway. Default: the content of gateway.url in the cluster directory or profile.
    #[arg(long, value_name = "URL", env = "RINGFENCE_GATEWAY_URL")]
    gateway: Option<String>,
}

struct Undo<'a> {
    args: UndoArgs,
    run: RunId,
    target: &'a ConnectionArgs,
    how: Output,
    bar: ProgressBar,
    /// The resources that the journal shows as written, until the plan lists them.
    unlisted: BTreeSet<ResourceId>,
    /// The writes of a job for which no earlier state was recorded.
    direct_writes: Vec<String>,
    /// The objects of which a part stays lost.
    incomplete: BTreeSet<ResourceId>,
    /// The write that has asked for approval, until it has ended.
    held: Option<OperationId>,
    /// The plan, until it is complete.
    items: Vec<UndoItem>,
    open: Vec<Open>,
    applied: usize,
    objects: u64,
    writes: u64,
    back: u64,
}

pub(super) async fn run(
    mut args: UndoArgs,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = target.client(Role::Orchestrator)?;
    let url = gateway_url(args.gateway.take(), target)?.ok_or_else(|| {
        Failure::Usage(
            "no gateway specified, and an undo goes through it; set --gateway or RINGFENCE_GATEWAY_URL"
                .into(),
        )
    })?;
    let bar = progress::steps("reading the journal", 0);
    let run = args.run.id(&client).await?;
    let writer = Writer::read(&client, run).await?;
    let mut unlisted = run_changes::written_resources(target, &writer).await?;
    unlisted
        .retain(|resource| args.scope.is_empty() || args.scope.iter().any(|scope| scope.covers(resource)));
    bar.set_length(unlisted.len() as u64);
    bar.set_message("planning");

    let mut signals = signals::listen()?;
    let name = format!("{} {run}", if args.apply { "undo" } else { "plan to undo" });
    let own = own_run::create(&client, Reason::shortened(&name), &[], None).await?;
    let mut undo = Undo {
        args,
        run,
        target,
        how,
        bar,
        unlisted,
        direct_writes: writer.direct_writes,
        incomplete: BTreeSet::new(),
        held: None,
        items: Vec::new(),
        open: Vec::new(),
        applied: 0,
        objects: 0,
        writes: 0,
        back: 0,
    };
    let result = tokio::select! {
        result = undo.follow(&url, &own, &client) => result,
        signal = signals.next() => Ok(signals::signal_exit_code(signal)),
        never = own_run::keep(&client, &own, false) => match never {},
    };
    if let Some(operation) = undo.held {
        client.api().cancel_operation(operation).await.ok();
    }
    own_run::end(&client, &own).await;
    result
}

/// A file or a pipe gets the exact bytes, and a terminal no control characters.
fn print_copy(content: &[u8]) -> Result<ExitCode, Failure> {
    let mut stdout = io::stdout();
    let printed = if stdout.is_terminal() {
        String::from_utf8_lossy(content).lines().try_for_each(|line| output::line(&escape(line)))
    } else {
        stdout.write_all(content).and_then(|()| stdout.flush())
    };
    printed.map(|()| ExitCode::SUCCESS).map_err(|error| Failure::local("failed to print the copy", error))
}

impl Undo<'_> {
    fn print(&self, event: &impl Serialize, text: &str) -> Result<(), Failure> {
        let line = if matches!(self.how, Output::Json) { &json!(event).to_string() } else { text };
        if line.is_empty() {
            return Ok(());
        }
        progress::suspend(|| output::line(line))
            .map_err(|error| Failure::local("failed to print, so the undo has stopped", error))
    }

    /// Prints a text that has no event of its own.
    fn print_text(&self, text: &str) -> Result<(), Failure> {
        if self.how == Output::Json { Ok(()) } else { self.print(&(), text) }
    }

    async fn follow(&mut self, url: &str, own: &Run, client: &Client) -> Result<ExitCode, Failure> {
        let gateway =
            Gateway::new(url, own.token.as_deref().unwrap_or_default(), self.target.ca_path().as_deref())?;
        let mut request = UndoRequest {
            run: self.run,
            scopes: self.args.scope.clone(),
            apply: self.args.apply,
            include_held: self.args.include_held,
            partial: self.args.partial,
            copy_of: self.args.print_copy.clone(),
        };
        if request.apply
            && !request.partial
            && self.how != Output::Json
            && io::stdin().is_terminal()
            && io::stderr().is_terminal()
        {
            request.partial = self.confirm_if_partial(&gateway, &request).await?;
        }
        let mut events = gateway.undo(&request).await?;
        while let Some(event) = events.next().await {
            match event {
                UndoEvent::Planned(item) => self.list(*item)?,
                UndoEvent::PlanEnded { warning } => self.end_plan(warning.as_deref())?,
                UndoEvent::Copy { content } => {
                    self.bar.finish_and_clear();
                    return print_copy(&content);
                }
                UndoEvent::Approval { approval, operation } => {
                    self.held = Some(operation);
                    self.ask_for_approval(&event, approval, client).await?;
                }
                UndoEvent::Applied { ref resource, outcome, ref reason, ref command } => {
                    let mut item = UndoItem::new(resource.clone(), UndoVerdict::Changed);
                    (item.reason, item.command) = (reason.clone(), command.clone());
                    let text = self.note_outcome(item, outcome);
                    self.print(&event, &text)?;
                }
                UndoEvent::Waiting if self.bar.is_hidden() && self.held.is_none() => {
                    output::note("note: still waiting for an upstream, or for an earlier write to settle");
                }
                UndoEvent::Waiting => {}
                UndoEvent::Ended { problem } => {
                    self.held = None;
                    self.print_text(&undo_report::ending(&self.open, self.run))?;
                    return problem.map_or_else(
                        || self.summarize(own.id),
                        |problem| Err(Error::Refused { problem, unanswered: None }.into()),
                    );
                }
            }
        }
        Err(Failure::NoGateway(
            "the connection to the gateway was lost; repeat the command, which undoes nothing twice".into(),
        ))
    }

    /// Plans the undo once more, because a gateway applies its plan without waiting. Returns whether the user has
    /// confirmed a partial undo.
    async fn confirm_if_partial(&self, gateway: &Gateway, request: &UndoRequest) -> Result<bool, Failure> {
        let (preview, mut items) = (UndoRequest { apply: false, ..request.clone() }, Vec::new());
        let mut events = gateway.undo(&preview).await?;
        while let Some(event) = events.next().await {
            if let UndoEvent::Planned(item) = event {
                items.push(*item);
            } else if let UndoEvent::Ended { problem: Some(problem) } = event {
                return Err(Error::Refused { problem, unanswered: None }.into());
            } else if let UndoEvent::PlanEnded { warning } = event {
                let Some(warning) = warning.filter(|it| it.starts_with(ringfence_gateway::PARTIAL_UNDO))
                else {
                    return Ok(false);
                };
                self.bar.finish_and_clear();
                output::note(&undo_report::ending(&undo_report::open_items(items), request.run));
                if prompt::confirm(&format!("warning: {}. Continue?", escape(&warning)), false).await? {
                    return Ok(true);
                }
                break;
            }
        }
        Err(Failure::Local("the plan was not confirmed, and nothing was changed".into()))
    }

    fn list(&mut self, item: UndoItem) -> Result<(), Failure> {
        self.unlisted.remove(item.collection.as_ref().unwrap_or(&item.resource));
        self.unlisted.remove(&item.resource);
        self.incomplete.extend(item.lost.as_ref().map(|_| item.resource.clone()));
        self.objects += 1;
        self.writes += u64::from(item.verdict.writes());
        self.back += u64::from(item.verdict == UndoVerdict::AsBefore && item.lost.is_none());
        self.bar.inc(1);
        self.items.push(item.clone());
        self.print(&UndoEvent::Planned(Box::new(item)), "")
    }

    /// Returns the line to print now. An object that is not back is listed at the end instead.
    fn note_outcome(&mut self, item: UndoItem, outcome: UndoOutcome) -> String {
        let (label, is_back) = match outcome {
            UndoOutcome::Restored => ("restored", true),
            UndoOutcome::Deleted => ("deleted", true),
            UndoOutcome::AsBefore => ("already as before", true),
            UndoOutcome::Skipped => ("skipped", false),
            UndoOutcome::Failed => ("failed", false),
        };
        self.bar.inc(1);
        if !is_back || item.reason.is_some() {
            self.open.push(Open { label, item });
            return String::new();
        }

        self.back += u64::from(!self.incomplete.contains(&item.resource));
        self.applied += 1;
        match self.applied.checked_sub(MAX_LISTED + 1) {
            None => format!("{label} {}", item.resource),
            Some(0) => "Further objects that go back are not listed.".to_owned(),
            Some(_) => String::new(),
        }
    }

    fn end_plan(&mut self, warning: Option<&str>) -> Result<(), Failure> {
        while let Some(resource) = self.unlisted.pop_first() {
            let mut item = UndoItem::new(resource, UndoVerdict::Irreversible);
            item.reason = Some("only the journal has a record of this write".into());
            self.list(item)?;
        }

        self.print_text(&undo_report::plan(&self.items))?;
        self.open = undo_report::open_items(mem::take(&mut self.items));
        if let Some(warning) = warning {
            output::note(&format!("warning: {}", escape(warning)));
        }

        self.bar.set_message("undoing");
        self.bar.set_length(self.writes);
        self.bar.set_position(0);
        Ok(())
    }

    async fn ask_for_approval(
        &self,
        event: &UndoEvent,
        approval: ApprovalId,
        client: &Client,
    ) -> Result<(), Failure> {
        let fingerprint = client.approval(approval).await?.body.fingerprint;
        let token =
            self.target.stored_token(Role::Approver).ok().flatten().filter(|_| self.target.role.is_none());
        if let Some((approver, fingerprint)) =
            token.and_then(|token| client.with_token(token.trim()).ok()).zip(fingerprint)
        {
            match approver.approve(approval, &ApproveOperation { fingerprint, valid_for_ms: None }).await {
                Ok(_) => return self.print(event, &format!("approved the plan ({approval})")),
                Err(error) => {
                    output::note(&format!("note: your approver's token cannot approve the plan: {error}"));
                }
            }
        }
        self.print(event, &format!("waiting for approval of the plan; an approver can see it with `ringfence approval show {approval}`"))
    }

    fn summarize(&self, own: RunId) -> Result<ExitCode, Failure> {
        let Self { objects, writes, back, run, args: UndoArgs { apply, scope, .. }, .. } = self;
        // A misspelled scope must not look like a finished undo.
        if *objects == 0 && !scope.is_empty() {
            return Err(Failure::Local(format!(
                "{run} wrote nothing in that scope; end it with `/**` for a subtree, or leave out --scope to see the objects"
            )));
        }
        for write in &self.direct_writes {
            output::note(&format!(
                "warning: {write}, so it cannot be undone here; reverse it at the service"
            ));
        }
        let is_complete = back == objects && (self.direct_writes.is_empty() || !scope.is_empty());

        let text = match (apply, writes) {
            _ if *objects == 0 && !is_complete => format!("{run} has no writes that the gateway can undo."),
            _ if *objects == 0 => format!("{run} has no recorded writes."),
            (true, 0) => format!("{back} of {objects} back as before. Nothing was written."),
            (true, _) => format!("{back} of {objects} back as before. This undo is {own}."),
            (false, 0) => format!("{back} of {objects} as before, and nothing to write."),
            (false, _) => format!("Nothing was changed. Add --apply to undo {writes} of {objects}."),
        };
        self.print(
            &json!({"event": "summary", "run": run, "undo_run": own, "objects": objects, "back": back}),
            &text,
        )?;
        Ok(if !apply || is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
