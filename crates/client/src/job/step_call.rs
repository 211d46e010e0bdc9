//! The call of a step: its name, and the digest of its arguments.
use crate::{
    Error,
    job_error::{JobError, invalid},
};
use ringfence_protocol::{
    Fingerprint, Problem, Reason,
    api::{BeginStep, Json},
};
use serde::Serialize;
use sha2::{Digest, Sha256};

fn step_name(name: &str) -> Result<Reason, Error> {
    name.parse().map_err(|error| {
        let problem = Problem::invalid_field("step", format!("the step's name {name:?} is invalid: {error}"));
        Error::Refused { problem: Box::new(problem), unanswered: None }
    })
}

pub(super) fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

pub(super) fn digest_of(arguments: &str) -> Result<Fingerprint, JobError> {
    format!("sha256:{}", sha256_hex(arguments.as_bytes())).parse().map_err(invalid)
}

/// The call of a step, with the arguments of which the cluster gets only the digest.
pub(super) struct StepCall {
    pub(super) begin: BeginStep,
    pub(super) arguments: Json,
}

pub(super) fn call_of(
    name: &str,
    undoes: Option<&str>,
    arguments: &impl Serialize,
) -> Result<StepCall, JobError> {
    let arguments = Json::from(&serde_json::to_value(arguments).map_err(invalid)?);
    let begin =
        BeginStep::new(step_name(name)?, digest_of(arguments.as_str())?, undoes.map(step_name).transpose()?);
    Ok(StepCall { begin, arguments })
}

pub(super) fn rerunnable_call(name: &str, arguments: &impl Serialize) -> Result<StepCall, JobError> {
    let mut call = call_of(name, None, arguments)?;
    call.begin.rerunnable = true;
    Ok(call)
}
