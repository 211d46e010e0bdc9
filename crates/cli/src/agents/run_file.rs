//! The file in which `ringfence mcp --run-file` keeps the credential of a run that outlasts the process.
use super::own_run;
use crate::shared::failure::Failure;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ringfence_client::Client;
use ringfence_protocol::{ErrorCode, Reason, RunId, Scope, api::RunState, claims::RunClaims};
use std::{
    collections::BTreeSet,
    fs::OpenOptions,
    io::Read,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

/// More than the credential of a run with the longest `allow` list.
const MAX_BYTES: u64 = 1 << 20;

/// Returns the run that a credential names. The cluster verifies the signature on every call.
fn run_of(credential: &str) -> Option<RunId> {
    let payload = BASE64_URL_SAFE_NO_PAD.decode(credential.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<RunClaims>(&payload).ok().map(|claims| claims.sub)
}

/// Returns whether the stored run is active. A revoked one is not replaced, because an operator meant to stop the agent.
async fn can_join(client: &Client, path: &Path, credential: &str, allow: &[Scope]) -> Result<bool, Failure> {
    let unusable = |why: &str| Failure::Usage(format!("--run-file: {} {why}", path.display()));
    let id = run_of(credential).ok_or_else(|| unusable("is not a run credential; choose a new file"))?;
    let run = match client.api().run(id).await {
        Err(error) if error.code() == Some(ErrorCode::NotFound) => return Ok(false),
        found => found?.body,
    };
    match run.state {
        RunState::Ended | RunState::Expired => Ok(false),
        RunState::Revoked => {
            Err(unusable(&format!("has {id}, which was revoked; delete the file to start a new run")))
        }
        RunState::Active if run.allow.iter().flatten().collect::<BTreeSet<_>>() == allow.iter().collect() => {
            Ok(true)
        }
        RunState::Active => {
            Err(unusable(&format!("has {id}, whose --allow differs; delete the file to start a new run")))
        }
    }
}

/// Returns the credential in the file, after creating a run if it has none that is active.
pub(super) async fn credential(
    client: &Client,
    path: &Path,
    name: Reason,
    allow: &[Scope],
) -> Result<String, Failure> {
    let failed = |error| Failure::local(&format!("failed to use {} (--run-file)", path.display()), error);
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
    let (file, mut stored) = (file.map_err(failed)?, String::new());
    // A host can start several processes at once.
    file.lock().and_then(|()| (&file).take(MAX_BYTES).read_to_string(&mut stored)).map_err(failed)?;
    let stored = stored.trim();
    if !stored.is_empty() && can_join(client, path, stored, allow).await? {
        return Ok(stored.to_owned());
    }
    let created = own_run::create(client, name, allow, None).await?.token.unwrap_or_default();
    file.set_len(0).and_then(|()| file.write_all_at(created.as_bytes(), 0)).map_err(failed)?;
    Ok(created)
}
