//! `ringfence adoption`: reports the write endpoints of a service that are not guarded.
use crate::shared::{
    failure::Failure,
    input::{
        document::read_discovery,
        openapi::{self, Depth},
    },
    show::{Output, columns, optional, print_result, wire_name},
};
use clap::Args;
use ringfence_collide::{Adoption, PublishedWrite};
use serde_json::Value;
use std::{path::PathBuf, process::ExitCode};

/// List a service's write endpoints, unguarded ones first. Runs offline.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence adoption openapi.yaml
  curl -s http://127.0.0.1:8080/.well-known/ringfence-guard >guard.json
  ringfence adoption openapi.yaml --discovery guard.json --except 'POST /v1/search'

A write counts as guarded if its OpenAPI operation has `x-ringfence` or the discovery document lists it.
Use `ringfence collide` to test that the guard rejects unsafe writes.
Exit codes: 0 all writes are guarded; 1 some are not.")]
pub(crate) struct AdoptionArgs {
    /// OpenAPI document of the service, in YAML or JSON; `-` for standard input.
    openapi: PathBuf,
    /// Discovery document of the service, saved from `/.well-known/ringfence-guard`.
    #[arg(long, value_name = "FILE")]
    discovery: Option<PathBuf>,
    /// Write endpoint that needs no guard; may be repeated.
    #[arg(long, value_name = "METHOD PATH")]
    except: Vec<String>,
}

pub(crate) fn run(args: &AdoptionArgs, how: Output) -> Result<ExitCode, Failure> {
    let document: Value = openapi::read(&args.openapi, Depth::Operations)?;
    let discovery: Option<Value> = args.discovery.as_deref().map(read_discovery).transpose()?;
    let failed = |error| Failure::local(&args.openapi.display().to_string(), error);
    let mut adoption = Adoption::of(&document, discovery.as_ref()).map_err(failed)?;
    for write in &args.except {
        adoption.except(write).map_err(failed)?;
    }
    print_result(how, &adoption, || table(&adoption))?;
    Ok(if adoption.unguarded() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn table(adoption: &Adoption) -> String {
    let row = |write: &PublishedWrite| {
        vec![
            wire_name(&write.standing),
            write.method.to_string(),
            write.path.clone(),
            optional(write.resource.as_ref()),
            optional(write.conflicts.as_ref()),
            optional(write.retry_for_ms.as_ref()),
        ]
    };
    let header = ["STATUS", "METHOD", "PATH", "RESOURCE", "CONFLICTS", "RETRY FOR MS"];
    let rows = columns(&header, adoption.writes.iter().map(row).collect());
    format!("{rows}\n{} of {} writes are not guarded", adoption.unguarded(), adoption.writes.len())
}
