//! `ringfence tenant`: sets up a tenant.
use crate::shared::{
    connection::{self, ConnectionArgs},
    failure::Failure,
    new_directory::NewDirectory,
    output,
    profile::{CA_FILE, PROFILE_FILE, Profile, token_file_name},
    report::certificate_advice,
    show::{Output, print_result},
};
use clap::Subcommand;
use ringfence_client::{Call, Client};
use ringfence_protocol::{
    ErrorCode, Role, Tenant, TokenId,
    api::{CreateToken, TokenRole},
};
use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

/// Maximum time to wait for a new cluster to form.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Each principal is named after its role, so that the approver can approve the orchestrator's requests. The worker has
/// the orchestrator's name, so that it can take the orchestrator's jobs.
const ROLES: [(&str, TokenRole); 7] = [
    ("admin", TokenRole::Admin),
    ("orchestrator", TokenRole::Orchestrator),
    ("worker", TokenRole::Worker),
    ("target", TokenRole::Target),
    ("approver", TokenRole::Approver),
    ("auditor", TokenRole::Auditor),
    ("gateway", TokenRole::Gateway),
];

/// Set up tenants.
#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    /// Create a token for each role of a tenant, and write them to a client profile.
    ///
    /// Requires the operator token. Waits up to 60 seconds for a new cluster to form.
    #[command(after_help = "Example:
  RINGFENCE_DIR=prod/client ringfence tenant create default --dir prod/default
  RINGFENCE_DIR=prod/default ringfence ui")]
    Create {
        /// Name of the tenant.
        name: Tenant,
        /// Directory for the profile, which must not exist or be empty.
        #[arg(long)]
        dir: PathBuf,
        /// Do nothing if the directory already has a profile of this tenant.
        #[arg(long)]
        if_missing: bool,
    },
}

pub(crate) async fn run(
    command: TenantCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let TenantCommand::Create { name, dir, if_missing } = command;
    let result = serde_json::json!({"tenant": name, "dir": dir.to_string_lossy()});
    if if_missing && Profile::read(&dir).is_ok_and(|profile| profile.tenant.as_ref() == Some(&name)) {
        print_result(how, &result, || format!("{} already has the profile of {name}", dir.display()))?;
        return Ok(ExitCode::SUCCESS);
    }
    let client = target.client(Role::Operator)?;
    // The directory stays empty during the wait, so that an interrupted command can be run again.
    let mut directory = NewDirectory::create(&dir)?;
    wait_until_ready(&client).await?;
    let mut created = Vec::new();
    if let Err(failure) = write_profile(&client, target, &name, &mut directory, &mut created).await {
        // Their secrets are about to be deleted.
        for token in created {
            if client.delete_token(token).await.is_err() {
                output::note(&format!(
                    "note: the unused token {token} remains; remove it with `ringfence token delete`"
                ));
            }
        }
        return Err(failure);
    }
    directory.keep();
    print_result(how, &result, || {
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.clone());
        let dir = dir.display();
        format!(
            "wrote {dir}, with a token for each role of {name}\n\n  export RINGFENCE_DIR={dir}\n  ringfence ui\n\n\
             Give each service and person only the token file of their role."
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn wait_until_ready(client: &Client) -> Result<(), Failure> {
    let (started, mut reported) = (Instant::now(), false);
    while let Err(error) = client.send(Call::get("/readyz").within(PROBE_TIMEOUT)).await {
        if started.elapsed() > FORMATION_TIMEOUT || certificate_advice(&error.to_string()).is_some() {
            return Err(error.into());
        }
        if !std::mem::replace(&mut reported, true) {
            output::note(&format!("waiting for the cluster: {error}"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn write_profile(
    client: &Client,
    target: &ConnectionArgs,
    tenant: &Tenant,
    directory: &mut NewDirectory,
    created: &mut Vec<TokenId>,
) -> Result<(), Failure> {
    for (name, role) in ROLES {
        let principal = if role == TokenRole::Worker { Role::Orchestrator.as_str() } else { name };
        let request = CreateToken::new(principal.parse().expect("a name"), role, Some(tenant.clone()));
        let token = match client.api().create_token(&request, None).await {
            // The cluster holds a feature level that lacks the role.
            Err(error) if error.code() == Some(ErrorCode::InvalidTransition) => {
                output::note(&format!("note: the profile has no {name} token: {error}"));
                continue;
            }
            response => response?.body,
        };
        created.push(token.id);
        let secret = token.secret.expect("a token created without a key has its secret");
        directory.write(&token_file_name(name), format!("{secret}\n"))?;
    }
    if let Some(file) = target.ca_path() {
        directory.write(CA_FILE, connection::read(&file)?)?;
    }
    directory.write(PROFILE_FILE, Profile::new(target.urls()?, Some(tenant.clone())).to_json())
}
