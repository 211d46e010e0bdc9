//! `ringfence approval`: lists and decides approval requests.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::flags::duration_ms,
    listing::Listing,
    options::Paging,
    output::{self, escape},
    runs::named_table,
    show::{Output, Rows, optional, show, step_and_compensation},
};
use clap::Subcommand;
use ringfence_client::Client;
use ringfence_protocol::{
    ApprovalId, Fingerprint, Reason, Role,
    api::{
        Approval, ApprovalState, ApproveOperation, LastWrite, Operation, Page, Run, StepStatement,
        SummaryContent,
    },
    gateway::RequestView,
};
use std::process::ExitCode;

/// Review, approve and deny operations.
#[derive(Debug, Subcommand)]
pub(crate) enum ApprovalCommand {
    /// List approvals, by default the pending ones.
    List {
        /// Filter by state.
        #[arg(long, default_value_t = ApprovalState::Pending)]
        state: ApprovalState,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show an approval with its summary of changes, its full command and the resource's current holders.
    Show {
        /// ID of the approval to show.
        approval: ApprovalId,
    },
    /// Approve an operation.
    Approve {
        /// ID of the approval to grant.
        approval: ApprovalId,
        /// Fingerprint of the reviewed command, as printed by `approval show`.
        #[arg(long)]
        fingerprint: Fingerprint,
        /// Time within which the operation must start. Default: 10 min.
        #[arg(long = "valid-for", value_name = "DURATION", value_parser = duration_ms)]
        valid_for_ms: Option<u64>,
    },
    /// Deny an operation.
    Deny {
        /// ID of the approval to deny.
        approval: ApprovalId,
        /// Reason for the denial.
        #[arg(long)]
        reason: Reason,
    },
    Allow(super::allowance::AllowArgs),
}

pub(crate) async fn run(
    command: ApprovalCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = target.client(Role::Approver)?;
    match command {
        ApprovalCommand::List { state, paging } => {
            let listing = Listing::new(&client).with("state", Some(state.as_str()));
            if how == Output::Json || state != ApprovalState::Pending {
                return listing.show::<Approval>(paging, how).await;
            }

            let Page { items: approvals, next_cursor } = listing.page(paging, how).await?.body;
            let mut items = Vec::new();
            for approval in approvals {
                items.push(Review { is_listed: true, ..Review::load(&client, approval).await? });
            }
            print(target, &Page { items, next_cursor }).await
        }
        ApprovalCommand::Show { approval } => {
            let response = client.approval(approval).await?;
            match how {
                Output::Json => show(how, &response),
                Output::Table => print(target, &Review::load(&client, response.body).await?).await,
            }
        }
        ApprovalCommand::Approve { approval, fingerprint, valid_for_ms } => {
            show(how, &client.approve(approval, &ApproveOperation { fingerprint, valid_for_ms }).await?)
        }
        ApprovalCommand::Deny { approval, reason } => show(how, &client.deny(approval, reason).await?),
        ApprovalCommand::Allow(args) => super::allowance::run(args, &client, how).await,
    }
}

async fn print(target: &ConnectionArgs, body: &impl Rows) -> Result<ExitCode, Failure> {
    output::line(&named_table(target, body).await).map_err(Failure::of_output)?;
    Ok(ExitCode::SUCCESS)
}

/// An approval with the details that only its operation and its run have.
struct Review {
    approval: Approval,
    operation: Option<Operation>,
    run: Option<Run>,
    /// Whether the table has other approvals too, which their titles tell apart.
    is_listed: bool,
}

impl Review {
    async fn load(client: &Client, approval: Approval) -> Result<Self, Failure> {
        let mut review = Self { approval, operation: None, run: None, is_listed: false };
        if let Some(id) = review.approval.operation_id {
            // A later request for the same operation has replaced its summary.
            let operation = client.api().operation(id).await?.body;
            review.operation = Some(operation).filter(|it| it.approval == Some(review.approval.id));
        }
        // An ended run is evicted long before its approvals.
        if let Some(run) = review.approval.requested_by_run {
            review.run = client.api().run(run).await.ok().map(|response| response.body);
        }
        Ok(review)
    }

    fn summary(&self) -> Option<SummaryContent> {
        Some(self.operation.as_ref()?.summary.as_ref()?.content())
    }

    fn job(&self) -> Option<String> {
        let run = self.run.as_ref()?;
        let (_, id) = run.labels.iter().find(|(name, _)| name.as_str() == "assignment")?;
        Some(format!("{} ({id})", run.name))
    }
}

impl Rows for Review {
    fn header() -> &'static [&'static str] {
        Approval::header()
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let mut rows = self.approval.rows();
        if let Some((effect, summary)) = rows[0].last_mut().zip(self.summary()) {
            let Approval { action, resource, .. } = &self.approval;
            *effect = if self.is_listed {
                summary.title
            } else {
                format!("{} {}", optional(action.as_ref()), optional(resource.as_ref()))
            };
        }
        rows
    }

    fn list_footer(&self) -> Option<String> {
        Some(format!("{}\n{}", self.approval.id, self.footer()?))
    }

    fn footer(&self) -> Option<String> {
        let (summary, mut lines) = (self.summary(), Vec::new());
        lines.extend(summary.as_ref().map(super::summary::describe));
        lines.extend(self.job().map(|job| format!("job: {}", escape(&job))));

        if let Some(summary) = summary {
            lines.extend(summary.account.map(|account| format!("account: {}", escape(&account))));
            // The table lacks the effect, which names the covered scopes and the cause of a repeated request.
            let effect = self
                .approval
                .effect
                .as_ref()
                .filter(|_| RequestView::of(self.approval.command.as_ref()).is_none());
            lines.extend(effect.map(|effect| format!("action: {}", escape(effect))));
        }
        lines.extend(self.approval.footer());
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

impl Rows for Approval {
    fn header() -> &'static [&'static str] {
        &["APPROVAL", "STATE", "REQUESTED BY", "EXPIRES IN MS", "REVERSIBLE", "EFFECT"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let allowance = self.allowance.as_ref().map(|allowance| {
            let scopes: Vec<_> = allowance.scopes.iter().map(ToString::to_string).collect();
            format!("{} may start {} more on {}", allowance.run, allowance.left, scopes.join(" "))
        });
        let summary = RequestView::of(self.command.as_ref()).map(|view| view.summary);
        vec![vec![
            self.id.to_string(),
            self.state.to_string(),
            optional(self.requested_by.as_ref()),
            self.expires_in_ms.to_string(),
            self.reversible.map_or("-", |reversible| if reversible { "yes" } else { "no" }).to_owned(),
            optional(summary.as_ref().or(self.effect.as_ref()).or(allowance.as_ref())),
        ]]
    }

    /// Shows pending approvals in full, because the approver must see every detail.
    fn list_footer(&self) -> Option<String> {
        let below = self.footer().filter(|_| self.state == ApprovalState::Pending)?;
        Some(format!("{}\n{below}", self.id))
    }

    fn footer(&self) -> Option<String> {
        let mut lines = Vec::new();
        let mut line =
            |name: &str, value: Option<String>| lines.extend(value.map(|value| format!("{name}: {value}")));
        if let Some(view) = RequestView::of(self.command.as_ref()) {
            line("action", self.effect.as_deref().map(escape));
            view.rows().into_iter().for_each(|(label, value)| line(label, Some(escape(&value))));
            let offer = view.allowance.filter(|_| self.state == ApprovalState::Pending);
            line(
                "allow more",
                offer.map(|offer| {
                    format!(
                        "`ringfence approval allow {} --count N` covers {}",
                        self.id,
                        super::allowance::describe(&offer.scopes, &offer.actions)
                    )
                }),
            );
        } else {
            line("command", self.command.as_ref().map(|command| command.as_str().to_owned()));
        }
        for step in &self.steps {
            let [step, back] = step_and_compensation(step);
            line("step", Some(step));
            line("undone by", Some(back));
        }
        line("expected version", self.expected_version.as_ref().map(ToString::to_string));
        for holder in &self.holders {
            let whose = if self.requested_by_run == Some(holder.run) { ", the requester" } else { "" };
            line(
                "current holder",
                Some(format!("{}:{} by {}{whose}", holder.scope, holder.mode, holder.run)),
            );
        }
        for LastWrite { resource, at, version, changed_fields, .. } in &self.last_writes {
            let fields: Vec<_> = changed_fields.iter().map(Reason::as_str).collect();
            let fields = if fields.is_empty() {
                String::new()
            } else {
                format!(", which changed {}", fields.join(", "))
            };
            line("last write", Some(format!("{resource} got version {version} at {at}{fields}")));
        }
        line("fingerprint", self.fingerprint.map(|fingerprint| fingerprint.to_string()));
        line("statement", self.statement.clone());
        for StepStatement { key, statement } in &self.step_statements {
            line(&format!("statement for {key}"), Some(statement.clone()));
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}
