//! `ringfence resource show --at`: the leases that covered a resource at a time.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    listing::Listing,
    output::{self, escape},
    show::{Output, Rows, optional, show},
};
use ringfence_client::Call;
use ringfence_protocol::{
    ResourceId, Role, Timestamp,
    api::{HeldScope, LeaseHistory, LeaseSpan},
};
use std::process::ExitCode;

/// Parses the value of `--at`. A time without an offset is rejected, because the nodes need not share the reader's zone.
pub(super) fn time(text: &str) -> Result<Timestamp, &'static str> {
    serde_json::from_value(text.into())
        .map_err(|_| "expected a date, a time and an offset, such as 2027-01-05T12:00:00Z or 2027-01-05T12:00:00+01:00")
}

pub(super) async fn run(
    resource: &ResourceId,
    at: Timestamp,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = target.client(Role::Auditor)?;
    let url = Listing::new(&client).with("resource", Some(resource)).with("at", Some(at)).url("/v1/history");
    let response = client.ask::<LeaseHistory>(Call::get(url)).await?;
    if response.body.truncated {
        output::note(
            "note: holders can be missing, because the journal's older records were removed or are too many",
        );
    }
    show(how, &response)
}

impl Rows for LeaseHistory {
    fn header() -> &'static [&'static str] {
        &["RUN", "LEASE", "FENCE", "FROM", "UNTIL", "END", "WRITE SET", "NAME"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let entry = |held: &HeldScope| {
            held.mode.map_or_else(|| held.scope.to_string(), |mode| format!("{}:{mode}", held.scope))
        };
        let row = |span: &LeaseSpan| {
            vec![
                span.run.to_string(),
                span.lease.to_string(),
                optional(span.fence.as_ref()),
                optional(span.granted_at.as_ref()),
                optional(span.ended_at.as_ref()),
                optional(span.end_reason.as_ref()),
                Vec::from_iter(span.held.iter().map(entry)).join(" "),
                optional(span.run_name.as_ref()),
            ]
        };
        self.leases.iter().map(row).collect()
    }

    fn footer(&self) -> Option<String> {
        let before =
            self.previous.as_ref().map(|span| format!(" The last one before: {}", escape(&span.text)));
        self.leases
            .is_empty()
            .then(|| format!("No lease covered it at that time.{}", before.unwrap_or_default()))
    }
}
