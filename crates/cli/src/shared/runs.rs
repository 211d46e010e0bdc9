//! Job names in place of run IDs: as arguments, and beside the IDs that a command prints.
use super::{
    connection::ConnectionArgs,
    failure::Failure,
    listing::{Listed, Listing},
    options::Paging,
    output,
    show::{self, Output, Rows, columns, optional, print_result},
};
use futures_util::future::join_all;
use ringfence_client::{ApiResponse, Call, Client, Error};
use ringfence_protocol::{
    ErrorCode, Problem, Reason, Role, RunId,
    api::{AuditRecord, JobDetails, JobState, MAX_PAGE, Page, Run},
    name::NameError,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    str::FromStr,
    time::Duration,
};

/// Names are a help, so a command does not wait long for them.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_IDS_PER_REQUEST: usize = 100;
const MAX_JOURNAL_LOOKUPS: usize = 50;
/// A `watch` sees new runs for as long as it runs.
const MAX_CACHED: usize = 10_000;
const ID_PREFIX: &str = "run_";
const ID_LENGTH: usize = 30;

/// An argument that is the ID of a run or a job, or the name of a job.
#[derive(Debug, Clone)]
pub(crate) enum RunArg {
    Id(RunId),
    Job(Reason),
}

impl FromStr for RunArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(id) = text.trim().parse() {
            return Ok(Self::Id(id));
        }
        if text.trim().is_empty() {
            return Err("expected the ID of a run, `run_…`, or the name of a job".to_owned());
        }
        text.parse().map(Self::Job).map_err(|error: NameError| error.to_string())
    }
}

impl RunArg {
    /// Returns the ID. A name stands for the latest ID of its job.
    pub(crate) async fn id(&self, client: &Client) -> Result<RunId, Failure> {
        match self {
            Self::Id(id) => Ok(*id),
            Self::Job(name) => Ok(find_job(client, name).await?.id),
        }
    }

    /// Like [`Self::id`], for a command that acts as a run. A name stands for the attempt that holds the job.
    pub(crate) async fn worker(&self, client: &Client) -> Result<RunId, Failure> {
        let name = match self {
            Self::Id(id) => return Ok(*id),
            Self::Job(name) => name,
        };

        let job = find_job(client, name).await?;
        let attempt = job.attempts.last().filter(|_| job.state == JobState::Taken);
        attempt.map(|attempt| attempt.run).ok_or_else(|| {
            let detail = format!("no worker holds the job `{name}`; see `ringfence why {}`", job.id);
            rejection(ErrorCode::InvalidTransition, detail)
        })
    }

    /// Applies [`Self::worker`] to an option.
    pub(crate) async fn optional_worker(
        run: Option<&Self>,
        client: &Client,
    ) -> Result<Option<RunId>, Failure> {
        let Some(run) = run else { return Ok(None) };
        run.worker(client).await.map(Some)
    }
}

pub(crate) fn rejection(code: ErrorCode, detail: String) -> Failure {
    Error::Refused { problem: Box::new(Problem::new(code, detail)), unanswered: None }.into()
}

/// Returns the job with this name, without its history.
pub(crate) async fn find_job(client: &Client, name: &Reason) -> Result<JobDetails, Failure> {
    let mut found =
        Listing::new(client).with("job", Some(name)).fetch::<JobDetails>(2, None).await?.body.items;
    if found.len() > 1 {
        return Err(Failure::Usage(format!(
            "several principals have a job named `{name}`; use its ID from `ringfence job list`"
        )));
    }
    found.pop().ok_or_else(|| {
        rejection(
            ErrorCode::NotFound,
            format!("no job is named `{name}`, and that is not an ID (`run_…`); see `ringfence job list`"),
        )
    })
}

/// Returns the ID of a job and those of its attempts.
pub(crate) fn runs_of(job: &JobDetails) -> Vec<RunId> {
    let attempts = job.attempts.iter().map(|attempt| attempt.run);
    job.earlier_runs.iter().copied().chain(attempts).chain([job.id]).collect()
}

/// Reads a list for each run of a job. `url_of` returns the path and the query of one run's list.
pub(crate) async fn list_of_job<T: DeserializeOwned>(
    client: &Client,
    name: &Reason,
    paging: Paging,
    url_of: impl Fn(RunId) -> String,
) -> Result<Vec<T>, Failure> {
    let page = paging.page();
    if page.limit.is_some() || page.cursor.is_some() {
        return Err(Failure::Usage(
            "the list of a job has all its attempts, and no pages; remove --limit and --cursor, or pass a run's ID".into(),
        ));
    }

    let job = client.job(find_job(client, name).await?.id).await?.body;
    let mut items = Vec::new();
    for run in runs_of(&job) {
        let (url, mut cursor) = (url_of(run), String::new());
        let separator = if url.contains('?') { '&' } else { '?' };
        loop {
            let call = Call::get(format!("{url}{separator}limit={MAX_PAGE}{cursor}"));
            let page: Page<T> = match client.ask(call).await {
                // An earlier attempt's run is evicted before its job.
                Err(error) if error.code() == Some(ErrorCode::NotFound) => break,
                result => result?.body,
            };
            items.extend(page.items);
            let Some(next) = page.next_cursor else { break };
            cursor = format!("&cursor={next}");
        }
    }
    Ok(items)
}

/// The names of the runs that a text mentions.
#[derive(Debug, Default)]
pub(crate) struct RunNames(BTreeMap<RunId, Option<Reason>>);

fn ids_in(text: &str) -> impl Iterator<Item = (usize, RunId)> {
    let id_at = |start: usize| Some((start + ID_LENGTH, text.get(start..start + ID_LENGTH)?.parse().ok()?));
    text.match_indices(ID_PREFIX).filter_map(move |(start, _)| id_at(start))
}

async fn read<T: DeserializeOwned>(client: &Client, url: String) -> Vec<T> {
    let page = client.ask::<Page<T>>(Call::get(url).within(NAME_TIMEOUT)).await;
    page.map(|page| page.body.items).unwrap_or_default()
}

impl RunNames {
    pub(crate) async fn load(target: &ConnectionArgs, text: &str) -> Self {
        let mut names = Self::default();
        names.add(target, text).await;
        names
    }

    /// Looks up the runs of a text that are not known yet. One that the caller may not read stays without a name.
    pub(crate) async fn add(&mut self, target: &ConnectionArgs, text: &str) {
        if self.0.len() > MAX_CACHED {
            self.0.clear();
        }
        let ids: BTreeSet<_> = ids_in(text).map(|(_, id)| id).filter(|id| !self.0.contains_key(id)).collect();
        let ids = Vec::from_iter(ids);
        if ids.is_empty() {
            return;
        }
        let roles = [Role::Auditor, Role::Orchestrator, Role::Approver, Role::Admin];
        let role = target.available_role(&roles);
        // With the token given, the note that the command has printed about its own is not repeated.
        let token = target.token.clone().or_else(|| target.stored_token(role).ok()?);
        let Ok(client) = (ConnectionArgs { token, ..target.clone() }).client(role) else { return };

        for chunk in ids.chunks(MAX_IDS_PER_REQUEST) {
            let list = Vec::from_iter(chunk.iter().map(ToString::to_string)).join(",");
            let runs = read::<Run>(&client, format!("/v1/runs?ids={list}")).await;
            self.0.extend(runs.into_iter().map(|run| (run.id, Some(run.name))));
        }

        // The cluster evicts a run minutes after its end, but its records have its job's name.
        let evicted = Vec::from_iter(ids.into_iter().filter(|id| !self.0.contains_key(id)));
        let lookups = evicted.iter().take(MAX_JOURNAL_LOOKUPS);
        let lookups = lookups.map(|id| read::<AuditRecord>(&client, format!("/v1/audit?run={id}&limit=1")));
        let mut records = join_all(lookups).await.into_iter();
        for id in evicted {
            self.0.insert(id, records.next().and_then(|mut found| found.pop()?.job));
        }
    }

    fn of(&self, id: RunId) -> Option<&Reason> {
        self.0.get(&id)?.as_ref()
    }

    /// Puts its name after each run ID, except in a command between backticks or in a JSON string.
    pub(crate) fn annotate(&self, text: &str) -> String {
        let (mut annotated, mut copied) = (String::new(), 0);
        for (end, id) in ids_in(text) {
            let line = text[..end].rsplit('\n').next().unwrap_or_default();
            let is_quoted = ['`', '"'].iter().any(|quote| line.matches(*quote).count() % 2 == 1);
            let Some(name) =
                self.of(id).filter(|name| !is_quoted && !line.contains(&format!("{name} ({id}")))
            else {
                continue;
            };
            annotated.extend([&text[copied..end], " (", &output::escape(name.as_str()), ")"]);
            copied = end;
        }
        annotated + &text[copied..]
    }

    /// Ends a line of columns with the name of its run.
    pub(crate) fn append_to(&self, line: String) -> String {
        let name = ids_in(&line).next().and_then(|(_, id)| self.of(id));
        name.map(|name| format!("{line}  ({name})")).unwrap_or(line)
    }

    /// Formats a table. Its column `RUN` gets a column `NAME`, which comes last because a name can have spaces.
    pub(crate) fn columns(&self, header: &[&str], mut rows: Vec<Vec<String>>) -> String {
        let position = header.iter().position(|title| *title == "RUN");
        let Some(position) = position.filter(|_| !header.contains(&"NAME")) else {
            return columns(header, rows);
        };

        for row in &mut rows {
            let name = row.get(position).and_then(|cell| self.of(cell.parse().ok()?));
            row.push(optional(name));
        }
        columns(&[header, &["NAME"]].concat(), rows)
    }
}

/// Formats a value as a table, with the names of its runs.
pub(crate) async fn named_table<T: Rows>(target: &ConnectionArgs, body: &T) -> String {
    let names = RunNames::load(target, &show::table(body)).await;
    let footer = body.footer().map(|footer| format!("\n{}", names.annotate(&footer)));
    names.columns(T::header(), body.rows()) + &footer.unwrap_or_default()
}

/// Like [`show::show`], with the names of the runs in a table.
pub(crate) async fn show_named<T: Rows>(
    target: &ConnectionArgs,
    how: Output,
    response: &ApiResponse<T>,
) -> Result<ExitCode, Failure> {
    match how {
        Output::Json => show::show(how, response),
        Output::Table => show::show_as(how, response, &named_table(target, &response.body).await),
    }
}

/// Prints the result of [`list_of_job`] as one page.
pub(crate) async fn show_list<T: Serialize>(
    target: &ConnectionArgs,
    how: Output,
    items: Vec<T>,
) -> Result<ExitCode, Failure>
where
    Page<T>: Rows,
{
    let page = Page { items, next_cursor: None };
    let table = if how == Output::Table { named_table(target, &page).await } else { String::new() };
    print_result(how, &page, || table).map(|()| ExitCode::SUCCESS)
}

impl<'a> Listing<'a> {
    /// Prints the objects of a run, of all attempts at a job, or without `run` those of all runs.
    pub(crate) async fn show_of_run<T: Listed + Serialize>(
        self,
        target: &ConnectionArgs,
        run: Option<RunArg>,
        paging: Paging,
        how: Output,
    ) -> Result<ExitCode, Failure> {
        let id = match run {
            None => None,
            Some(RunArg::Id(id)) => Some(id),
            Some(RunArg::Job(name)) => {
                let url_of = |run| self.clone().with("run", Some(run)).url(T::PATH);
                let mut items = list_of_job::<T>(self.client, &name, paging, url_of).await?;
                items.sort_by_key(|item| item.position().0);
                items.dedup_by_key(|item| item.position().0);
                return show_list(target, how, items).await;
            }
        };
        show_named(target, how, &self.with("run", id).page::<T>(paging, how).await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> (RunId, RunNames) {
        let id = RunId::from_bits(1);
        (id, RunNames(BTreeMap::from([(id, Some(Reason::shortened("refund 7")))])))
    }

    #[test]
    fn a_name_follows_its_id_but_stays_out_of_a_command() {
        let ((id, names), other) = (names(), RunId::from_bits(2));
        let text = format!("held by {id}, then by {other}; see `ringfence run show {id}`");

        assert_eq!(
            names.annotate(&text),
            format!("held by {id} (refund 7), then by {other}; see `ringfence run show {id}`")
        );
    }

    #[test]
    fn a_table_keeps_the_positions_of_its_columns() {
        let (id, names) = names();
        let table = names.columns(&["RUN", "FENCE"], vec![vec![id.to_string(), "4".to_owned()]]);

        let cells = Vec::from_iter(table.split_whitespace());
        assert_eq!(cells, ["RUN", "FENCE", "NAME", &id.to_string(), "4", "refund", "7"]);
    }
}
