//! Table and JSON output.
use super::{failure::Failure, output};
use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets::NOTHING};
use ringfence_client::ApiResponse;
use ringfence_protocol::api::{
    CancelledLease, ClusterStatus, Heartbeats, Lease, Page, RenewedLease, Run, Step, Token, WriteSetEntry,
};
use std::process::ExitCode;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable columns.
    Table,
    /// The unmodified API response, as one JSON document.
    Json,
}

/// A value that can be printed as a table.
pub trait Rows {
    /// Returns the names of the columns.
    fn header() -> &'static [&'static str];
    /// Returns the cells of each row.
    fn rows(&self) -> Vec<Vec<String>>;
    /// Returns details to print below the table.
    fn footer(&self) -> Option<String> {
        None
    }
    /// Returns details that must be printed in full even when this value is part of a list.
    fn list_footer(&self) -> Option<String> {
        None
    }
}

/// Prints an API response.
///
/// # Errors
/// Fails if standard output is closed.
pub fn show<T: Rows>(how: Output, response: &ApiResponse<T>) -> Result<ExitCode, Failure> {
    let text = match how {
        Output::Json => String::from_utf8_lossy(&response.raw).into_owned(),
        Output::Table => table(&response.body),
    };
    show_as(how, response, &text)
}

/// Prints the text of a response, and the notes about its idempotency key.
pub(crate) fn show_as<T>(how: Output, response: &ApiResponse<T>, text: &str) -> Result<ExitCode, Failure> {
    output::line(text).map_err(Failure::of_output)?;
    if response.replayed && how == Output::Table {
        output::note("(replayed an earlier outcome: the Idempotency-Key was used before)");
    }
    if let Some(warning) = &response.key_warning {
        output::note(&format!(
            "(the idempotency key was accepted but is weak: {warning}; generate a random key for \
             each intended action and save it)"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a locally computed result as JSON or text.
///
/// # Errors
/// Fails if standard output is closed.
pub fn print_result(
    how: Output,
    document: &impl serde::Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    let text = match how {
        Output::Json => serde_json::to_string(document).map_err(std::io::Error::other),
        Output::Table => Ok(text()),
    };
    text.and_then(|text| output::line(&text)).map_err(Failure::of_output)
}

/// Formats a table without borders, so that `awk` can parse it.
pub(crate) fn columns(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header);
    table.add_rows(rows.into_iter().map(|row| row.into_iter().map(|cell| output::escape(&cell))));
    let text = table.trim_fmt();
    let lines: Vec<&str> = text.lines().map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    lines.join("\n")
}

pub(crate) fn table<T: Rows>(body: &T) -> String {
    let mut text = columns(T::header(), body.rows());
    if let Some(below) = body.footer() {
        text.push('\n');
        text.push_str(&below);
    }
    text
}

pub(crate) fn optional<T: ToString + ?Sized>(value: Option<&T>) -> String {
    value.map_or_else(|| "-".to_owned(), ToString::to_string)
}

/// Returns the serialized name of an enum value.
pub(crate) fn wire_name(value: &impl serde::Serialize) -> String {
    let value = serde_json::to_value(value).ok();
    value.and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Formats a step and its compensation.
pub(crate) fn step_and_compensation(step: &Step) -> [String; 2] {
    let Step { resource, action, command, expected_version, compensation } = step;
    let back = format!("{} {}", compensation.action, compensation.command.as_str());
    let seen =
        expected_version.as_ref().map(|version| format!(", expected version {version}")).unwrap_or_default();
    [format!("{action} {resource} {}{seen}", command.as_str()), back]
}

pub(crate) fn write_set(entries: &[WriteSetEntry]) -> String {
    let texts: Vec<String> = entries.iter().map(|entry| format!("{}:{}", entry.scope, entry.mode)).collect();
    texts.join(" ")
}

fn run_row(run: &Run) -> Vec<String> {
    let allow = run.allow.as_ref().map_or_else(
        || "any".to_owned(),
        |scopes| scopes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
    );
    vec![
        run.id.to_string(),
        run.name.to_string(),
        run.state.to_string(),
        run.created_by.to_string(),
        run.expires_in_ms.to_string(),
        allow,
    ]
}

impl Rows for Run {
    fn header() -> &'static [&'static str] {
        &["RUN", "NAME", "STATE", "CREATED BY", "EXPIRES IN MS", "ALLOW"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![run_row(self)]
    }

    fn footer(&self) -> Option<String> {
        let token = self.token.as_ref().map(|token| format!("credential: {token}"));
        let leases = self.leases.as_ref().map(|leases| {
            let rows: Vec<String> = leases.iter().map(|lease| lease_row(lease).join("  ")).collect();
            format!("live leases: {}\n{}", leases.len(), rows.join("\n")).trim_end().to_owned()
        });
        token.or(leases)
    }
}

/// Formats a lease's write set, and its pool while it waits.
fn requested_scopes(lease: &Lease) -> String {
    let fixed = write_set(&lease.write_set);
    if lease.pool.is_empty() {
        return if fixed.is_empty() { "-".to_owned() } else { fixed };
    }
    let share = lease.pool_count.map_or_else(|| "one".to_owned(), |count| count.to_string());
    format!("{fixed} {share}-of({})", write_set(&lease.pool)).trim_start().to_owned()
}

fn lease_row(lease: &Lease) -> Vec<String> {
    vec![
        lease.id.to_string(),
        lease.run.to_string(),
        lease.reason.map_or_else(|| lease.state.to_string(), |reason| reason.to_string()),
        optional(lease.queue_position.as_ref()),
        optional(lease.fence.as_ref()),
        lease.expires_in_ms.to_string(),
        requested_scopes(lease),
        optional(lease.purpose.as_ref()),
    ]
}

impl Rows for Lease {
    fn header() -> &'static [&'static str] {
        &["LEASE", "RUN", "STATE", "POSITION", "FENCE", "EXPIRES IN MS", "WRITE SET", "PURPOSE"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![lease_row(self)]
    }

    fn footer(&self) -> Option<String> {
        let previous = self.previous.iter().map(|previous| {
            let (scope, lease, run, ended) = (&previous.scope, previous.lease, previous.run, previous.ended);
            format!("note: the previous holder of {scope}, {run}, did not release {lease}: {ended}")
        });
        let chosen = self.chosen_members().iter().map(|member| format!("chosen: {member}"));
        let lines: Vec<String> =
            previous.chain(chosen).chain(self.grant.iter().map(|grant| format!("grant: {grant}"))).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

impl Rows for CancelledLease {
    fn header() -> &'static [&'static str] {
        &["OUTCOME", "LEASE"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![vec![wire_name(&self.outcome), optional(self.lease.as_ref())]]
    }
}

impl Rows for Heartbeats {
    fn header() -> &'static [&'static str] {
        &["LEASE", "STATE", "FENCE", "EXPIRES IN MS"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let living = |state: &'static str| {
            move |lease: &RenewedLease| {
                let (fence, expires_in_ms) = (lease.fence.to_string(), lease.expires_in_ms.to_string());
                vec![lease.lease.to_string(), state.to_owned(), fence, expires_in_ms]
            }
        };
        let ended = self.ended.iter().map(|ended| {
            let state = ended.reason.map_or_else(|| "unknown".to_owned(), |reason| reason.to_string());
            vec![ended.lease.to_string(), state, "-".to_owned(), "-".to_owned()]
        });
        let renewed = self.renewed.iter().map(living("renewed"));
        renewed.chain(self.stalling.iter().map(living("stalling"))).chain(ended).collect()
    }
}

impl<T: Rows> Rows for Page<T> {
    fn header() -> &'static [&'static str] {
        T::header()
    }

    fn rows(&self) -> Vec<Vec<String>> {
        self.items.iter().flat_map(Rows::rows).collect()
    }

    fn footer(&self) -> Option<String> {
        let more = self.next_cursor.as_ref().map(|cursor| format!("more: --cursor {cursor}"));
        let parts: Vec<_> = self.items.iter().filter_map(Rows::list_footer).chain(more).collect();
        (!parts.is_empty()).then(|| parts.join("\n\n"))
    }
}

impl Rows for Token {
    fn header() -> &'static [&'static str] {
        &["TOKEN", "TENANT", "PRINCIPAL", "CREATED AT"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let (id, at) = (self.id.to_string(), self.created_at.to_string());
        vec![vec![
            id,
            self.tenant.to_string(),
            format!("{}{}", self.principal, if self.gateway { " (gateway)" } else { "" }),
            at,
        ]]
    }

    fn footer(&self) -> Option<String> {
        self.secret.as_ref().map(|secret| format!("secret (shown this once): {secret}"))
    }
}

impl Rows for ClusterStatus {
    fn header() -> &'static [&'static str] {
        &["NODE", "STATE", "VOTER", "LAG", "API", "PEER"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |node: &ringfence_protocol::api::NodeStatus| {
            let voter = if node.voter { "yes" } else { "no" };
            vec![
                node.id.to_string(),
                wire_name(&node.state),
                voter.to_owned(),
                optional(node.lag.as_ref()),
                node.api.clone(),
                node.peer.clone(),
            ]
        };
        self.nodes.iter().map(row).collect()
    }

    fn footer(&self) -> Option<String> {
        let leader = self.leader.map_or_else(|| "none".to_owned(), |leader| format!("node {leader}"));
        Some(format!(
            "cluster {}, leader {leader}, term {}, revision {}",
            self.cluster, self.term, self.revision
        ))
    }
}
