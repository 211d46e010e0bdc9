//! `ringfence collide`: plays collisions against a service that claims to be guarded.
use super::{failure::Failure, output, show::Output, target::Target as Cluster};
use clap::Args;
use http::{HeaderMap, HeaderName, HeaderValue};
use ringfence_collide::{Kit, Outcome, Report, Routes, Scene, Target, Verdict};
use ringfence_protocol::Role;
use std::{fs, path::PathBuf, process::ExitCode};

/// Play collisions against a service, and say which of them it refuses.
///
/// The service is written to, with grants of the cluster that the other commands talk to: give it a resource of its own.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence collide --target http://127.0.0.1:8080 routes.yaml
  ringfence collide --target http://127.0.0.1:8080 routes.yaml --gate
  ringfence collide --target http://127.0.0.1:8080 routes.yaml --scene paused --scene lost-answer --junit report.xml

docs/collide.md says what is in the file and what each scene means.
Exit codes: 0 all that could be played is safe; 1 something is not, or nobody can tell.")]
pub(crate) struct CollideArgs {
    /// The service's address, `http(s)://host:port`.
    #[arg(long, value_name = "URL")]
    target: Target,
    /// CA certificates (PEM) of an `https://` service. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    target_ca_file: Option<PathBuf>,
    /// The description of the service's routes, YAML.
    routes: PathBuf,
    /// Play the first test alone, and say whether the service is fit for a wider scope.
    #[arg(long, conflicts_with = "scene")]
    gate: bool,
    /// Play this scene alone; may be repeated.
    #[arg(long, visible_alias = "scenario", value_name = "NAME")]
    scene: Vec<Scene>,
    /// Write a report for CI to this file.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// A file with an approval (`Ringfence-Approval`) that was given for another operation: it has to be refused.
    #[arg(long, value_name = "FILE")]
    approval: Option<PathBuf>,
    /// A header that the service wants with each request, such as `Authorization: Bearer …`; may be repeated.
    #[arg(long, value_name = "NAME: VALUE", value_parser = header)]
    header: Vec<(HeaderName, HeaderValue)>,
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, value) = text.split_once(':').ok_or("write `Name: value`")?;
    let name = name.trim().parse().map_err(|_| "this is no header's name")?;
    let mut value: HeaderValue = value.trim().parse().map_err(|_| "this value can't be sent")?;
    value.set_sensitive(true);
    Ok((name, value))
}

pub(crate) async fn run(args: CollideArgs, cluster: &Cluster, how: Output) -> Result<ExitCode, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::local(&args.routes.display().to_string(), error);
    let text = super::input::document::read_text(&args.routes, ringfence_input::file::MAX_DOCUMENT_BYTES)?;
    let routes: Routes = text.parse().map_err(|error| failed(&error))?;
    let mut target = args.target.with_headers(args.header.into_iter().collect::<HeaderMap>());
    if let Some(file) = &args.target_ca_file {
        target = target.with_ca_certificate(super::target::read(file)?);
    }
    let scenes = match (args.gate, &*args.scene) {
        (true, _) => Scene::GATE,
        (false, []) => Scene::ALL,
        (false, chosen) => chosen,
    };
    let mut kit = Kit::new(cluster.client(Role::Orchestrator)?, target, routes);
    if let Some(file) = &args.approval {
        let statement = ringfence_input::file::read_config(file);
        let statement = statement.map_err(|error| Failure::local(&file.display().to_string(), error))?;
        kit = kit.with_foreign_approval(statement.trim().to_owned());
    }
    let mut told = Ok(());
    let tell = |outcome: &Outcome| {
        if how == Output::Table && told.is_ok() {
            told = output::line(&format!("{outcome}\n"));
        }
    };
    let report = kit.play(scenes, tell).await?;
    if let Some(file) = &args.junit {
        fs::write(file, report.to_junit())
            .map_err(|error| Failure::local(&file.display().to_string(), error))?;
    }
    let last = match how {
        Output::Json => {
            serde_json::to_string(&report).map_err(|error| Failure::local("the report", error))?
        }
        Output::Table if args.gate => format!("{}\n{}", report.summary(), gate(&report)),
        Output::Table => report.summary(),
    };
    told.and_then(|()| output::line(&last))
        .map_err(|error| Failure::local("nobody reads any more", error))?;
    let is_good = if args.gate { has_passed(&report) } else { report.is_safe() };
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether the first test itself was seen to go well, and not only what comes before it.
fn has_passed(report: &Report) -> bool {
    let is_first = |outcome: &Outcome| outcome.scene == Scene::FirstTest && outcome.verdict == Verdict::Safe;
    report.is_safe() && report.outcomes.iter().any(is_first)
}

/// The first test decides; only those who pass it are given more.
fn gate(report: &Report) -> &'static str {
    if has_passed(report) {
        "fit for a wider scope: yes. Of two edits from one version, one was taken and the other was told."
    } else if report.is_safe() {
        "fit for a wider scope: nobody can tell. No two edits could be sent from one version: see why above."
    } else {
        "fit for a wider scope: no. Guard this one resource first, then ask again."
    }
}
