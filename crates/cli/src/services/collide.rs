//! `ringfence collide`: runs write-conflict scenarios against a guarded service.
use crate::shared::{connection::ConnectionArgs as Cluster, failure::Failure, output, show::Output};
use clap::Args;
use http::{HeaderMap, HeaderName, HeaderValue};
use ringfence_collide::{Kit, Outcome, Report, Routes, Scenario, Target, Verdict};
use ringfence_protocol::Role;
use std::{fs, path::PathBuf, process::ExitCode};

/// Test whether a service rejects conflicting and stale writes.
///
/// The scenarios send real writes with grants from the configured cluster, so use a dedicated test resource.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence collide --target http://127.0.0.1:8080 routes.yaml
  ringfence collide --target http://127.0.0.1:8080 routes.yaml --gate
  ringfence collide --target http://127.0.0.1:8080 routes.yaml --scenario paused --scenario lost-answer --junit report.xml

See docs/reference/collide.md for the file format and the scenarios.
Exit codes: 0 all applicable scenarios are safe; 1 a scenario is unsafe or inconclusive.")]
pub(crate) struct CollideArgs {
    /// URL of the service, `http(s)://host:port`.
    #[arg(long, value_name = "URL")]
    target: Target,
    /// CA certificates (PEM) of an `https://` service. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    target_ca_file: Option<PathBuf>,
    /// YAML file that describes the service's routes.
    routes: PathBuf,
    /// Run only the lost-update test, and report whether the service is ready for a wider rollout.
    #[arg(long, conflicts_with = "scenario")]
    gate: bool,
    /// Scenario to run; may be repeated. Default: all scenarios.
    #[arg(long, value_name = "NAME")]
    scenario: Vec<Scenario>,
    /// Write a JUnit XML report to this file.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// File with an approval statement (`Ringfence-Approval`) for a different operation, which the service
    /// must reject.
    #[arg(long, value_name = "FILE")]
    approval: Option<PathBuf>,
    /// Header to send with every request, such as `Authorization: Bearer …`; may be repeated.
    #[arg(long, value_name = "NAME: VALUE", value_parser = header)]
    header: Vec<(HeaderName, HeaderValue)>,
}

pub(crate) fn header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, value) = text.split_once(':').ok_or("expected `Name: value`")?;
    let name = name.trim().parse().map_err(|_| "invalid HTTP header name")?;
    let mut value: HeaderValue =
        value.trim().parse().map_err(|_| "invalid HTTP header value; remove control characters")?;
    value.set_sensitive(true);
    Ok((name, value))
}

pub(crate) async fn run(args: CollideArgs, cluster: &Cluster, how: Output) -> Result<ExitCode, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::local(&args.routes.display().to_string(), error);
    let text =
        crate::shared::input::document::read_text(&args.routes, ringfence_input::file::MAX_DOCUMENT_BYTES)?;
    let routes: Routes = text.parse().map_err(|error| failed(&error))?;
    let mut target = args.target.with_headers(args.header.into_iter().collect::<HeaderMap>());
    if let Some(file) = &args.target_ca_file {
        target = target.with_ca_certificate(crate::shared::connection::read(file)?);
    }
    let scenarios = match (args.gate, &*args.scenario) {
        (true, _) => with_outside_edit(Scenario::GATE, &routes),
        (false, []) => with_outside_edit(Scenario::ALL, &routes),
        (false, chosen) => chosen.to_vec(),
    };
    let mut kit = Kit::new(cluster.client(Role::Orchestrator)?, target, routes);
    if let Some(file) = &args.approval {
        let statement = ringfence_input::file::read_config(file);
        let statement = statement.map_err(|error| Failure::local(&file.display().to_string(), error))?;
        kit = kit.with_foreign_approval(statement.trim().to_owned());
    }
    let mut printed = Ok(());
    let tell = |outcome: &Outcome| {
        if how == Output::Table && printed.is_ok() {
            printed = output::line(&format!("{outcome}\n"));
        }
    };
    let report = kit.run(&scenarios, tell).await?;
    if let Some(file) = &args.junit {
        fs::write(file, report.to_junit())
            .map_err(|error| Failure::local(&file.display().to_string(), error))?;
    }
    let last = match how {
        Output::Json => serde_json::to_string(&report)
            .map_err(|error| Failure::local("failed to serialize the report", error))?,
        Output::Table if args.gate => format!("{}\n{}", report.summary(), gate(&report)),
        Output::Table => report.summary(),
    };
    printed.and_then(|()| output::line(&last)).map_err(Failure::of_output)?;
    let is_good = if args.gate { has_passed(&report) } else { report.is_safe() };
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Includes `outside-edit` only if the routes file uses it, so that other reports have no value that is unknown to
/// the programs that read them.
fn with_outside_edit(scenarios: &[Scenario], routes: &Routes) -> Vec<Scenario> {
    let others = scenarios.iter().copied().filter(|scenario| *scenario != Scenario::OutsideEdit);
    others.chain(routes.outside_edit.as_ref().map(|_| Scenario::OutsideEdit)).collect()
}

/// Returns whether the lost-update test itself ran and passed, and not only its prerequisites.
fn has_passed(report: &Report) -> bool {
    let is_first =
        |outcome: &Outcome| outcome.scene == Scenario::FirstTest && outcome.verdict == Verdict::Safe;
    report.is_safe() && report.outcomes.iter().any(is_first)
}

/// Returns the `--gate` verdict, which depends on the lost-update test.
fn gate(report: &Report) -> &'static str {
    if has_passed(report) {
        "ready for a wider rollout: yes. Of two edits to the same version, one was applied and one \
         was rejected."
    } else if report.is_safe() {
        "ready for a wider rollout: inconclusive. Two edits to the same version could not be sent; \
         see above."
    } else {
        "ready for a wider rollout: no. Guard this resource, then run the test again."
    }
}
